/* Messages carry ages instead of times, so the clocks of two stores need not be equal. */
#include "kv/pooling/wire.h"

#include <stdlib.h>

#include "core/kv/block/labels.h"
#include "core/kv/pooling/reserve.h"
#include "kv/transfer/transfer.h"

enum loan_answer { LOAN_REFUSED, LOAN_GRANTED, LOAN_WANTED }; /* wire numbers */

struct offer_request {
    Orbitkv__V1__OfferRequest message;
    struct oc_kv_offer_keys keys, parents;
    uint32_t ages[OC_KV_OFFER_BLOCKS];
    uint8_t reused[OC_KV_OFFER_BLOCKS], junctions[OC_KV_OFFER_BLOCKS];
    struct oc_kv_label label;
    uint64_t slot_bytes[];
};

struct oc_kv_keys oc_kv_offer_keys(const struct oc_kv_offer *o, struct oc_kv_offer_keys *memory) {
    uint8_t *end = memory->hashes;

    for (size_t i = 0; i < o->count; i++) {
        memory->lengths[i] = o->blocks[i].hash_len;
        end = mempcpy(end, o->blocks[i].hash, o->blocks[i].hash_len);
    }
    return (struct oc_kv_keys){memory->lengths, memory->hashes, o->count};
}

Orbitkv__V1__OfferRequest *oc_kv_offer_write(const struct oc_kv_pooling *p,
                                             const struct oc_kv_offer *o,
                                             const char *const *tenants) {
    const struct oc_kv_namespace *ns = o->ns;
    const struct oc_kv_order *order = oc_kv_store_order(ns->store, ns->share);
    struct offer_request *r = malloc(sizeof *r + ns->slot_count * sizeof *r->slot_bytes);
    size_t parent_bytes = 0;

    if (r == NULL) {
        return NULL;
    }
    for (size_t i = 0; i < ns->slot_count; i++) {
        r->slot_bytes[i] = ns->slot_offsets[i + 1] - ns->slot_offsets[i];
    }
    for (size_t i = 0; i < o->count; i++) {
        const struct oc_kv_offered *e = &o->blocks[i];

        r->ages[i] = order->clock - e->idle_since;
        r->reused[i] = e->reused;
        r->junctions[i] = e->junction;
        r->parents.lengths[i] = e->parent_len;
        memcpy(r->parents.hashes + parent_bytes, e->parent, e->parent_len);
        parent_bytes += e->parent_len;
    }
    const struct oc_kv_keys keys = oc_kv_offer_keys(o, &r->keys);
    Orbitkv__V1__OfferRequest *rq = &r->message;
    orbitkv__v1__offer_request__init(rq);
    rq->clock = p->clock;
    rq->tenant =
        (char *)(ns->charged || oc_kv_store_share_count(ns->store) == 1 ? tenants[ns->share] : "");
    rq->namespace_name = oc_kv_field(&ns->name, sizeof ns->name);
    rq->epoch = ns->epoch;
    rq->n_slot_bytes = ns->slot_count;
    rq->slot_bytes = r->slot_bytes;
    rq->hash_lengths = oc_kv_field(keys.lengths, keys.count);
    rq->hashes = oc_kv_field(keys.hashes, oc_kv_keys_bytes(keys));
    rq->parent_lengths = oc_kv_field(r->parents.lengths, o->count);
    rq->parents = oc_kv_field(r->parents.hashes, parent_bytes);
    rq->n_ages = o->count;
    rq->ages = r->ages;
    rq->reused = oc_kv_field(r->reused, o->count);
    rq->junctions = oc_kv_field(r->junctions, o->count);
    rq->in_memory = !oc_kv_loans_apply(p);
    rq->weight = order->weight;
    rq->scarce = oc_kv_reserve_is_scarce(&p->areas[OC_KV_LEVEL_POOL][ns->share]);
    const struct oc_kv_label *label = oc_kv_store_find_label(ns->store, &ns->name);
    if (label != NULL) {
        r->label = *label;
        rq->models = oc_kv_field(r->label.models, label->model_count * sizeof *label->models);
    }
    return rq;
}

/* The sender may stop for good, and no engine here need ever open the namespace. */
static void read_models(const Orbitkv__V1__OfferRequest *rq, struct oc_kv_namespace *ns) {
    const struct oc_kv_digest *models = (const void *)rq->models.data;

    for (size_t i = 0; i < rq->models.len / sizeof *models && i < OC_KV_LABEL_MODELS; i++) {
        oc_kv_store_add_label(ns->store, &ns->name, &models[i]);
    }
}

