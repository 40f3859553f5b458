/* The end of a load: what a sliding lease records, what is counted, and the answer. */
#include "base/minmax.h"
#include "core/kv/request/private.h"
#include "core/kv/request/slide.h"

/* An early answer must hold if the reads become so many times slower. */
#define OVERLAP_MARGIN 2u

/* ---- sliding leases ---- */

/* At the speed so far. */
static uint64_t read_time_ns(const struct oc_kv_lease_time *t, uint64_t bytes) {
    double ns = (double)t->read_ns * (double)bytes / (double)t->read_bytes;

    return ns < (double)INT64_MAX ? (uint64_t)ns : INT64_MAX;
}

/* Charges the time for reading one more block, at the speed so far. False if that is too late. */
static bool charge_read(struct oc_kv_lease_time *t, uint64_t block_bytes) {
    if (t->limit_ns == 0 || t->read_bytes == 0) {
        return true;
    }
    t->spent_ns += read_time_ns(t, block_bytes);
    return t->spent_ns <= t->limit_ns;
}

/* Whether a key that was not leased is a deferred hit: a slide will bring it in time. */
static bool defer_key(struct oc_kv_load *l, const struct oc_kv_namespace *ns, struct load_key *key,
                      struct oc_span hash) {
    if (key->found == OC_KV_NOWHERE || (!oc_kv_is_limit(key->why) && key->why != OC_KV_DEADLINE)) {
        return false;
    }
    const struct oc_kv_block *b = oc_kv_store_find(ns->store, ns, hash);
    if (b != NULL && b->state == OC_KV_SEALED) {
        return true;
    }
    if (key->why == OC_KV_DEADLINE) {
        /* Blocks on SSD are late only if the disk was given its time. */
        return l->ending == LOAD_LATE_BEFORE_READS && oc_kv_store_has(ns->store, ns, hash);
    }
    if (!charge_read(&l->lease->time, ns->block_bytes)) {
        key->why = OC_KV_DEADLINE;
        return false;
    }
    return true;
}

/* The keys that were found after a chain's first miss have the reason of that one. */
static void end_chain(struct load_part *p, size_t first_miss) {
    for (size_t i = first_miss; i < p->known; i++) {
        p->keys[i].why = p->keys[first_miss].why;
    }
}

/* Records the part's hits. The keys that found no room become hits too. */
static void record_part(struct oc_kv_load *l, struct load_part *p) {
    struct oc_kv_keys keys = p->given.keys;

    lists_clear(l);
    struct load_list list = list_begin(l);
    for (size_t i = 0; keys.count > 0; i++) {
        struct oc_span hash = oc_kv_keys_next(&keys);

        if (p->hits[i] != OC_KV_NOWHERE || defer_key(l, p->given.ns, &p->keys[i], hash)) {
            list_add(l, &list, i, hash);
        } else if (p->given.chain) {
            end_chain(p, i);
            break;
        }
    }
    if (list.keys.count == 0 ||
        !oc_kv_slider_record(l->requests, l->lease, p->given.ns, list.keys, is_linked(p))) {
        return;
    }
    while (list.keys.count > 0) {
        size_t place = list_next(&list);

        if (p->hits[place] == OC_KV_NOWHERE) {
            p->hits[place] = p->keys[place].found;
        }
    }
}

/* The keys that the engine will send in further requests. */
static uint64_t unsent_keys(const struct oc_kv_load *l) {
    const struct load_part *last = continued_part(l);

    if (last == NULL || l->hits[l->key_count - 1] == OC_KV_NOWHERE) {
        return 0;
    }
    return last->given.beyond;
}

static bool may_slide(const struct oc_kv_load *l) {
    if (l->kind != OC_KV_LOAD_SLIDING || l->ending == LOAD_CANCELLED) {
        return false;
    }
    for (size_t i = 0; i < l->key_count; i++) {
        if (oc_kv_is_limit(l->keys[i].why)) {
            return true;
        }
    }
    return l->lease->slider != NULL || l->ending != LOAD_UNINTERRUPTED || unsent_keys(l) > 0;
}

