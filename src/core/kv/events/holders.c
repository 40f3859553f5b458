/* When the table is full, a new manager replaces the one with the shortest prefix. */
#include "core/kv/events/holders.h"

static struct oc_kv_holder *find_or_add(struct oc_kv_holders *h, const struct oc_kv_uuid *owner) {
    struct oc_kv_holder *place = h->items;

    for (size_t i = 0; i < h->count; i++) {
        if (oc_kv_uuid_equal(&h->items[i].owner, owner)) {
            return &h->items[i];
        }
        place = h->items[i].blocks < place->blocks ? &h->items[i] : place;
    }
    if (h->closed) {
        return NULL;
    }
    place = h->count < OC_KV_HOLDERS_MAX ? &h->items[h->count++] : place;
    *place = (struct oc_kv_holder){.owner = *owner};
    return place;
}

void oc_kv_holders_add(struct oc_kv_holders *h, const struct oc_kv_candidate *list, size_t count) {
    h->blocks++;
    for (size_t i = 0; i < count; i++) {
        struct oc_kv_holder *holder = find_or_add(h, &list[i].owner);

        if (holder != NULL && !holder->ended) {
            holder->blocks = h->blocks;
        }
    }
    if (count < OC_KV_CANDIDATES_MAX) {
        h->closed = true;
    }
    for (size_t i = 0; count < OC_KV_CANDIDATES_MAX && i < h->count; i++) {
        if (h->items[i].blocks < h->blocks) {
            h->items[i].ended = true;
        }
    }
}
