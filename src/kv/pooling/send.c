/* This manager's offers, one job at a time. Every job looks up the other holders of its
 * blocks and sends them the offer. A move first probes a few peers for a target, and at the end
 * gives that the blocks which no holder has promised. A loan finds its target among the holders,
 * and a displaced handoff asks none.
 *
 * A stage starts its calls, and the timer `soon` begins the next one when they have ended. */
#include <stdlib.h>

#include "base/minmax.h"
#include "kv/pooling/pooler.h"
#include "kv/transfer/source.h"

#define YIELD_MS        2u
#define RETRY_MS        10u
#define PROBES          4u
#define NOTICES_MAX     8u /* in a row, while a move is due */
#define REVOCATIONS     3u /* attempts to tell a peer of one */
#define REVOKE_PAUSE_NS (2 * OC_NS_PER_S)
#define CONTESTED_NS    (10 * OC_NS_PER_S)
#define LENDER_WAIT_NS  (200 * OC_NS_PER_MS)
#define MOVES_PER_S     20u /* at the rate limit */

static bool is_draining(const struct oc_kv_pooler *p) {
    return p->drain.state == OC_KV_DRAIN_RUNNING;
}

static void count(const struct oc_kv_pooler *p, enum oc_kv_transfer_metric id, uint64_t n) {
    oc_kv_count(p->transfer->metrics, id, 0, (int64_t)n);
}

static void note_yield(struct oc_kv_pooler *p) {
    count(p, OC_KV_T_POOLING_YIELDS, 1);
    p->contested_ns = oc_kv_pooler_now(p) + CONTESTED_NS;
}

static void step_in(struct oc_kv_pooler *p, uint64_t ms) {
    (void)OC_COUNT(oc_timer_start(&p->soon, ms, 0) == 0);
}

/* ---- calls ---- */

static int send_request(struct oc_kv_pooler *p, Orbitkv__V1__OfferRequest *rq,
                        const struct oc_kv_uuid *peer, oc_kv_reply_fn fn, void *arg,
                        struct oc_kv_call **ret) {
    const struct oc_kv_members *members = p->transfer->members;
    const struct oc_kv_member *to = oc_kv_members_by_incarnation(members, peer);

    if (to == NULL || !oc_kv_members_admits(members)) {
        return OC_E_UNAVAILABLE;
    }
    rq->requester = oc_kv_field(&oc_kv_members_self(members)->incarnation, sizeof *peer);
    rq->receiver = oc_kv_field(peer, sizeof *peer);
    return oc_kv_call_start(p->transfer->calls, to, OC_KV_OFFER_PATH, &rq->base,
                            &orbitkv__v1__offer_reply__descriptor, fn, arg, ret);
}

static bool asks_for_loans(const struct oc_kv_job *e) {
    return e->purpose == OC_KV_JOB_LOAN && e->stage == OC_KV_ASKING;
}

static void describe_job(struct oc_kv_pooler *p, Orbitkv__V1__OfferRequest *rq) {
    const struct oc_kv_job *e = &p->job;

    rq->borrows = asks_for_loans(e);
    if (e->purpose == OC_KV_JOB_HANDOFF) {
        rq->handoff = oc_kv_field(p->handoff, p->handoff_len);
        if (e->stage != OC_KV_RECALLING) {
            rq->handoff_ttl_ms =
                (uint32_t)oc_max(oc_excess(e->deadline_ns, oc_kv_pooler_now(p)) / OC_NS_PER_MS, 1);
        }
    } else if (e->stage == OC_KV_MOVING) {
        rq->continues = e->placed_bytes > 0 || e->is_rest || e->purpose == OC_KV_JOB_LOAN;
    }
    if (e->stage == OC_KV_PROBING) {
        const struct oc_kv_need need = oc_kv_area_need(e->area, is_draining(p));

        rq->capacity_bytes = need.capacity_bytes;
        rq->room_bytes = need.room_bytes;
        rq->wanted_bytes = need.wanted_bytes;
    }
}

