/* Hits and misses are counted exactly. Only the split of the misses into evicted and new blocks is
 * estimated, so the gain is never negative, and is 0 until something has been evicted. */
#include "core/kv/demand/demand.h"

#include <stdlib.h>

#include "base/minmax.h"

#define MINUTE_MS UINT64_C(60000)
#define MINUTES   (OC_KV_WINDOW_MINUTES + 1)
#define OPEN_MS   MINUTE_MS
#define OPEN_SETS 4096u
#define OPEN_WAYS 4u

struct oc_kv_demand_minute {
    uint64_t number;
    struct oc_kv_demand_counts counts; /* without a query, the minute is unused */
    struct oc_kv_miss_sample misses;
};

struct open_query {
    uint64_t asked_ms; /* the last time */
    uint64_t minute;   /* in which it counts */
    uint32_t hits, absent, evicted, failed;
};

/* The tags lie together, because each saved key is searched for among them. */
struct oc_kv_open_queries {
    uint32_t tags[OPEN_SETS][OPEN_WAYS]; /* of the last key; 0: none */
    struct open_query queries[OPEN_SETS][OPEN_WAYS];
};

bool oc_kv_demand_init(struct oc_kv_demand *d, size_t history_sets, bool has_peers,
                       uint64_t now_ms) {
    *d = (struct oc_kv_demand){.minutes = calloc(MINUTES, sizeof *d->minutes),
                               .open = calloc(1, sizeof *d->open),
                               .has_peers = has_peers,
                               .started_ms = now_ms};
    if (d->minutes == NULL || d->open == NULL || !oc_kv_history_init(&d->history, history_sets)) {
        oc_kv_demand_done(d);
        return false;
    }
    return true;
}

void oc_kv_demand_done(struct oc_kv_demand *d) {
    oc_kv_history_done(&d->history);
    free(d->minutes);
    free(d->open);
    *d = (struct oc_kv_demand){0};
}

static bool is_on(const struct oc_kv_demand *d) {
    return d->minutes != NULL;
}

size_t oc_kv_demand_bytes(const struct oc_kv_demand *d) {
    if (!is_on(d)) {
        return 0;
    }
    return d->history.set_count * sizeof *d->history.sets + MINUTES * sizeof *d->minutes +
           sizeof *d->open;
}

static bool is_in_window(uint64_t minute, uint64_t now_ms) {
    return now_ms / MINUTE_MS - minute < MINUTES;
}

/* ---- open queries ---- */

static uint32_t open_tag(uint64_t fingerprint) {
    return (uint32_t)(fingerprint >> 32) | 1;
}

static uint64_t last_fingerprint(const struct oc_kv_namespace *ns, struct oc_kv_keys keys) {
    (void)oc_kv_keys_take(&keys, keys.count - 1); /* skips them */
    return oc_kv_fingerprint(ns, oc_kv_keys_first(keys));
}

static void close_query(struct oc_kv_demand *d, uint64_t fingerprint) {
    uint32_t *tags = d->open->tags[fingerprint % OPEN_SETS];

    for (size_t i = 0; i < OPEN_WAYS; i++) {
        if (tags[i] == open_tag(fingerprint)) {
            tags[i] = 0;
        }
    }
}

static void count_query(struct oc_kv_demand *d, uint64_t number) {
    struct oc_kv_demand_minute *minute = &d->minutes[number % MINUTES];

    if (minute->number != number || minute->counts.queries == 0) {
        minute->number = number;
        minute->counts = (struct oc_kv_demand_counts){0};
        oc_kv_miss_sample_init(&minute->misses, UINT64_MAX);
    }
    minute->counts.queries++;
    d->totals.queries++;
}

