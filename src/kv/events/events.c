/* Each stored block is announced once on a topic, because llm-d counts the announcements and needs
 * as many removals. So tokens are published only if they arrived before their block. */
#include "kv/events/events.h"

#include <stdlib.h>

#include "base/log.h"
#include "base/minmax.h"
#include "core/kv/block/expiry.h"

#define FLUSH_MS           5u
#define EXPIRY_MS          1000u
#define TOPICS_MAX         256u
#define DESCRIPTIONS_BYTES (32u << 20)

struct oc_kv_topic {
    struct oc_list link;
    struct oc_kv_events *events;
    unsigned refs;
    struct oc_kv_digest name; /* of its namespace; unused for the manager's own */
    uint8_t share;
    size_t hash_bytes;
    char text[OC_KV_TOPIC_MAX + 1];
    struct oc_kv_event_batch batch;
};

enum { WITH_TOKENS, WITHOUT_TOKENS, REMOVED };
static const char *const kinds[] = {"stored", "stored_without_tokens", "removed"};
static const struct oc_metric_label by_kind = {"kind", kinds, OC_ARRAY_LEN(kinds)};

#define EVENTS_METRICS(X)                                                                          \
    X(COUNTER, BLOCKS, "orbitkv_events_blocks_total",                                              \
      "Blocks in KV events, counted once for all topics.", .labels = {&by_kind})                   \
    X(COUNTER, BATCHES, "orbitkv_events_batches_total", "Batches of KV events.")                   \
    X(COUNTER, LOST, "orbitkv_events_batches_lost_total",                                          \
      "Batches that the publisher had no room for.")                                               \
    X(GAUGE, TOPICS, "orbitkv_events_topics", "Topics on which KV events are published.")          \
    X(GAUGE, SUBSCRIPTIONS, "orbitkv_events_subscriptions",                                        \
      "Distinct topic filters of the connected routers.")

#define METRIC_ID(kind, id, ...) M_##id,
enum { EVENTS_METRICS(METRIC_ID) };
static const struct oc_metric metric_table[] = {EVENTS_METRICS(OC_METRIC_ROW)};

static void collect(struct oc_metrics *m, void *events) {
    oc_metrics_set(m, M_SUBSCRIPTIONS, 0, ((struct oc_kv_events *)events)->publisher.subscriptions);
}

/* ---- batching ---- */

static void flush_topic(struct oc_kv_topic *t) {
    struct oc_kv_events *e = t->events;
    const struct oc_kv_event_payload payload =
        oc_kv_event_batch_take(&t->batch, oc_loop_now(e->flush.loop).wall_ns);

    if (payload.len > 0) {
        oc_metrics_inc(e->metrics,
                       oc_kv_publisher_send(&e->publisher, t->text, &payload) ? M_BATCHES : M_LOST,
                       0);
    }
}

static void flush_all(struct oc_timer *timer) {
    oc_list_each (it, &OC_CONTAINER(timer, struct oc_kv_events, flush)->topics) {
        flush_topic(OC_CONTAINER(it, struct oc_kv_topic, link));
    }
}

static void add(struct oc_kv_topic *t, enum oc_kv_event_kind kind, uint64_t hash,
                const struct oc_kv_event_origin *origin, const struct oc_kv_description *what) {
    struct oc_timer *timer = &t->events->flush;

    if (oc_kv_event_batch_add(&t->batch, kind, hash, origin, what) ||
        (!oc_timer_running(timer) && oc_timer_start(timer, FLUSH_MS, 0) != 0)) {
        flush_topic(t);
    }
}

static bool is_of(const struct oc_kv_topic *t, const struct oc_kv_digest *name) {
    return t != t->events->own && memcmp(&t->name, name, sizeof *name) == 0;
}

static uint32_t last_use_s(void *store, uint64_t code) {
    const struct oc_kv_block *b = oc_kv_store_find_code(store, code);

    if (b != NULL) {
        return oc_kv_block_used_s(b);
    }
    const struct oc_kv_entry *entry = oc_kv_entry_find_code(store, code);
    return entry != NULL ? oc_kv_entry_used_s(entry) : 0;
}

