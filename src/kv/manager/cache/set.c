/* Finds and leases of sets of keys. A set first surveys where each key is, with one round of
 * discovery for all its parts, and then asks the shared tier for what is left. A lease then waits
 * for the budget that those keys need, and takes the parts in order. It packs the keys that exist
 * into runs, one for each tier and peer, and gives each run to a query as if it were a prefix, so
 * that reads and fetches are batched, shared and retried in the same way. */
#include <stdlib.h>

#include "kv/manager/cache/query.h"
#include "kv/manager/cache/slide.h"
#include "kv/transfer/round.h"

/* The first round asks for so many keys of a chain. Each later one doubles what is known. */
#define CHAIN_KEYS 1024u
/* A part is given up after so many runs in a row that brought nothing. */
#define FAILURES_MAX 8u
/* A sliding lease loses little without a reservation, so it gives up so many times sooner. */
#define SLIDING_HASTE 4u

struct part {
    struct oc_kv_set_part given; /* its namespace is referenced, and its keys are our copy */
    uint8_t *found;              /* for each key, where it is; a lease clears what it has tried */
    uint8_t *leased;
    size_t known, asked; /* leading keys: found; covered by discovery */
    size_t wanted;       /* keys for the next round */
    unsigned failures;
    enum oc_kv_reason miss;        /* of the keys that are left in `found` */
    int64_t failed[OC_KV_REASONS]; /* keys that were tried in vain */
    struct oc_kv_question question;
    struct oc_kv_set *set;
    struct oc_kv_lower_waiter shared;
    size_t located; /* leading keys that the shared tier was asked for, or that were found nearer */
};

struct oc_kv_set {
    struct oc_kv_cache *cache;
    struct oc_kv_lease *lease;
    struct oc_kv_waiter *waiter;
    struct oc_kv_round round; /* only if the cache has peers */
    size_t locating;          /* parts that wait for the shared tier */
    size_t key_count;
    uint64_t passed_bytes; /* that a prefetch has brought and no longer leases */
    uint8_t *found, *leased;

    /* Some keys of one part, packed, with their places in it. */
    struct oc_kv_keys run;
    uint8_t *run_lengths, *run_hashes, *run_end;
    uint32_t *places;
    uint8_t *run_sources;
    struct oc_kv_waiter run_waiter;
    struct oc_kv_queued queued;
    enum { SURVEYING, QUEUED, IDLE, QUERYING, ASKING } state;
    bool nested;   /* the query is being started */
    bool oversize; /* it needs more than a budget has */
    bool resident; /* all that it needs is in the pool */
    bool interrupted;
    bool unadmitted;           /* it was interrupted while it waited for the budget */
    enum oc_kv_reason unknown; /* of the keys that the survey has not found */
    enum oc_kv_reason why;     /* it was interrupted */

    size_t current, part_count;
    struct part parts[];
};

static void run_clear(struct oc_kv_set *s) {
    s->run = (struct oc_kv_keys){s->run_lengths, s->run_hashes, 0};
    s->run_end = s->run_hashes;
}

static void run_add(struct oc_kv_set *s, size_t place, struct oc_span hash) {
    s->places[s->run.count] = (uint32_t)place;
    s->run_lengths[s->run.count++] = (uint8_t)hash.len;
    s->run_end = mempcpy(s->run_end, hash.p, hash.len);
}

static struct oc_kv_keys keys_from(const struct part *p, size_t first) {
    struct oc_kv_keys keys = p->given.keys;

    (void)oc_kv_keys_take(&keys, first); /* skips them */
    return keys;
}

static enum oc_kv_where source_of(struct oc_kv_set *s, const struct part *p, struct oc_span hash) {
    const struct oc_kv_namespace *ns = p->given.ns;
    const struct oc_kv_block *b = oc_kv_store_find(&s->cache->store, ns, hash);
    struct oc_kv_uuid any = {0};

