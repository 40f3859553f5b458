/* What was evicted a short while ago: a table of 32-bit fragments of key hashes, of fixed size.
 *
 * Sets of 16 fragments, one cache line each, first in first out within a set; so noting and asking
 * touch one line. A table of n entries remembers about the last n keys noted (as they fall into
 * the sets: a key is forgotten after n notes on average, with a deviation of a quarter). Another
 * key's fragment is taken for a key's own once in 2^28 questions. Not thread-safe. */
#ifndef OC_CORE_EVICT_GHOST_H
#define OC_CORE_EVICT_GHOST_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#define OC_GHOST_WAYS 16u

struct oc_ghost_set {
    _Alignas(64) uint32_t fragments[OC_GHOST_WAYS]; /* newest first; 0: none */
};

struct oc_ghost {
    struct oc_ghost_set *sets;
    void *memory; /* as allocated; `sets` is the first whole cache line in it */
    uint32_t set_count;
};

/* Room for at least `entries` keys (rounded up to whole sets, at least one), 4 bytes each, resident
 * only as far as it was used. OC_E_EXHAUSTED when out of memory. */
int oc_ghost_init(struct oc_ghost *g, size_t entries);
void oc_ghost_done(struct oc_ghost *g); /* also of an all-zero table */

/* Remember the key with this 64-bit hash (well mixed, as oc_hash_key); as the newest of its set. */
void oc_ghost_note(struct oc_ghost *g, uint64_t hash);
bool oc_ghost_has(const struct oc_ghost *g, uint64_t hash);
/* As has; and forget it. */
bool oc_ghost_take(struct oc_ghost *g, uint64_t hash);

static inline size_t oc_ghost_set_index(const struct oc_ghost *g, uint64_t hash) {
    return (hash >> 32) * g->set_count >> 32;
}

size_t oc_ghost_bytes(const struct oc_ghost *g);

#endif
