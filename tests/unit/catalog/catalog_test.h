/* What the catalog's unit tests share. */
#ifndef OC_TESTS_CATALOG_TEST_H
#define OC_TESTS_CATALOG_TEST_H

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdlib.h>

#include <cmocka.h>

#include "core/kv/catalog/directory.h"

#define ALL_SHARDS 0xffffu
#define MS         OC_NS_PER_MS

static inline struct oc_kv_uuid uuid_of(unsigned n) {
    struct oc_kv_uuid uuid;

    oc_store64(uuid.bytes, oc_kv_mix(n + 1));
    oc_store64(uuid.bytes + 8, n);
    return uuid;
}

static inline uint64_t id_in(unsigned shard, uint64_t n) {
    return (uint64_t)shard << 60 | n;
}

/* The sequence that a lookup by an outsider finds for this owner, or 0. */
static inline uint64_t sequence_shown(struct oc_kv_directory *d, uint64_t id, unsigned owner) {
    const struct oc_kv_uuid outsider = uuid_of(1000000);
    const struct oc_kv_uuid wanted = uuid_of(owner);
    struct oc_kv_candidate row[OC_KV_CANDIDATES_MAX];
    size_t count = oc_kv_directory_locate(d, id, &outsider, row);

    for (size_t i = 0; i < count; i++) {
        if (oc_kv_uuid_equal(&row[i].owner, &wanted)) {
            return row[i].sequence;
        }
    }
    return 0;
}

static inline uint64_t replicas_shown(const struct oc_kv_directory *d) {
    uint64_t sum = 0;

    for (unsigned s = 0; s < OC_KV_SHARDS; s++) {
        sum += d->shards[s].replicas;
    }
    return sum;
}

#endif
