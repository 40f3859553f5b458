/* The blocks that this host has evicted in the last day, in a table of fixed size.
 *
 * A block is named by a fingerprint, which is the same on all managers. A full set gives up its
 * largest one. So the table is complete below some threshold, and all managers sample the same
 * blocks. The threshold is a power of two, and rises again when the lost entries would have
 * expired.
 */
#ifndef OC_CORE_KV_DEMAND_HISTORY_H
#define OC_CORE_KV_DEMAND_HISTORY_H

#include "core/kv/block/store.h"

#define OC_KV_HISTORY_S    86400u
#define OC_KV_HISTORY_SETS 32768u /* 8 MiB, which is complete up to about 150,000 blocks */
#define OC_KV_HISTORY_WAYS 16u
/* Level n has the fingerprints that begin with n zero bits, and the last also those with more. */
#define OC_KV_HISTORY_LEVELS 24u

struct oc_kv_history_set {
    uint32_t tags[OC_KV_HISTORY_WAYS];      /* the upper half of the fingerprint */
    uint32_t expires_s[OC_KV_HISTORY_WAYS]; /* 0 in an unused way */
    uint64_t first_ms[OC_KV_HISTORY_WAYS];  /* its first eviction */
};

struct oc_kv_history {
    struct oc_kv_history_set *sets;
    size_t set_count;
    uint32_t incomplete_until_s[OC_KV_HISTORY_LEVELS];
};

/* The digest covers the tenant, the model, the layout and the epoch. Managers compare fingerprints,
 * so this must not change. */
static inline uint64_t oc_kv_fingerprint(const struct oc_kv_namespace *ns, struct oc_span hash) {
    return oc_hash_seeded(hash, oc_load64(ns->digest.bytes));
}

/* `set_count` is a power of two. False without memory. */
bool oc_kv_history_init(struct oc_kv_history *h, size_t set_count);
void oc_kv_history_done(struct oc_kv_history *h);

void oc_kv_history_add(struct oc_kv_history *h, uint64_t fingerprint, uint64_t now_ms);
/* Whether the block was first evicted before `before_ms`. */
bool oc_kv_history_has(const struct oc_kv_history *h, uint64_t fingerprint, uint64_t before_ms,
                       uint64_t now_ms);
/* One block in so many is sampled. */
uint64_t oc_kv_history_stride(const struct oc_kv_history *h, uint64_t now_ms);

/* The fingerprints below this are sampled. */
static inline uint64_t oc_kv_threshold_of(uint64_t stride) {
    return UINT64_MAX / stride;
}

#endif
