/* A tier is a place outside the pool that has blocks: the SSD, the peers or the shared tier. It
 * belongs to the control loop, and never makes that wait. Loads know tiers only by this interface.
 */
#ifndef OC_CORE_KV_REQUEST_TIER_H
#define OC_CORE_KV_REQUEST_TIER_H

#include "core/kv/block/store.h"
#include "core/kv/request/miss.h"
#include "core/kv/request/wait.h"

#define OC_KV_TIERS_MAX (OC_KV_SOURCES - OC_KV_FROM_DRAM - 1)

/* One caller's dealings with one tier: either its locates, or its reads of one list of keys that
 * gets shorter at the front. */
struct oc_kv_tier_waiter {
    /* The blocks that were read cannot be evicted before this returns. */
    void (*wake)(struct oc_kv_tier_waiter *w);
    enum oc_kv_miss miss; /* the tier sets it, and a cancel resets it */
    bool no_wait;         /* for the room that other fills have; set it before a read */
    uint64_t spent_ns;    /* of the tier's time for a whole load; likewise */
    uint64_t series; /* reads with the same one, unless it is 0, are served in order; likewise */
    struct oc_kv_wait room;

    /* For the tier. */
    struct oc_list link;
    size_t unlocated;           /* keys at the end of the list that it has not looked up */
    struct oc_kv_effort effort; /* of making room for the next block */
    void *state;                /* NULL, or `cancel` frees it */
};

/* Keys of one namespace. */
struct oc_kv_sought {
    struct oc_kv_namespace *ns;
    struct oc_kv_keys keys;
};

/* How far the reads of a tier have come. */
struct oc_kv_progress {
    uint64_t bytes;  /* that it has ever received, also of blocks that are not complete */
    uint64_t rtt_ns; /* to the source that the waiter waits for; 0: unknown */
    bool is_open;    /* false while all connections to that source may be opening */
};

struct oc_kv_tier;

/* `locate` and `read` return true if they wait. `wake` is then called later, never inside them, and
 * their arguments must stay valid until then. */
struct oc_kv_tier_ops {
    enum oc_kv_where source;   /* also its place in the order of tiers */
    enum oc_kv_reason failure; /* what its failures count as */

    /* OC_KV_NO_MISS if it can read this block now, as far as it knows without I/O. */
    enum oc_kv_miss (*find)(struct oc_kv_tier *t, const struct oc_kv_namespace *ns,
                            struct oc_span hash);

    /* Brings `find` up to date. NULL for a local tier, where it always is. */
    bool (*locate)(struct oc_kv_tier *t, const struct oc_kv_sought *lists, size_t count,
                   struct oc_kv_tier_waiter *w);
    size_t first_keys;   /* of a chain in its first locate; few keep a cold prompt cheap */
    size_t most_keys;    /* in any one list */
    bool always_locates; /* what `find` remembers from earlier loads is too old to rely on */
    /* A read has failed, so `find` may be wrong about these keys too. May be NULL. */
    void (*forget)(struct oc_kv_tier *t, const struct oc_kv_sought *list);

    /* Brings at most `max_blocks` leading keys into the pool. When the caller is woken, it looks
     * into the pool and may ask again. False: the tier can add nothing to the prefix that is in the
     * pool, for the reason in w->miss. It gets its blocks from fill.h. If that has no room, the
     * reason is OC_KV_MISS_POOL_FULL, and the tier may be asked again. */
    bool (*read)(struct oc_kv_tier *t, struct oc_kv_namespace *ns, struct oc_kv_keys keys,
                 uint64_t max_blocks, struct oc_kv_tier_waiter *w);
    bool waits_for_moves; /* its reads are paced; see oc_kv_pooling_pace */
    /* Whether a key should be read together with those of *holder. If that is zero, it receives the
     * key's holder. NULL if the tier is one holder. */
    bool (*shares_holder)(struct oc_kv_tier *t, const struct oc_kv_namespace *ns,
                          struct oc_span hash, struct oc_kv_uuid *holder);

    /* For a waiter of `read`. NULL if bytes show only when their blocks are in the pool. */
    struct oc_kv_progress (*progress)(struct oc_kv_tier *t, struct oc_kv_tier_waiter *w);
    /* The bytes per second of a block's holders together, or 0 if they are not measured. NULL if
     * the tier does not measure itself, so that rates.h does. */
    uint64_t (*bytes_per_s)(struct oc_kv_tier *t, const struct oc_kv_namespace *ns,
                            struct oc_span hash);

    /* Frees w->state, and seals the blocks that are verified. NULL if it never has any. */
    void (*cancel)(struct oc_kv_tier_waiter *w);
    /* Counts a load that no tier completed, by this tier's reason. */
    void (*count_miss)(struct oc_kv_tier *t, enum oc_kv_miss miss);
    /* Whether it has recorded the drops up to this version of the store's epochs. NULL if it keeps
     * no record. */
    bool (*durable)(struct oc_kv_tier *t, uint64_t epochs_version);
};

struct oc_kv_tier {
    const struct oc_kv_tier_ops *ops; /* NULL: the tier is off */
    struct oc_kv_requests *requests;  /* that it was added to */
};

static inline bool oc_kv_tier_is_local(const struct oc_kv_tier *t) {
    return t->ops->locate == NULL;
}

static inline bool oc_kv_tier_durable(struct oc_kv_tier *t, uint64_t epochs_version) {
    return t->ops == NULL || t->ops->durable == NULL || t->ops->durable(t, epochs_version);
}

enum oc_kv_reason oc_kv_tier_reason(const struct oc_kv_tier *t, enum oc_kv_miss miss);

void oc_kv_tier_waiter_init(struct oc_kv_tier_waiter *w, void (*wake)(struct oc_kv_tier_waiter *w));
/* As the tier's `read`. Without room it also waits: for the next loop iteration if making room has
 * paused, or for the end of a fill that has some. */
bool oc_kv_tier_read(struct oc_kv_tier *t, struct oc_kv_namespace *ns, struct oc_kv_keys keys,
                     uint64_t max_blocks, struct oc_kv_tier_waiter *w);
/* Ends its wait, if any, and makes it new. I/O that has begun goes on, and keeps its memory. */
void oc_kv_tier_cancel(struct oc_kv_tier *t, struct oc_kv_tier_waiter *w);
/* Wakes the waiters of a list with this reason. Those that wait again stay for the next time. */
void oc_kv_tier_wake(struct oc_list *waiters, enum oc_kv_miss miss);

#endif