int oc_kv_offer_send(struct oc_kv_pooler *p, const struct oc_kv_offer *o,
                     Orbitkv__V1__OfferKind kind, const struct oc_kv_uuid *peer, oc_kv_reply_fn fn,
                     void *arg, struct oc_kv_call **ret) {
    if (kind == OC_KV_OFFER(REVOKE)) {
        Orbitkv__V1__OfferRequest empty = ORBITKV__V1__OFFER_REQUEST__INIT;

        empty.kind = kind;
        return send_request(p, &empty, peer, fn, arg, ret);
    }
    Orbitkv__V1__OfferRequest *rq = oc_kv_offer_write(&p->core, o, p->tenants);
    if (rq == NULL) {
        return OC_E_UNAVAILABLE;
    }
    rq->kind = kind;
    rq->draining = is_draining(p);
    rq->uncontested = oc_kv_pooler_now(p) >= p->contested_ns;
    if (o == &p->offer) {
        describe_job(p, rq);
    }
    int r = send_request(p, rq, peer, fn, arg, ret);
    free(rq);
    return r;
}

/* NULL if it has left, or without memory. */
static struct oc_kv_peer *peer_of(struct oc_kv_pooler *p, const struct oc_kv_uuid *id) {
    const struct oc_kv_member *member = oc_kv_members_by_incarnation(p->transfer->members, id);

    return member != NULL ? oc_kv_peer_add(&p->fetcher->peers, member) : NULL;
}

static void note_failure(struct oc_kv_pooler *p, const struct oc_kv_uuid *id, int code) {
    struct oc_kv_peer *peer = peer_of(p, id);

    p->job.failed = true;
    if (code != OC_E_UNIMPLEMENTED && code != OC_E_PRECONDITION) {
        count(p, OC_KV_T_POOLING_FAILURES, 1);
    }
    if (peer != NULL) {
        if (code == OC_E_UNIMPLEMENTED) {
            peer->unpooled = true;
        }
        /* A drain has its own limit for stalls. */
        if (!(is_draining(p) && oc_kv_peer_stalled(peer))) {
            /* So it has for outages of etcd, in which no offer is sent. */
            bool refused = code == OC_E_PRECONDITION || !oc_kv_members_admits(p->transfer->members);

            oc_kv_failed_offers_add(&peer->failed_offers, refused, is_draining(p),
                                    oc_kv_pooler_now(p));
        }
    }
}

static bool continues_chain(const struct oc_kv_pooler *p) {
    return p->offer.blocks[0].code == p->chain_code ||
           p->offer.blocks[0].idle_since == p->chain_idle_since;
}

static void note_bid(struct oc_kv_pooler *p, const struct oc_kv_uuid *peer,
                     const Orbitkv__V1__OfferReply *reply) {
    struct oc_kv_job *e = &p->job;
    struct oc_kv_bid bid = {reply->accepted_bytes, reply->room_bytes, reply->coldness,
                            reply->coldest,
                            continues_chain(p) && oc_kv_uuid_equal(peer, &p->chain_peer)};

    e->coldest = (uint32_t)oc_max(e->coldest, bid.coldest);
    if (reply->busy && bid.coldness == UINT32_MAX) {
        e->has_busy_room = true;
    }
    if (is_draining(p) && e->purpose == OC_KV_JOB_MOVE) {
        bid = oc_kv_drain_limit_bid(&p->core, e->area, bid);
    }
    if (oc_kv_bid_beats(bid, e->bid)) {
        e->bid = bid;
        e->target = *peer;
    }
}

static void on_reply(void *arg, int code, const ProtobufCMessage *message) {
    const Orbitkv__V1__OfferReply *reply = (const void *)message;
    struct oc_kv_job_call *c = arg;
    struct oc_kv_pooler *p = c->pooler;
    struct oc_kv_job *e = &p->job;
    struct oc_kv_peer *told = e->stage == OC_KV_REVOKING ? peer_of(p, &c->peer) : NULL;

    c->call = NULL;
    if (told != NULL) {
        told->revocations = code != 0 && told->revocations > 0 ? told->revocations - 1 : 0;
        told->revoke_ns = code != 0 ? oc_kv_pooler_now(p) + REVOKE_PAUSE_NS : 0;
    }
    if (code != 0) {
        note_failure(p, &c->peer, code);
    } else if (asks_for_loans(e)) {
        oc_kv_offer_read_loans(&p->core, reply, (uint8_t)(c - e->calls + 1), &p->offer);
    } else if (e->stage != OC_KV_REVOKING) {
        oc_kv_offer_read_reply(&p->core, reply, &p->offer);
        if (reply->busy != 0) {
            e->busy = true;
        }
        if (e->purpose == OC_KV_JOB_NOTICE && reply->busy) {
            p->favourite = c->peer;
            oc_kv_pooling_retry(&p->core, p->offer.ns->share);
        }
        if (e->stage == OC_KV_PROBING) {
            note_bid(p, &c->peer, reply);
        }
    }
    if (--e->open_calls == 0) {
        /* The polls for the end of a move add at most an eighth to its time. */
        step_in(p, e->stage >= OC_KV_MOVING && e->busy
                       ? 1 + (oc_kv_pooler_now(p) - e->move_ns) / OC_NS_PER_MS / 8
                       : 0);
    }
}

