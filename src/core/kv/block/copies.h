/* What this host has of one block: its bytes in the pool, its entry on SSD, both or neither. */
#ifndef OC_CORE_KV_BLOCK_COPIES_H
#define OC_CORE_KV_BLOCK_COPIES_H

#include "core/kv/block/store.h"

struct oc_kv_copies {
    struct oc_kv_block *block; /* sealed or partial */
    struct oc_kv_entry *entry; /* that has been written */
};

struct oc_kv_copies oc_kv_store_copies(const struct oc_kv_store *s, uint64_t code);
/* A block that is leased or retained does not become surplus, but its entry does. */
void oc_kv_copies_set_surplus(struct oc_kv_copies c, bool surplus);
/* It applies only to surplus copies, and ends when they are kept again. */
void oc_kv_copies_set_moving(struct oc_kv_copies c, bool moving);

static inline bool oc_kv_copies_exist(struct oc_kv_copies c) {
    return c.block != NULL || c.entry != NULL;
}

static inline bool oc_kv_copies_surplus(struct oc_kv_copies c) {
    return (c.block != NULL && c.block->node.surplus) || (c.entry != NULL && c.entry->node.surplus);
}

/* For the next three, one of them must exist. */
static inline struct oc_kv_node *oc_kv_copies_node(struct oc_kv_copies c) {
    OC_CHECK(oc_kv_copies_exist(c));
    return c.block != NULL ? &c.block->node : &c.entry->node;
}

static inline struct oc_kv_namespace *oc_kv_copies_namespace(struct oc_kv_copies c) {
    OC_CHECK(oc_kv_copies_exist(c));
    return c.block != NULL ? c.block->ns : c.entry->ns;
}

static inline struct oc_span oc_kv_copies_hash(struct oc_kv_copies c) {
    OC_CHECK(oc_kv_copies_exist(c));
    return c.block != NULL ? oc_kv_block_hash(c.block) : oc_kv_entry_hash(c.entry);
}

/* See resume.h. */
static inline bool oc_kv_copies_superseded(struct oc_kv_copies c) {
    const struct oc_kv_store *s = oc_kv_copies_namespace(c)->store;

    if (c.block != NULL) {
        return c.block->refs == 0 &&
               oc_kv_order_superseded(oc_kv_store_order(s, c.block->node.share), &c.block->node);
    }
    return oc_kv_order_superseded(oc_kv_store_entry_order(s, c.entry->node.share), &c.entry->node);
}

static inline bool oc_kv_copies_junction(struct oc_kv_copies c) {
    return (c.block != NULL && c.block->junction) || (c.entry != NULL && c.entry->junction);
}

void oc_kv_copies_mark_junction(struct oc_kv_copies c);

/* Gives both their places in the eviction orders. One of them must exist. */
void oc_kv_copies_set_age(struct oc_kv_copies c, uint32_t age, bool reused);
/* A peer is about to read a chain up to `last`. That counts as a use of the
 * last block that is not surplus. It pins nothing, but a tier evicts no block before its children.
 */
void oc_kv_store_expect_read(const struct oc_kv_namespace *ns, struct oc_span last);

/* Whether a peer could read the block now. */
static inline bool oc_kv_copies_readable(struct oc_kv_copies c) {
    if (c.block != NULL && c.block->state == OC_KV_SEALED) {
        return !c.block->ns->dropped;
    }
    return c.entry != NULL && !c.entry->ns->dropped && !*c.entry->group->stalled &&
           !oc_kv_entry_is_withheld(c.entry);
}

#endif