    if (b != NULL && b->state == OC_KV_SEALED) {
        return OC_KV_FROM_DRAM;
    }
    if (ns->ssd_blocks > 0 && oc_kv_store_has(&s->cache->store, ns, hash)) {
        return OC_KV_FROM_SSD;
    }
    return s->cache->peers != NULL && oc_kv_round_owner(&s->round, ns, hash, &any) ? OC_KV_FROM_PEER
                                                                                   : OC_KV_NOWHERE;
}

/* The same with the shared tier, which must have been asked for this key. */
static enum oc_kv_where any_source_of(struct oc_kv_set *s, const struct part *p,
                                      struct oc_span hash) {
    struct oc_kv_lower *shared = &s->cache->shared.tier;
    enum oc_kv_where where = source_of(s, p, hash);

    return where == OC_KV_NOWHERE && shared->ops != NULL &&
                   shared->ops->has(shared, p->given.ns, hash)
               ? OC_KV_FROM_SHARED
               : where;
}

/* ---- the result ---- */

static const struct part *last_part(const struct oc_kv_set *s) {
    return &s->parts[s->part_count - 1];
}

/* Whether the engine will send more of the last chain. */
static bool continues(const struct oc_kv_set *s, const uint8_t *sources) {
    return s->key_count > 0 && last_part(s)->given.chain && last_part(s)->given.beyond > 0 &&
           !last_part(s)->given.ns->dropped && sources[s->key_count - 1] != OC_KV_NOWHERE;
}

/* Blocks on SSD are late only if the disk was given its time. */
static bool meets_deadline(const struct oc_kv_set *s, enum oc_kv_where source) {
    return source == OC_KV_FROM_DRAM || (source == OC_KV_FROM_SSD && s->unadmitted);
}

/* Records the part's hits for sliding. The keys that found no room become hits too. */
static void record_part(struct oc_kv_set *s, struct part *p) {
    struct oc_kv_keys keys = p->given.keys;

    run_clear(s);
    for (size_t i = 0; keys.count > 0; i++) {
        struct oc_span hash = oc_kv_keys_next(&keys);

        if (p->leased[i] != OC_KV_NOWHERE ||
            (p->found[i] != OC_KV_NOWHERE &&
             (oc_kv_is_limit(p->miss) ||
              (p->miss == OC_KV_DEADLINE && meets_deadline(s, source_of(s, p, hash)))))) {
            run_add(s, i, hash);
        } else if (p->given.chain) {
            break;
        }
    }
    if (s->run.count > 0 && oc_kv_slider_record(s->cache, s->lease, p->given.ns, s->run,
                                                p->given.chain && !p->given.unlinked)) {
        for (const uint32_t *place = s->places; place < s->places + s->run.count; place++) {
            p->leased[*place] |= p->found[*place];
            p->found[*place] = OC_KV_NOWHERE;
        }
    }
}

/* A slide releases every block of the lease, so it records all parts or none. */
static void record_parts(struct oc_kv_set *s) {
    bool needed = s->lease->slider != NULL || s->interrupted || continues(s, s->leased);

    for (size_t i = 0; i < s->part_count; i++) {
        needed |= oc_kv_is_limit(s->parts[i].miss);
    }
    for (size_t i = 0; needed && i < s->part_count; i++) {
        record_part(s, &s->parts[i]);
    }
}

/* Returns the part's hits. */
static size_t tally_part(const struct oc_kv_set *s, const struct part *p, struct oc_kv_tally *t) {
    uint8_t *sources = s->lease != NULL ? p->leased : p->found;
    int64_t count = (int64_t)p->given.keys.count, hits = 0, left = 0;

    if (p->given.ns->dropped) {
        memset(sources, OC_KV_NOWHERE, p->given.keys.count);
        t->misses[OC_KV_NOT_CACHED] += count + (p->given.chain ? p->given.beyond : 0);
        return 0;
    }
    for (int64_t i = 0; i < count; i++) {
        t->hits[sources[i]]++;
        sources[i] = sources[i] == OC_KV_FROM_SHARED ? OC_KV_FROM_PEER : sources[i];
        hits += sources[i] != OC_KV_NOWHERE;
        left += sources[i] == OC_KV_NOWHERE && p->found[i] != OC_KV_NOWHERE;
    }
    int64_t unknown = count - hits - left;
    for (size_t i = 0; i < OC_KV_REASONS; i++) {
        t->misses[i] += p->failed[i];
        unknown -= p->failed[i];
    }
    t->misses[p->miss] += left;
    t->misses[s->unknown] += unknown;
    if (p->given.chain && hits < count) {
        t->misses[unknown > 0 ? s->unknown : p->miss] += p->given.beyond;
    }
    return (size_t)hits;
}