static void add_peer(struct oc_kv_pooler *p, const struct oc_kv_uuid *id) {
    struct oc_kv_job *e = &p->job;

    for (size_t i = 0; i < e->call_count; i++) {
        if (oc_kv_uuid_equal(&e->calls[i].peer, id)) {
            return;
        }
    }
    const struct oc_kv_peer *peer = peer_of(p, id);
    if (peer == NULL || peer->unpooled) {
        return;
    }
    if (oc_kv_peer_stalled(peer)) {
        e->passed_stalled = true;
    } else if (e->stage == OC_KV_PROBING && oc_kv_pooler_now(p) < peer->failed_offers.retry_ns) {
        if (oc_kv_pooler_now(p) < peer->failed_offers.patience_ns) {
            e->awaits_failing = true;
        }
    } else if (e->call_count < OC_KV_OFFER_PEERS) {
        e->calls[e->call_count++] = (struct oc_kv_job_call){.pooler = p, .peer = *id};
    }
}

static bool is_peer(const struct oc_kv_members *members, const struct oc_kv_member *m) {
    return strcmp(m->node_id, oc_kv_members_self(members)->node_id) != 0;
}

static void add_next_members(struct oc_kv_pooler *p, size_t most) {
    const struct oc_kv_members *members = p->transfer->members;

    for (size_t i = 0; i <= oc_kv_members_count(members) && p->job.call_count < most; i++) {
        const struct oc_kv_member *m = oc_kv_members_next(members, &p->next_member);

        if (m == NULL) {
            p->next_member = 0;
        } else if (is_peer(members, m)) {
            add_peer(p, &m->incarnation);
        }
    }
}

static void call_peers(struct oc_kv_pooler *p, Orbitkv__V1__OfferKind kind) {
    struct oc_kv_job *e = &p->job;

    e->busy = e->failed = false;
    e->open_calls = e->call_count;
    for (struct oc_kv_job_call *c = e->calls; c < e->calls + e->call_count; c++) {
        int r = oc_kv_offer_send(p, &p->offer, kind, &c->peer, on_reply, c, &c->call);

        if (r != 0) {
            on_reply(c, r, NULL);
        }
    }
    if (e->call_count == 0) {
        step_in(p, 0);
    }
    (void)OC_COUNT(oc_timer_start(&p->watch, OC_PULSE_TICK_MS, OC_PULSE_TICK_MS) == 0);
}

/* A stalled peer must not hold up every job until the deadline of its call. */
static void on_watch(struct oc_timer *timer) {
    struct oc_kv_pooler *p = OC_CONTAINER(timer, struct oc_kv_pooler, watch);
    struct oc_kv_job *e = &p->job;

    for (struct oc_kv_job_call *c = e->calls; c < e->calls + e->call_count; c++) {
        const struct oc_kv_member *to =
            oc_kv_members_by_incarnation(p->transfer->members, &c->peer);

        if (c->call != NULL && (to == NULL || oc_kv_fetcher_watch(p->fetcher, to))) {
            oc_kv_call_drop(c->call);
            on_reply(c, OC_E_DEADLINE, NULL);
        }
    }
}

/* ---- the stages ---- */

void oc_kv_pooler_interrupt(struct oc_kv_pooler *p) {
    struct oc_kv_job *e = &p->job;

    for (size_t i = 0; i < e->call_count; i++) {
        if (e->calls[i].call != NULL) {
            oc_kv_call_drop(e->calls[i].call);
        }
    }
    oc_kv_discovery_stop(&p->discovery);
    if (e->purpose == OC_KV_JOB_RECHECK) {
        oc_kv_offer_take_back(&p->offer);
    } else if (e->purpose == OC_KV_JOB_LOAN) {
        oc_kv_loans_end(&p->core, &p->offer);
    } else if (e->purpose == OC_KV_JOB_MOVE && e->stage > OC_KV_PROBING) {
        oc_kv_drain_refund(&p->core, &p->offer);
        oc_kv_pooling_end(&p->core, e->area, &p->offer);
    } else if (p->retentions->overflow.moving != NULL && e->placed_bytes == 0) {
        oc_kv_overflow_refused(&p->retentions->overflow, oc_kv_pooler_now(p));
    }
    p->retentions->overflow.moving = NULL;
    oc_kv_offer_clear(&p->offer);
    *e = (struct oc_kv_job){0};
    oc_timer_stop(&p->watch);
    step_in(p, 0);
}

