/* The blocks that one message between managers is about. */
#ifndef OC_CORE_KV_POOLING_OFFER_H
#define OC_CORE_KV_POOLING_OFFER_H

#include "core/kv/block/copies.h"

#define OC_KV_OFFER_BLOCKS 128u

struct oc_kv_offered {
    uint64_t code;
    uint32_t idle_since;
    bool reused, junction;
    bool promised;     /* by the receiver of the offer */
    bool voided;       /* its sender has promised the block meanwhile */
    uint8_t wanted_by; /* 0, or a number for the peer whose chain it continues; see loans.h */
    uint8_t hash_len, parent_len;
    uint8_t hash[OC_KV_HASH_MAX], parent[OC_KV_HASH_MAX];
};

/* Blocks of one namespace, parents first. It pins none of them. */
struct oc_kv_offer {
    struct oc_list link;        /* among the open questions */
    struct oc_kv_namespace *ns; /* referenced, or NULL */
    size_t count;
    struct oc_kv_offered blocks[OC_KV_OFFER_BLOCKS];
};

static inline bool oc_kv_offered_is_newer(const struct oc_kv_offered *e,
                                          const struct oc_kv_node *n) {
    return (int32_t)(e->idle_since - n->idle_since) > 0;
}

void oc_kv_offer_init(struct oc_kv_offer *o);
void oc_kv_offer_clear(struct oc_kv_offer *o);
/* Whether its first block, where a read begins, is still here. */
bool oc_kv_offer_intact(const struct oc_kv_offer *o);
/* Removes the promised blocks and returns their bytes. */
uint64_t oc_kv_offer_remove_promised(struct oc_kv_offer *o);

/* Whether it has room for this block, and is of its namespace. */
bool oc_kv_offer_fits(const struct oc_kv_offer *o, struct oc_kv_copies c);
/* The same within a limit, which its first block may exceed. */
bool oc_kv_offer_takes(const struct oc_kv_offer *o, struct oc_kv_copies c, uint64_t bytes);
/* The block gets the age of `dated`. */
void oc_kv_offer_add(struct oc_kv_offer *o, struct oc_kv_copies c, const struct oc_kv_node *dated);
void oc_kv_offer_reverse(struct oc_kv_offer *o);
/* This host's copies of one of its blocks. */
struct oc_kv_copies oc_kv_offer_copies(const struct oc_kv_offer *o, size_t i);
/* Gives those copies the offer's age. */
void oc_kv_offer_apply_age(const struct oc_kv_offer *o, size_t i);
/* Marks those of a move that no peer has promised as `moving` or not, and unmarks the others. */
void oc_kv_offer_set_moving(const struct oc_kv_offer *o, bool moving);
/* Its blocks that are surplus here are kept again, at the offer's ages. */
void oc_kv_offer_take_back(const struct oc_kv_offer *o);
/* The same for those that are superseded here. Its sender may have a prompt that ends there. */
void oc_kv_offer_revive(const struct oc_kv_offer *o);
/* Marks its junctions here too, and revives those. */
void oc_kv_offer_mark_junctions(const struct oc_kv_offer *o);
/* Gives the blocks that have arrived for a peer's offer their parents and ages. */
void oc_kv_offer_adopt(const struct oc_kv_offer *o);

#endif
