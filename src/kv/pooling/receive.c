/* The Pooling service. It answers every offer at once. A move leaves a fetch behind, for whose end
 * the sender polls, and a notice leaves a question to its sender. */
#include <stdlib.h>

#include "base/minmax.h"
#include "kv/pooling/pooler.h"

#define RECEIVED_MAX      16u
#define FETCHES_MAX       4u
#define UNCONTESTED_PARTS 4u
#define REQUEST_BYTES     (1u << 20)

static_assert(OC_KV_OFFER_BLOCKS <= OC_TICKET_KEYS, "one ticket reads an offer");

struct received {
    struct oc_list link;
    struct oc_kv_pooler *pooler;
    struct oc_kv_uuid peer;
    struct oc_kv_call *question;
    bool fetches;
    struct oc_kv_fetch_waiter waiter; /* for no block, so that they are not pinned at its end */
    struct oc_kv_offer offer;
};

static struct received *received_new(struct oc_kv_pooler *p, const struct oc_kv_uuid *peer) {
    struct received *r = malloc(sizeof *r);

    if (r != NULL) {
        memset(r, 0, offsetof(struct received, offer));
        r->pooler = p;
        r->peer = *peer;
        oc_kv_offer_init(&r->offer);
        oc_list_push_back(&p->received, &r->link);
        p->received_count++;
    }
    return r;
}

static void received_free(struct received *r) {
    if (r->question != NULL) {
        oc_kv_call_drop(r->question);
    }
    if (r->fetches) {
        oc_kv_fetch_leave(r->pooler->fetcher, &r->waiter);
        oc_kv_offer_adopt(&r->offer);
        r->pooler->fetch_count--;
    }
    r->pooler->received_count--;
    oc_kv_offer_clear(&r->offer);
    oc_list_remove(&r->link);
    free(r);
}

void oc_kv_pooler_drop_received(struct oc_kv_pooler *p) {
    oc_list_each_safe (it, tmp, &p->received) {
        received_free(OC_CONTAINER(it, struct received, link));
    }
}

/* ---- notices ---- */

static void on_answer(void *arg, int code, const ProtobufCMessage *reply) {
    struct received *r = arg;

    r->question = NULL;
    if (code == 0) {
        oc_kv_offer_read_reply(&r->pooler->core, (const void *)reply, &r->offer);
        oc_kv_pooling_yield(&r->pooler->core, &r->offer);
    }
    received_free(r);
}

/* If the question cannot be sent, both copies stay kept. */
static void ask_back(struct received *r, bool in_memory) {
    oc_kv_pooling_ask(&r->pooler->core, &r->offer, in_memory);
    if (r->offer.count > 0 && r->pooler->received_count <= RECEIVED_MAX) {
        (void)oc_kv_offer_send(r->pooler, &r->offer, OC_KV_OFFER(KEEP), &r->peer, on_answer, r,
                               &r->question); /* see above */
    }
}

/* ---- moves ---- */

bool oc_kv_pooler_engines_fetch(const struct oc_kv_pooler *p) {
    size_t count = p->fetcher->queued_count;

    oc_list_each (it, &p->fetcher->fetches) {
        count++;
    }
    return count > p->fetch_count;
}

static bool fetches_from(const struct oc_kv_pooler *p, const struct oc_kv_uuid *peer) {
    oc_list_each (it, &p->received) {
        const struct received *r = OC_CONTAINER(it, struct received, link);

        if (r->fetches && oc_kv_uuid_equal(&r->peer, peer)) {
            return true;
        }
    }
    return false;
}

static void on_fetched(struct oc_kv_fetch_waiter *w) {
    received_free(OC_CONTAINER(w, struct received, waiter));
}

/* Several peers may have been told of the same room. */
static void trim(struct oc_kv_pooler *p, struct oc_kv_offer *o) {
    uint64_t pending_bytes = 0;

    oc_list_each (it, &p->received) {
        const struct received *r = OC_CONTAINER(it, struct received, link);

        if (r->fetches && r->offer.ns->share == o->ns->share) {
            pending_bytes += r->offer.count * oc_kv_pool_bytes(r->offer.ns);
        }
    }
    oc_kv_pooling_trim(&p->core, o, pending_bytes);
}

/* A part takes as long as one part of an engine's fetch, which is the most that it delays one. The
 * link idles for a few round trips between parts, so they are longer while no engine wants it. */
static size_t part_blocks(const struct received *r, bool uncontested) {
    const struct oc_speed_holder holder = oc_kv_fetcher_holder(r->pooler->fetcher, &r->peer);
    size_t blocks = 0;

    if (r->offer.count > 0) {
        (void)oc_speed_divide(&holder, 1, r->offer.ns->block_bytes, r->offer.count,
                              &blocks); /* there is one holder */
    }
    if (uncontested) {
        return oc_min(UNCONTESTED_PARTS * blocks, r->offer.count);
    }
    return blocks;
}