static void end_lease(struct oc_kv_set *s) {
    for (size_t i = s->current; s->interrupted && i < s->part_count; i++) {
        s->parts[i].miss = s->why;
    }
    if (s->waiter->sliding && s->why != OC_KV_CANCELLED) {
        record_parts(s);
    }
    s->lease->unsent =
        continues(s, s->leased) && !s->waiter->prefetch ? last_part(s)->given.beyond : 0;
    if (s->interrupted || s->lease->unsent == 0) {
        oc_kv_lease_unreserve(s->lease);
    }
    oc_kv_slider_set_filling(s->lease, false);
    oc_kv_queue_leave(&s->cache->queue, &s->queued.applicant);
}

static void finish(struct oc_kv_set *s) {
    struct oc_kv_result result = {.sources = s->lease != NULL ? s->leased : s->found,
                                  .source_count = s->key_count};
    struct oc_kv_tally tally = {0};

    s->waiter->interrupt = NULL;
    if (s->cache->peers != NULL) {
        oc_kv_round_stop(&s->round);
    }
    if (s->lease != NULL) {
        end_lease(s);
    }
    for (struct part *p = s->parts; p < s->parts + s->part_count; p++) {
        oc_list_remove(&p->shared.link);
        result.blocks += tally_part(s, p, &tally);
        oc_kv_namespace_unref(&s->cache->store, p->given.ns);
    }
    if (s->lease != NULL) {
        if (s->waiter->prefetch) {
            oc_kv_count(s->cache->metrics, OC_KV_M_PREFETCHED, 0,
                        (int64_t)result.blocks - tally.hits[OC_KV_FROM_DRAM]);
        } else {
            oc_kv_tally_count(&tally, s->cache->metrics);
        }
        for (unsigned i = OC_KV_REASONS; i-- > OC_KV_BUDGET;) {
            result.miss = tally.misses[i] > 0 ? i : result.miss; /* a limit before others */
        }
    } else {
        oc_kv_count(s->cache->metrics, OC_KV_M_LOOKUP_HITS, 0, (int64_t)result.blocks);
        for (unsigned i = 0; i < OC_KV_REASONS; i++) {
            oc_kv_count(s->cache->metrics, OC_KV_M_LOOKUP_MISSES, 0, tally.misses[i]);
        }
    }
    s->waiter->done(s->waiter, result);
    free(s);
}

/* ---- waiting for the budgets ---- */

/* A set that cannot have all it needs at once asks for the most that it can have. That is less if
 * it slides, which leaves room for others. */
static uint64_t within(const struct oc_kv_set *s, uint64_t need, uint64_t ceiling) {
    uint64_t held = s->lease->bytes < ceiling ? s->lease->bytes : ceiling;
    uint64_t most = oc_kv_admission_cap(ceiling), block_bytes = 0;

    most = need > most && s->waiter->sliding ? ceiling / 2 : most;
    for (size_t i = s->current; i < s->part_count; i++) {
        uint64_t bytes = s->parts[i].given.ns->block_bytes;

        block_bytes = bytes > block_bytes ? bytes : block_bytes;
    }
    most = most < block_bytes ? block_bytes : most;
    most = most < ceiling - held ? most : ceiling - held;
    return need < most ? need : most;
}

/* What a prefetch may still bring. With more than can be retained, it would evict its own blocks.
 */
static uint64_t prefetch_room(const struct oc_kv_set *s) {
    uint64_t most = s->cache->store.shares[s->lease->share].quota_bytes / 4 * 3;
    uint64_t brought = s->passed_bytes + s->lease->bytes;

    return most > brought ? most - brought : 0;
}

