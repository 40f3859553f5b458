/* A hash table of replicas by block id, internal to the directory. It grows and shrinks one bucket
 * at a time, so no operation depends on its size. */
#ifndef OC_CORE_CATALOG_TABLE_H
#define OC_CORE_CATALOG_TABLE_H

#include "base/list.h"
#include "core/catalog/types.h"

/* A replica can be in one table of each kind. */
enum oc_kv_table_kind { OC_KV_TABLE_OF_SHARD, OC_KV_TABLE_OF_VIEW };

struct oc_kv_replica {
    uint64_t id;
    struct oc_kv_replica *next[2]; /* by enum oc_kv_table_kind */
    uint64_t sequence;
    struct oc_kv_view *view;
    struct oc_list ring; /* all replicas of this id; it has no head */
};

#define OC_KV_TABLE_SEGMENTS 32u

/* It must not move, and owns no memory while it is empty. */
struct oc_kv_table {
    size_t count, buckets;
    uint64_t seed;
    enum oc_kv_table_kind kind;
    struct oc_kv_replica *first_bucket;
    struct oc_kv_replica **segments[OC_KV_TABLE_SEGMENTS]; /* [k]: buckets 2^k to 2^(k+1) - 1 */
};

void oc_kv_table_init(struct oc_kv_table *t, enum oc_kv_table_kind kind, uint64_t seed);
struct oc_kv_replica *oc_kv_table_find(struct oc_kv_table *t, uint64_t id);
/* The id must not be in the table. Without memory the table only gets slower. */
void oc_kv_table_add(struct oc_kv_table *t, struct oc_kv_replica *r);
void oc_kv_table_remove(struct oc_kv_table *t, struct oc_kv_replica *r);
/* Some replica, or NULL if the table is empty. */
struct oc_kv_replica *oc_kv_table_any(struct oc_kv_table *t);

#endif