static void fetch_missing(struct received *r, bool uncontested, bool pinned) {
    struct oc_kv_pooler *p = r->pooler;
    struct oc_kv_offer_keys memory;
    struct oc_kv_fetch *fetch;

    (void)oc_kv_offer_remove_promised(&r->offer); /* the sender counts them */
    if (!pinned) {
        trim(p, &r->offer);
    }
    r->offer.count = part_blocks(r, uncontested);
    const struct oc_kv_plan plan = {
        .owner = r->peer, .keys = oc_kv_offer_keys(&r->offer, &memory), .moved_in = true};
    if (plan.keys.count > 0 && p->fetch_count < RECEIVED_MAX && !fetches_from(p, &r->peer) &&
        oc_kv_fetch_start(p->fetcher, r->offer.ns, &plan, &fetch) == OC_KV_NO_MISS) {
        r->fetches = true;
        r->waiter.ended = on_fetched;
        p->fetch_count++;
        oc_kv_fetch_join(fetch, &r->waiter);
    }
}

static void answer_probe(struct received *r, const Orbitkv__V1__OfferRequest *rq,
                         Orbitkv__V1__OfferReply *reply) {
    struct oc_kv_pooler *p = r->pooler;
    const struct oc_kv_bid bid = oc_kv_pooling_bid(
        &p->core, &r->offer,
        (struct oc_kv_need){rq->capacity_bytes, rq->room_bytes, rq->draining, rq->wanted_bytes});

    reply->coldest = bid.coldest;
    if (bid.accepted_bytes == 0) {
        return;
    }
    if (p->fetch_count < FETCHES_MAX && (rq->draining || !oc_kv_pooler_engines_fetch(p))) {
        reply->accepted_bytes =
            oc_min(bid.accepted_bytes,
                   oc_kv_pooling_intake(&p->core, r->offer.ns) * r->offer.ns->block_bytes);
    }
    reply->busy = reply->accepted_bytes == 0;
    reply->room_bytes = bid.room_bytes;
    reply->coldness = bid.coldness;
}

static void answer_handoff_probe(struct received *r, Orbitkv__V1__OfferReply *reply) {
    struct oc_kv_offer_keys memory;
    const struct oc_kv_retention_part part = {.ns = r->offer.ns,
                                              .keys = oc_kv_offer_keys(&r->offer, &memory)};
    const struct oc_kv_bid bid = oc_kv_displaced_bid(r->pooler->retentions, &part);

    reply->accepted_bytes = bid.accepted_bytes;
    reply->room_bytes = bid.room_bytes;
    reply->coldness = bid.coldness;
}

static bool pin_handoff(struct received *r, const Orbitkv__V1__OfferRequest *rq) {
    struct oc_kv_offer_keys memory;
    const struct oc_kv_retention_part part = {.ns = r->offer.ns,
                                              .keys = oc_kv_offer_keys(&r->offer, &memory)};

    return oc_kv_handoff_adopt(r->pooler->retentions, oc_kv_field_span(rq->handoff),
                               rq->handoff_ttl_ms, &part, oc_kv_pooler_now(r->pooler));
}

static void unpin_handoff(struct received *r, const Orbitkv__V1__OfferRequest *rq) {
    const struct oc_kv_retention_name name = {
        .share = r->offer.ns->share, .text = oc_kv_field_span(rq->handoff), .kind = OC_KV_HANDOFF};

    (void)oc_kv_retention_release(r->pooler->retentions, name); /* a notice may have been first */
}

static void answer_keep(struct received *r, const Orbitkv__V1__OfferRequest *rq,
                        Orbitkv__V1__OfferReply *reply) {
    bool moves = rq->kind == OC_KV_OFFER(MOVE);
    struct oc_kv_pooler *p = r->pooler;
    const struct oc_kv_uuid *self = &oc_kv_members_self(p->transfer->members)->incarnation;
    bool pinned = moves && rq->handoff.len > 0;

    if (pinned && !pin_handoff(r, rq)) {
        return; /* the room has gone since the probe */
    }
    if (moves) {
        oc_kv_offer_take_back(&r->offer);
    }
    if (moves || rq->draining) {
        oc_kv_offer_revive(&r->offer);
    }
    if (moves) {
        oc_kv_loans_end(&p->core, &r->offer);
    }
    oc_kv_pooling_promise(&p->core, &r->offer, moves || memcmp(self, &r->peer, sizeof *self) > 0);
    for (size_t i = 0; i < r->offer.count; i++) {
        reply->kept.data[reply->kept.len++] = r->offer.blocks[i].promised;
    }
    if (rq->draining && oc_kv_loans_apply(&p->core) && !rq->in_memory &&
        !fetches_from(p, &r->peer)) {
        oc_kv_pooling_inherit(&p->core, &r->offer);
    }
    if (moves && (rq->draining || !rq->continues || !oc_kv_pooler_engines_fetch(p))) {
        fetch_missing(r, rq->uncontested, pinned);
    }
    reply->busy = fetches_from(p, &r->peer);
}

