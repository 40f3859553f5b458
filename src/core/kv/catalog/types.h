/* What the parts of the catalog exchange, and the limits of the protocol. */
#ifndef OC_CORE_KV_CATALOG_TYPES_H
#define OC_CORE_KV_CATALOG_TYPES_H

#include "core/kv/member/member.h"

#define OC_KV_SHARDS         16u
#define OC_KV_ALL_SHARDS     ((1u << OC_KV_SHARDS) - 1)
#define OC_KV_CANDIDATES_MAX 4u
#define OC_KV_UPDATE_RECORDS 1024u
#define OC_KV_BATCH_KEYS     128u
#define OC_KV_BATCH_BYTES    65536u /* of namespace and hashes */
/* A sequence and a share fit one word. */
#define OC_KV_SEQUENCE_BITS 58
#define OC_KV_SHARE_BITS    6
#define OC_KV_SEQUENCE_MASK ((UINT64_C(1) << OC_KV_SEQUENCE_BITS) - 1)
#define OC_KV_SHARE_MASK    ((1u << OC_KV_SHARE_BITS) - 1)

_Static_assert(sizeof(struct oc_kv_digest) + (size_t)OC_KV_BATCH_KEYS * OC_KV_HASH_MAX <=
                   OC_KV_BATCH_BYTES,
               "the limit on keys must imply the limit on bytes");

/* The catalog knows a block by a 64-bit id. Two blocks with the same id cause at worst a miss: the
 * source compares namespace, hash and sequence before it grants a read. */
static inline uint64_t oc_kv_id_seed(const struct oc_kv_digest *ns) {
    return oc_hash_key(oc_span(ns, sizeof *ns));
}

static inline uint64_t oc_kv_id(uint64_t seed, struct oc_span hash) {
    return oc_hash_seeded(hash, seed);
}

static inline unsigned oc_kv_shard(uint64_t id) {
    return (unsigned)(id >> 60);
}

/* A set of shards has one bit for each. */
static inline unsigned oc_kv_shard_bit(uint64_t id) {
    return 1u << oc_kv_shard(id);
}

/* Scrambles all bits of a number (the finalizer of SplitMix64). */
static inline uint64_t oc_kv_mix(uint64_t x) {
    x = (x ^ (x >> 30)) * UINT64_C(0xbf58476d1ce4e5b9);
    x = (x ^ (x >> 27)) * UINT64_C(0x94d049bb133111eb);
    return x ^ (x >> 31);
}

struct oc_kv_candidate {
    struct oc_kv_uuid owner; /* its incarnation */
    uint64_t sequence;       /* the owner's insertion sequence */
};

/* An update from an owner to a host; see SyncInventoryRequest. The arrays are borrowed. */
struct oc_kv_update {
    uint64_t generation, index;
    bool commit;
    size_t count;
    uint64_t *ids;
    uint64_t *sequences; /* 0 removes the block */
    uint8_t *shares;     /* the tenant of each, by the owner's numbers; NULL: all 0 */
};

/* The host's answer to it; see SyncInventoryResponse. */
struct oc_kv_ack {
    uint64_t missing;
    bool has_room;
    bool complete;
    bool wants_uses;
};

#endif
