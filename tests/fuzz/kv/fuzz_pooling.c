/* Offers and replies between two small stores with two tenants. The input saves blocks with any
 * links, chooses the offers and damages their bytes. The stores' counts must stay right. */
#include <stdlib.h>

#include "input.h"
#include "core/kv/block/private.h"
#include "core/kv/pooling/drain.h"
#include "kv/pooling/wire.h"

#define POOL_BYTES 8192u
#define KEYS       48u

static const char *const tenants[] = {"default", "other"};

static struct side {
    struct oc_kv_store store;
    struct oc_kv_pooling pooling;
    struct oc_kv_namespace *ns[OC_ARRAY_LEN(tenants)];
    struct oc_kv_offer offer;
} sides[2];

static void on_work(struct oc_kv_pooling *p, bool urgent) {
    (void)p, (void)urgent; /* the input decides when */
}

static void side_open(struct side *s) {
    OC_CHECK(oc_kv_store_init(&s->store, POOL_BYTES, (uint64_t)(s - sides)) == 0);
    s->store.spans_hosts = true;
    oc_kv_store_add_share(&s->store, POOL_BYTES / 4);
    OC_CHECK(oc_kv_pooling_init(&s->pooling, &s->store, NULL, on_work) == 0);
    for (size_t i = 0; i < OC_ARRAY_LEN(tenants); i++) {
        OC_CHECK(oc_kv_namespace_ref(&s->store, &(struct oc_kv_digest){{(uint8_t)i}},
                                     (uint64_t[]){100, 200}, i + 1, &s->ns[i], NULL) == 0 &&
                 oc_kv_namespace_charge(s->ns[i], (uint8_t)i, NULL) == 0);
    }
    oc_kv_offer_init(&s->offer);
}

static void side_close(struct side *s) {
    OC_CHECK(s->store.shares[1].used_bytes <= s->store.shares[1].quota_bytes);
    OC_CHECK(oc_kv_pooling_check(&s->pooling, &s->offer) == NULL);
    oc_kv_store_clear(&s->store);
    OC_CHECK(oc_kv_pooling_surplus_bytes(&s->pooling, OC_KV_LEVEL_POOL) == 0 &&
             s->store.tree.holes == 0);
    oc_kv_pooling_done(&s->pooling);
    for (size_t i = 0; i < OC_ARRAY_LEN(tenants); i++) {
        oc_kv_namespace_unref(&s->store, s->ns[i]);
    }
    oc_kv_store_done(&s->store); /* checks that no reference is left */
}

/* A block without a parent is a moved-in block. */
static void add_block(struct oc_kv_namespace *ns, struct oc_span hash, struct oc_span parent) {
    struct oc_kv_block *b = oc_kv_block_new(ns->store, ns, hash);

    if (b != NULL) {
        b->moved_in = parent.len == 0;
        b = oc_kv_block_seal(ns->store, b);
        OC_CHECK(b != NULL);
        if (parent.len > 0) {
            oc_kv_block_follow(b, parent);
            oc_kv_block_keep(b);
        }
        oc_kv_block_unref(ns->store, b);
    }
}

static void *carry(const ProtobufCMessage *message, struct oc_span *in) {
    static uint8_t bytes[128 << 10];
    size_t len = protobuf_c_message_pack(message, bytes);

    (void)patch(in, bytes, len); /* either way it must be handled */
    return protobuf_c_message_unpack(message->descriptor, NULL, len, bytes);
}

