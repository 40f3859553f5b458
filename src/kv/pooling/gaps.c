/* One lookup for each gap. If it fails or hangs, queries fare no better, so the blocks after the
 * gap make room first. But that proves nothing: none is deleted, and the search goes on. */
#include "kv/pooling/gaps.h"

#include <stdlib.h>

#include "core/kv/request/save.h"
#include "kv/transfer/discovery.h"

#define GAPS_MAX    256u /* the blocks after further ones leave by their age */
#define RETRY_MS    1000u
#define RETRIES_MAX 600u
/* So that the saves which wait for a lookup get a verdict before they go on. */
#define HANG_NS (OC_KV_CATALOG_WAIT_NS - 2 * OC_NS_PER_MS * OC_PULSE_TICK_MS)

struct gap {
    struct oc_list link;
    struct oc_kv_gaps *gaps;
    struct oc_timer timer;
    struct oc_kv_discovery discovery;
    struct oc_kv_question question;
    struct oc_kv_namespace *ns;
    unsigned retries;
    bool presumed; /* it counts as a gap without proof, and no save waits for it */
    uint8_t hash_len, hash[];
};

static void release_saves(struct oc_kv_gaps *g) {
    OC_CHECK(g->requests->open_gaps > 0);
    if (--g->requests->open_gaps == 0) {
        oc_kv_requests_signal(g->requests, OC_KV_SIGNAL_GAP);
    }
}

static void note_lag(const struct gap *gap, int code) {
    struct oc_kv_requests *r = gap->gaps->requests;
    uint64_t now_ns = oc_loop_now(gap->gaps->fetcher->transfer->loop).mono_ns;

    oc_kv_lag_note_lookup(&r->gap_lag, gap->discovery.start_ns, now_ns, code);
    if (oc_kv_lags(&r->gap_lag)) {
        oc_kv_requests_signal(r, OC_KV_SIGNAL_GAP);
    }
}

static void gap_free(struct gap *gap) {
    oc_kv_discovery_stop(&gap->discovery);
    oc_timer_done(&gap->timer);
    if (gap->presumed) {
        oc_kv_store_end_unproven_gap(gap->ns->store);
    } else {
        release_saves(gap->gaps);
    }
    oc_kv_namespace_unref(gap->ns->store, gap->ns);
    oc_list_remove(&gap->link);
    free(gap);
}

static bool is_retried_by_another(const struct gap *gap) {
    oc_list_each (it, &gap->gaps->open) {
        const struct gap *other = OC_CONTAINER(it, struct gap, link);

        if (other != gap && other->retries > 0 && other->ns == gap->ns &&
            oc_span_equal(oc_span(other->hash, other->hash_len),
                          oc_span(gap->hash, gap->hash_len))) {
            return true;
        }
    }
    return false;
}

static void presume(struct gap *gap) {
    struct oc_kv_store *s = gap->ns->store;

    if (!gap->presumed && oc_kv_store_unproven_gaps(s) < GAPS_MAX) {
        gap->presumed = true;
        release_saves(gap->gaps);
        oc_kv_store_begin_unproven_gap(s);
        oc_kv_store_confirm_gap(gap->ns, oc_span(gap->hash, gap->hash_len));
    }
}

/* False at a limit. */
static bool retry(struct gap *gap) {
    presume(gap);
    if (!gap->presumed || gap->retries == RETRIES_MAX) {
        return false;
    }
    gap->retries++;
    return oc_timer_start(&gap->timer, RETRY_MS, OC_PULSE_TICK_MS) == 0;
}

static void judge(struct oc_kv_discovery *d) {
    struct gap *gap = OC_CONTAINER(d, struct gap, discovery);
    const struct oc_kv_transfer *t = gap->gaps->fetcher->transfer;
    const struct oc_span hash = oc_span(gap->hash, gap->hash_len);
    struct oc_kv_candidate found[OC_KV_CANDIDATES_MAX];

    note_lag(gap, d->miss == OC_KV_MISS_DISCOVERY_TIMEOUT ? OC_E_DEADLINE : 0);
    bool missing = oc_kv_catalog_candidates(t->catalog, &gap->ns->digest, hash, found) == 0;
    bool proven = d->miss == OC_KV_NO_MISS && !oc_kv_catalog_refilling(t->catalog);
    if (missing && (proven || gap->ns->dropped || is_retried_by_another(gap))) {
        oc_kv_store_confirm_gap(gap->ns, hash);
    } else if (missing && retry(gap)) {
        return;
    } else {
        oc_kv_store_close_gap(gap->ns, hash); /* the blocks after it leave by their age */
    }
    gap_free(gap);
}

/* A catalog that is always this slow is given its time, since no save waits for it. */
static bool hangs(const struct gap *gap) {
    struct oc_kv_requests *r = gap->gaps->requests;

    return !oc_kv_lags(&r->gap_lag) && oc_kv_requests_now(r) - gap->discovery.start_ns >= HANG_NS;
}

static void on_tick(struct oc_timer *timer) {
    struct gap *gap = OC_CONTAINER(timer, struct gap, timer);

    if (oc_kv_discovery_running(&gap->discovery)) {
        note_lag(gap, OC_AGAIN);
        if (hangs(gap)) {
            presume(gap);
        }
    } else if (!oc_kv_discovery_start(&gap->discovery, &gap->question, 1)) {
        judge(&gap->discovery);
    }
}

static void on_gap(void *arg, const struct oc_kv_store_event *e) {
    struct oc_kv_gaps *g = arg;
    struct oc_kv_namespace *ns = oc_kv_namespace_find(e->ns->store, &e->ns->digest);
    const struct oc_span hash = e->hash;
    struct gap *gap =
        ns != NULL && g->requests->open_gaps < GAPS_MAX ? malloc(sizeof *gap + hash.len) : NULL;

    if (gap == NULL) {
        return;
    }
    *gap = (struct gap){.gaps = g, .ns = ns, .hash_len = (uint8_t)hash.len};
    memcpy(gap->hash, hash.p, hash.len);
    gap->question = (struct oc_kv_question){
        .ns = &ns->digest, .keys = {&gap->hash_len, gap->hash, 1}, .refresh = true};
    oc_kv_discovery_init(&gap->discovery, g->fetcher, judge);
    oc_kv_namespace_add_ref(ns);
    g->requests->open_gaps++;
    oc_list_push_back(&g->open, &gap->link);
    oc_timer_init(&gap->timer, g->fetcher->transfer->loop, on_tick);
    if (oc_timer_start(&gap->timer, 0, OC_PULSE_TICK_MS) != 0) {
        gap_free(gap);
    }
}

void oc_kv_gaps_start(struct oc_kv_gaps *g, struct oc_kv_fetcher *fetcher,
                      struct oc_kv_requests *requests, struct oc_kv_ssd_index *ssd) {
    *g = (struct oc_kv_gaps){.fetcher = fetcher, .requests = requests};
    oc_list_init(&g->open);
    oc_kv_parent_search_start(&g->recovered, fetcher, ssd);
    oc_kv_store_listen(fetcher->transfer->store, OC_KV_ON_GAP, &g->listener, on_gap, g);
}

void oc_kv_gaps_stop(struct oc_kv_gaps *g) {
    oc_kv_listener_stop(&g->listener);
    oc_kv_parent_search_stop(&g->recovered);
    oc_list_each_safe (it, tmp, &g->open) {
        gap_free(OC_CONTAINER(it, struct gap, link));
    }
}
