/* The peers' tier finds blocks in the candidate cache, locates them with a discovery, and reads
 * them with a struct oc_kv_remote. */
#include "kv/transfer/tier.h"

#include <stdlib.h>

#include "kv/transfer/remote.h"

/* A waiter's state, which is used either for one locate or for its reads. */
struct visit {
    struct oc_kv_tier_waiter *waiter;
    bool reads;
    union {
        struct oc_kv_discovery discovery;
        struct oc_kv_remote remote;
    };
    struct oc_kv_question questions[];
};

static struct oc_kv_fetcher *fetcher_of(struct oc_kv_tier *t) {
    return OC_CONTAINER(t, struct oc_kv_fetcher, tier);
}

/* ---- the candidate cache ---- */

static enum oc_kv_miss find(struct oc_kv_tier *t, const struct oc_kv_namespace *ns,
                            struct oc_span hash) {
    struct oc_kv_candidate found[OC_KV_CANDIDATES_MAX];
    bool listed;

    if (!oc_kv_members_admits(fetcher_of(t)->transfer->members)) {
        return OC_KV_MISS_NOT_REGISTERED;
    }
    if (oc_kv_usable_candidates(fetcher_of(t), ns, hash, found, &listed) > 0) {
        return OC_KV_NO_MISS;
    }
    return listed ? OC_KV_MISS_UNREACHABLE : OC_KV_MISS_NOT_FOUND;
}

static bool shares_holder(struct oc_kv_tier *t, const struct oc_kv_namespace *ns,
                          struct oc_span hash, struct oc_kv_uuid *holder) {
    struct oc_kv_candidate found[OC_KV_CANDIDATES_MAX];
    bool listed;
    size_t count = oc_kv_usable_candidates(fetcher_of(t), ns, hash, found, &listed);

    if (count == 0) {
        return true; /* its candidates have expired, and the read finds them again */
    }
    if (oc_kv_uuid_equal(holder, &(struct oc_kv_uuid){0})) {
        *holder = found[0].owner;
    }
    for (size_t i = 0; i < count; i++) {
        if (oc_kv_uuid_equal(holder, &found[i].owner)) {
            return true;
        }
    }
    return false;
}

static void forget(struct oc_kv_tier *t, const struct oc_kv_sought *list) {
    struct oc_kv_catalog *catalog = fetcher_of(t)->transfer->catalog;
    struct oc_kv_candidate found[OC_KV_CANDIDATES_MAX];

    for (struct oc_kv_keys keys = list->keys; keys.count > 0;) {
        struct oc_span hash = oc_kv_keys_next(&keys);

        for (size_t i = oc_kv_catalog_candidates(catalog, &list->ns->digest, hash, found);
             i-- > 0;) {
            oc_kv_catalog_reject(catalog, &list->ns->digest, hash, &found[i]);
        }
    }
}

/* ---- locates ---- */

static void end_locate(struct oc_kv_tier_waiter *w) {
    struct visit *v = OC_TAKE(w->state);

    if (v->discovery.miss != OC_KV_NO_MISS) {
        w->miss = v->discovery.miss;
    }
    free(v);
}

static void on_located(struct oc_kv_discovery *d) {
    struct oc_kv_tier_waiter *w = OC_CONTAINER(d, struct visit, discovery)->waiter;

    oc_kv_discovery_observe(d);
    end_locate(w);
    w->wake(w);
}

static bool locate(struct oc_kv_tier *t, const struct oc_kv_sought *lists, size_t count,
                   struct oc_kv_tier_waiter *w) {
    OC_CHECK(w->state == NULL);
    struct visit *v = w->state = malloc(sizeof *v + count * sizeof *v->questions);

    if (v == NULL) {
        w->miss = OC_KV_MISS_DISCOVERY_FAILED;
        return false;
    }
    v->waiter = w;
    v->reads = false;
    for (size_t i = 0; i < count; i++) {
        v->questions[i] =
            (struct oc_kv_question){.ns = &lists[i].ns->digest, .keys = lists[i].keys};
    }
    oc_kv_discovery_init(&v->discovery, fetcher_of(t), on_located);
    if (oc_kv_discovery_start(&v->discovery, v->questions, count)) {
        return true;
    }
    end_locate(w);
    return false;
}

/* ---- reads ---- */

