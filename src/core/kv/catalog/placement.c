/* Rendezvous hashing with equal weights. The hashes are part of the peer protocol. */
#include "core/kv/catalog/placement.h"

#include "base/check.h"

/* Among the hosts that do not have the shard yet. */
static size_t highest_score(const struct oc_kv_placement *p, const struct oc_kv_hosts *hosts,
                            unsigned shard) {
    size_t best = SIZE_MAX;
    uint64_t best_score = 0;

    for (size_t i = 0; i < hosts->count; i++) {
        uint64_t score = oc_hash_seeded(oc_span_str(hosts->nodes[i]), oc_kv_mix(shard + 1));

        if ((p->shards_of[i] & 1u << shard) == 0 && (best == SIZE_MAX || score > best_score)) {
            best = i;
            best_score = score;
        }
    }
    OC_CHECK(best != SIZE_MAX);
    return best;
}

void oc_kv_placement_init(struct oc_kv_placement *p, const struct oc_kv_hosts *hosts) {
    OC_CHECK(hosts->replicas >= 1 && hosts->replicas <= hosts->count);
    *p = (struct oc_kv_placement){.host_count = hosts->count};
    p->fingerprint = OC_KV_SHARDS + ((hosts->replicas - 1) << 8) + (hosts->since << 16);
    for (size_t i = 0; i < hosts->count; i++) {
        p->fingerprint = oc_hash_seeded(oc_span_str(hosts->nodes[i]), p->fingerprint);
    }
    for (unsigned shard = 0; shard < OC_KV_SHARDS; shard++) {
        p->host_of[shard] = (uint8_t)highest_score(p, hosts, shard);
        for (unsigned i = 0; i < hosts->replicas; i++) {
            p->shards_of[highest_score(p, hosts, shard)] |= 1u << shard;
        }
    }
}
