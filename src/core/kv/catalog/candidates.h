/* The requester's cache of the owners that catalog hosts have named. It holds positive answers
 * only, each for five seconds from its arrival. When it is full, the oldest answer goes. */
#ifndef OC_CORE_KV_CATALOG_CANDIDATES_H
#define OC_CORE_KV_CATALOG_CANDIDATES_H

#include "base/clock.h"
#include "base/err.h"
#include "core/kv/catalog/types.h"

#define OC_KV_CANDIDATE_CACHE_BYTES (16u << 20)
#define OC_KV_CANDIDATE_TTL_NS      (5 * OC_NS_PER_S)

struct oc_kv_answer {
    uint64_t id, expires_ns;
    uint64_t older; /* the position of the next answer in its bucket */
    size_t count;
    struct oc_kv_candidate candidates[OC_KV_CANDIDATES_MAX];
};

struct oc_kv_candidates {
    struct oc_kv_answer *ring;
    uint64_t *buckets; /* the position of the newest answer in each */
    size_t capacity, bucket_mask;
    uint64_t position; /* counts the answers put so far */
    uint64_t seed;
};

int oc_kv_candidates_init(struct oc_kv_candidates *c, size_t bytes, uint64_t seed);
void oc_kv_candidates_done(struct oc_kv_candidates *c);

/* Replaces the answer for a block. Nothing happens if `count` is 0. */
void oc_kv_candidates_put(struct oc_kv_candidates *c, uint64_t id,
                          const struct oc_kv_candidate *candidates, size_t count, uint64_t now_ns);
/* The answer, valid until the cache changes, or NULL. Rejections may have emptied it. */
const struct oc_kv_answer *oc_kv_candidates_find(struct oc_kv_candidates *c, uint64_t id,
                                                 uint64_t now_ns);
/* Removes exactly this owner and sequence. */
void oc_kv_candidates_reject(struct oc_kv_candidates *c, uint64_t id,
                             const struct oc_kv_candidate *candidate, uint64_t now_ns);

#endif