static void end_job(struct oc_kv_pooler *p, bool decisive) {
    oc_kv_pooling_note_time(&p->core, oc_kv_pooler_now(p) - p->job.start_ns, decisive);
    oc_kv_pooler_interrupt(p);
}

static void on_located(struct oc_kv_discovery *d) {
    step_in(OC_CONTAINER(d, struct oc_kv_pooler, discovery), 0);
}

/* A block whose lookup fails counts as a last copy. */
static void locate(struct oc_kv_pooler *p) {
    p->job.stage = OC_KV_LOCATING;
    if (p->offer.count == 0) {
        oc_kv_pooler_interrupt(p);
        return;
    }
    p->question = (struct oc_kv_question){.ns = &p->offer.ns->digest,
                                          .keys = oc_kv_offer_keys(&p->offer, &p->question_keys),
                                          .refresh = true};
    if (!oc_kv_discovery_start(&p->discovery, &p->question, 1)) {
        step_in(p, 0);
    }
}

static void ask_holders(struct oc_kv_pooler *p) {
    const struct oc_kv_offer *o = &p->offer;
    bool may_be_more = false;

    p->job.stage = OC_KV_ASKING;
    p->job.call_count = 0;
    for (const struct oc_kv_offered *b = o->blocks; b < o->blocks + o->count; b++) {
        struct oc_kv_candidate found[OC_KV_CANDIDATES_MAX];
        size_t n = oc_kv_catalog_candidates(p->transfer->catalog, &o->ns->digest,
                                            oc_span(b->hash, b->hash_len), found);

        may_be_more = may_be_more || n == OC_KV_CANDIDATES_MAX;
        while (n > 0) {
            add_peer(p, &found[--n].owner);
        }
    }
    if (p->job.purpose == OC_KV_JOB_LOAN) {
        add_peer(p, &p->lender);
        if (may_be_more) {
            add_next_members(p, OC_KV_OFFER_PEERS);
        }
    }
    call_peers(p, p->job.purpose == OC_KV_JOB_NOTICE ? OC_KV_OFFER(NOTICE) : OC_KV_OFFER(KEEP));
}

/* Asks the peer that has the rest of the chain or last had room, and the next few of all members.
 */
static void probe(struct oc_kv_pooler *p, size_t most) {
    p->job.stage = OC_KV_PROBING;
    add_peer(p, continues_chain(p) ? &p->chain_peer : &p->favourite);
    add_next_members(p, most);
    p->core.alone = p->job.call_count == 0;
    call_peers(p, OC_KV_OFFER(PROBE));
}

/* It grows, because a peer whose disk hangs stays busy. */
static uint64_t busy_pause_ms(const struct oc_kv_pooler *p) {
    return oc_min(YIELD_MS + p->busy_rounds / 16, OC_KV_POOLER_LATER_MS);
}

static void after_probe(struct oc_kv_pooler *p) {
    struct oc_kv_job *e = &p->job;
    uint64_t bytes = e->bid.accepted_bytes, most = p->bytes_per_s / MOVES_PER_S;
    bool awaits_etcd = is_draining(p) && oc_kv_drain_awaits_etcd(p);

    p->busy_rounds = bytes == 0 && e->busy ? p->busy_rounds + 1 : 0;
    oc_kv_reserve_note_peers(e->area, e->coldest);
    if ((bytes == 0 && (e->busy || e->failed)) ||
        (is_draining(p) && oc_kv_drain_probes_again(p, awaits_etcd))) {
        if (e->busy) {
            note_yield(p);
        }
        p->move_ns = oc_kv_pooler_now(p) + (e->busy ? busy_pause_ms(p) : RETRY_MS) * OC_NS_PER_MS;
        end_job(p, false);
    } else if (is_draining(p) && e->call_count == 0) {
        oc_kv_drain_end(p, OC_KV_DRAIN_NO_PEER);
    } else if (is_draining(p)) {
        p->chain_peer = e->target;
        oc_kv_drain_take(&p->core, e->area, bytes, &p->offer);
        if (p->offer.count == 0) { /* The SSD may have stalled. */
            p->move_ns = oc_kv_pooler_now(p) + YIELD_MS * OC_NS_PER_MS;
        }
        locate(p);
    } else if (bytes > 0) {
        p->chain_peer = e->target;
        oc_kv_pooling_take_coldest(&p->core, e->area, bytes, most, &p->offer);
        locate(p);
    } else {
        oc_kv_pooling_refused(&p->core, e->area);
        end_job(p, e->call_count > 0);
    }
}

