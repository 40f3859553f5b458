/* Rendezvous hashing with equal weights. The hashes are part of the peer protocol. */
#include "core/catalog/placement.h"

#include "base/check.h"

static size_t highest_score(const char *const *nodes, size_t count, unsigned shard) {
    size_t best = 0;
    uint64_t best_score = 0;

    for (size_t i = 0; i < count; i++) {
        uint64_t score = oc_hash_seeded(oc_span_str(nodes[i]), oc_kv_mix(shard + 1));

        if (score > best_score) {
            best = i;
            best_score = score;
        }
    }
    return best;
}

void oc_kv_placement_init(struct oc_kv_placement *p, const char *const *nodes, size_t count) {
    OC_CHECK(count >= 1 && count <= OC_KV_HOSTS_MAX);
    *p = (struct oc_kv_placement){.fingerprint = OC_KV_SHARDS, .host_count = count};
    for (size_t i = 0; i < count; i++) {
        OC_CHECK(i == 0 || strcmp(nodes[i - 1], nodes[i]) < 0);
        p->fingerprint = oc_hash_seeded(oc_span_str(nodes[i]), p->fingerprint);
    }
    for (unsigned shard = 0; shard < OC_KV_SHARDS; shard++) {
        size_t host = highest_score(nodes, count, shard);

        p->host_of[shard] = (uint8_t)host;
        p->shards_of[host] |= 1u << shard;
    }
}
