/* The load machine. Every lookup, query, set, prefetch and slide is one load: it finds where its
 * keys are, reserves the budgets for those that exist, and leases them as the tiers bring them into
 * the pool. private.h has its states. Copying the blocks to an engine is a request of its own. */
#ifndef OC_CORE_KV_REQUEST_LOAD_H
#define OC_CORE_KV_REQUEST_LOAD_H

#include "core/kv/request/requests.h"

#define OC_KV_FORECASTS_MAX 14u

enum oc_kv_load_kind {
    OC_KV_LOAD_LOOKUP,   /* only reports where the keys are */
    OC_KV_LOAD_LEASE,    /* a limit ends one part */
    OC_KV_LOAD_SLIDING,  /* the keys beyond a limit are hits too; see slide.h */
    OC_KV_LOAD_PREFETCH, /* releases its blocks whenever it has used up its budget */
    OC_KV_LOAD_SLIDE,    /* one chain that a sliding lease has already found and paid for */
    OC_KV_LOAD_REST,     /* what a sliding load becomes if it answers before its reads end */
};

/* Which parts of a load count as an engine's demand; see core/kv/demand. */
enum oc_kv_demanded { OC_KV_DEMANDS_NOTHING, OC_KV_DEMANDS_CHAINS, OC_KV_DEMANDS_ALL };
#define OC_KV_DEMANDED_KEYS 16384u /* in one such part */

/* The keys of a load that are in one namespace. */
struct oc_kv_set_part {
    struct oc_kv_namespace *ns;
    struct oc_kv_keys keys;
    bool chain;      /* every key after its first miss is a miss */
    bool unlinked;   /* but its blocks do not depend on each other */
    uint32_t beyond; /* keys of the chain that the engine sends later, unless one of these misses */
    bool names_turn; /* only for a retention; see ORBITKV_PART_TURN */
};

struct oc_kv_result {
    size_t blocks;          /* the hits of a load, or the completed prefix of a copy */
    enum oc_kv_reason miss; /* of a lease: why there are no more, a limit before other reasons */
    const struct oc_error *error; /* NULL, or why the request failed */
    const uint8_t *sources;       /* of oc_kv_load_start: an enum orbitkv_source for each key */
    size_t source_count;
    /* Of a lookup that asked for them. A lease has some only if it has declined to read: it then
     * holds nothing, and `sources` are those of a lookup. */
    const struct oc_kv_forecast *forecasts;
    size_t forecast_count;
};

/* `done` is called once for each operation, possibly before the function that starts it returns. */
struct oc_kv_waiter {
    void (*done)(struct oc_kv_waiter *w, struct oc_kv_result result);
    enum oc_kv_load_kind kind; /* of a load */
    enum oc_kv_demanded demands;
    uint8_t asker;         /* see struct oc_kv_query_outcome */
    bool is_whole_request; /* likewise */
    bool is_plain;         /* of a lookup: see OC_KV_QUERY_PLAIN */
    bool no_wait;          /* see ORBITKV_LEASE_NO_WAIT */
    bool overlaps;         /* of a sliding lease: it may be answered before its reads end */
    bool background; /* of a prefetch: it yields to other loads, and waits for earlier ones of its
                        connection */
    bool forecasts;  /* of a lookup */
    uint64_t min_bytes_per_s; /* of a lease: it declines if a source is slower; 0: never */
    /* While the operation waits: what ends it now, for a reason. */
    void (*interrupt)(void *operation, enum oc_kv_reason why);
    void *operation;
};

/* The outcome for each key of a load. */
struct oc_kv_tally {
    enum oc_kv_load_kind kind;
    int64_t hits[OC_KV_SOURCES];
    int64_t misses[OC_KV_REASONS];
};

/* It copies the parts and their keys. `lease` is NULL for a lookup. */
void oc_kv_load_start(struct oc_kv_requests *r, const struct oc_kv_set_part *parts,
                      size_t part_count, struct oc_kv_lease *lease, struct oc_kv_waiter *w);
/* The same for one chain and an empty lease. If the pool can answer at once, it allocates no load.
 */
void oc_kv_load_prefix(struct oc_kv_requests *r, struct oc_kv_namespace *ns, struct oc_kv_keys keys,
                       struct oc_kv_lease *lease, struct oc_kv_waiter *w);

/* Ends an operation that is waiting, and does nothing for any other. `why` is OC_KV_CANCELLED, or
 * OC_KV_DEADLINE, with which a load first leases what has arrived in the pool. */
static inline void oc_kv_waiter_interrupt(struct oc_kv_waiter *w, enum oc_kv_reason why) {
    if (w->interrupt != NULL) {
        w->interrupt(w->operation, why);
    }
}

static inline void oc_kv_waiter_cancel(struct oc_kv_waiter *w) {
    oc_kv_waiter_interrupt(w, OC_KV_CANCELLED);
}

#endif