static struct oc_kv_charge measure(struct oc_kv_applicant *a) {
    struct oc_kv_set *s = OC_CONTAINER(a, struct oc_kv_set, queued.applicant);
    const struct oc_kv_charge ceiling = oc_kv_lease_ceiling(s->lease);
    struct oc_kv_charge need = {0};

    s->resident = true;
    for (const struct part *p = s->parts + s->current; p < s->parts + s->part_count; p++) {
        struct oc_kv_keys keys = p->given.keys;

        for (size_t i = 0; keys.count > 0; i++) {
            struct oc_span hash = oc_kv_keys_next(&keys);

            if (p->found[i] != OC_KV_NOWHERE) {
                const struct oc_kv_block *b = oc_kv_store_find(&s->cache->store, p->given.ns, hash);

                need.manager += b == NULL || b->leases == 0 ? p->given.ns->block_bytes : 0;
                need.instance += p->given.ns->block_bytes;
                s->resident &= b != NULL;
            }
        }
    }
    if (continues(s, s->found)) {
        need.manager += last_part(s)->given.beyond * last_part(s)->given.ns->block_bytes;
        need.instance += last_part(s)->given.beyond * last_part(s)->given.ns->block_bytes;
    }
    if (s->passed_bytes > 0 && need.instance > prefetch_room(s)) {
        need.manager = need.instance = prefetch_room(s);
    }
    s->oversize = s->lease->bytes + need.manager > ceiling.manager ||
                  s->lease->bytes + need.instance > ceiling.instance;
    return (struct oc_kv_charge){within(s, need.manager, ceiling.manager),
                                 within(s, need.instance, ceiling.instance)};
}

static void lease_parts(struct oc_kv_set *s);

static void on_admitted(struct oc_kv_queued *queued) {
    struct oc_kv_set *s = OC_CONTAINER(queued, struct oc_kv_set, queued);

    s->state = IDLE;
    lease_parts(s);
}

/* The state is then IDLE or QUEUED. */
static void reserve(struct oc_kv_set *s) {
    struct oc_kv_queue *queue = &s->cache->queue;
    struct oc_kv_applicant *a = &s->queued.applicant;
    bool sliding = s->waiter->sliding;

    oc_kv_queue_leave(queue, a);
    s->queued = (struct oc_kv_queued){
        .applicant = {.lease = s->lease, .measure = measure, .all_or_nothing = sliding},
        .admitted = on_admitted};
    s->state = oc_kv_queue_join(queue, &s->queued) ? QUEUED : IDLE;
    /* One that will be cut short anyway does not wait for the last eighth. */
    if (!s->waiter->no_wait && !(sliding && s->resident) && !(s->oversize && s->lease->count > 0)) {
        a->stall_ns = queue->cfg.stall_ns / (sliding ? SLIDING_HASTE : 1);
        a->deadline_ns = a->joined_ns + queue->cfg.timeout_ns;
    }
}

/* Whether a part that has used up the reservation should wait for more. */
static bool may_reserve_more(const struct oc_kv_set *s, const struct part *p) {
    const struct oc_kv_charge ceiling = oc_kv_lease_ceiling(s->lease);
    uint64_t bytes = s->lease->bytes + p->given.ns->block_bytes;

    return !s->waiter->sliding && !s->queued.applicant.gave_up && !s->interrupted &&
           p->failures < 2 && bytes <= ceiling.manager && bytes <= ceiling.instance;
}

/* ---- leasing ---- */

/* A chain is one run. Any other part has one for each tier, nearest first, and for each peer. A key
 * whose candidates have expired joins the first of those, and the query finds its owner again. */