static void settle_lease(struct oc_kv_load *l) {
    /* A slide releases every block of the lease, so it records all parts or none. */
    if (may_slide(l)) {
        for (struct load_part *p = l->parts; p < parts_end(l); p++) {
            record_part(l, p);
        }
    }
    l->lease->unsent = l->kind == OC_KV_LOAD_PREFETCH ? 0 : unsent_keys(l);
    if (l->ending != LOAD_UNINTERRUPTED || l->lease->unsent == 0) {
        oc_kv_lease_unreserve(l->lease);
    }
    oc_kv_slider_set_filling(l->lease, false);
    oc_kv_queue_leave(l->requests, &l->queued.applicant);
}

/* ---- counting ---- */

/* Returns the part's hits, and turns their sources into those that engines know. */
static size_t tally_part(struct load_part *p, struct oc_kv_tally *t) {
    size_t count = p->given.keys.count, hits = 0;

    for (size_t i = 0; i < count; i++) {
        if (p->given.ns->dropped) {
            p->hits[i] = OC_KV_NOWHERE;
            p->keys[i].why = OC_KV_NOT_CACHED;
        }
        if (p->hits[i] == OC_KV_NOWHERE) {
            t->misses[p->keys[i].why]++;
        } else {
            OC_CHECK(p->hits[i] < OC_KV_SOURCES);
            t->hits[p->hits[i]]++;
            p->hits[i] = (uint8_t)oc_min(p->hits[i], OC_KV_FROM_PEER);
            hits++;
        }
    }
    if (p->given.chain && hits < count) {
        t->misses[p->keys[count - 1].why] += p->given.beyond;
    }
    return hits;
}

/* A retry adds only the blocks that its query had not counted, which are taken from the end of
 * `parts`: the slowest tiers. */
static void divide(uint64_t added, const int64_t *parts, size_t count, uint64_t *totals) {
    for (size_t i = count; i-- > 1;) {
        uint64_t part = oc_min(added, (uint64_t)parts[i]);

        totals[i] += part;
        added -= part;
    }
    totals[0] += added;
}

void oc_kv_count_demand(struct oc_kv_requests *r, const struct oc_kv_waiter *w,
                        const struct oc_kv_query_outcome *outcome, const struct oc_kv_tally *t) {
    bool is_chain = outcome->is_absent == NULL;

    if (r->demand == NULL || outcome->ns->block_bytes <= OC_KV_METADATA_BYTES_MAX ||
        (w->demands != OC_KV_DEMANDS_ALL && !(w->demands == OC_KV_DEMANDS_CHAINS && is_chain))) {
        return;
    }
    const struct oc_kv_demand_counts before = r->demand->totals, *after = &r->demand->totals;

    oc_kv_demand_count(r->demand, outcome, oc_kv_demand_ms(oc_kv_requests_now(r)));
    divide(after->hits - before.hits, t->hits + OC_KV_FROM_DRAM, OC_KV_SOURCES - OC_KV_FROM_DRAM,
           r->demanded.hits + OC_KV_FROM_DRAM);
    divide(after->failed - before.failed, t->misses, OC_KV_REASONS, r->demanded.misses);
    r->demanded.misses[OC_KV_NOT_CACHED] += after->absent - before.absent;
}

static bool is_absent(const struct load_part *p, size_t place) {
    return p->hits[place] == OC_KV_NOWHERE && p->keys[place].why == OC_KV_NOT_CACHED;
}

static enum oc_kv_query_kind query_kind(const struct oc_kv_load *l, const struct load_part *p) {
    if (l->waiter->is_plain) {
        return OC_KV_QUERY_PLAIN;
    }
    if (l->kind == OC_KV_LOAD_LOOKUP) {
        return l->waiter->forecasts && p->given.chain ? OC_KV_QUERY_FORECAST : OC_KV_QUERY_LOOKUP;
    }
    if (l->forecast_count > 0) {
        return OC_KV_QUERY_FORECAST; /* it has declined to read */
    }
    return l->waiter->min_bytes_per_s > 0 ? OC_KV_QUERY_FIRST_LEASE : OC_KV_QUERY_LEASE;
}