static void send_part(struct oc_kv_pooler *p) {
    struct oc_kv_job *e = &p->job;

    e->stage = OC_KV_MOVING;
    e->move_ns = oc_kv_pooler_now(p);
    e->call_count = 0;
    add_peer(p, &e->target);
    call_peers(p, OC_KV_OFFER(MOVE));
}

static void after_handoff_probe(struct oc_kv_pooler *p) {
    p->offer.count = oc_min(p->offer.count, p->job.bid.accepted_bytes / p->offer.ns->block_bytes);
    if (p->offer.count > 0) {
        send_part(p);
    } else {
        end_job(p, false);
    }
}

/* The notice of the handoff's end may have reached the target before our move did. */
static void recall_handoff(struct oc_kv_pooler *p) {
    if (p->job.stage == OC_KV_MOVING || p->job.stage == OC_KV_POLLING) {
        p->job.stage = OC_KV_RECALLING;
        call_peers(p, OC_KV_OFFER(PROBE));
    } else {
        oc_kv_pooler_interrupt(p);
    }
}

/* Whether a peer is reading from us. */
static bool serves_peers(const struct oc_kv_pooler *p) {
    return p->source->windows.hold_count > 0;
}

/* If urgent work needs the next job, the blocks are written here. */
static void yield_or_end_loan(struct oc_kv_pooler *p) {
    uint64_t now_ns = oc_kv_pooler_now(p);

    if (p->offer.count == 0 || now_ns >= p->job.deadline_ns || p->core.revoked ||
        oc_kv_pooling_is_awaited(&p->core) ||
        oc_kv_overflow_next(&p->retentions->overflow, now_ns) != NULL) {
        oc_kv_pooler_interrupt(p);
        return;
    }
    p->job.stage = OC_KV_YIELDING;
    step_in(p, YIELD_MS);
}

static void send_to_lender(struct oc_kv_pooler *p) {
    if (serves_peers(p) || oc_kv_pooler_now(p) < p->move_ns) {
        yield_or_end_loan(p);
    } else {
        p->job.start_ns = oc_kv_pooler_now(p);
        send_part(p);
    }
}

static void after_asking_for_loans(struct oc_kv_pooler *p) {
    struct oc_kv_job *e = &p->job;
    uint8_t lender = oc_kv_loans_settle(&p->core, &p->offer);

    if (lender == 0) {
        end_job(p, false);
        return;
    }
    e->target = p->lender = e->calls[lender - 1].peer;
    e->area = &p->core.areas[OC_KV_LEVEL_POOL][p->offer.ns->share];
    e->deadline_ns = oc_kv_pooler_now(p) + LENDER_WAIT_NS;
    send_to_lender(p);
}

static void after_asking(struct oc_kv_pooler *p) {
    struct oc_kv_job *e = &p->job;

    if (e->purpose == OC_KV_JOB_MOVE) {
        oc_kv_offer_set_moving(&p->offer, e->bid.accepted_bytes > 0);
    }
    uint64_t promised_bytes = oc_kv_offer_remove_promised(&p->offer);
    p->drain.duplicate_bytes += is_draining(p) ? promised_bytes : 0;
    if (e->purpose == OC_KV_JOB_MOVE && e->bid.accepted_bytes == 0) {
        p->drain.refused_blocks += p->offer.count;
        p->drain.refused_bytes += p->offer.count * p->offer.ns->block_bytes;
        p->offer.count = 0; /* they stay surplus, so that the drain gets past them */
    }
    if (e->purpose != OC_KV_JOB_MOVE || p->offer.count == 0) {
        end_job(p, e->purpose == OC_KV_JOB_MOVE);
        return;
    }
    oc_kv_pooling_moved(&p->core, e->area, promised_bytes, 0);
    p->chain_code =
        oc_kv_code(p->offer.ns, oc_span(p->offer.blocks->parent, p->offer.blocks->parent_len));
    p->chain_idle_since = p->offer.blocks[0].idle_since;
    send_part(p);
}