/* The open query with this last key, or a new one in place of the oldest. */
static struct open_query *open_query(struct oc_kv_demand *d, uint64_t fingerprint,
                                     uint64_t now_ms) {
    uint32_t *tags = d->open->tags[fingerprint % OPEN_SETS];
    struct open_query *ways = d->open->queries[fingerprint % OPEN_SETS];
    size_t way = 0;

    for (size_t i = 0; i < OPEN_WAYS; i++) {
        if (tags[i] == open_tag(fingerprint)) {
            way = i;
            break;
        }
        if (tags[i] == 0 || (tags[way] != 0 && ways[i].asked_ms < ways[way].asked_ms)) {
            way = i;
        }
    }
    struct open_query *q = &ways[way];
    if (tags[way] != open_tag(fingerprint) || now_ms - q->asked_ms > OPEN_MS ||
        !is_in_window(q->minute, now_ms)) {
        tags[way] = open_tag(fingerprint);
        *q = (struct open_query){.minute = now_ms / MINUTE_MS};
        count_query(d, q->minute);
    }
    q->asked_ms = now_ms;
    return q;
}

void oc_kv_demand_note_save(struct oc_kv_demand *d, const struct oc_kv_namespace *ns,
                            struct oc_kv_keys keys) {
    while (is_on(d) && keys.count > 0) {
        close_query(d, oc_kv_fingerprint(ns, oc_kv_keys_next(&keys)));
    }
}

void oc_kv_demand_note_restore(struct oc_kv_demand *d, const struct oc_kv_namespace *ns,
                               struct oc_kv_keys keys) {
    if (is_on(d) && keys.count > 0) {
        close_query(d, last_fingerprint(ns, keys));
    }
}

/* ---- evicted or new ---- */

void oc_kv_demand_note_eviction(struct oc_kv_demand *d, const struct oc_kv_namespace *ns,
                                struct oc_span hash, uint64_t now_ms) {
    if (is_on(d) && !ns->dropped) {
        oc_kv_history_add(&d->history, oc_kv_fingerprint(ns, hash), now_ms);
    }
}

/* The misses of one query. */
struct miss_search {
    const struct oc_kv_history *history;
    const struct oc_kv_namespace *ns;
    uint64_t stride, threshold, now_ms;
};

/* Removes the keys up to the first sampled one, and gives its fingerprint. False if there is none.
 */
static bool next_sampled(const struct miss_search *s, struct oc_kv_keys *keys, uint64_t *ret) {
    while (keys->count > 0) {
        uint64_t fingerprint = oc_kv_fingerprint(s->ns, oc_kv_keys_next(keys));

        if (fingerprint < s->threshold) {
            *ret = fingerprint;
            return true;
        }
    }
    return false;
}

static bool was_evicted(const struct miss_search *s, uint64_t fingerprint) {
    return oc_kv_history_has(s->history, fingerprint, UINT64_MAX, s->now_ms);
}

/* A block can hit only if those before it do, so the evicted blocks that matter come first. A
 * binary search finds the last sampled one. On average, one stride less one block follows it. */
static uint64_t evicted_of_prefix(const struct miss_search *s, struct oc_kv_keys missed) {
    struct oc_kv_keys unknown = missed;
    uint64_t fingerprint;

    if (!next_sampled(s, &unknown, &fingerprint) || !was_evicted(s, fingerprint)) {
        return 0;
    }
    size_t known = missed.count - unknown.count;
    while (unknown.count > 0) {
        struct oc_kv_keys later = unknown;
        const struct oc_kv_keys earlier = oc_kv_keys_take(&later, unknown.count / 2);

        if (next_sampled(s, &later, &fingerprint) && was_evicted(s, fingerprint)) {
            known += unknown.count - later.count;
            unknown = later;
        } else {
            unknown = earlier;
        }
    }
    return known + s->stride - 1;
}

static void sample_prefix(const struct miss_search *s, struct oc_kv_keys missed,
                          struct oc_kv_miss_sample *sample) {
    uint64_t first, fingerprint;

    if (!next_sampled(s, &missed, &first)) {
        return;
    }
    fingerprint = first;
    do {
        if (fingerprint < sample->threshold) {
            oc_kv_miss_sample_add(sample, (struct oc_kv_missed){fingerprint, first, s->now_ms});
        }
    } while (next_sampled(s, &missed, &fingerprint));
}