static void on_change(void *events, const struct oc_kv_store_event *change) {
    struct oc_kv_events *e = events;
    const struct oc_kv_namespace *ns = change->ns;
    const struct oc_span hash = change->hash;
    bool present = change->present;
    const struct oc_kv_description *what = NULL;
    struct oc_kv_event_origin origin = {.name = ns->name, .epoch = ns->epoch};
    unsigned kind = REMOVED;

    if (present && oc_kv_store_max_age_s(e->store) > 0) {
        origin.code = oc_kv_code(ns, hash);
        origin.used_s = last_use_s(e->store, origin.code); /* one from a peer may be old */
    }
    if (present) {
        what = oc_kv_descriptions_find(&e->descriptions[ns->share], &ns->name, hash);
        kind = what != NULL ? WITH_TOKENS : WITHOUT_TOKENS;
    }
    oc_metrics_inc(e->metrics, M_BLOCKS, oc_metrics_series(e->metrics, M_BLOCKS, kind, 0, 0));
    oc_list_each (it, &e->topics) {
        struct oc_kv_topic *t = OC_CONTAINER(it, struct oc_kv_topic, link);

        if (t == e->own || is_of(t, &ns->name)) {
            add(t, present ? OC_KV_EVENT_STORED : OC_KV_EVENT_REMOVED,
                oc_kv_event_hash(hash, t->hash_bytes), present ? &origin : NULL, what);
        }
    }
}

/* ---- dropped and expired blocks ---- */

bool oc_kv_events_are_erased(const struct oc_kv_events *e) {
    return e->store == NULL ||
           e->publisher.filtered_version == oc_kv_store_epochs_version(e->store);
}

static void filter_replay(struct oc_timer *timer) {
    struct oc_kv_events *e = OC_CONTAINER(timer, struct oc_kv_events, filter);
    uint32_t max_age_s = oc_kv_store_max_age_s(e->store), expired_s = 0;
    bool has_drops = !oc_kv_events_are_erased(e);

    if (!has_drops && max_age_s == 0) {
        return;
    }
    if (max_age_s > 0) {
        expired_s = (uint32_t)oc_excess(oc_kv_store_time_s(e->store), max_age_s);
    }
    if (e->publisher.is_filtering) {
        (void)OC_COUNT(oc_timer_start(timer, FLUSH_MS, 0) == 0);
        return;
    }
    flush_all(&e->flush);
    size_t reviewed = oc_kv_publisher_review(&e->publisher, expired_s, last_use_s, e->store);
    oc_kv_publisher_filter(&e->publisher, has_drops ? oc_kv_store_epochs(e->store) : NULL,
                           expired_s, oc_kv_store_epochs_version(e->store));
    bool has_more = has_drops || reviewed == OC_KV_DUE_BATCHES;
    (void)OC_COUNT(oc_timer_start(timer, has_more ? FLUSH_MS : EXPIRY_MS, 0) == 0);
}

static void on_drop(void *events, const struct oc_kv_store_event *change) {
    (void)change; /* it has no fields */
    (void)OC_COUNT(oc_timer_start(&((struct oc_kv_events *)events)->filter, 0, 0) == 0);
}

/* ---- topics ---- */

/* `ns` is NULL for the manager's own. A topic that is new begins with a reset, because whatever a
 * router knows about it is from an earlier process. */
static struct oc_kv_topic *topic_ref(struct oc_kv_events *e, const char *text,
                                     const struct oc_kv_namespace *ns) {
    uint8_t share = ns != NULL ? ns->share : 0;
    bool is_new = true;

    oc_list_each (it, &e->topics) {
        struct oc_kv_topic *t = OC_CONTAINER(it, struct oc_kv_topic, link);

        if (strcmp(t->text, text) == 0 && ns != NULL && (t == e->own || is_of(t, &ns->name))) {
            t->refs++;
            return t;
        }
        if (strcmp(t->text, text) == 0) {
            is_new = false;
        }
    }
    struct oc_kv_topic *t = e->topic_count[share] < TOPICS_MAX / oc_kv_store_share_count(e->store)
                                ? calloc(1, sizeof *t)
                                : NULL;
    if (t == NULL) {
        oc_log_limited(OC_LOG_WARN, "too many topics for KV events", OC_F_STR("topic", text));
        return NULL;
    }
    t->events = e;
    t->refs = 1;
    t->name = ns != NULL ? ns->name : t->name;
    t->share = share;
    t->batch.medium = e->cfg.medium;
    t->batch.arrays = e->cfg.arrays;
    t->batch.keeps_codes = oc_kv_store_max_age_s(e->store) > 0;
    memcpy(t->text, text, strlen(text) + 1);
    oc_list_push_back(&e->topics, &t->link);
    e->topic_count[share]++;
    oc_metrics_add(e->metrics, M_TOPICS, 0, 1);
    if (is_new) {
        add(t, OC_KV_EVENT_CLEARED, 0, NULL, NULL);
    }
    return t;
}