static void end_move(struct oc_kv_pooler *p) {
    const struct oc_kv_job *e = &p->job;
    struct oc_kv_peer *peer = peer_of(p, &e->target);

    if (e->purpose == OC_KV_JOB_LOAN && !e->failed) {
        yield_or_end_loan(p);
        return;
    }
    if (e->placed_bytes == 0 && !e->is_rest) {
        if (e->purpose == OC_KV_JOB_MOVE) {
            oc_kv_pooling_refused(&p->core, e->area);
        }
        if (!e->failed && oc_kv_offer_intact(&p->offer)) {
            note_failure(p, &e->target, OC_E_UNAVAILABLE);
        }
    } else if (e->placed_bytes > 0 && peer != NULL) {
        p->favourite = e->target;
        peer->failed_offers = (struct oc_kv_failed_offers){0};
    }
    end_job(p, e->placed_bytes > 0);
}

/* Returns the bytes that the target has promised. */
static uint64_t remove_placed(struct oc_kv_pooler *p) {
    if (p->job.purpose == OC_KV_JOB_LOAN) {
        oc_kv_loans_confirm(&p->core, &p->offer);
    } else if (p->job.purpose == OC_KV_JOB_HANDOFF) {
        oc_kv_displaced_settle(p->retentions->overflow.moving, &p->core, &p->offer);
    } else {
        oc_kv_offer_set_moving(&p->offer, true);
    }
    return oc_kv_offer_remove_promised(&p->offer);
}

/* The target has promised the blocks that it still had as surplus. Those cost no transfer. */
static void after_moving(struct oc_kv_pooler *p) {
    struct oc_kv_job *e = &p->job;
    uint64_t bytes = remove_placed(p);

    e->placed_bytes += bytes;
    oc_kv_pooling_moved(&p->core, e->area, bytes, 0);
    if (is_draining(p)) {
        p->drain.duplicate_bytes += bytes;
    }
    if (e->busy && p->offer.count > 0) {
        e->stage = OC_KV_POLLING;
        call_peers(p, OC_KV_OFFER(KEEP));
    } else {
        end_move(p);
    }
}

static void after_polling(struct oc_kv_pooler *p) {
    struct oc_kv_job *e = &p->job;
    uint64_t now_ns = oc_kv_pooler_now(p);

    if (e->busy && now_ns - e->move_ns < p->transfer->timeout_ns) {
        call_peers(p, OC_KV_OFFER(KEEP));
        return;
    }
    uint64_t bytes = remove_placed(p);
    e->placed_bytes += bytes;
    oc_kv_pooling_moved(&p->core, e->area, bytes, bytes);
    count(p, OC_KV_T_MOVED_BYTES, bytes);
    if (is_draining(p)) {
        p->drain.moved_bytes += bytes;
    } else {
        p->move_ns = oc_max(p->move_ns, e->move_ns) +
                     (uint64_t)((double)bytes / (double)p->bytes_per_s * OC_NS_PER_S);
    }
    bool may_go_on = is_draining(p) || e->purpose == OC_KV_JOB_HANDOFF ||
                     (now_ns >= p->move_ns && !serves_peers(p));
    if (bytes == 0 || p->offer.count == 0 || !may_go_on) {
        end_move(p);
        return;
    }
    oc_kv_pooling_note_time(&p->core, now_ns - e->start_ns, true);
    e->start_ns = now_ns;
    send_part(p);
}

/* ---- the next job ---- */

static bool sample_level(struct oc_kv_pooler *p, enum oc_kv_level level) {
    size_t shares = oc_kv_store_share_count(p->core.store);

    for (size_t i = 0; i < shares; i++) { /* The tenants take turns. */
        struct oc_kv_area *area = &p->core.areas[level][p->next_share++ % shares];

        if (oc_kv_pooling_sample(&p->core, area, &p->offer)) {
            p->job.area = area;
            return true;
        }
    }
    return false;
}

static bool sample(struct oc_kv_pooler *p) {
    size_t shares = oc_kv_store_share_count(p->core.store);

    if (!is_draining(p)) { /* The pool comes first, because requests wait for its room. */
        return sample_level(p, OC_KV_LEVEL_POOL) || sample_level(p, OC_KV_LEVEL_SSD);
    }
    for (size_t i = 0; i < shares && p->job.area == NULL; i++) {
        p->job.area = oc_kv_drain_sample(&p->core, p->next_share++ % shares, &p->offer);
    }
    return p->job.area != NULL;
}

