/* Hits and misses are counted exactly. Only the split of the misses into evicted and new blocks is
 * estimated, so the gain is never negative, and is 0 until something has been evicted. */
#include "core/kv/demand/demand.h"

#include <stdlib.h>

#include "base/minmax.h"

#define MINUTE_MS       UINT64_C(60000)
#define MINUTES         (OC_KV_WINDOW_MINUTES + 1)
#define OPEN_MS         MINUTE_MS
#define OPEN_SETS       4096u
#define OPEN_WAYS       4u
#define NAMESPACE_SLOTS 64u
#define BEYOND_MAX      (1u << 20) /* so that no engine can overflow a count or a weight */

struct oc_kv_demand_minute {
    uint64_t number;
    struct oc_kv_demand_counts counts;
    uint64_t skipped[NAMESPACE_SLOTS]; /* the parts of `counts.skipped` */
    struct oc_kv_miss_sample misses;
};

struct open_query {
    uint64_t asked_ms; /* the last time */
    uint64_t minute;   /* in which it counts */
    uint64_t askers;   /* a bit for each */
    /* What the latest of them has added to that minute. */
    uint32_t hits, absent, evicted, failed;
    uint32_t found; /* the most that it has had as skipped or leased */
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
    free(d->plain.minutes);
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
    size_t minutes = d->plain.minutes != NULL ? 2 * MINUTES : MINUTES;
    return d->history.set_count * sizeof *d->history.sets + minutes * sizeof *d->minutes +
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

static struct oc_kv_demand_minute *current_minute(struct oc_kv_demand_minute *minutes,
                                                  uint64_t now_ms) {
    uint64_t number = now_ms / MINUTE_MS;
    struct oc_kv_demand_minute *minute = &minutes[number % MINUTES];

    if (minute->number != number) {
        minute->number = number;
        minute->counts = (struct oc_kv_demand_counts){0};
        memset(minute->skipped, 0, sizeof minute->skipped);
        oc_kv_miss_sample_init(&minute->misses, UINT64_MAX);
    }
    return minute;
}

/* The open query with this last key, or a new one in place of the oldest. */
static struct open_query *open_query(struct oc_kv_demand *d, uint64_t fingerprint, uint8_t asker,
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
        q->askers = 0;
    }
    uint64_t bit = UINT64_C(1) << asker % 64;
    if ((q->askers & bit) == 0) {
        *q = (struct open_query){.minute = now_ms / MINUTE_MS, .askers = q->askers | bit};
        current_minute(d->minutes, now_ms)->counts.queries++;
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

void oc_kv_demand_end_query(struct oc_kv_demand *d, const struct oc_kv_namespace *ns,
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
    uint32_t weight;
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

/* The same from the end. */
static bool last_sampled(const struct miss_search *s, struct oc_kv_keys *keys, uint64_t *ret) {
    const uint8_t *at = keys->hashes + oc_kv_keys_bytes(*keys);

    while (keys->count > 0) {
        size_t len = keys->lengths[--keys->count];

        at -= len;
        uint64_t fingerprint = oc_kv_fingerprint(s->ns, oc_span(at, len));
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
    /* An evicted conversation usually returns with too few new blocks for a sample. */
    if (last_sampled(s, &unknown, &fingerprint) && was_evicted(s, fingerprint)) {
        return known + unknown.count + s->stride;
    }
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
            oc_kv_miss_sample_add(sample,
                                  (struct oc_kv_missed){fingerprint, first, s->now_ms, s->weight});
        }
    } while (next_sampled(s, &missed, &fingerprint));
}

/* Samples the absent keys, and estimates how many this host has evicted. With the keys beyond the
 * request, there are `absent`. */
static uint32_t examine_misses(struct oc_kv_demand *d, const struct oc_kv_query_outcome *q,
                               uint64_t absent, struct oc_kv_miss_sample *sample, uint64_t now_ms) {
    uint64_t stride = oc_kv_history_stride(&d->history, now_ms);
    const struct miss_search s = {&d->history, q->ns,
                                  stride,      oc_kv_threshold_of(stride),
                                  now_ms,      (uint32_t)(OC_KV_MISS_WEIGHT * absent / q->absent)};
    uint64_t *carried = q->kind == OC_KV_QUERY_PLAIN ? &d->plain.carried : &d->carried;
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
        *carried += evicted_of_prefix(&s, missed) * absent / q->absent;
        if (d->has_peers) {
            sample_prefix(&s, missed, sample);
        }
    }
    uint64_t evicted = oc_min(*carried, absent);
    *carried -= evicted;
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

static size_t slot_of(const struct oc_kv_namespace *ns) {
    return ns->digest.bytes[0] % NAMESPACE_SLOTS;
}

/* A lease follows its lookup closely, so only this minute and the last are searched. */
static void take_skipped(struct oc_kv_demand *d, size_t slot, uint64_t blocks, uint64_t now_ms) {
    for (uint64_t age = 0; age < 2; age++) {
        uint64_t number = now_ms / MINUTE_MS - age;
        struct oc_kv_demand_minute *minute = &d->minutes[number % MINUTES];
        uint64_t taken = minute->number == number ? oc_min(blocks, minute->skipped[slot]) : 0;

        minute->skipped[slot] -= taken;
        minute->counts.skipped -= taken;
        blocks -= taken;
    }
}

static bool is_lease(const struct oc_kv_query_outcome *q) {
    return q->kind == OC_KV_QUERY_LEASE || q->kind == OC_KV_QUERY_FIRST_LEASE;
}

/* Call it before the hits and failures in `open` are replaced. */
static void count_skipped(struct oc_kv_demand *d, const struct oc_kv_query_outcome *q,
                          struct open_query *open, uint64_t now_ms) {
    uint64_t found = is_lease(q) ? q->keys.count - q->absent : q->hits;

    if (q->kind == OC_KV_QUERY_LOOKUP) {
        return;
    }
    if (q->kind == OC_KV_QUERY_FORECAST) {
        struct oc_kv_demand_minute *minute = current_minute(d->minutes, now_ms);

        minute->skipped[slot_of(q->ns)] += oc_excess(found, open->found);
        minute->counts.skipped += oc_excess(found, open->found);
    } else {
        uint64_t leased = (uint64_t)open->hits + open->failed;
        /* A first lease can only be a retry of one that was declined. */
        uint64_t chosen = q->kind == OC_KV_QUERY_LEASE ? found : oc_min(found, open->found);

        take_skipped(d, slot_of(q->ns), oc_excess(chosen, leased), now_ms);
    }
    open->found = (uint32_t)oc_max(open->found, found);
}

static void count_plain(struct oc_kv_demand *d, const struct oc_kv_query_outcome *q,
                        uint64_t now_ms) {
    if (d->plain.minutes == NULL &&
        (d->plain.minutes = calloc(MINUTES, sizeof *d->minutes)) == NULL) {
        return;
    }
    struct oc_kv_demand_minute *minute = current_minute(d->plain.minutes, now_ms);
    struct oc_kv_demand_counts counts = {.queries = 1,
                                         .hits = q->hits,
                                         .absent = q->absent,
                                         .failed = q->keys.count - q->hits - q->absent};

    if (q->absent > 0) {
        counts.evicted = examine_misses(d, q, q->absent, &minute->misses, now_ms);
    }
    oc_kv_demand_add(&minute->counts, &counts);
    oc_kv_demand_add(&d->plain.totals, &counts);
}

void oc_kv_demand_count(struct oc_kv_demand *d, const struct oc_kv_query_outcome *q,
                        uint64_t now_ms) {
    OC_CHECK(q->hits + q->absent <= q->keys.count);
    if (!is_on(d) || q->keys.count == 0 ||
        (q->kind == OC_KV_QUERY_LOOKUP && q->hits == q->keys.count)) {
        return;
    }
    if (q->kind == OC_KV_QUERY_PLAIN) {
        count_plain(d, q, now_ms);
        return;
    }
    uint64_t absent = q->absent, failed = q->keys.count - q->hits - q->absent;
    if (absent > 0) {
        absent += oc_min(q->beyond, BEYOND_MAX);
    } else if (failed > 0) {
        failed += oc_min(q->beyond, BEYOND_MAX);
    }
    struct open_query *open = open_query(d, last_fingerprint(q->ns, q->keys), q->asker, now_ms);
    struct oc_kv_demand_minute *minute = &d->minutes[open->minute % MINUTES];
    struct oc_kv_demand_counts *counts = &minute->counts;
    uint64_t evicted = oc_min(open->evicted, absent);
    uint64_t hits = is_lease(q) ? q->hits : oc_min(q->hits, open->hits);

    OC_CHECK(minute->number == open->minute);
    if (open->absent == 0 && absent > 0) {
        evicted = examine_misses(d, q, absent, &minute->misses, now_ms);
    }
    count_skipped(d, q, open, now_ms);
    replace_count(&counts->hits, &d->totals.hits, &open->hits, hits);
    replace_count(&counts->absent, &d->totals.absent, &open->absent, absent);
    replace_count(&counts->evicted, &d->totals.evicted, &open->evicted, evicted);
    replace_count(&counts->failed, &d->totals.failed, &open->failed, failed);
    if (q->is_whole_request && failed == 0) {
        close_query(d, last_fingerprint(q->ns, q->keys));
    }
}

void oc_kv_demand_count_tokens(struct oc_kv_demand *d, uint64_t wanted, uint64_t usable,
                               uint64_t now_ms) {
    if (is_on(d)) {
        struct oc_kv_demand_counts *counts = &current_minute(d->minutes, now_ms)->counts;

        counts->wanted_tokens += wanted;
        counts->usable_tokens += oc_min(usable, wanted);
    }
}

static struct oc_kv_demand_counts in_window(const struct oc_kv_demand_minute *minutes,
                                            uint64_t now_ms) {
    struct oc_kv_demand_counts sum = {0};

    for (size_t i = 0; i < MINUTES; i++) {
        if (is_in_window(minutes[i].number, now_ms)) {
            oc_kv_demand_add(&sum, &minutes[i].counts);
        }
    }
    return sum;
}

/* A program that looks up first restores only what it has found, so its restores show no misses.
 * Engines, which report their tokens, are never outvoted by a program beside them. */
static bool lookups_show_demand(const struct oc_kv_demand *d, uint64_t now_ms) {
    const struct oc_kv_demand_counts lookups = in_window(d->plain.minutes, now_ms);
    const struct oc_kv_demand_counts others = in_window(d->minutes, now_ms);

    if (lookups.queries == 0 || others.wanted_tokens > 0) {
        return false;
    }
    return others.queries == 0 || lookups.absent > others.absent;
}

void oc_kv_demand_report(const struct oc_kv_demand *d, uint64_t threshold, uint64_t now_ms,
                         struct oc_kv_demand_report *ret) {
    const struct oc_kv_demand_minute *minutes = d->minutes;

    ret->counts = (struct oc_kv_demand_counts){0};
    ret->counts_lookups = false;
    if (d->plain.minutes != NULL && lookups_show_demand(d, now_ms)) {
        ret->counts_lookups = true;
        minutes = d->plain.minutes;
    }
    ret->uptime_s = oc_excess(now_ms, d->started_ms) / 1000;
    ret->history_threshold = oc_kv_threshold_of(oc_kv_history_stride(&d->history, now_ms));
    oc_kv_miss_sample_init(&ret->misses, oc_min(threshold, ret->history_threshold));
    for (size_t i = 0; minutes != NULL && i < MINUTES; i++) {
        const struct oc_kv_demand_minute *minute = &minutes[i];

        if (!is_in_window(minute->number, now_ms)) {
            continue;
        }
        oc_kv_demand_add(&ret->counts, &minute->counts);
        oc_kv_miss_sample_limit(&ret->misses, minute->misses.threshold);
        for (size_t k = 0; k < minute->misses.count; k++) {
            oc_kv_miss_sample_add(&ret->misses, minute->misses.items[k]);
        }
    }
}