/* Call it after tally_part, with the part's own tally and its hits. */
static void count_part_demand(struct oc_kv_load *l, const struct load_part *p,
                              const struct oc_kv_tally *t, size_t hits) {
    size_t count = p->given.keys.count;
    bool absent[OC_KV_DEMANDED_KEYS];
    struct oc_kv_query_outcome outcome = {.ns = p->given.ns,
                                          .keys = p->given.keys,
                                          .kind = query_kind(l, p),
                                          .is_whole_request = l->waiter->is_whole_request,
                                          .asker = l->waiter->asker,
                                          .hits = hits};

    if (l->waiter->demands == OC_KV_DEMANDS_NOTHING) {
        return;
    }
    OC_CHECK(count <= OC_KV_DEMANDED_KEYS);
    if (p->given.chain) {
        outcome.beyond = p->given.beyond;
        while (outcome.absent < count && is_absent(p, count - 1 - outcome.absent)) {
            outcome.absent++;
        }
    } else {
        for (size_t i = 0; i < count; i++) {
            absent[i] = is_absent(p, i);
            if (absent[i]) {
                outcome.absent++;
            }
        }
        outcome.is_absent = absent;
    }
    oc_kv_count_demand(l->requests, l->waiter, &outcome, t);
}

/* Adds the part to `sum` and to the demand, and returns its hits. */
static size_t count_part(struct oc_kv_load *l, struct load_part *p, struct oc_kv_tally *sum) {
    struct oc_kv_tally own = {0};
    size_t hits = tally_part(p, &own);

    count_part_demand(l, p, &own, hits);
    for (size_t i = 0; i < OC_KV_SOURCES; i++) {
        sum->hits[i] += own.hits[i];
    }
    for (size_t i = 0; i < OC_KV_REASONS; i++) {
        sum->misses[i] += own.misses[i];
    }
    return hits;
}

static void count_tier_misses(const struct oc_kv_load *l) {
    for (const struct load_tier *t = l->tiers; t < l->tiers + l->tier_count; t++) {
        /* A lookup asks nothing of a local tier. */
        bool asked = l->kind != OC_KV_LOAD_LOOKUP || !oc_kv_tier_is_local(t->tier);

        if (asked && t->miss != OC_KV_NO_MISS) {
            t->tier->ops->count_miss(t->tier, t->miss);
        }
    }
}

/* The limits come first in the list of reasons. */
static enum oc_kv_reason main_reason(const struct oc_kv_tally *t) {
    for (unsigned reason = OC_KV_BUDGET; reason < OC_KV_REASONS; reason++) {
        if (t->misses[reason] > 0) {
            return reason;
        }
    }
    return OC_KV_NOT_CACHED;
}

static struct oc_kv_result count_keys(struct oc_kv_load *l) {
    struct oc_kv_result result = {.sources = l->hits, .source_count = l->key_count};
    struct oc_kv_tally tally = {.kind = l->kind};

    for (struct load_part *p = l->parts; p < parts_end(l); p++) {
        result.blocks += count_part(l, p, &tally);
    }
    result.miss = main_reason(&tally);
    l->requests->ops->count_load(l->requests, &tally);
    return result;
}

/* Its misses are final, and count now. Its hits count when a later lease takes them, if one does.
 */
static struct oc_kv_result count_declined(struct oc_kv_load *l) {
    struct oc_kv_result result = {.sources = l->hits, .source_count = l->key_count};
    struct oc_kv_tally tally = {.kind = l->kind};

    for (size_t i = 0; i < l->key_count; i++) {
        l->hits[i] = l->keys[i].found;
    }
    for (struct load_part *p = l->parts; p < parts_end(l); p++) {
        (void)count_part(l, p, &tally); /* it holds none of these hits */
    }
    memset(tally.hits, 0, sizeof tally.hits);
    l->requests->ops->count_load(l->requests, &tally);
    return result;
}

/* ---- answers ---- */

/* The part's leading keys among which its hits are. */
static size_t span_of_hits(const struct load_part *p) {
    return p->given.chain ? p->known : p->given.keys.count;
}

/* Whether the hits that are still to be read need at most 1 / `margin` of the time left. */
static bool rest_arrives_in_time(struct oc_kv_load *l, unsigned margin) {
    const struct oc_kv_lease_time *t = &l->lease->time;
    uint64_t bytes = 0;

    for (const struct load_part *p = l->parts; p < parts_end(l); p++) {
        for (size_t i = 0; i < span_of_hits(p); i++) {
            if (p->keys[i].found > OC_KV_FROM_DRAM) {
                bytes += p->given.ns->block_bytes;
            }
        }
    }
    return t->limit_ns == 0 ||
           read_time_ns(t, bytes) <= oc_excess(t->limit_ns, t->spent_ns) / margin;
}