static void plan_run(struct oc_kv_set *s, const struct part *p) {
    struct oc_kv_keys keys = p->given.keys;
    struct oc_kv_uuid owner = {0};
    uint8_t nearest = UINT8_MAX;

    for (size_t i = 0; i < keys.count; i++) {
        nearest = p->found[i] != OC_KV_NOWHERE && p->found[i] < nearest ? p->found[i] : nearest;
    }
    run_clear(s);
    for (size_t i = 0; nearest != UINT8_MAX && keys.count > 0; i++) {
        struct oc_span hash = oc_kv_keys_next(&keys);

        if (p->given.chain ? p->found[i] != OC_KV_NOWHERE
                           : p->found[i] == nearest &&
                                 (nearest != OC_KV_FROM_PEER ||
                                  oc_kv_round_owner(&s->round, p->given.ns, hash, &owner) ||
                                  source_of(s, p, hash) != OC_KV_FROM_PEER)) {
            run_add(s, i, hash);
        }
    }
}

/* What we knew about the rest of a failed run may be as stale as the key that failed. One more
 * round for all of it is cheaper than a failed fetch for each key. */
static void ask_again(struct oc_kv_round *round) {
    struct oc_kv_set *s = OC_CONTAINER(round, struct oc_kv_set, round);
    struct part *p = &s->parts[s->current];

    oc_kv_round_forget(round, p->given.ns, s->run);
    oc_kv_round_add(round, &p->question, p->given.ns, s->run);
}

static void review_run(struct oc_kv_set *s) {
    struct part *p = &s->parts[s->current];

    for (const uint32_t *place = s->places; s->run.count > 0; place++) {
        p->found[*place] = (uint8_t)any_source_of(s, p, oc_kv_keys_next(&s->run));
    }
}

static void on_asked_again(struct oc_kv_round *round) {
    struct oc_kv_set *s = OC_CONTAINER(round, struct oc_kv_set, round);

    review_run(s);
    s->state = IDLE;
    lease_parts(s);
}

static void skip_failure(struct oc_kv_set *s, size_t failed) {
    struct part *p = &s->parts[s->current];

    p->found[s->places[failed]] = OC_KV_NOWHERE;
    p->failed[p->miss]++;
    (void)oc_kv_keys_take(&s->run, failed + 1); /* the run is now its rest */
    memmove(s->places, s->places + failed + 1, s->run.count * sizeof *s->places);
    if (s->cache->peers != NULL && s->run.count > 0) {
        oc_kv_round_init(&s->round, s->cache->peers, ask_again, on_asked_again);
        if (oc_kv_round_start(&s->round, s->run.count)) {
            s->state = ASKING;
            return;
        }
    }
    review_run(s);
}

/* A prefetch that has used up its budget releases its blocks, and passes those that are in the
 * pool. False if it has to end. */
static bool advance_prefetch(struct oc_kv_set *s, struct part *p, size_t done) {
    if (!s->waiter->prefetch || s->interrupted || s->lease->count == 0 ||
        prefetch_room(s) < p->given.ns->block_bytes) {
        return false;
    }
    (void)oc_kv_keys_take(&s->run, done); /* the run is now its rest */
    size_t resident = oc_kv_store_prefix(&s->cache->store, p->given.ns, s->run, NULL);
    for (size_t i = done; i < done + resident; i++) {
        p->leased[s->places[i]] = OC_KV_FROM_DRAM;
        p->found[s->places[i]] = OC_KV_NOWHERE;
    }
    s->passed_bytes += s->lease->bytes + resident * p->given.ns->block_bytes;
    oc_kv_lease_release(s->lease, &s->cache->store);
    return true;
}

static void on_run(struct oc_kv_waiter *w, struct oc_kv_result result) {
    struct oc_kv_set *s = OC_CONTAINER(w, struct oc_kv_set, run_waiter);
    struct part *p = &s->parts[s->current];

    for (size_t i = 0; i < result.blocks; i++) {
        p->leased[s->places[i]] = s->run_sources[i];
        p->found[s->places[i]] = OC_KV_NOWHERE;
    }
    if (result.blocks > 0 && s->places[0] > 0 && p->given.chain && !p->given.unlinked) {
        struct oc_kv_keys before = keys_from(p, s->places[0] - 1);

        oc_kv_block_follow(s->lease->blocks[s->lease->count - result.blocks],
                           oc_kv_keys_next(&before));
    }
    s->state = IDLE;
    p->miss = result.miss;
    p->failures = result.blocks > 0 ? 0 : p->failures + 1;
    if (p->miss == OC_KV_BUDGET &&
        (advance_prefetch(s, p, result.blocks) || may_reserve_more(s, p))) {
        reserve(s);
    } else if (s->interrupted) {
        p->miss = s->why;
        s->current++;
    } else if (oc_kv_is_limit(p->miss) || p->given.chain || p->failures == FAILURES_MAX ||
               p->given.ns->dropped) {
        s->current++;
    } else if (result.blocks < s->run.count) {
        skip_failure(s, result.blocks);
    }
    if (!s->nested) {
        lease_parts(s);
    }
}

