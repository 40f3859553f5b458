/* Finds and leases of sets of keys. A set first surveys where each key is, with one round of
 * discovery for all its parts. A lease then takes the parts in order. It packs the keys that exist
 * into runs, one for each tier and peer, and gives each run to a query as if it were a prefix, so
 * that reads and fetches are batched, shared and retried in the same way. */
#include <stdlib.h>

#include "kv/manager/cache.h"
#include "kv/transfer/round.h"

/* The first round asks for so many keys of a chain. Each later one doubles what is known. */
#define CHAIN_KEYS 1024u
/* A part is given up after so many runs in a row that brought nothing. */
#define FAILURES_MAX 8u

struct part {
    struct oc_kv_set_part given; /* its namespace is referenced, and its keys are our copy */
    uint8_t *found;              /* for each key, where it is; a lease clears what it has tried */
    uint8_t *leased;
    size_t known, asked; /* leading keys: found; covered by discovery */
    size_t wanted;       /* keys for the next round */
    unsigned failures;
    bool limited;
    struct oc_kv_question question;
};

struct oc_kv_set {
    struct oc_kv_cache *cache;
    struct oc_kv_lease *lease;
    struct oc_kv_waiter *waiter;
    struct oc_kv_round round; /* only if the cache has peers */
    size_t key_count;
    uint8_t *found, *leased;

    /* Some keys of one part, packed, with their places in it. */
    struct oc_kv_keys run;
    uint8_t *run_lengths, *run_hashes, *run_end;
    uint32_t *places;
    struct oc_kv_waiter run_waiter;
    enum { IDLE, QUERYING, ASKING } state; /* of a lease, after the survey */
    bool nested;                           /* the query is being started */
    bool cancelled;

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

/* ---- the result ---- */

/* Returns the part's hits. */
static size_t count_part(const struct oc_kv_set *s, const struct part *p) {
    struct oc_metrics *m = s->cache->metrics;
    uint8_t *sources = s->lease != NULL ? p->leased : p->found;
    size_t count = p->given.keys.count;
    int64_t by_source[OC_KV_FROM_PEER + 1] = {0}, left_out = 0;

    if (p->given.ns->dropped) {
        memset(sources, OC_KV_NOWHERE, count);
    }
    for (size_t i = 0; i < count; i++) {
        by_source[sources[i]]++;
        left_out += p->limited && p->found[i] != OC_KV_NOWHERE;
    }
    int64_t misses = by_source[OC_KV_NOWHERE], hits = (int64_t)count - misses;
    /* The engine asks again for what a limit has cut off. */
    if (p->given.chain && misses > 0) {
        misses = p->limited ? 0 : misses + p->given.beyond;
    } else {
        misses -= left_out;
    }
    oc_kv_count(m, s->lease != NULL ? OC_KV_M_HITS : OC_KV_M_LOOKUP_HITS, 0, hits);
    oc_kv_count(m, s->lease != NULL ? OC_KV_M_MISSES : OC_KV_M_LOOKUP_MISSES, 0, misses);
    if (s->lease != NULL) {
        oc_kv_count(m, OC_KV_M_TIER_REQUESTS, OC_KV_TIER_RAM, by_source[OC_KV_FROM_DRAM]);
        oc_kv_count(m, OC_KV_M_TIER_REQUESTS, OC_KV_TIER_SSD, by_source[OC_KV_FROM_SSD]);
        oc_kv_count(m, OC_KV_M_TIER_REQUESTS, OC_KV_TIER_REMOTE, by_source[OC_KV_FROM_PEER]);
        oc_kv_count(m, OC_KV_M_TIER_REQUESTS, OC_KV_TIER_MISS, misses);
    }
    return (size_t)hits;
}

static void finish(struct oc_kv_set *s) {
    struct oc_kv_result result = {.sources = s->lease != NULL ? s->leased : s->found,
                                  .source_count = s->key_count};

    s->waiter->set = NULL;
    if (s->cache->peers != NULL) {
        oc_kv_round_stop(&s->round);
    }
    for (struct part *p = s->parts; p < s->parts + s->part_count; p++) {
        result.blocks += count_part(s, p);
        result.limited |= p->limited;
        oc_kv_namespace_unref(&s->cache->store, p->given.ns);
    }
    oc_kv_count(s->cache->metrics, OC_KV_M_QUERY_LIMITED, 0, result.limited);
    s->waiter->done(s->waiter, result);
    free(s);
}

/* ---- leasing ---- */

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
        p->found[*place] = (uint8_t)source_of(s, p, oc_kv_keys_next(&s->run));
    }
}

static void lease_parts(struct oc_kv_set *s);

