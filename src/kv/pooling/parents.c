/* Each round moves the parents that are still in doubt to the front of the buffer. */
#include "kv/pooling/parents.h"

#define PAUSE_MS   60000u
#define MISSES_MAX 10u
#define ROUNDS_MAX 120u /* without a verdict by then, the blocks leave by their age */

static struct oc_kv_absent_parent *due_parent(const struct oc_kv_parent_search *s) {
    return (void *)(s->parents.data + s->next);
}

/* NULL if the parent is here by now, or its namespace is gone. */
static struct oc_kv_namespace *namespace_lacking(const struct oc_kv_parent_search *s,
                                                 const struct oc_kv_absent_parent *p) {
    struct oc_kv_store *store = s->discovery.fetcher->transfer->store;
    struct oc_kv_namespace *ns = oc_kv_namespace_find(store, &p->ns);

    return ns != NULL && !oc_kv_store_has(store, ns, oc_span(p->hash, p->hash_len)) ? ns : NULL;
}

static void advance(struct oc_kv_parent_search *s, bool in_doubt) {
    size_t bytes = sizeof(struct oc_kv_absent_parent) + due_parent(s)->hash_len;
    uint64_t pause_ms = 0;

    if (in_doubt) {
        memmove(s->parents.data + s->kept, due_parent(s), bytes);
        s->kept += bytes;
    }
    s->next += bytes;
    if (s->next == s->parents.len) {
        s->parents.len = s->kept;
        s->next = s->kept = 0;
        s->rounds++;
        pause_ms = s->pause_ms;
    }
    if (s->parents.len == 0 || s->rounds == ROUNDS_MAX ||
        oc_timer_start(&s->timer, pause_ms, 0) != 0) {
        oc_buf_done(&s->parents);
    }
}

static void judge(struct oc_kv_discovery *d) {
    struct oc_kv_parent_search *s = OC_CONTAINER(d, struct oc_kv_parent_search, discovery);
    struct oc_kv_absent_parent *p = due_parent(s);
    struct oc_kv_namespace *ns = namespace_lacking(s, p);
    const struct oc_span hash = oc_span(p->hash, p->hash_len);
    struct oc_kv_candidate found[OC_KV_CANDIDATES_MAX];

    if (ns == NULL ||
        oc_kv_catalog_candidates(d->fetcher->transfer->catalog, &p->ns, hash, found) > 0) {
        advance(s, false);
        return;
    }
    if (d->miss == OC_KV_NO_MISS && ++p->misses == MISSES_MAX) {
        oc_kv_store_confirm_gap(ns, hash);
    }
    advance(s, p->misses < MISSES_MAX);
}

static void on_due(struct oc_timer *timer) {
    struct oc_kv_parent_search *s = OC_CONTAINER(timer, struct oc_kv_parent_search, timer);
    const struct oc_kv_absent_parent *p = due_parent(s);

    s->question = (struct oc_kv_question){.ns = &p->ns, .keys = {&p->hash_len, p->hash, 1}};
    if (namespace_lacking(s, p) == NULL || !oc_kv_discovery_start(&s->discovery, &s->question, 1)) {
        judge(&s->discovery);
    }
}

void oc_kv_parent_search_start(struct oc_kv_parent_search *s, struct oc_kv_fetcher *fetcher,
                               struct oc_kv_ssd_index *ssd) {
    *s = (struct oc_kv_parent_search){.parents = ssd->absent_parents, .pause_ms = PAUSE_MS};
    oc_buf_init(&ssd->absent_parents, 0);
    oc_kv_discovery_init(&s->discovery, fetcher, judge);
    oc_timer_init(&s->timer, fetcher->transfer->loop, on_due);
    if (s->parents.len > 0) {
        (void)OC_COUNT(oc_timer_start(&s->timer, 0, 0) == 0);
    }
}

void oc_kv_parent_search_stop(struct oc_kv_parent_search *s) {
    oc_kv_discovery_stop(&s->discovery);
    oc_timer_done(&s->timer);
    oc_buf_done(&s->parents);
}
