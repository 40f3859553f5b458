/* The hashes of keys that have left the index, but that a power loss could still bring back. Each
 * is remembered until a counter of the caller, which only grows, has reached its `until`.
 * Not thread-safe. Zero is an empty set. */
#ifndef OC_CORE_INDEX_DEPARTED_H
#define OC_CORE_INDEX_DEPARTED_H

#include <stdbool.h>
#include <stdint.h>

#define OC_DEPARTED_SLOTS_MAX 65536u /* 16 bytes each, and at most half of them are used */

struct oc_departed {
    struct oc_departed_slot *slots;
    uint32_t slot_count, used;
    uint64_t until;     /* the greatest of all */
    uint64_t all_until; /* the greatest of a key that found no room */
};

/* `reached` is the counter now. Without room, the set holds every key until then. */
void oc_departed_add(struct oc_departed *d, uint64_t hash, uint64_t until, uint64_t reached);
bool oc_departed_has(const struct oc_departed *d, uint64_t hash, uint64_t reached);
void oc_departed_done(struct oc_departed *d);

#endif
