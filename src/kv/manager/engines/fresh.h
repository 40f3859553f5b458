/* A manager that may have missed a drop serves only the blocks that have been saved since. This is
 * the set of the keys that are known to have no older copy here. It belongs to the control loop. */
#ifndef OC_KV_MANAGER_ENGINES_FRESH_H
#define OC_KV_MANAGER_ENGINES_FRESH_H

#include "core/kv/request/load.h"
#include "core/kv/request/requests.h"

/* Zeroed, every block counts as older. */
struct oc_kv_fresh_keys {
    uint64_t *codes; /* a hash table of 16 MiB, allocated at its first use */
    size_t count;
};

enum oc_kv_fresh_use {
    OC_KV_FRESH_NO_USE,
    OC_KV_FRESH_READ,    /* it is not admitted if a key has an older copy */
    OC_KV_FRESH_REPLACE, /* a save: the older copies of its keys are removed */
};

/* Whether a request for these keys may run. False also without memory. The set forgets all keys
 * when it has a million. */
bool oc_kv_fresh_keys_admit(struct oc_kv_fresh_keys *f, const struct oc_kv_requests *r,
                            enum oc_kv_fresh_use use, const struct oc_kv_set_part *parts,
                            size_t part_count);
void oc_kv_fresh_keys_done(struct oc_kv_fresh_keys *f); /* leaves it zeroed */

#endif