static void lease_parts(struct oc_kv_set *s) {
    while (s->state == IDLE && s->why != OC_KV_CANCELLED && s->current < s->part_count) {
        struct part *p = &s->parts[s->current];

        plan_run(s, p);
        if (s->run.count == 0) {
            s->current++;
            continue;
        }
        const struct oc_kv_run run = {.ns = p->given.ns,
                                      .keys = s->run,
                                      .lease = s->lease,
                                      .sources = s->run_sources,
                                      .linked = p->given.chain && !p->given.unlinked,
                                      .pool_only = s->interrupted,
                                      .no_peer = p->found[s->places[0]] == OC_KV_FROM_SHARED,
                                      .patient = !s->waiter->sliding && !s->waiter->no_wait};
        s->state = QUERYING;
        s->nested = true;
        oc_kv_run_start(s->cache, &run, &s->run_waiter);
        s->nested = false;
    }
    if (s->state == IDLE) {
        finish(s);
    }
}

/* Moves the set's blocks in the pool to the newest end of their queues. Otherwise the room for an
 * earlier part could come from a later one. */
static void refresh(struct oc_kv_set *s) {
    struct oc_kv_store *store = &s->cache->store;

    for (const struct part *p = s->parts; p < s->parts + s->part_count; p++) {
        struct oc_kv_keys keys = p->given.keys;

        for (size_t i = 0; keys.count > 0; i++) {
            struct oc_span hash = oc_kv_keys_next(&keys);
            struct oc_kv_block *b =
                p->found[i] == OC_KV_FROM_DRAM ? oc_kv_store_find(store, p->given.ns, hash) : NULL;

            if (b != NULL) {
                oc_kv_block_ref(store, b);
                oc_kv_block_unref(store, b);
            }
        }
    }
}

/* ---- the survey ---- */

/* Looks at the keys that have not been found yet. Returns how many the next round should cover. */
static size_t survey_part(struct oc_kv_set *s, struct part *p) {
    struct oc_kv_keys keys = keys_from(p, p->known);
    size_t resident = oc_kv_store_prefix(&s->cache->store, p->given.ns, keys, NULL), unknown = 0;

    memset(p->found + p->known, OC_KV_FROM_DRAM, resident);
    (void)oc_kv_keys_take(&keys, resident); /* they are recorded */
    p->known += resident;
    for (size_t i = p->known; keys.count > 0 && (unknown == 0 || !p->given.chain); i++) {
        struct oc_span hash = oc_kv_keys_next(&keys);

        if (p->found[i] == OC_KV_NOWHERE) {
            p->found[i] = (uint8_t)(i < p->located ? any_source_of : source_of)(s, p, hash);
        }
        unknown += p->found[i] == OC_KV_NOWHERE;
        p->known += unknown == 0;
    }
    if (p->known < p->asked || unknown == 0) {
        return 0;
    }
    if (p->given.chain) {
        unknown = p->asked > CHAIN_KEYS ? p->asked : CHAIN_KEYS;
        return unknown <= keys.count ? unknown : keys.count + 1;
    }
    return unknown;
}

