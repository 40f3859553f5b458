/* The store's invariants, each recomputed from the blocks themselves. */
#include "core/kv/block/private.h"

#define REQUIRE(condition)                                                                         \
    do {                                                                                           \
        if (!(condition)) {                                                                        \
            return #condition;                                                                     \
        }                                                                                          \
    } while (0)

/* Sums over the blocks of the pool. */
struct sums {
    struct oc_kv_store_stats stats;
    uint64_t used_bytes, lost_bytes;
    uint64_t children; /* as the blocks count them */
    uint64_t attached; /* blocks that count as the child of another block */
    struct oc_kv_share *shares;
};

static const char *check_block(const struct oc_kv_store *s, const struct oc_kv_block *b) {
    REQUIRE(b->ns->store == s && b->ns->refs > 0 && b->node.share < s->share_count);
    REQUIRE(b->extent.bytes >= b->ns->block_bytes && b->refs >= b->leases);
    REQUIRE(!b->retained || (b->refs > b->leases && b->state == OC_KV_SEALED));
    REQUIRE(b->loan == OC_KV_LOAN_NONE ||
            (b->state == OC_KV_SEALED && !b->write_due && !b->node.backed));
    if (b->state == OC_KV_PRIVATE) {
        REQUIRE(b->refs > 0 && !b->node.surplus && !b->node.backed);
        return NULL;
    }
    REQUIRE(oc_kv_tree_find(&s->tree, b->node.code) == &b->node);
    REQUIRE((b->node.place == OC_KV_PINNED) == (b->refs > 0));
    REQUIRE(oc_list_empty(&b->node.link) == (b->refs > 0));
    /* The end of a chain is in a queue, or it would never be evicted. */
    REQUIRE(b->refs > 0 || b->node.children > 0 || b->node.place <= OC_KV_LOST);
    if (b->node.backed) {
        struct oc_kv_node *copy = oc_kv_tree_find(&s->ssd.tree, b->node.code);

        REQUIRE(copy != NULL && b->state == OC_KV_SEALED);
        REQUIRE(oc_kv_entry_of(copy)->sequence == b->sequence);
    }
    return NULL;
}

static void add_block(const struct oc_kv_store *s, const struct oc_kv_block *b, struct sums *sums) {
    struct oc_kv_share *share = &sums->shares[b->node.share];
    uint64_t bytes = b->extent.bytes;

    sums->used_bytes += bytes;
    share->used_bytes += bytes;
    share->blocks++;
    if (b->refs > 0) {
        sums->stats.referenced_bytes += bytes;
    }
    if (b->state == OC_KV_PRIVATE) {
        return;
    }
    if (b->state == OC_KV_PARTIAL) {
        sums->stats.partial_blocks++;
    } else {
        sums->stats.blocks++;
        sums->stats.bytes += bytes;
    }
    if (b->retained) {
        sums->stats.retained_bytes += bytes;
    }
    if (b->node.lost) {
        sums->lost_bytes += bytes;
    }
    if ((b->node.backed || oc_kv_block_has_lender(b)) && !b->node.surplus) {
        share->backed_bytes += bytes;
    }
    sums->children += b->node.children;
    if (b->node.surplus) {
        share->surplus_bytes += bytes;
        if (b->refs > 0) {
            share->pinned_surplus_bytes += bytes;
        }
    } else if (oc_kv_node_has_parent(&b->node) &&
               oc_kv_tree_find(&s->tree, b->node.parent) != NULL) {
        sums->attached++;
    }
}

static const char *check_sums(const struct oc_kv_store *s, const struct sums *sums) {
    REQUIRE(s->extents.used == sums->used_bytes);
    REQUIRE(s->stats.blocks == sums->stats.blocks && s->stats.bytes == sums->stats.bytes);
    REQUIRE(s->stats.partial_blocks == sums->stats.partial_blocks);
    REQUIRE(s->stats.referenced_bytes == sums->stats.referenced_bytes);
    REQUIRE(s->stats.retained_bytes == sums->stats.retained_bytes);
    REQUIRE(s->tree.index.count == s->stats.blocks + s->stats.partial_blocks + s->tree.holes);
    REQUIRE(s->tree.lost_bytes == sums->lost_bytes);
    REQUIRE(sums->children == sums->attached);
    for (size_t i = 0; i < s->share_count; i++) {
        const struct oc_kv_share *share = &s->shares[i], *sum = &sums->shares[i];

        REQUIRE(share->used_bytes == sum->used_bytes && share->blocks == sum->blocks);
        REQUIRE(share->surplus_bytes == sum->surplus_bytes);
        REQUIRE(share->pinned_surplus_bytes == sum->pinned_surplus_bytes);
        REQUIRE(share->backed_bytes == sum->backed_bytes);
        REQUIRE(i == 0 || share->used_bytes <= share->quota_bytes);
    }
    return NULL;
}

const char *oc_kv_store_check(const struct oc_kv_store *s) {
    struct oc_kv_share shares[OC_KV_SHARES_MAX];
    struct sums sums = {.shares = memset(shares, 0, s->share_count * sizeof *shares)};
    uint64_t end = 0;

    for (struct oc_extent *e = oc_extents_next(&s->extents, &s->extents.start); e != NULL;
         e = oc_extents_next(&s->extents, e)) {
        const struct oc_kv_block *b = OC_CONTAINER(e, struct oc_kv_block, extent);
        const char *broken = check_block(s, b);

        if (broken != NULL) {
            return broken;
        }
        REQUIRE(e->offset >= end);
        end = e->offset + e->bytes;
        add_block(s, b, &sums);
    }
    REQUIRE(end <= s->extents.capacity);
    return check_sums(s, &sums);
}
