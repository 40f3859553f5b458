/* Unlike cold blocks, these stay kept while they are on their way. */
#include "core/kv/pooling/handoffs.h"

void oc_kv_displaced_take(struct oc_kv_displaced *d, struct oc_kv_pooling *p,
                          struct oc_kv_offer *o) {
    for (size_t i = 0; i < OC_KV_POOLING_STEP_BLOCKS && d->offered < d->count; i++, d->offered++) {
        const struct oc_kv_copies c = oc_kv_store_copies(p->store, d->codes[d->offered]);

        if (!oc_kv_copies_readable(c)) {
            continue;
        }
        if (!oc_kv_offer_fits(o, c)) {
            break;
        }
        oc_kv_offer_add(o, c, oc_kv_copies_node(c));
    }
    if (o->count > 0) {
        oc_list_push_back(&p->questions, &o->link);
    }
}

struct oc_kv_bid oc_kv_displaced_bid(const struct oc_kv_retentions *all,
                                     const struct oc_kv_retention_part *part) {
    if (!oc_kv_handoff_fits(all, part)) {
        return (struct oc_kv_bid){0};
    }
    return (struct oc_kv_bid){.accepted_bytes = part->keys.count * part->ns->block_bytes,
                              .room_bytes = oc_kv_handoff_room(all, part->ns->share),
                              .coldness = UINT32_MAX};
}
