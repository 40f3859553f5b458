/* The shared memory of a feed: a ring of the hashes that have left a manager, each after one byte
 * with its length. The engine creates it, zeroed. The manager keeps its own write position and
 * never waits, so whatever the engine writes here harms only its own feed. */
#ifndef OC_KV_CHANNEL_REMOVALS_H
#define OC_KV_CHANNEL_REMOVALS_H

#include <assert.h>
#include <stdatomic.h>

#include "core/kv/block/key.h"

#define OC_KV_REMOVALS_BYTES (4u << 20)

struct oc_kv_removals {
    _Alignas(128) _Atomic uint64_t head; /* bytes written by the manager */
    _Atomic uint32_t overflowed;         /* a hash did not fit; this is never cleared */
    _Alignas(128) _Atomic uint64_t tail; /* bytes read by the engine */
    _Alignas(4096) uint8_t ring[OC_KV_REMOVALS_BYTES];
};
static_assert(sizeof(struct oc_kv_removals) == 4096 + OC_KV_REMOVALS_BYTES, "wire format");

/* The manager's end. Appends the hash at *head and advances that, or sets `overflowed`. */
void oc_kv_removals_write(struct oc_kv_removals *r, uint64_t *head, struct oc_span hash);
/* The engine's end. Moves as many whole entries as fit to `out`, and returns their bytes. */
size_t oc_kv_removals_read(struct oc_kv_removals *r, uint8_t *out, size_t capacity);

#endif
