/* Which catalog host serves which shard. It depends only on the configured node ids, so a host
 * that is absent keeps its shards. */
#ifndef OC_CORE_CATALOG_PLACEMENT_H
#define OC_CORE_CATALOG_PLACEMENT_H

#include "core/catalog/types.h"

/* A host is named by its position among the node ids. */
struct oc_kv_placement {
    uint64_t fingerprint;
    size_t host_count;
    uint8_t host_of[OC_KV_SHARDS];
    unsigned shards_of[OC_KV_HOSTS_MAX]; /* a host may have none */
};

/* `nodes`: 1 to 16 distinct node ids, sorted. */
void oc_kv_placement_init(struct oc_kv_placement *p, const char *const *nodes, size_t count);

static inline unsigned oc_kv_placement_host(const struct oc_kv_placement *p, uint64_t id) {
    return p->host_of[oc_kv_shard(id)];
}

#endif