static void receive(struct side *s, const Orbitkv__V1__OfferRequest *rq) {
    struct oc_kv_offer *o = &s->offer;
    const struct oc_kv_need need = {rq->capacity_bytes, rq->room_bytes, rq->draining,
                                    rq->wanted_bytes};

    OC_CHECK(oc_kv_pooling_bid(&s->pooling, o, need).accepted_bytes <= POOL_BYTES);
    oc_kv_offer_mark_junctions(o);
    if (rq->borrows) {
        oc_kv_loans_answer(&s->pooling, o);
    } else if (rq->kind == OC_KV_OFFER(NOTICE)) {
        oc_kv_pooling_ask(&s->pooling, o, rq->in_memory);
        for (size_t i = 0; i < o->count; i++) {
            o->blocks[i].promised = true;
        }
        oc_kv_pooling_yield(&s->pooling, o);
    } else if (rq->kind == OC_KV_OFFER(MOVE)) {
        oc_kv_offer_take_back(o);
        for (size_t i = 0; i < o->count; i++) {
            add_block(o->ns, oc_span(o->blocks[i].hash, o->blocks[i].hash_len), OC_SPAN_EMPTY);
        }
        oc_kv_offer_adopt(o);
    }
    oc_kv_pooling_promise(&s->pooling, o, s == sides);
}

static void exchange(struct side *from, struct side *to, struct oc_span *in) {
    Orbitkv__V1__OfferRequest *sent = oc_kv_offer_write(&from->pooling, &from->offer, tenants);
    Orbitkv__V1__OfferReply answer = ORBITKV__V1__OFFER_REPLY__INIT;
    uint8_t kept[OC_KV_OFFER_BLOCKS];

    sent->kind = (Orbitkv__V1__OfferKind)(take_byte(in) % 4);
    sent->capacity_bytes = UINT64_MAX >> take_byte(in) % 64;
    Orbitkv__V1__OfferRequest *rq = carry(&sent->base, in);
    if (rq != NULL && oc_kv_offer_read(&to->pooling, rq, tenants, &to->offer) == 0) {
        receive(to, rq);
    }
    for (size_t i = 0; i < to->offer.count; i++) {
        kept[i] = to->offer.blocks[i].promised;
    }
    answer.kept = (ProtobufCBinaryData){to->offer.count, kept};
    answer.clock = to->pooling.clock;
    Orbitkv__V1__OfferReply *reply = carry(&answer.base, in);
    if (reply != NULL) {
        oc_kv_offer_read_reply(&from->pooling, reply, &from->offer);
        oc_kv_offer_read_loans(&from->pooling, reply, 1, &from->offer);
    }
    oc_kv_offer_set_moving(&from->offer, false);
    OC_CHECK(oc_kv_offer_remove_promised(&from->offer) <= UINT64_C(128) * POOL_BYTES);
    oc_kv_offer_take_back(&from->offer);
    oc_kv_offer_clear(&to->offer);
    orbitkv__v1__offer_reply__free_unpacked(reply, NULL);
    orbitkv__v1__offer_request__free_unpacked(rq, NULL);
    free(sent);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size) {
    struct oc_span in = oc_span(data, size);

    side_open(&sides[0]);
    side_open(&sides[1]);
    while (in.len > 0) {
        uint8_t op = take_byte(&in), arg = take_byte(&in) % KEYS;
        size_t share = op / 2 % 2, kind = op / 4 % 8;
        struct side *s = &sides[op % 2];
        struct oc_kv_area *area = &s->pooling.areas[OC_KV_LEVEL_POOL][share];

        if (kind == 0) {
            (void)oc_kv_pooling_take_used(&s->pooling, &s->offer); /* see its count */
        } else if (kind == 1) {
            oc_kv_pooling_recheck(&s->pooling);
            (void)oc_kv_pooling_take_unconfirmed(&s->pooling, OC_KV_LEVEL_POOL,
                                                 &s->offer); /* the same */
        } else if (kind == 2) {
            oc_kv_pooling_take_coldest(&s->pooling, area, arg * UINT64_C(100), POOL_BYTES,
                                       &s->offer);
        } else if (kind == 3) {
            oc_kv_drain_take(&s->pooling, area, arg * UINT64_C(100), &s->offer);
        } else {
            add_block(s->ns[share], oc_span(&arg, 1),
                      oc_span(&(uint8_t){take_byte(&in) % KEYS}, 1));
        }
        if (s->offer.count > 0) {
            exchange(s, &sides[1 - op % 2], &in);
        }
        oc_kv_offer_clear(&s->offer);
    }
    side_close(&sides[0]);
    side_close(&sides[1]);
    return 0;
}