void oc_kv_topic_release(struct oc_kv_topic *t) {
    if (t != NULL && --t->refs == 0) {
        flush_topic(t);
        t->events->topic_count[t->share]--;
        oc_metrics_add(t->events->metrics, M_TOPICS, 0, -1);
        oc_list_remove(&t->link);
        free(t);
    }
}

int oc_kv_events_describe(struct oc_kv_events *e, const struct oc_kv_namespace *ns,
                          const Orbitkv__V1__DescribeBlocks *m, struct oc_kv_topic **topic,
                          struct oc_error *err) {
    struct oc_span parent = oc_span(m->parent.data, m->parent.len);
    struct oc_kv_keys keys;

    if (!oc_kv_keys_parse(oc_span(m->hash_lengths.data, m->hash_lengths.len),
                          oc_span(m->hashes.data, m->hashes.len), &keys) ||
        m->block_tokens == 0 || m->block_tokens > OC_KV_BLOCK_TOKENS_MAX ||
        m->n_tokens != keys.count * m->block_tokens || strlen(m->topic) > OC_KV_TOPIC_MAX) {
        return oc_error_set(err, OC_E_INVALID, "a description of blocks is malformed");
    }
    if (e->store == NULL) {
        return 0;
    }
    if (*topic == NULL && m->topic[0] != '\0') {
        *topic = topic_ref(e, m->topic, ns);
    }
    if (*topic != NULL && *topic != e->own && keys.count > 0) {
        (*topic)->hash_bytes = m->hash_bytes;
    }
    for (const uint32_t *tokens = m->tokens; keys.count > 0; tokens += m->block_tokens) {
        const struct oc_kv_description what = {
            parent.len > 0, oc_kv_event_hash(parent, m->hash_bytes), tokens, m->block_tokens};

        parent = oc_kv_keys_next(&keys);
        oc_kv_descriptions_put(&e->descriptions[ns->share], &ns->name, parent, &what);
    }
    return 0;
}

/* ---- start and stop ---- */

int oc_kv_events_open(struct oc_kv_events *e, const struct oc_kv_events_config *cfg,
                      struct oc_error *err) {
    e->cfg = *cfg;
    if (oc_metrics_new(metric_table, OC_ARRAY_LEN(metric_table), &e->metrics) != 0) {
        return oc_error_set(err, OC_E_EXHAUSTED, "out of memory");
    }
    oc_metrics_on_collect(e->metrics, collect, e);
    return cfg->enabled ? oc_kv_publisher_start(&e->publisher, &cfg->publisher, err) : 0;
}

void oc_kv_events_start(struct oc_kv_events *e, struct oc_loop *loop, struct oc_kv_store *store) {
    if (!e->cfg.enabled) {
        return;
    }
    e->store = store;
    oc_kv_store_listen(store, OC_KV_ON_CHANGE, &e->changes, on_change, e);
    oc_list_init(&e->topics);
    oc_timer_init(&e->flush, loop, flush_all);
    oc_timer_init(&e->filter, loop, filter_replay);
    oc_kv_store_listen(store, OC_KV_ON_EPOCHS, &e->drops, on_drop, e);
    on_drop(e, NULL);
    for (size_t i = 0; i < oc_kv_store_share_count(store); i++) {
        oc_kv_descriptions_init(&e->descriptions[i],
                                DESCRIPTIONS_BYTES / oc_kv_store_share_count(store),
                                oc_kv_store_seed(store));
    }
    e->own = e->cfg.topic[0] != '\0' ? topic_ref(e, e->cfg.topic, NULL) : NULL;
}

void oc_kv_events_stop(struct oc_kv_events *e) {
    if (e->store != NULL) {
        for (size_t i = 0; i < oc_kv_store_share_count(e->store); i++) {
            oc_kv_descriptions_done(&e->descriptions[i]);
        }
        e->store = NULL;
        oc_kv_listener_stop(&e->changes);
        oc_kv_listener_stop(&e->drops);
        oc_timer_done(&e->filter);
        oc_kv_topic_release(OC_TAKE(e->own));
        OC_CHECK(oc_list_empty(&e->topics));
        oc_timer_done(&e->flush);
    }
}

void oc_kv_events_close(struct oc_kv_events *e) {
    oc_kv_publisher_stop(&e->publisher);
    oc_metrics_free(e->metrics);
}