static void on_asked_again(struct oc_kv_round *round) {
    struct oc_kv_set *s = OC_CONTAINER(round, struct oc_kv_set, round);

    review_run(s);
    s->state = IDLE;
    lease_parts(s);
}

static void skip_failure(struct oc_kv_set *s, size_t failed) {
    s->parts[s->current].found[s->places[failed]] = OC_KV_NOWHERE;
    (void)oc_kv_keys_take(&s->run, failed + 1); /* the run is now its rest */
    memmove(s->places, s->places + failed + 1, s->run.count * sizeof *s->places);
    if (s->cache->peers != NULL && s->run.count > 0 && !s->cancelled) {
        oc_kv_round_init(&s->round, s->cache->peers, ask_again, on_asked_again);
        if (oc_kv_round_start(&s->round, s->run.count)) {
            s->state = ASKING;
            return;
        }
    }
    review_run(s);
}

static void on_run(struct oc_kv_waiter *w, struct oc_kv_result result) {
    struct oc_kv_set *s = OC_CONTAINER(w, struct oc_kv_set, run_waiter);
    struct part *p = &s->parts[s->current];

    for (size_t i = 0; i < result.blocks; i++) {
        p->leased[s->places[i]] = w->sources[i];
        p->found[s->places[i]] = OC_KV_NOWHERE;
    }
    s->state = IDLE;
    p->limited = result.limited;
    p->failures = result.blocks > 0 ? 0 : p->failures + 1;
    if (p->limited || p->given.chain || p->failures == FAILURES_MAX || p->given.ns->dropped) {
        s->current++;
    } else if (result.blocks < s->run.count) {
        skip_failure(s, result.blocks);
    }
    if (!s->nested) {
        lease_parts(s);
    }
}

static void lease_parts(struct oc_kv_set *s) {
    while (s->state == IDLE && !s->cancelled && s->current < s->part_count) {
        struct part *p = &s->parts[s->current];

        plan_run(s, p);
        if (s->run.count == 0) {
            s->current++;
            continue;
        }
        s->state = QUERYING;
        s->nested = true;
        oc_kv_cache_query(s->cache, p->given.ns, s->run, s->lease, &s->run_waiter);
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
            p->found[i] = (uint8_t)source_of(s, p, hash);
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

static void survey(struct oc_kv_set *s) {
    size_t wanted, known;

    do {
        wanted = known = 0;
        for (struct part *p = s->parts; p < s->parts + s->part_count; p++) {
            p->wanted = survey_part(s, p);
            wanted += p->wanted;
            known += p->known;
        }
        if (s->cache->peers == NULL || wanted == 0) {
            break;
        }
        if (oc_kv_round_start(&s->round, wanted)) {
            return;
        }
    } while (s->round.asked);
    if (s->cache->peers != NULL && known < s->key_count) {
        oc_kv_round_count_miss(&s->round);
    }
    if (s->lease == NULL) {
        finish(s);
        return;
    }
    if (memchr(s->found, OC_KV_FROM_SSD, s->key_count) != NULL ||
        memchr(s->found, OC_KV_FROM_PEER, s->key_count) != NULL) {
        refresh(s);
    }
    lease_parts(s);
}

static void on_round(struct oc_kv_round *round) {
    survey(OC_CONTAINER(round, struct oc_kv_set, round));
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
    s->run_waiter.sources = carve(&at, run_keys);
    s->run_lengths = carve(&at, run_keys);
    s->run_hashes = carve(&at, run_bytes);
    s->found = memset(carve(&at, 2 * keys), OC_KV_NOWHERE, 2 * keys);
    s->leased = s->found + keys;
    for (size_t i = 0, first = 0; i < part_count; first += parts[i++].keys.count) {
        struct oc_kv_keys from = parts[i].keys;

        s->parts[i] = (struct part){
            .given = parts[i], .found = s->found + first, .leased = s->leased + first};
        bytes = oc_kv_keys_bytes(from);
        s->parts[i].given.keys.lengths = memcpy(carve(&at, from.count), from.lengths, from.count);
        s->parts[i].given.keys.hashes = memcpy(carve(&at, bytes), from.hashes, bytes);
        parts[i].ns->refs++;
    }
    return s;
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
    w->set = s;
    if (c->peers != NULL) {
        oc_kv_round_init(&s->round, c->peers, ask, on_round);
    }
    survey(s);
}

void oc_kv_set_cancel(struct oc_kv_set *s) {
    s->cancelled = true;
    if (s->state == QUERYING) {
        oc_kv_cache_cancel(&s->run_waiter);
    } else {
        finish(s);
    }
}
