/* The hash table of one tier, from codes to nodes: linear probing, at 9 bytes a slot. A tag byte
 * for each slot lets a probe pass other nodes without reading them. It grows a few slots at a time,
 * since rehashing millions of nodes at once would stop the manager. */
#ifndef OC_CORE_KV_BLOCK_INDEX_H
#define OC_CORE_KV_BLOCK_INDEX_H

#include "core/kv/block/order.h"

#define OC_KV_INDEX_GROUP 32u

struct oc_kv_slots {
    struct oc_kv_node **nodes;
    uint8_t *tags; /* 0: the slot is empty */
    size_t mask;
};

struct oc_kv_index {
    struct oc_kv_slots table;
    /* While it grows: the smaller table, of which `moved` home slots from `start` on are done. */
    struct oc_kv_slots old;
    size_t start, moved;
    size_t count;
};

bool oc_kv_index_init(struct oc_kv_index *x); /* false without memory */
void oc_kv_index_done(struct oc_kv_index *x);
/* No node with its code may be in it. False without memory. */
bool oc_kv_index_add(struct oc_kv_index *x, struct oc_kv_node *n);
/* Puts `n` in the place of the node that has its code. */
void oc_kv_index_replace(struct oc_kv_index *x, struct oc_kv_node *n);
void oc_kv_index_remove(struct oc_kv_index *x, const struct oc_kv_node *n);
struct oc_kv_node *oc_kv_index_find(const struct oc_kv_index *x, uint64_t code);
/* Starts to load the nodes of at most OC_KV_INDEX_GROUP codes into the CPU's cache, and the byte
 * at offset `further` from each. A lookup misses that cache twice; in a group the misses overlap.
 */
void oc_kv_index_prefetch(const struct oc_kv_index *x, const uint64_t *codes, size_t count,
                          size_t further);

#endif
