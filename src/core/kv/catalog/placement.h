/* Which catalog hosts serve which shard. It depends only on the configured hosts, so one that is
 * absent keeps its shards. */
#ifndef OC_CORE_KV_CATALOG_PLACEMENT_H
#define OC_CORE_KV_CATALOG_PLACEMENT_H

#include "core/kv/catalog/types.h"
#include "core/kv/member/hosts.h"

/* A host is named by its position among the node ids. */
struct oc_kv_placement {
    uint64_t fingerprint;
    size_t host_count;
    uint8_t host_of[OC_KV_SHARDS];       /* the first in the shard's rendezvous order */
    unsigned shards_of[OC_KV_HOSTS_MAX]; /* of which it has a replica; a host may have none */
};

void oc_kv_placement_init(struct oc_kv_placement *p, const struct oc_kv_hosts *hosts);

static inline unsigned oc_kv_placement_host(const struct oc_kv_placement *p, uint64_t id) {
    return p->host_of[oc_kv_shard(id)];
}

#endif
