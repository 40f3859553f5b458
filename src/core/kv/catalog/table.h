/* A hash table of replicas by block id, internal to the directory. It grows and shrinks one bucket
 * at a time, so no operation depends on its size. */
#ifndef OC_CORE_KV_CATALOG_TABLE_H
#define OC_CORE_KV_CATALOG_TABLE_H

#include "core/kv/catalog/records.h"

/* A replica can be in one table of each kind. */
enum oc_kv_table_kind { OC_KV_TABLE_OF_SHARD, OC_KV_TABLE_OF_VIEW };

#define OC_KV_TABLE_SEGMENTS 32u

/* It must not move, and owns no memory while it is empty. */
struct oc_kv_table {
    size_t count, buckets;
    uint64_t seed;
    enum oc_kv_table_kind kind;
    uint32_t first_bucket;
    const struct oc_kv_records *all;
    uint32_t *segments[OC_KV_TABLE_SEGMENTS]; /* [k]: buckets 2^k to 2^(k+1) - 1 */
};

void oc_kv_table_init(struct oc_kv_table *t, enum oc_kv_table_kind kind,
                      const struct oc_kv_records *all, uint64_t seed);
/* The replica's number, or 0. */
uint32_t oc_kv_table_find(struct oc_kv_table *t, uint64_t id);
/* Starts to load the id's bucket or, once that has arrived, the first replica in it. */
void oc_kv_table_prefetch(struct oc_kv_table *t, uint64_t id, bool replica);
/* The id must not be in the table. Without memory the table only gets slower. */
void oc_kv_table_add(struct oc_kv_table *t, uint32_t replica);
void oc_kv_table_remove(struct oc_kv_table *t, uint32_t replica);

#endif
