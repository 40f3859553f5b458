/* The host that the catalog's fuzz targets talk to. Its incarnation is 16 bytes of 'H', its
 * placement is 7, and it has all shards but the last. Members have an even first byte. */
#ifndef OC_TESTS_CATALOG_FUZZ_H
#define OC_TESTS_CATALOG_FUZZ_H

#include "kv/cluster/catalog_wire.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

static inline bool fuzz_is_member(void *arg, const struct oc_kv_uuid *incarnation) {
    (void)arg;
    return incarnation->bytes[0] % 2 == 0;
}

/* Each shard has room for four replicas of so many owners. */
static inline struct oc_kv_host fuzz_host(struct oc_kv_directory *d, unsigned owners) {
    static struct oc_kv_uuid incarnation;

    memset(&incarnation, 'H', sizeof incarnation);
    oc_kv_directory_init(d, 0x7fff,
                         UINT64_C(15) * owners * (OC_KV_VIEW_BYTES + 4 * OC_KV_REPLICA_BYTES), 1);
    return (struct oc_kv_host){d, 7, &incarnation, fuzz_is_member, NULL};
}

#endif
