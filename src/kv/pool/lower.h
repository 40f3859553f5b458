/* A tier below the pool: the SSD, or the shared tier. It copies sealed blocks from the store in the
 * background, and brings them back when it is asked. It belongs to the control loop, and never
 * makes that wait. */
#ifndef OC_KV_POOL_LOWER_H
#define OC_KV_POOL_LOWER_H

#include "core/block/store.h"

/* Why a block was not read. */
enum oc_kv_lower_miss {
    OC_KV_LOWER_NOT_FOUND,
    OC_KV_LOWER_CHECKSUM,
    OC_KV_LOWER_IO_ERROR,
    OC_KV_LOWER_TIMEOUT,
    OC_KV_LOWER_POOL_FULL,
    OC_KV_LOWER_UNAVAILABLE, /* it was not asked, because it has been failing */
    OC_KV_LOWER_NO_MISS,
};

/* One caller's dealings with one tier, about one list of keys that gets shorter at its front. */
struct oc_kv_lower_waiter {
    struct oc_list link; /* remove it to stop waiting */
    /* The blocks that were read cannot be evicted before this returns. */
    void (*wake)(struct oc_kv_lower_waiter *w);
    enum oc_kv_lower_miss miss; /* the last failure */
    /* For the tier: the keys at the end that it has not located, and the pauses for one block. */
    size_t unlocated;
    struct oc_kv_effort effort;
};

struct oc_kv_lower;

/* `locate` and `read` return true if they wait. `wake` is then called later. */
struct oc_kv_lower_ops {
    /* Whether it can read this block now, as far as it knows without I/O. */
    bool (*has)(struct oc_kv_lower *t, const struct oc_kv_namespace *ns, struct oc_span hash);
    /* Brings `has` up to date for at most OC_KV_LOCATE_KEYS keys. NULL if it always is. */
    bool (*locate)(struct oc_kv_lower *t, struct oc_kv_namespace *ns, struct oc_kv_keys keys,
                   struct oc_kv_lower_waiter *w);
    /* Brings at most `max_blocks` leading keys into the pool. When the caller is woken, it looks
     * into the pool and may ask again. False: the tier can add nothing to the prefix that is in the
     * pool, for the reason in w->miss. */
    bool (*read)(struct oc_kv_lower *t, struct oc_kv_namespace *ns, struct oc_kv_keys keys,
                 uint64_t max_blocks, struct oc_kv_lower_waiter *w);
    /* Counts a query that no source completed, by this tier's reason. */
    void (*count_miss)(struct oc_kv_lower *t, enum oc_kv_lower_miss miss);
    /* Whether it has recorded the drops up to this version of the store's epochs. */
    bool (*durable)(struct oc_kv_lower *t, uint64_t epochs_version);
};

#define OC_KV_LOCATE_KEYS 1000u
/* The first round for a chain has only so many, which keeps a cold prompt cheap. */
#define OC_KV_FIRST_KEYS 128u

struct oc_kv_lower {
    const struct oc_kv_lower_ops *ops; /* NULL: the tier is off */
};

static inline bool oc_kv_lower_durable(struct oc_kv_lower *t, uint64_t epochs_version) {
    return t->ops == NULL || t->ops->durable(t, epochs_version);
}

void oc_kv_lower_waiter_init(struct oc_kv_lower_waiter *w,
                             void (*wake)(struct oc_kv_lower_waiter *w));
/* Wakes the waiters of a list with this reason. Those that wait again stay for the next time. */
void oc_kv_lower_wake(struct oc_list *waiters, enum oc_kv_lower_miss miss);

#endif