/* The surplus on SSD can be vast, so its check takes turns with moves, except in a drain. */
static bool take_unconfirmed(struct oc_kv_pooler *p) {
    if (oc_kv_pooling_take_unconfirmed(&p->core, OC_KV_LEVEL_POOL, &p->offer)) {
        return true;
    }
    bool is_due = is_draining(p) ? !p->core.stopping : p->notices == 0;
    if (is_due && oc_kv_pooling_take_unconfirmed(&p->core, OC_KV_LEVEL_SSD, &p->offer)) {
        p->notices++;
        return true;
    }
    return false;
}

/* It needs no probe. The target still takes only what displaces no warmer block. */
static void move_rest(struct oc_kv_pooler *p) {
    struct oc_kv_job *e = &p->job;

    e->purpose = OC_KV_JOB_MOVE;
    e->is_rest = true;
    e->target = p->chain_peer;
    e->bid.accepted_bytes = p->bytes_per_s / MOVES_PER_S + 1;
    oc_kv_pooling_take_coldest(&p->core, e->area, 0, e->bid.accepted_bytes, &p->offer);
    locate(p);
}

static void begin_move(struct oc_kv_pooler *p) {
    uint64_t now_ns = oc_kv_pooler_now(p);

    if (now_ns < p->move_ns) {
        uint64_t wait_ms = 1 + (p->move_ns - now_ns) / OC_NS_PER_MS;

        oc_kv_offer_clear(&p->offer);
        if (wait_ms >= RETRY_MS) {
            oc_kv_pooling_relent(&p->core);
        }
        step_in(p, wait_ms < RETRY_MS ? wait_ms : RETRY_MS); /* notices go on */
    } else if (!is_draining(p) && serves_peers(p)) {
        note_yield(p);
        oc_kv_offer_clear(&p->offer);
        step_in(p, YIELD_MS);
    } else if (!is_draining(p) && oc_kv_pooling_postpones(&p->core, p->job.area,
                                                          oc_kv_pooler_engines_fetch(p), now_ns)) {
        oc_kv_offer_clear(&p->offer);
        step_in(p, YIELD_MS);
    } else if (!is_draining(p) && oc_kv_area_has_rest(p->job.area)) {
        move_rest(p);
    } else {
        p->job.purpose = OC_KV_JOB_MOVE;
        probe(p, is_draining(p) ? OC_KV_OFFER_PEERS : PROBES);
    }
}

/* Tells the next few peers, if any are due. Promises are passed on, so each may depend on ours. */
static bool revoke_promises(struct oc_kv_pooler *p) {
    const struct oc_kv_members *members = p->transfer->members;
    const struct oc_kv_member *m;

    p->revoking = false;
    for (size_t at = 0; (m = oc_kv_members_next(members, &at)) != NULL;) {
        struct oc_kv_peer *peer = is_peer(members, m) ? peer_of(p, &m->incarnation) : NULL;

        if (peer != NULL && !peer->unpooled && (p->core.revoked || peer->revocations > 0)) {
            peer->revocations = p->core.revoked ? REVOCATIONS : peer->revocations;
            p->revoking = true;
            if (oc_kv_pooler_now(p) >= peer->revoke_ns) {
                add_peer(p, &m->incarnation);
            }
        }
    }
    p->core.revoked = false;
    if (p->job.call_count > 0) {
        p->job.stage = OC_KV_REVOKING;
        call_peers(p, OC_KV_OFFER(REVOKE));
    } else if (p->revoking) {
        (void)OC_COUNT(oc_timer_start(&p->later, OC_KV_POOLER_LATER_MS, 0) ==
                       0); /* none can be told now */
    }
    return p->job.call_count > 0;
}

static bool drain_awaits_unpin(const struct oc_kv_pooler *p) {
    return !oc_kv_pooling_is_drained(&p->core) &&
           (serves_peers(p) ||
            (!p->core.stopping && oc_kv_area_ssd_writes(p->core.areas[OC_KV_LEVEL_SSD])));
}