static int open_namespace(const Orbitkv__V1__OfferRequest *rq, struct oc_kv_store *s,
                          const char *const *tenants, struct oc_kv_namespace **ns) {
    const struct oc_kv_digest *name = (const void *)rq->namespace_name.data;
    bool named = rq->tenant[0] != '\0';
    uint8_t share = 0;

    while (named && share < oc_kv_store_share_count(s) && strcmp(tenants[share], rq->tenant) != 0) {
        share++;
    }
    if (share == oc_kv_store_share_count(s) ||
        rq->epoch != oc_kv_epochs_get(oc_kv_store_epochs(s), name)) {
        return OC_E_NOT_FOUND;
    }
    int r = oc_kv_namespace_ref(s, name, rq->slot_bytes, rq->n_slot_bytes, ns, NULL);
    if (r == 0 && !named) {
        return (*ns)->charged ? 0 : OC_E_NOT_FOUND;
    }
    /* A namespace that has a tenant here stays with that one. */
    return r != 0 || (*ns)->share != 0 ? r : oc_kv_namespace_charge(*ns, share, NULL);
}

int oc_kv_offer_read(struct oc_kv_pooling *p, const Orbitkv__V1__OfferRequest *rq,
                     const char *const *tenants, struct oc_kv_offer *o) {
    const struct oc_kv_keys parents = {rq->parent_lengths.data, rq->parents.data,
                                       rq->parent_lengths.len};
    struct oc_kv_keys keys;

    if ((unsigned)rq->kind > OC_KV_OFFER(MOVE) ||
        rq->namespace_name.len != sizeof(struct oc_kv_digest) ||
        !oc_kv_keys_parse(oc_kv_field_span(rq->hash_lengths), oc_kv_field_span(rq->hashes),
                          &keys) ||
        keys.count == 0 || keys.count > OC_KV_OFFER_BLOCKS || parents.count != keys.count ||
        oc_kv_keys_bytes(parents) != rq->parents.len || rq->n_ages != keys.count ||
        rq->reused.len != keys.count) {
        return OC_E_INVALID;
    }
    oc_kv_pooling_hear(p, rq->clock);
    int r = open_namespace(rq, p->store, tenants, &o->ns);
    if (r != 0) {
        return r;
    }
    const struct oc_kv_order *order = oc_kv_store_order(p->store, o->ns->share);
    if (rq->kind == OC_KV_OFFER(MOVE)) {
        read_models(rq, o->ns);
    }
    oc_kv_store_blend_weight(p->store, o->ns->share, rq->weight);
    if (rq->scarce) {
        oc_kv_reserve_note_scarce_peer(&p->areas[OC_KV_LEVEL_POOL][o->ns->share]);
    }
    for (size_t i = 0, at = 0; keys.count > 0; at += parents.lengths[i++]) {
        struct oc_kv_offered *e = &o->blocks[o->count++];
        struct oc_span hash = oc_kv_keys_next(&keys);

        e->code = oc_kv_code(o->ns, hash);
        e->idle_since = order->clock - (rq->ages[i] < INT32_MAX ? rq->ages[i] : INT32_MAX);
        e->reused = rq->reused.data[i] != 0;
        e->junction = i < rq->junctions.len && rq->junctions.data[i] != 0;
        e->wanted_by = 0;
        e->promised = e->voided = false;
        e->hash_len = (uint8_t)hash.len;
        memcpy(e->hash, hash.p, hash.len);
        if ((e->parent_len = parents.lengths[i]) > 0) {
            memcpy(e->parent, parents.hashes + at, e->parent_len);
        }
    }
    return 0;
}

void oc_kv_offer_read_reply(struct oc_kv_pooling *p, const Orbitkv__V1__OfferReply *reply,
                            struct oc_kv_offer *o) {
    oc_kv_pooling_hear(p, reply->clock);
    for (size_t i = 0; reply->kept.len == o->count && i < o->count; i++) {
        if (reply->kept.data[i] != 0) {
            o->blocks[i].promised = true;
        }
    }
}

void oc_kv_offer_write_loans(const struct oc_kv_offer *o, uint8_t *memory,
                             Orbitkv__V1__OfferReply *reply) {
    for (size_t i = 0; i < o->count; i++) {
        memory[i] = LOAN_REFUSED;
        if (o->blocks[i].promised) {
            memory[i] = LOAN_GRANTED;
        } else if (o->blocks[i].wanted_by != 0) {
            memory[i] = LOAN_WANTED;
        }
    }
    reply->loans = oc_kv_field(memory, o->count);
}

void oc_kv_offer_read_loans(struct oc_kv_pooling *p, const Orbitkv__V1__OfferReply *reply,
                            uint8_t peer, struct oc_kv_offer *o) {
    oc_kv_pooling_hear(p, reply->clock);
    for (size_t i = 0; reply->loans.len == o->count && i < o->count; i++) {
        if (reply->loans.data[i] == LOAN_GRANTED) {
            o->blocks[i].promised = true;
        } else if (reply->loans.data[i] == LOAN_WANTED) {
            o->blocks[i].wanted_by = peer;
        }
    }
}
