/* An offer names blocks by their hashes, so they may be evicted while it is under way. */
#include "core/kv/pooling/offer.h"

#include "base/plant.h"

void oc_kv_offer_init(struct oc_kv_offer *o) {
    oc_list_init(&o->link);
    o->ns = NULL;
    o->count = 0;
}

void oc_kv_offer_clear(struct oc_kv_offer *o) {
    if (o->ns != NULL) {
        oc_kv_namespace_unref(o->ns->store, o->ns);
    }
    oc_list_remove(&o->link);
    oc_kv_offer_init(o);
}

uint64_t oc_kv_offer_remove_promised(struct oc_kv_offer *o) {
    size_t count = o->count;

    o->count = 0;
    for (size_t i = 0; i < count; i++) {
        if (!o->blocks[i].promised) {
            o->blocks[o->count++] = o->blocks[i];
        }
    }
    return (count - o->count) * o->ns->block_bytes;
}

bool oc_kv_offer_fits(const struct oc_kv_offer *o, struct oc_kv_copies c) {
    return o->count < OC_KV_OFFER_BLOCKS && (o->ns == NULL || o->ns == oc_kv_copies_namespace(c));
}

bool oc_kv_offer_takes(const struct oc_kv_offer *o, struct oc_kv_copies c, uint64_t bytes) {
    return oc_kv_offer_fits(o, c) &&
           (o->count == 0 || (o->count + 1) * o->ns->block_bytes <= bytes);
}

static uint8_t copy_hash(uint8_t *to, struct oc_kv_copies c) {
    if (!oc_kv_copies_exist(c)) {
        return 0;
    }
    const struct oc_span hash = oc_kv_copies_hash(c);
    memcpy(to, hash.p, hash.len);
    return (uint8_t)hash.len;
}

void oc_kv_offer_add(struct oc_kv_offer *o, struct oc_kv_copies c, const struct oc_kv_node *dated) {
    OC_CHECK(oc_kv_offer_fits(o, c));
    const struct oc_kv_node *n = oc_kv_copies_node(c);
    struct oc_kv_offered *e = &o->blocks[o->count++];

    if (o->ns == NULL) {
        o->ns = oc_kv_copies_namespace(c);
        oc_kv_namespace_add_ref(o->ns);
    }
    e->code = n->code;
    e->idle_since = dated->idle_since;
    e->reused = dated->reused;
    e->junction = oc_kv_copies_junction(c);
    e->wanted_by = 0;
    e->promised = e->voided = false;
    e->hash_len = copy_hash(e->hash, c);
    e->parent_len = 0;
    if (oc_kv_node_has_parent(n)) {
        e->parent_len = copy_hash(e->parent, oc_kv_store_copies(o->ns->store, n->parent));
    }
}

void oc_kv_offer_reverse(struct oc_kv_offer *o) {
    for (size_t i = 0; i < o->count / 2; i++) {
        const struct oc_kv_offered first = o->blocks[i];

        o->blocks[i] = o->blocks[o->count - 1 - i];
        o->blocks[o->count - 1 - i] = first;
    }
}

struct oc_kv_copies oc_kv_offer_copies(const struct oc_kv_offer *o, size_t i) {
    const struct oc_span hash = oc_span(o->blocks[i].hash, o->blocks[i].hash_len);

    return (struct oc_kv_copies){oc_kv_store_find(o->ns->store, o->ns, hash),
                                 oc_kv_entry_find(o->ns->store, o->ns, hash)};
}

bool oc_kv_offer_intact(const struct oc_kv_offer *o) {
    return o->count > 0 && oc_kv_copies_readable(oc_kv_offer_copies(o, 0));
}

void oc_kv_offer_apply_age(const struct oc_kv_offer *o, size_t i) {
    const struct oc_kv_copies c = oc_kv_offer_copies(o, i);

    if (c.block != NULL) {
        if (o->blocks[i].reused) {
            oc_kv_block_set_reused(c.block, true);
        }
        oc_kv_block_set_last_use(c.block, o->blocks[i].idle_since);
    }
    if (c.entry != NULL) {
        oc_kv_entry_set_last_use(c.entry, o->blocks[i].idle_since);
    }
}

void oc_kv_offer_set_moving(const struct oc_kv_offer *o, bool moving) {
    for (size_t i = 0; i < o->count; i++) {
        oc_kv_copies_set_moving(oc_kv_store_copies(o->ns->store, o->blocks[i].code),
                                moving && !o->blocks[i].promised);
    }
}

void oc_kv_offer_take_back(const struct oc_kv_offer *o) {
    for (size_t i = 0; i < o->count && !OC_PLANT(KV_NO_TAKE_BACK); i++) {
        const struct oc_kv_copies c = oc_kv_offer_copies(o, i);

        if (oc_kv_copies_surplus(c)) {
            oc_kv_copies_set_surplus(c, false);
            oc_kv_offer_apply_age(o, i);
        }
    }
}

static void revive(const struct oc_kv_offer *o, size_t i) {
    const struct oc_kv_copies c = oc_kv_offer_copies(o, i);

    if (oc_kv_copies_exist(c) && oc_kv_copies_superseded(c)) {
        oc_kv_copies_set_surplus(c, false);
        oc_kv_offer_apply_age(o, i);
    }
}

void oc_kv_offer_revive(const struct oc_kv_offer *o) {
    for (size_t i = 0; i < o->count; i++) {
        revive(o, i);
    }
}

void oc_kv_offer_mark_junctions(const struct oc_kv_offer *o) {
    for (size_t i = 0; i < o->count; i++) {
        if (o->blocks[i].junction) {
            oc_kv_copies_mark_junction(oc_kv_offer_copies(o, i));
            revive(o, i);
        }
    }
}

void oc_kv_offer_adopt(const struct oc_kv_offer *o) {
    oc_kv_offer_mark_junctions(o);
    for (size_t i = 0; i < o->count; i++) {
        struct oc_kv_block *b = oc_kv_offer_copies(o, i).block;

        if (b != NULL && b->moved_in) {
            struct oc_span parent = oc_span(o->blocks[i].parent, o->blocks[i].parent_len);

            oc_kv_store_close_gap(o->ns, parent);
            oc_kv_block_follow(b, parent);
            oc_kv_block_set_reused(
                b, false); /* only the offer counts, or it could outlive its parent */
            oc_kv_offer_apply_age(o, i);
        }
    }
}