/* It keeps to the rate, but does not yield: a prefill host may serve its peers all the time. */
static bool begin_handoff(struct oc_kv_pooler *p) {
    struct oc_kv_displaced *d = oc_kv_overflow_next(&p->retentions->overflow, oc_kv_pooler_now(p));

    if (d == NULL) {
        if (!oc_list_empty(&p->retentions->overflow.waiting) && !oc_timer_running(&p->retry)) {
            (void)OC_COUNT(oc_timer_start(&p->retry, OC_KV_OVERFLOW_PAUSE_MS, 0) == 0);
        }
        return false;
    }
    if (oc_kv_pooler_now(p) < p->move_ns) {
        (void)OC_COUNT(oc_timer_start(&p->later, RETRY_MS, 0) == 0);
        return false;
    }
    oc_kv_displaced_take(d, &p->core, &p->offer);
    if (p->offer.count == 0) {
        step_in(p, 0);
        return true;
    }
    memcpy(p->handoff, d->name.p, p->handoff_len = d->name.len);
    p->retentions->overflow.moving = d;
    p->job.purpose = OC_KV_JOB_HANDOFF;
    p->job.deadline_ns = d->expires_ns;
    p->job.area = &p->core.areas[OC_KV_LEVEL_POOL][d->share];
    probe(p, OC_KV_OFFER_PEERS);
    return true;
}

static bool has_notices(const struct oc_kv_pooler *p) {
    return p->drain.state == OC_KV_DRAIN_NONE && p->core.active &&
           p->core.used_first < p->core.used_end;
}

static bool take_used(struct oc_kv_pooler *p) {
    p->loans_first = !p->loans_first;
    if ((p->loans_first || !has_notices(p)) && oc_kv_loans_take(&p->core, &p->offer)) {
        p->job.purpose = OC_KV_JOB_LOAN;
        return true;
    }
    return p->drain.state == OC_KV_DRAIN_NONE && oc_kv_pooling_take_used(&p->core, &p->offer);
}

static void begin_job(struct oc_kv_pooler *p) {
    p->job = (struct oc_kv_job){.start_ns = oc_kv_pooler_now(p)};
    oc_timer_stop(&p->later);
    if (!is_draining(p) && !oc_kv_members_admits(p->transfer->members)) {
        p->core.alone = true;
        oc_kv_pooling_relent(&p->core);
        if (oc_kv_loans_take(&p->core, &p->offer)) {
            p->job.purpose = OC_KV_JOB_LOAN;
            oc_kv_pooler_interrupt(p); /* no lender can be asked */
        }
        return;
    }
    if (((p->core.revoked || p->revoking) && revoke_promises(p)) || begin_handoff(p)) {
        return;
    }
    if (take_unconfirmed(p)) {
        p->job.purpose = OC_KV_JOB_RECHECK;
        locate(p);
    } else if (p->notices < NOTICES_MAX && take_used(p)) {
        /* What is used from now on can wait for one move. */
        p->notices =
            has_notices(p) || !oc_list_empty(&p->core.loans.due) ? p->notices + 1 : NOTICES_MAX;
        locate(p);
    } else if (sample(p)) {
        p->notices = 0;
        begin_move(p);
    } else if (is_draining(p) && drain_awaits_unpin(p)) {
        step_in(p, RETRY_MS);
    } else if (is_draining(p)) {
        oc_kv_drain_end_pass(p);
    } else if (p->notices > 0) {
        p->notices = 0;
        step_in(p, 0);
    }
}

static void on_soon(struct oc_timer *timer) {
    static void (*const after[])(struct oc_kv_pooler * p) = {
        [OC_KV_JOB_NONE] = begin_job,      [OC_KV_REVOKING] = oc_kv_pooler_interrupt,
        [OC_KV_PROBING] = after_probe,     [OC_KV_LOCATING] = ask_holders,
        [OC_KV_ASKING] = after_asking,     [OC_KV_MOVING] = after_moving,
        [OC_KV_YIELDING] = send_to_lender, [OC_KV_POLLING] = after_polling};
    struct oc_kv_pooler *p = OC_CONTAINER(timer, struct oc_kv_pooler, soon);

    if (asks_for_loans(&p->job)) {
        after_asking_for_loans(p);
    } else if (p->job.purpose == OC_KV_JOB_HANDOFF && p->retentions->overflow.moving == NULL) {
        recall_handoff(p);
    } else if (p->job.purpose == OC_KV_JOB_HANDOFF && p->job.stage == OC_KV_PROBING) {
        after_handoff_probe(p);
    } else {
        after[p->job.stage](p);
    }
}

void oc_kv_pooler_init_jobs(struct oc_kv_pooler *p) {
    oc_kv_offer_init(&p->offer);
    oc_kv_discovery_init(&p->discovery, p->fetcher, on_located);
    oc_timer_init(&p->soon, p->transfer->loop, on_soon);
    oc_timer_init(&p->watch, p->transfer->loop, on_watch);
}