static void ask(struct oc_kv_round *round) {
    struct oc_kv_set *s = OC_CONTAINER(round, struct oc_kv_set, round);

    for (struct part *p = s->parts; p < s->parts + s->part_count; p++) {
        struct oc_kv_keys keys = keys_from(p, p->known);
        size_t i = p->known;

        run_clear(s);
        for (; s->run.count < p->wanted; i++) {
            struct oc_span hash = oc_kv_keys_next(&keys);

            if (p->found[i] == OC_KV_NOWHERE) {
                run_add(s, i, hash);
            }
        }
        if (s->run.count > 0) {
            p->asked = p->given.chain ? i : p->given.keys.count;
            oc_kv_round_add(round, &p->question, p->given.ns, s->run);
        }
    }
}

/* True if it waits for a round. */
static bool survey_peers(struct oc_kv_set *s) {
    size_t wanted;

    do {
        wanted = 0;
        for (struct part *p = s->parts; p < s->parts + s->part_count; p++) {
            p->wanted = survey_part(s, p);
            wanted += p->wanted;
        }
        if (s->cache->peers == NULL || wanted == 0) {
            return false;
        }
        if (oc_kv_round_start(&s->round, wanted)) {
            return true;
        }
    } while (s->round.asked);
    return false;
}

static bool has_failed(const struct part *p) {
    return oc_kv_lower_reason(p->shared.miss, OC_KV_SHARED_FAILED) != OC_KV_NOT_CACHED;
}

/* True if it waits for the shared tier. */
static bool survey_shared(struct oc_kv_set *s) {
    struct oc_kv_lower *shared = &s->cache->shared.tier;

    for (struct part *p = s->parts; shared->ops != NULL && p < s->parts + s->part_count; p++) {
        size_t most = p->given.chain && p->located == 0 ? OC_KV_FIRST_KEYS : OC_KV_LOCATE_KEYS;
        size_t i = p->known > p->located ? p->known : p->located;
        struct oc_kv_keys keys = keys_from(p, i);

        if (has_failed(p) || (p->given.chain && p->known < p->located)) {
            continue;
        }
        for (run_clear(s); keys.count > 0 && s->run.count < most; i++) {
            struct oc_span hash = oc_kv_keys_next(&keys);

            if (p->found[i] == OC_KV_NOWHERE) {
                run_add(s, i, hash);
            }
        }
        if (s->run.count > 0 && shared->ops->locate(shared, p->given.ns, s->run, &p->shared)) {
            p->located = i;
            s->locating++;
        }
    }
    return s->locating > 0;
}

/* Counts the keys that are nowhere, and gives them their reason. */
static void explain_unknown(struct oc_kv_set *s) {
    struct oc_kv_lower *shared = &s->cache->shared.tier;
    enum oc_kv_lower_miss miss = OC_KV_LOWER_NOT_FOUND;
    size_t known = 0;

    for (const struct part *p = s->parts; p < s->parts + s->part_count; p++) {
        known += p->known;
        miss = has_failed(p) ? p->shared.miss : miss;
    }
    if (s->cache->peers != NULL && known < s->key_count) {
        oc_kv_round_count_miss(&s->round);
        s->unknown = oc_kv_peer_reason(s->round.miss);
    }
    if (shared->ops != NULL && known < s->key_count) {
        shared->ops->count_miss(shared, miss);
        s->unknown = miss != OC_KV_LOWER_NOT_FOUND ? OC_KV_SHARED_FAILED : s->unknown;
    }
}

static void survey(struct oc_kv_set *s) {
    if (survey_peers(s) || survey_shared(s)) {
        return;
    }
    explain_unknown(s);
    if (s->lease == NULL) {
        finish(s);
        return;
    }
    if (memchr(s->found, OC_KV_FROM_SSD, s->key_count) != NULL ||
        memchr(s->found, OC_KV_FROM_PEER, s->key_count) != NULL ||
        memchr(s->found, OC_KV_FROM_SHARED, s->key_count) != NULL) {
        refresh(s);
    }
    s->state = IDLE;
    /* A later request of a sliding lease has what the first one reserved. */
    if (s->lease->slider == NULL) {
        reserve(s);
    }
    lease_parts(s);
}

static void on_round(struct oc_kv_round *round) {
    survey(OC_CONTAINER(round, struct oc_kv_set, round));
}

