/* Unlike cold blocks, these stay kept while they are on their way. */
#include "core/kv/pooling/handoffs.h"

#include "base/minmax.h"

void oc_kv_displaced_take(struct oc_kv_displaced *d, struct oc_kv_pooling *p,
                          struct oc_kv_offer *o) {
    size_t end = oc_min(d->count, d->next + OC_KV_POOLING_STEP_BLOCKS);

    for (size_t i = d->next; i < end; i++) {
        const struct oc_kv_copies c = oc_kv_store_copies(p->store, d->codes[i]);

        if (d->codes[i] == 0 || !oc_kv_copies_readable(c)) {
            if (o->count == 0) {
                d->next++;
            }
            continue;
        }
        if (!oc_kv_offer_fits(o, c)) {
            break;
        }
        oc_kv_offer_add(o, c, oc_kv_copies_node(c));
    }
    if (o->count > 0) {
        d->was_offered = true;
        oc_list_push_back(&p->questions, &o->link);
    }
}

void oc_kv_displaced_settle(struct oc_kv_displaced *d, struct oc_kv_pooling *p,
                            struct oc_kv_offer *o) {
    for (size_t at = d->next, i = 0; at < d->count && i < o->count; at++) {
        if (d->codes[at] != o->blocks[i].code) {
            continue;
        }
        if (o->blocks[i].promised) {
            d->codes[at] = 0;
        }
        if (oc_kv_offer_copies(o, i).entry != NULL) {
            o->blocks[i].voided = true; /* the peer may have no SSD */
        }
        i++;
    }
    oc_kv_pooling_yield(p, o);
}

struct oc_kv_bid oc_kv_displaced_bid(const struct oc_kv_retentions *all,
                                     const struct oc_kv_retention_part *part) {
    size_t count = oc_kv_handoff_fitting(all, part);

    return (struct oc_kv_bid){.accepted_bytes = count * part->ns->block_bytes,
                              .room_bytes = oc_kv_handoff_room(all, part->ns->share),
                              .coldness = UINT32_MAX};
}
