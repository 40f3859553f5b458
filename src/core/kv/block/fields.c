/* What leases, tiers and pooling record in a block. None of it moves the block or emits an event.
 */
#include "core/kv/block/store.h"

void oc_kv_block_add_lease(struct oc_kv_block *b) {
    b->leases++;
}

void oc_kv_block_remove_lease(struct oc_kv_block *b) {
    OC_CHECK(b->leases > 0);
    b->leases--;
}

void oc_kv_block_begin_use(struct oc_kv_block *b) {
    b->use = OC_KV_USE_LEASED;
}

void oc_kv_block_set_origin(struct oc_kv_block *b, enum oc_kv_where source, bool moved_in) {
    OC_CHECK(b->state == OC_KV_PRIVATE);
    b->from_ssd = source == OC_KV_FROM_SSD;
    b->from_peer = source == OC_KV_FROM_PEER;
    b->moved_in = moved_in;
}

enum oc_kv_where oc_kv_block_take_source(struct oc_kv_block *b) {
    if (!b->from_ssd) {
        return OC_KV_FROM_DRAM;
    }
    b->from_ssd = false;
    return OC_KV_FROM_SSD;
}

void oc_kv_block_inherit_parent(struct oc_kv_block *b, const struct oc_kv_entry *e) {
    OC_CHECK(b->state == OC_KV_PRIVATE);
    b->node.parent = e->node.parent;
}

void oc_kv_block_set_reused(struct oc_kv_block *b, bool reused) {
    b->node.reused = reused;
}

void oc_kv_block_mark_promised(struct oc_kv_block *b) {
    b->promised = true;
}

void oc_kv_block_set_duplicate(struct oc_kv_block *b, bool duplicate) {
    b->duplicate = duplicate;
}

void oc_kv_block_set_write_due(struct oc_kv_block *b, bool due) {
    b->write_due = due;
}

void oc_kv_block_set_unfit(struct oc_kv_block *b, bool unfit) {
    b->unfit = unfit;
}
