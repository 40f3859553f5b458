/* The chains of one tier. Each block names its parent and counts its children, and only a block
 * without children is evicted, so a chain loses its end first.
 *
 * A block leaves its queue when a child enters one, and takes the place of its last child when that
 * is evicted. So using a block counts for all of its ancestors, in constant time. Private to
 * core/kv/block. */
#ifndef OC_CORE_KV_BLOCK_TREE_H
#define OC_CORE_KV_BLOCK_TREE_H

#include "core/kv/block/index.h"

struct oc_kv_tree {
    struct oc_kv_index index;
    struct oc_kv_order *orders; /* by share */
    size_t holes;
    uint64_t lost_bytes; /* kept by reach.c */
    /* The parent of the node that was released last, and that node's queue. */
    uint64_t last_parent;
    enum oc_kv_place last_queue;
};

static inline bool oc_kv_node_has_parent(const struct oc_kv_node *n) {
    return n->parent != 0 && n->parent != n->code;
}

/* NULL also for a hole. */
static inline struct oc_kv_node *oc_kv_tree_find(const struct oc_kv_tree *t, uint64_t code) {
    struct oc_kv_node *n = oc_kv_index_find(&t->index, code);

    return n != NULL && n->place != OC_KV_HOLE ? n : NULL;
}

/* Adds a node as pinned. False without memory, or if another has its code. */
bool oc_kv_tree_add(struct oc_kv_tree *t, struct oc_kv_node *n);
void oc_kv_tree_remove(struct oc_kv_tree *t, struct oc_kv_node *n);
/* Changes its parent. It gets none if that one has too many children, or without memory. */
void oc_kv_tree_link(struct oc_kv_tree *t, struct oc_kv_node *n, uint64_t parent);
/* Counts a save that will add this code, or the end of one. Both ignore a code that is present. */
void oc_kv_tree_expect(struct oc_kv_tree *t, uint64_t code);
void oc_kv_tree_unexpect(struct oc_kv_tree *t, uint64_t code);

void oc_kv_tree_pin(struct oc_kv_tree *t, struct oc_kv_node *n);
/* Makes it evictable, as the most recently used. */
void oc_kv_tree_release(struct oc_kv_tree *t, struct oc_kv_node *n);
void oc_kv_tree_set_backed(struct oc_kv_tree *t, struct oc_kv_node *n, bool backed);
/* It becomes the newest in its place of that order. */
void oc_kv_tree_set_share(struct oc_kv_tree *t, struct oc_kv_node *n, uint8_t share);
/* A surplus node does not count as its parent's child, and is evicted first even if it has children
 * itself. One that stops being surplus becomes the most recently used. */
void oc_kv_tree_set_surplus(struct oc_kv_tree *t, struct oc_kv_node *n, bool surplus);
/* Queues it as if it had been last used at that time, unless it is pinned, surplus or lost. In a
 * long queue the place may be inexact. */
void oc_kv_tree_place(struct oc_kv_tree *t, struct oc_kv_node *n, uint32_t idle_since);
/* The same for a pinned node. It does not count as a use of its ancestors. */
void oc_kv_tree_release_at(struct oc_kv_tree *t, struct oc_kv_node *n, uint32_t idle_since);

/* The next victim, or NULL: the end of a chain, or else a node that is `backed`, or else with `cut`
 * any that is not pinned. See oc_kv_order_next for `blocks` and `keeps_lost`. */
struct oc_kv_node *oc_kv_tree_victim(struct oc_kv_order *o, size_t blocks, bool keeps_lost,
                                     bool cut);
/* The end of a chain that follows the lost and surplus nodes, or NULL. */
struct oc_kv_node *oc_kv_tree_kept_victim(struct oc_kv_order *o, size_t blocks);

#endif