/* Its reason is a limit only if hits are left, and slides can bring them all in time. */
static struct oc_kv_result result_of_rest(struct oc_kv_load *l) {
    struct oc_kv_result result = {.miss = OC_KV_NOT_CACHED};

    for (size_t i = 0; i < l->key_count; i++) {
        if (l->keys[i].found == OC_KV_NOWHERE) {
            continue;
        }
        result.miss = l->keys[i].why;
        if (!oc_kv_is_limit(result.miss)) {
            break;
        }
    }
    if (oc_kv_is_limit(result.miss) && !rest_arrives_in_time(l, 1)) {
        result.miss = OC_KV_DEADLINE; /* the source has slowed since the answer */
    }
    return result;
}

void oc_kv_load_answer(struct oc_kv_load *l) {
    if (l->kind == OC_KV_LOAD_LOOKUP) {
        for (size_t i = 0; i < l->key_count; i++) {
            l->hits[i] = l->keys[i].found;
        }
    } else {
        OC_CHECK(l->current == parts_end(l));
        settle_lease(l);
    }
    count_tier_misses(l);
    struct oc_kv_result result;
    if (l->kind == OC_KV_LOAD_REST) {
        result = result_of_rest(l);
    } else if (l->kind != OC_KV_LOAD_LOOKUP && l->forecast_count > 0) {
        result = count_declined(l);
    } else {
        result = count_keys(l);
    }
    result.forecasts = l->forecasts;
    result.forecast_count = l->forecast_count;
    l->waiter->done(l->waiter, result);
}

/* A prefix that fails to arrive is only shorter, but without a window or a state an engine can use
 * nothing. So those are leased before the answer. */
static bool only_prefixes_are_left(struct oc_kv_load *l) {
    for (const struct load_part *p = l->parts; p < parts_end(l); p++) {
        if (!p->given.chain || p->given.ns->dropped) {
            return false;
        }
        bool leased = p->known == 0 || p->hits[p->known - 1] != OC_KV_NOWHERE;
        if (!leased && (p < l->current || p->given.unlinked)) {
            return false;
        }
    }
    return true;
}

/* Keys that are neither a prefix nor needed by one are useful one by one. */
static bool has_only_plain_keys(struct oc_kv_load *l) {
    for (const struct load_part *p = l->parts; p < parts_end(l); p++) {
        if (p->given.chain || p->given.ns->dropped) {
            return false;
        }
    }
    return true;
}

/* Until then, nothing shows that a source works, or how fast. */
static bool has_read_blocks(const struct oc_kv_load *l) {
    return l->run.leased > 0 && l->lease->time.read_bytes > 0 && l->lease->time.read_ns > 0;
}

static bool record_found_keys(struct oc_kv_load *l) {
    for (const struct load_part *p = l->parts; p < parts_end(l); p++) {
        struct oc_kv_keys keys = p->given.keys;

        keys.count = span_of_hits(p);
        if (!oc_kv_slider_record(l->requests, l->lease, p->given.ns, keys, is_linked(p))) {
            oc_kv_slider_end(l->lease);
            return false;
        }
    }
    return true;
}

void oc_kv_load_answer_early(struct oc_kv_load *l) {
    struct oc_kv_waiter *engine = l->waiter;
    bool is_whole_set = l->lease->slider == NULL && continued_part(l) == NULL;

    if (!is_whole_set || !(only_prefixes_are_left(l) || has_only_plain_keys(l)) ||
        !has_read_blocks(l) || !rest_arrives_in_time(l, OVERLAP_MARGIN) || !record_found_keys(l)) {
        return;
    }
    for (size_t i = 0; i < l->key_count; i++) {
        if (l->hits[i] == OC_KV_NOWHERE) {
            l->hits[i] = l->keys[i].found;
        }
    }
    const struct oc_kv_result result = count_keys(l);
    l->kind = OC_KV_LOAD_REST;
    l->waiter = oc_kv_slider_adopt(l->lease, engine);
    engine->done(engine, result);
}