static void on_fetched(struct oc_kv_remote *r) {
    struct oc_kv_tier_waiter *w = OC_CONTAINER(r, struct visit, remote)->waiter;

    w->wake(w);
}

static bool read_blocks(struct oc_kv_tier *t, struct oc_kv_namespace *ns, struct oc_kv_keys keys,
                        uint64_t max_blocks, struct oc_kv_tier_waiter *w) {
    struct visit *v = w->state;

    if (v == NULL) {
        if ((v = w->state = malloc(sizeof *v)) == NULL) {
            w->miss = OC_KV_MISS_TRANSFER_FAILED;
            return false;
        }
        v->waiter = w;
        v->reads = true;
        oc_kv_remote_init(&v->remote, fetcher_of(t), on_fetched);
        v->remote.deadline_ns -= w->spent_ns;
        v->remote.parts.query.began_ns -= w->spent_ns;
    }
    OC_CHECK(v->reads && max_blocks > 0);
    bool waits = oc_kv_remote_fetch(&v->remote, ns, keys, max_blocks);
    w->miss = v->remote.miss;
    return waits;
}

/* One open connection is enough: on a slow link, the others queue behind its bytes. */
static struct oc_kv_progress awaited_source_of(const struct oc_kv_remote *r) {
    struct oc_kv_progress progress = {0};

    if (r->awaited == NULL) {
        return progress;
    }
    oc_list_each (it, &r->parts.list) {
        const struct oc_kv_part *part = OC_CONTAINER(it, struct oc_kv_part, link);

        if (!progress.is_open && part->waiter.fetch != NULL &&
            oc_kv_uuid_equal(&part->owner, &r->awaited->owner)) {
            progress = oc_kv_fetch_connection(part->waiter.fetch);
        }
    }
    return progress;
}

/* It counts the bytes of all peers, because a query may read from several. */
static struct oc_kv_progress progress_of(struct oc_kv_tier *t, struct oc_kv_tier_waiter *w) {
    const struct visit *v = w->state;
    struct oc_kv_progress progress = {0};

    if (v != NULL && v->reads) {
        oc_list_each (it, &v->remote.parts.list) {
            oc_kv_fetcher_measure(fetcher_of(t), &OC_CONTAINER(it, struct oc_kv_part, link)->owner);
        }
        progress = awaited_source_of(&v->remote);
    }
    progress.bytes = fetcher_of(t)->peers.received_bytes;
    return progress;
}

static uint64_t bytes_per_s(struct oc_kv_tier *t, const struct oc_kv_namespace *ns,
                            struct oc_span hash) {
    struct oc_kv_candidate found[OC_KV_CANDIDATES_MAX];
    bool listed;
    size_t count = oc_kv_usable_candidates(fetcher_of(t), ns, hash, found, &listed);
    uint64_t sum = 0;

    for (size_t i = 0; i < count; i++) {
        oc_kv_fetcher_measure(fetcher_of(t), &found[i].owner);
        const struct oc_speed_holder holder = oc_kv_fetcher_holder(fetcher_of(t), &found[i].owner);

        sum += oc_speed_bytes_per_s(&holder.speed);
    }
    return sum;
}

static void cancel(struct oc_kv_tier_waiter *w) {
    struct visit *v = OC_TAKE(w->state);

    if (v->reads) {
        oc_kv_remote_done(&v->remote);
    } else {
        oc_kv_discovery_stop(&v->discovery);
    }
    free(v);
}

static void count_miss(struct oc_kv_tier *t, enum oc_kv_miss miss) {
    oc_kv_count(fetcher_of(t)->transfer->metrics, OC_KV_T_MISSES, miss, 1);
}

struct oc_kv_tier *oc_kv_peer_tier(struct oc_kv_fetcher *f) {
    static const struct oc_kv_tier_ops ops = {.source = OC_KV_FROM_PEER,
                                              .failure = OC_KV_PEER_FAILED,
                                              .find = find,
                                              .locate = locate,
                                              .first_keys = OC_KV_DISCOVERY_KEYS,
                                              .most_keys = SIZE_MAX,
                                              .forget = forget,
                                              .read = read_blocks,
                                              .waits_for_moves = true,
                                              .shares_holder = shares_holder,
                                              .progress = progress_of,
                                              .bytes_per_s = bytes_per_s,
                                              .cancel = cancel,
                                              .count_miss = count_miss};

    f->tier.ops = &ops;
    return &f->tier;
}