/* ---- the method ---- */

static void answer(struct received *r, const Orbitkv__V1__OfferRequest *rq,
                   Orbitkv__V1__OfferReply *reply) {
    oc_kv_offer_mark_junctions(&r->offer);
    if (rq->kind == OC_KV_OFFER(KEEP) && rq->borrows) {
        oc_kv_loans_answer(&r->pooler->core, &r->offer);
        oc_kv_offer_write_loans(&r->offer, reply->kept.data, reply);
    } else if (rq->handoff.len > 0 && rq->handoff_ttl_ms == 0) {
        unpin_handoff(r, rq);
    } else if (rq->kind == OC_KV_OFFER(PROBE) && rq->handoff.len > 0) {
        answer_handoff_probe(r, reply);
    } else if (rq->kind == OC_KV_OFFER(PROBE)) {
        answer_probe(r, rq, reply);
    } else if (rq->kind == OC_KV_OFFER(NOTICE)) {
        ask_back(r, rq->in_memory);
        reply->busy = r->question != NULL;
    } else {
        answer_keep(r, rq, reply);
    }
}

static bool admit(struct oc_call *call, const struct oc_kv_pooler *p,
                  const Orbitkv__V1__OfferRequest *rq, struct oc_kv_uuid *ret_peer) {
    const struct oc_kv_members *members = oc_kv_pooler_on(p) ? p->transfer->members : NULL;
    struct oc_kv_uuid self;

    if (members == NULL) {
        oc_kv_refuse(call, OC_E_UNIMPLEMENTED, "pooling is off");
    } else if (!oc_kv_uuid_parse(oc_kv_field_span(rq->requester), ret_peer) ||
               !oc_kv_uuid_parse(oc_kv_field_span(rq->receiver), &self) ||
               oc_kv_uuid_equal(&self, ret_peer)) {
        oc_kv_refuse(call, OC_E_INVALID, "an offer needs two different incarnations of 16 bytes");
    } else if (!oc_kv_members_admits(members) ||
               !oc_kv_uuid_equal(&self, &oc_kv_members_self(members)->incarnation) ||
               oc_kv_members_by_incarnation(members, ret_peer) == NULL) {
        oc_kv_refuse(call, OC_E_PRECONDITION, "one of these incarnations is not registered");
    } else if (p->drain.state != OC_KV_DRAIN_NONE && rq->kind != OC_KV_OFFER(REVOKE)) {
        oc_kv_refuse(call, OC_E_PRECONDITION, "this manager is draining");
    } else {
        return true;
    }
    return false;
}

/* A drain gives up on a peer that refuses, but waits for one that is busy. */
static bool is_asked_without_etcd(const struct oc_kv_pooler *p,
                                  const Orbitkv__V1__OfferRequest *rq) {
    return oc_kv_pooler_on(p) && p->drain.state == OC_KV_DRAIN_NONE && rq->draining &&
           rq->kind == OC_KV_OFFER(PROBE) && !oc_kv_members_admits(p->transfer->members);
}

static void serve(struct oc_call *call, const struct oc_kv_services *services,
                  const ProtobufCMessage *message) {
    const Orbitkv__V1__OfferRequest *rq = (const void *)message;
    Orbitkv__V1__OfferReply reply = ORBITKV__V1__OFFER_REPLY__INIT;
    struct oc_kv_pooler *p = services->pooler;
    uint8_t kept[OC_KV_OFFER_BLOCKS];
    struct oc_kv_uuid peer;

    if (is_asked_without_etcd(p, rq)) {
        reply.busy = true;
        oc_kv_reply(call, &reply.base);
        return;
    }
    if (!admit(call, p, rq, &peer)) {
        return;
    }
    if (rq->kind == OC_KV_OFFER(REVOKE)) {
        oc_kv_pooling_hear_revocation(&p->core);
        oc_kv_reply(call, &reply.base);
        return;
    }
    struct received *r = received_new(p, &peer);
    if (r == NULL) {
        oc_kv_refuse(call, OC_E_EXHAUSTED, "out of memory");
        return;
    }
    int code = oc_kv_offer_read(&p->core, rq, p->tenants, &r->offer);
    reply.clock = p->core.clock;
    reply.kept.data = kept;
    if (code == 0) {
        answer(r, rq, &reply);
    }
    if (r->question == NULL && !r->fetches) {
        received_free(r);
    }
    if (code == OC_E_INVALID) {
        oc_kv_refuse(
            call, code,
            "an offer needs a known kind, a namespace with its slot sizes, and 1 to 128 blocks");
    } else {
        oc_kv_reply(call, &reply.base);
    }
}

static void on_offer(struct oc_call *call, struct oc_span message) {
    oc_kv_serve(call, message, &orbitkv__v1__offer_request__descriptor, serve);
}

const struct oc_method oc_kv_offer_method = {
    .path = OC_KV_OFFER_PATH, .max_message_bytes = REQUEST_BYTES, .message = on_offer};