/* Samples the absent keys, and estimates how many of them this host has evicted. */
static uint32_t examine_misses(struct oc_kv_demand *d, const struct oc_kv_query_outcome *q,
                               struct oc_kv_miss_sample *sample, uint64_t now_ms) {
    uint64_t stride = oc_kv_history_stride(&d->history, now_ms);
    const struct miss_search s = {&d->history, q->ns, stride, oc_kv_threshold_of(stride), now_ms};
    struct oc_kv_keys keys = q->keys;

    oc_kv_miss_sample_limit(sample, s.threshold);
    for (size_t place = 0; keys.count > 0; place++) {
        struct oc_kv_keys missed;

        if (q->is_absent == NULL) {
            (void)oc_kv_keys_take(&keys, keys.count - q->absent); /* skips them */
            missed = keys;
            keys.count = 0;
        } else {
            missed = oc_kv_keys_take(&keys, 1); /* an independent key is a prefix by itself */
            if (!q->is_absent[place]) {
                continue;
            }
        }
        d->carried += evicted_of_prefix(&s, missed);
        if (d->has_peers) {
            sample_prefix(&s, missed, sample);
        }
    }
    uint64_t evicted = oc_min(d->carried, q->absent);
    d->carried -= evicted;
    return (uint32_t)evicted;
}

/* ---- counting ---- */

static void replace_count(uint64_t *in_minute, uint64_t *total, uint32_t *counted,
                          uint64_t blocks) {
    OC_CHECK(*in_minute >= *counted);
    *in_minute = *in_minute - *counted + blocks;
    *total += oc_excess(blocks, *counted);
    *counted = (uint32_t)blocks;
}

void oc_kv_demand_count(struct oc_kv_demand *d, const struct oc_kv_query_outcome *q,
                        uint64_t now_ms) {
    OC_CHECK(q->hits + q->absent <= q->keys.count);
    if (!is_on(d) || q->keys.count == 0 || (q->is_lookup && q->hits == q->keys.count)) {
        return;
    }
    struct open_query *open = open_query(d, last_fingerprint(q->ns, q->keys), now_ms);
    struct oc_kv_demand_minute *minute = &d->minutes[open->minute % MINUTES];
    struct oc_kv_demand_counts *counts = &minute->counts;
    uint64_t evicted = oc_min(open->evicted, q->absent), hits = q->hits;

    OC_CHECK(minute->number == open->minute);
    if (open->absent == 0 && q->absent > 0) {
        evicted = examine_misses(d, q, &minute->misses, now_ms);
    }
    if (q->is_lookup) {
        hits = oc_min(hits, open->hits); /* only those that a lease has counted */
    }
    replace_count(&counts->hits, &d->totals.hits, &open->hits, hits);
    replace_count(&counts->absent, &d->totals.absent, &open->absent, q->absent);
    replace_count(&counts->evicted, &d->totals.evicted, &open->evicted, evicted);
    replace_count(&counts->failed, &d->totals.failed, &open->failed,
                  q->keys.count - q->hits - q->absent);
}

void oc_kv_demand_report(const struct oc_kv_demand *d, uint64_t threshold, uint64_t now_ms,
                         struct oc_kv_demand_report *ret) {
    ret->counts = (struct oc_kv_demand_counts){0};
    ret->uptime_s = oc_excess(now_ms, d->started_ms) / 1000;
    ret->history_threshold = oc_kv_threshold_of(oc_kv_history_stride(&d->history, now_ms));
    oc_kv_miss_sample_init(&ret->misses, oc_min(threshold, ret->history_threshold));
    for (size_t i = 0; is_on(d) && i < MINUTES; i++) {
        const struct oc_kv_demand_minute *minute = &d->minutes[i];

        if (minute->counts.queries == 0 || !is_in_window(minute->number, now_ms)) {
            continue;
        }
        oc_kv_demand_add(&ret->counts, &minute->counts);
        oc_kv_miss_sample_limit(&ret->misses, minute->misses.threshold);
        for (size_t k = 0; k < minute->misses.count; k++) {
            oc_kv_miss_sample_add(&ret->misses, minute->misses.items[k]);
        }
    }
}
