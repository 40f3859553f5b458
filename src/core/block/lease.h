/* A lease keeps blocks in the pool for an engine. Query leases are charged to two byte budgets: one
 * for the manager, which counts a block once however many leases hold it, and one for each engine
 * connection, which counts every lease. */
#ifndef OC_CORE_BLOCK_LEASE_H
#define OC_CORE_BLOCK_LEASE_H

#include "core/block/ration.h"

struct oc_kv_budget {
    uint64_t used, limit; /* bytes, or entries */
};

/* What the tenants' leases share: the manager's budget, and the entries of all leases. An entry is
 * one block in one lease, and takes memory however small the block is. */
struct oc_kv_lease_rations {
    struct oc_kv_ration bytes, entries;
};

/* Zeroed, it is empty and charged to nothing. Set both budgets or neither. */
struct oc_kv_lease {
    struct oc_kv_budget *manager, *instance;
    struct oc_kv_lease_rations *rations; /* may be NULL */
    struct oc_kv_budget *entries;        /* of its connection; may be NULL */
    uint8_t share;
    struct oc_kv_block **blocks;
    size_t count, capacity;
    uint64_t bytes;
};

/* How many more blocks of this size, held by no other lease, the budgets allow. */
uint64_t oc_kv_lease_room(const struct oc_kv_lease *l, uint64_t block_bytes);
/* Takes a reference. False if a budget is full or there is no memory. */
bool oc_kv_lease_add(struct oc_kv_lease *l, struct oc_kv_store *s, struct oc_kv_block *b);
/* Releases its last blocks, at most `count`. Returns their number. */
size_t oc_kv_lease_shrink(struct oc_kv_lease *l, struct oc_kv_store *s, size_t count);
void oc_kv_lease_release(struct oc_kv_lease *l, struct oc_kv_store *s);
/* Refunds its connection, which may then go away. Afterwards it can only be released. */
void oc_kv_lease_disown(struct oc_kv_lease *l);

#endif
