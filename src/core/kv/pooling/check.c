/* What each state of a copy implies, recomputed from the blocks themselves. */
#include "core/kv/block/scan.h"
#include "core/kv/pooling/pooling.h"

struct loan_sums {
    uint64_t count, sought_bytes;
};

static bool is_offered(const struct oc_kv_offer *o, uint64_t code) {
    for (size_t i = 0; i < o->count; i++) {
        if (o->blocks[i].code == code) {
            return true;
        }
    }
    return false;
}

static const char *check_block(struct oc_kv_block *b, const struct oc_kv_offer *move) {
    switch (oc_kv_copy_state((struct oc_kv_copies){.block = b})) {
    case OC_KV_COPY_KEPT:
        break;
    case OC_KV_COPY_SEEKING:
    case OC_KV_COPY_BORROWED:
        if (b->write_due || b->node.backed) {
            return "a seeking or borrowed copy is not written";
        }
        break;
    case OC_KV_COPY_MOVING:
        if (!b->node.surplus || !is_offered(move, b->node.code)) {
            return "a moving copy counts as surplus, and is in the open offer";
        }
        break;
    case OC_KV_COPY_SURPLUS:
        if (b->retained) {
            return "a retained copy is not surplus";
        }
        if (b->refs == 0 && b->node.place != OC_KV_LOST) {
            return "a surplus copy is in the queue that is evicted first";
        }
        break;
    }
    return NULL;
}

static const char *check_loans(const struct oc_kv_pooling *p, struct loan_sums blocks) {
    const struct oc_list *lists[] = {&p->loans.due, &p->loans.asked, &p->loans.unreviewed};
    struct loan_sums listed = {0};

    for (size_t i = 0; i < OC_ARRAY_LEN(lists); i++) {
        oc_list_each (it, lists[i]) {
            if (OC_CONTAINER(it, struct oc_kv_block, queue_link)->loan == OC_KV_LOAN_NONE) {
                return "a kept copy is in no list of loans";
            }
            listed.count++;
        }
    }
    for (size_t i = 0; i < oc_kv_store_share_count(p->store); i++) {
        listed.sought_bytes += p->loans.sought_bytes[i];
    }
    if (listed.count != blocks.count) {
        return "each loan is in one list, so that it is reviewed";
    }
    if (listed.sought_bytes != blocks.sought_bytes) {
        return "the bytes that wait for a lender are counted";
    }
    return NULL;
}

const char *oc_kv_pooling_check(const struct oc_kv_pooling *p, const struct oc_kv_offer *open) {
    struct loan_sums sums = {0};
    struct oc_kv_scan scan;
    struct oc_kv_block *b;
    const char *broken = NULL;

    oc_kv_scan_begin(p->store, &scan);
    while (broken == NULL && (b = oc_kv_scan_block(p->store, &scan)) != NULL) {
        broken = check_block(b, open);
        if (b->loan != OC_KV_LOAN_NONE) {
            sums.count++;
        }
        if (b->loan == OC_KV_LOAN_SOUGHT && !b->from_peer) {
            sums.sought_bytes += b->extent.bytes;
        }
    }
    oc_kv_scan_end(&scan);
    return broken != NULL ? broken : check_loans(p, sums);
}