static void on_located(struct oc_kv_lower_waiter *w) {
    struct oc_kv_set *s = OC_CONTAINER(w, struct part, shared)->set;

    if (--s->locating == 0) {
        survey(s);
    }
}

/* ---- starting and cancelling ---- */

static void *carve(uint8_t **at, size_t bytes) {
    *at += bytes;
    return *at - bytes;
}

/* One allocation holds the set, its copy of the keys and the room for its longest run. */
static struct oc_kv_set *set_new(const struct oc_kv_set_part *parts, size_t part_count) {
    size_t keys = 0, bytes = 0, run_keys = 0, run_bytes = 0;

    for (size_t i = 0; i < part_count; i++) {
        size_t part_bytes = oc_kv_keys_bytes(parts[i].keys);

        keys += parts[i].keys.count;
        bytes += part_bytes;
        run_keys = parts[i].keys.count > run_keys ? parts[i].keys.count : run_keys;
        run_bytes = part_bytes > run_bytes ? part_bytes : run_bytes;
    }
    struct oc_kv_set *s = malloc(sizeof *s + part_count * sizeof *s->parts + 3 * keys + bytes +
                                 run_keys * (sizeof *s->places + 2) + run_bytes);
    if (s == NULL) {
        return NULL;
    }
    uint8_t *at = (uint8_t *)(s->parts + part_count);
    *s = (struct oc_kv_set){
        .key_count = keys, .part_count = part_count, .run_waiter = {.done = on_run}};
    s->places = carve(&at, run_keys * sizeof *s->places);
    s->run_sources = carve(&at, run_keys);
    s->run_lengths = carve(&at, run_keys);
    s->run_hashes = carve(&at, run_bytes);
    s->found = memset(carve(&at, 2 * keys), OC_KV_NOWHERE, 2 * keys);
    s->leased = s->found + keys;
    for (size_t i = 0, first = 0; i < part_count; first += parts[i++].keys.count) {
        struct oc_kv_keys from = parts[i].keys;

        s->parts[i] = (struct part){
            .set = s, .given = parts[i], .found = s->found + first, .leased = s->leased + first};
        s->parts[i].given.keys = oc_kv_keys_copy(carve(&at, oc_kv_keys_size(from)), from);
        oc_kv_lower_waiter_init(&s->parts[i].shared, on_located);
        parts[i].ns->refs++;
    }
    return s;
}

static void interrupt(void *set, enum oc_kv_reason why) {
    struct oc_kv_set *s = set;

    s->interrupted = true;
    s->unadmitted = s->state == QUEUED;
    s->why = why;
    s->unknown = s->state == SURVEYING ? why : s->unknown;
    if (s->state == QUERYING) {
        oc_kv_cache_interrupt(&s->run_waiter, why);
        return;
    }
    if (s->cache->peers != NULL) {
        oc_kv_round_stop(&s->round);
    }
    if (s->lease == NULL || why == OC_KV_CANCELLED) {
        finish(s);
        return;
    }
    oc_kv_lease_reserve(s->lease, oc_kv_lease_ceiling(s->lease)); /* until the end of this call */
    s->state = IDLE;
    lease_parts(s);
}

void oc_kv_cache_set(struct oc_kv_cache *c, const struct oc_kv_set_part *parts, size_t part_count,
                     struct oc_kv_lease *lease, struct oc_kv_waiter *w) {
    static const struct oc_error no_memory = {OC_E_EXHAUSTED, "the manager is out of memory"};
    struct oc_kv_set *s = set_new(parts, part_count);

    if (s == NULL) {
        w->done(w, (struct oc_kv_result){.error = &no_memory});
        return;
    }
    s->cache = c;
    s->lease = lease;
    s->waiter = w;
    w->interrupt = interrupt;
    w->operation = s;
    if (lease != NULL) {
        oc_kv_slider_set_filling(lease, true);
    }
    if (c->peers != NULL) {
        oc_kv_round_init(&s->round, c->peers, ask, on_round);
    }
    survey(s);
}
