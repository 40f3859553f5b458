/* The shards that one catalog host serves: which owners have which block.
 *
 * A snapshot is staged beside the owner's inventory, and replaces that when it commits. Lookups see
 * both meanwhile, so new blocks do not wait for the end of a large snapshot. Replaced
 * inventories and those of departed owners vanish at once, and oc_kv_directory_reap frees them in
 * small steps.
 *
 * Each shard has an equal part of the budget. In a full shard, a record takes the room of an
 * inventory that is being replaced. Beyond that, the owner with the most replicas loses one of
 * its tenant with the most: the one that was saved or used longest ago, except that used ones keep
 * a quarter of its room at any age.
 *
 * A prefix has blocks in every shard. Age is therefore exact and on the owner's clock, its
 * sequence, so that all shards on all hosts give up the same prefixes without talking to each
 * other. A use is a lookup, or a record that the owner sends again. Both cover the beginning of a
 * prefix.
 *
 * What is left out is counted in the owner's acknowledgements, and its stream goes on. */
#ifndef OC_CORE_KV_CATALOG_DIRECTORY_H
#define OC_CORE_KV_CATALOG_DIRECTORY_H

#include "base/list.h"
#include "base/map.h"
#include "core/kv/catalog/table.h"

/* What is charged: a replica with its part of two tables and a heap when those are emptiest, and
 * the view of one owner in one shard. */
#define OC_KV_REPLICA_BYTES 72u
#define OC_KV_VIEW_BYTES    512u

struct oc_kv_shard {
    struct oc_kv_table keys; /* one replica of each id, hidden ones included */
    struct oc_list views;    /* the first is the largest, as far as is known */
    struct oc_list replaced; /* views that are shown until a snapshot commits */
    struct oc_list garbage;  /* views to be freed */
    uint64_t bytes;
    uint64_t replicas; /* of committed inventories */
    uint64_t refused;  /* records that were left out, on arrival or later */
    uint64_t dropped;  /* those of them that made room for another */
};

struct oc_kv_directory {
    unsigned hosted; /* the set of shards */
    uint64_t shard_budget_bytes;
    uint64_t seed;
    struct oc_kv_shard shards[OC_KV_SHARDS];
    struct oc_map owners_by_incarnation;
    struct oc_list owners;
    struct oc_kv_records records;
    bool retired;
    size_t members;      /* in the cluster; the caller keeps it up to date */
    size_t whole_owners; /* that have committed an inventory of which nothing is missing */
    bool complete;       /* all members, or all that the caller awaits, have once been whole */
    uint64_t departed_owners, reaped_replicas, reaped_keys;
};

/* The budget for a manager that may use `memory_bytes` (0: unknown), its pool included. */
uint64_t oc_kv_directory_default_budget(uint64_t memory_bytes, uint64_t pool_bytes);

/* It must not move. */
void oc_kv_directory_init(struct oc_kv_directory *d, unsigned hosted, uint64_t budget_bytes,
                          uint64_t seed);
void oc_kv_directory_done(struct oc_kv_directory *d);

/* Applies an update from a member. The last update is acknowledged again without effect. A refused
 * one changes nothing: OC_E_INVALID if it is malformed, OC_E_ABORTED if it is out of order,
 * OC_E_EXHAUSTED if there is no memory for a new owner. */
int oc_kv_directory_apply(struct oc_kv_directory *d, const struct oc_kv_uuid *owner,
                          const struct oc_kv_update *update, struct oc_kv_ack *ret,
                          struct oc_error *err);

/* Whether the owner has committed an inventory of which nothing is missing. */
bool oc_kv_directory_has_whole(const struct oc_kv_directory *d, const struct oc_kv_uuid *owner);

/* Forgets the owners that are no longer members. */
void oc_kv_directory_retain(struct oc_kv_directory *d,
                            bool (*is_member)(void *arg, const struct oc_kv_uuid *owner),
                            void *arg);

/* The host has registered again, so it may have missed updates. It is not complete until every
 * owner has sent another one. */
void oc_kv_directory_doubt(struct oc_kv_directory *d);
/* Forgets every owner. oc_kv_directory_reap then returns the memory to the C library. */
void oc_kv_directory_retire(struct oc_kv_directory *d);

/* Frees up to `steps` replicas that are no longer needed. True if some remain. */
bool oc_kv_directory_reap(struct oc_kv_directory *d, size_t steps);

/* Up to four owners of a block, other than the requester. Each requester has its own order of
 * preference, the same for all blocks and on all hosts: requesters spread over the owners, and the
 * blocks of one prefix come from the same ones. Their replicas count as used. */
size_t oc_kv_directory_locate(struct oc_kv_directory *d, uint64_t id,
                              const struct oc_kv_uuid *requester,
                              struct oc_kv_candidate ret[OC_KV_CANDIDATES_MAX]);

#endif
