/* A lease keeps blocks in the pool for an engine. Query leases are charged to two byte budgets: one
 * for the manager, which counts a block once however many leases hold it, and one for each engine
 * connection, which counts every lease. A query reserves its bytes first (admission.h) and adds
 * blocks only within that reservation. */
#ifndef OC_CORE_KV_LEASE_LEASE_H
#define OC_CORE_KV_LEASE_LEASE_H

#include "core/kv/lease/ration.h"

struct oc_kv_budget {
    uint64_t used, limit; /* bytes, or entries; reservations count as used */
    /* For admission.c. */
    uint64_t passed;        /* reserved by the leases that went ahead of older ones */
    uint64_t blocked_pass;  /* the last pass over the queue in which a query waited for it */
    uint64_t oldest_refund; /* 0, or the lowest number of a lease that gave bytes back lately */
    /* Of the manager's budget: bytes were given back. It must not call the store. May be NULL. */
    void (*on_room)(struct oc_kv_budget *b);
};

/* An amount of each of the two budgets. */
struct oc_kv_charge {
    uint64_t manager, instance;
};

/* What the tenants' leases share: the manager's budget, and the entries of all leases. An entry is
 * one block in one lease, and takes memory however small the block is. */
struct oc_kv_lease_rations {
    struct oc_kv_ration bytes, entries;
};

/* The time that an engine gives a sliding lease, and how fast its blocks have come. */
struct oc_kv_lease_time {
    uint64_t limit_ns; /* 0: none */
    uint64_t spent_ns; /* in waits, and expected for its deferred hits */
    uint64_t read_ns, read_bytes;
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
    struct oc_kv_charge reserved; /* and not yet used by blocks */
    uint64_t passed;              /* its part of the manager's `passed` */
    uint64_t number;              /* its place in the order of arrival */
    uint64_t unsent;              /* keys of a chain that the engine has yet to send */
    struct oc_kv_slider *slider;  /* NULL, or the manager's record of the keys that did not fit */
    struct oc_kv_lease_time time;
    bool gave_up; /* it has only what was free when its wait ended, so a refund is no progress */
};

/* Of a lease with budgets: what they have free now, and what they would with no other lease. */
struct oc_kv_charge oc_kv_lease_available(const struct oc_kv_lease *l);
struct oc_kv_charge oc_kv_lease_ceiling(const struct oc_kv_lease *l);
/* Raises the reservation to `total`, as far as the budgets allow. */
void oc_kv_lease_reserve(struct oc_kv_lease *l, struct oc_kv_charge total);
void oc_kv_lease_unreserve(struct oc_kv_lease *l);

/* Charges other memory of the lease, at 8 bytes for each entry. False if there is no room. */
bool oc_kv_lease_take_entries(struct oc_kv_lease *l, uint64_t count);
void oc_kv_lease_give_entries(struct oc_kv_lease *l, uint64_t count);

/* How many more blocks of this size, held by no other lease, its reservation allows. */
uint64_t oc_kv_lease_room(const struct oc_kv_lease *l, uint64_t block_bytes);
/* Takes a reference. False if the reservation or the entries are used up, or there is no memory. */
bool oc_kv_lease_add(struct oc_kv_lease *l, struct oc_kv_store *s, struct oc_kv_block *b);
/* Releases its reservation and its last blocks, at most `count`. Returns their number. */
size_t oc_kv_lease_shrink(struct oc_kv_lease *l, struct oc_kv_store *s, size_t count);
void oc_kv_lease_release(struct oc_kv_lease *l, struct oc_kv_store *s);
/* Refunds its connection, which may then go away. Afterwards it can only be released. */
void oc_kv_lease_disown(struct oc_kv_lease *l);

#endif
