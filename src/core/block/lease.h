/* A lease keeps blocks in the pool for an engine. Query leases are charged to two byte budgets: one
 * for the manager, which counts a block once however many leases hold it, and one for each engine
 * connection, which counts every lease. */
#ifndef OC_CORE_BLOCK_LEASE_H
#define OC_CORE_BLOCK_LEASE_H

#include "core/block/store.h"

struct oc_kv_budget {
    uint64_t used, limit; /* bytes */
};

/* Zeroed, it is empty and charged to nothing. Set both budgets or neither. */
struct oc_kv_lease {
    struct oc_kv_budget *manager, *instance;
    struct oc_kv_block **blocks;
    size_t count, capacity;
};

/* How many more blocks of this size, held by no other lease, the budgets allow. */
uint64_t oc_kv_lease_room(const struct oc_kv_lease *l, uint64_t block_bytes);
/* Takes a reference. False if a budget is full or there is no memory. */
bool oc_kv_lease_add(struct oc_kv_lease *l, struct oc_kv_store *s, struct oc_kv_block *b);
void oc_kv_lease_release(struct oc_kv_lease *l, struct oc_kv_store *s);

#endif
