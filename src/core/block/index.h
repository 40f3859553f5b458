/* The block store's hash table: linear probing over block pointers, at 9 bytes a slot. A tag byte
 * for each slot lets a probe pass other blocks without reading them. Private to core/block. */
#ifndef OC_CORE_BLOCK_INDEX_H
#define OC_CORE_BLOCK_INDEX_H

#include "core/block/key.h"

struct oc_kv_block;
struct oc_kv_namespace;

struct oc_kv_index {
    struct oc_kv_block **blocks;
    uint8_t *tags; /* 0: the slot is empty */
    size_t mask, count;
};

bool oc_kv_index_init(struct oc_kv_index *x); /* false without memory */
void oc_kv_index_done(struct oc_kv_index *x);
/* The block must not be in it. False without memory. */
bool oc_kv_index_add(struct oc_kv_index *x, struct oc_kv_block *b);
void oc_kv_index_remove(struct oc_kv_index *x, const struct oc_kv_block *b);
struct oc_kv_block *oc_kv_index_find(const struct oc_kv_index *x, const struct oc_kv_namespace *ns,
                                     struct oc_span hash);
/* As oc_kv_store_prefix. */
size_t oc_kv_index_prefix(const struct oc_kv_index *x, const struct oc_kv_namespace *ns,
                          struct oc_kv_keys keys, struct oc_kv_block **ret);

#endif
