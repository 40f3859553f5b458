/* Authorization, not the catalog, protects a read: it checks namespace, hash and insertion sequence
 * of each copy and pins it in the same step. A request that waits for the budget pins nothing and
 * has not spent its ticket, so it is checked anew in its turn, and a close fences it as usual. */
#include "kv/transfer/source.h"

#include <stdlib.h>

#include "base/log.h"
#include "base/minmax.h"
#include "base/plant.h"
#include "core/kv/block/copies.h"
#include "core/kv/block/expiry.h"
#include "kv/transfer/fetch.h"
#include "proto/orbitkv_transfer.pb-c.h"

#define SWEEP_MS      500u
#define REQUEST_BYTES (128u << 10)

struct grant {
    struct oc_hold hold;
    struct oc_kv_export export;
    struct oc_kv_store *store;
};

struct waiting {
    struct oc_grant_request request;
    struct oc_kv_parked parked;
    struct oc_kv_source *source;
    const struct oc_kv_services *services;
    struct oc_call *call;
    struct oc_timer expiry;
    uint64_t releases;                        /* the source's, on arrival */
    Orbitkv__V1__AuthorizeTransferRequest rq; /* it points into the rest */
    Orbitkv__V1__Ticket ticket;
    uint64_t data[];
};

enum turn {
    ARRIVED, /* it may wait */
    DUE,     /* it may take what is free */
    PASSED,  /* its time is over, and others are before it */
};

/* ---- grants ---- */

static void update_gauges(const struct oc_kv_source *s) {
    oc_kv_gauge(s->transfer->metrics, OC_KV_T_HOLDS, s->windows.hold_count);
    oc_kv_gauge(s->transfer->metrics, OC_KV_T_HELD_BYTES, s->windows.held_bytes);
    oc_kv_gauge(s->transfer->metrics, OC_KV_T_GRANT_QUEUE, s->queue.count);
}

static void dispatch_soon(struct oc_kv_source *s) {
    if (s->queue.count > 0) {
        (void)OC_COUNT(oc_timer_start(&s->dispatch, 0, 0) == 0); /* or they expire */
    }
}

static void grant_free(struct oc_kv_export *e) {
    struct grant *g = OC_CONTAINER(e, struct grant, export);

    while (e->count > 0) {
        oc_kv_block_unref(g->store, e->blocks[--e->count]);
    }
    free(g);
}

/* The budget is free at once. The blocks stay pinned until the last lane has let go of them. */
static void end_grant(struct oc_kv_source *s, struct oc_hold *hold, bool abandoned) {
    struct grant *g = OC_CONTAINER(hold, struct grant, hold);

    oc_windows_release(&s->windows, hold);
    if (hold->transport == OC_TRANSPORT_TCP) {
        oc_kv_tcp_revoke(s->transfer->tcp, &g->export, abandoned);
    } else {
        grant_free(&g->export);
    }
    oc_kv_count(s->transfer->metrics, OC_KV_T_RELEASES, 0, 1);
    s->releases++;
    s->progress++;
    update_gauges(s);
    dispatch_soon(s);
}

void oc_kv_source_unlinked(struct oc_kv_source *s, const struct oc_kv_uuid *window) {
    struct oc_hold *hold;

    while ((hold = oc_windows_unlinked(&s->windows, window)) != NULL) {
        end_grant(s, hold, true);
    }
}

static void sweep(struct oc_timer *timer) {
    struct oc_kv_source *s = OC_CONTAINER(timer, struct oc_kv_source, sweep);
    uint64_t now_ns = oc_loop_now(timer->loop).mono_ns;

    if (OC_PLANT(KV_ORPHANS_STAY)) {
        return;
    }
    oc_list_each_safe (it, tmp, &s->windows.holds) {
        struct grant *g = OC_CONTAINER(it, struct grant, hold.link);
        uint64_t active_ns = atomic_load(&g->export.active_ns);

        if (active_ns + SWEEP_MS * OC_NS_PER_MS > now_ns) {
            s->progress++;
        }
        if (oc_windows_expired(&s->windows, &g->hold, now_ns, active_ns, s->transfer->timeout_ns)) {
            oc_kv_count(s->transfer->metrics, OC_KV_T_EXPIRED, 0, 1);
            oc_log_limited(OC_LOG_WARN, "revoked a transfer that its requester did not finish",
                           OC_F_STR("transport", oc_kv_transport_name(g->hold.transport)),
                           OC_F_U64("bytes", g->hold.bytes));
            end_grant(s, &g->hold, true);
        }
    }
    if (s->windows.hold_count == 0) {
        oc_timer_stop(timer);
    }
}

/* ---- the methods ---- */

/* Refuses the call and returns false unless both managers may start remote work with each other. */
static bool admit(struct oc_call *call, const struct oc_kv_source *s, uint32_t version,
                  ProtobufCBinaryData source_field, ProtobufCBinaryData requester_field,
                  struct oc_kv_uuid *ret_requester) {
    const struct oc_kv_members *members = s->transfer->members;
    struct oc_kv_uuid source;

    if (version != OC_KV_PEER_VERSION) {
        oc_kv_refuse(call, OC_E_UNIMPLEMENTED, "unsupported peer protocol version");
    } else if (!oc_kv_uuid_parse(oc_kv_field_span(source_field), &source) ||
               !oc_kv_uuid_parse(oc_kv_field_span(requester_field), ret_requester)) {
        oc_kv_refuse(call, OC_E_INVALID, "an incarnation must be 16 bytes and not zero");
    } else if ((!oc_kv_members_admits(members) && !OC_PLANT(KV_FENCED_GRANT)) ||
               !oc_kv_uuid_equal(&source, &oc_kv_members_self(members)->incarnation)) {
        oc_kv_refuse(call, OC_E_PRECONDITION, "this manager is not registered as that incarnation");
    } else if (oc_kv_members_by_incarnation(members, ret_requester) == NULL) {
        oc_kv_refuse(call, OC_E_PRECONDITION, "the requester is not a member");
    } else {
        return true;
    }
    return false;
}

static const char *tls_name(const struct oc_kv_source *s, const struct oc_kv_member *member) {
    return oc_kv_member_tls_name(member, s->transfer->tcp->server_tls != NULL);
}

static void open_window(struct oc_call *call, const struct oc_kv_services *services,
                        const ProtobufCMessage *message) {
    const Orbitkv__V1__OpenTransferWindowRequest *rq = (const void *)message;
    struct oc_kv_source *s = services->source;
    struct oc_kv_uuid requester, window = oc_kv_random_uuid();

    if (!admit(call, s, rq->version, rq->source, rq->requester, &requester)) {
        return;
    }
    if (oc_windows_open(&s->windows, &window, &requester) != 0) {
        oc_kv_refuse(call, OC_E_EXHAUSTED, "every transfer window is in use");
        return;
    }
    oc_windows_bind(&s->windows, &window,
                    tls_name(s, oc_kv_members_by_incarnation(s->transfer->members, &requester)));
    Orbitkv__V1__OpenTransferWindowReply reply = ORBITKV__V1__OPEN_TRANSFER_WINDOW_REPLY__INIT;
    reply.window = oc_kv_field(&window, sizeof window);
    /* TCP is always offered, and the others until one matches. */
    bool matched = false;
    for (unsigned i = OC_TRANSPORT_COUNT; i-- > 0;) {
        struct oc_kv_transport *t = s->transfer->transports[i];

        if (t != NULL && (!matched || i == OC_TRANSPORT_TCP)) {
            matched = t->accept(t, rq, &window, &reply);
        }
    }
    oc_kv_count(s->transfer->metrics, OC_KV_T_WINDOWS, 0, 1);
    oc_kv_reply(call, &reply.base);
}

static bool read_ticket(const Orbitkv__V1__Ticket *t, struct oc_ticket *ret) {
    if (t == NULL) {
        return false;
    }
    ret->slot = t->slot;
    ret->generation = t->generation;
    return oc_kv_uuid_parse(oc_kv_field_span(t->window), &ret->window);
}

/* Puts the leading copies that still exist into `blocks`. */
static size_t find_copies(const struct oc_kv_store *store,
                          const Orbitkv__V1__AuthorizeTransferRequest *rq, struct oc_kv_keys keys,
                          struct oc_kv_block **blocks) {
    const struct oc_kv_namespace *ns =
        oc_kv_namespace_find(store, (const void *)rq->namespace_digest.data);
    size_t sealed = ns == NULL ? 0 : oc_kv_store_prefix(store, ns, keys, blocks), count = 0;

    while (count < sealed &&
           (blocks[count]->sequence == rq->sequences[count] || rq->sequences[count] == 0)) {
        count++;
    }
    return count;
}

static bool has_transport(const struct oc_kv_source *s, const struct oc_ticket *ticket,
                          uint32_t transport) {
    return transport < OC_TRANSPORT_COUNT &&
           oc_kv_transport_serves(s->transfer->transports[transport], &ticket->window);
}

static void grant(struct oc_call *call, struct oc_kv_source *s, const struct oc_ticket *ticket,
                  enum oc_transport transport, struct oc_kv_block **blocks, size_t count) {
    const struct oc_kv_namespace *ns = blocks[0]->ns;
    int64_t bytes = (int64_t)(count * ns->block_bytes);
    uint64_t addresses[OC_TICKET_KEYS];
    uint32_t idle_s[OC_TICKET_KEYS];
    OC_CLEANUP(oc_free_ptr) uint32_t *crcs = calloc(count * ns->slot_count, sizeof *crcs);
    struct grant *g = calloc(1, sizeof *g);

    if (g != NULL) {
        g->store = s->transfer->store;
        g->export.token = oc_kv_random_uuid();
        memcpy(g->export.reader, oc_windows_reader(&s->windows, &ticket->window),
               sizeof g->export.reader);
        g->export.released = grant_free;
        g->export.count = count;
        memcpy(g->export.blocks, blocks, count * sizeof(void *));
    }
    if (g == NULL || crcs == NULL ||
        (!oc_timer_running(&s->sweep) && oc_timer_start(&s->sweep, SWEEP_MS, SWEEP_MS) != 0) ||
        (transport == OC_TRANSPORT_TCP && oc_kv_tcp_export(s->transfer->tcp, &g->export) != 0)) {
        free(g);
        oc_kv_refuse(call, OC_E_EXHAUSTED, "out of memory");
        return;
    }
    for (size_t i = 0; i < count; i++) {
        oc_kv_block_ref(g->store, blocks[i]);
        /* A move to a peer is not a use. */
        if (!oc_kv_copies_surplus(oc_kv_store_copies(g->store, blocks[i]->node.code))) {
            oc_kv_block_hit(blocks[i]);
        }
        if (OC_PLANT(KV_UNPINNED)) {
            oc_kv_block_unref(g->store, blocks[i]);
        }
        memcpy(crcs + i * ns->slot_count, blocks[i]->crcs, ns->slot_count * sizeof *crcs);
        addresses[i] = s->transfer->transports[transport]->base + blocks[i]->extent.offset;
        idle_s[i] = oc_kv_block_idle_s(blocks[i]);
    }
    oc_windows_hold(&s->windows, ticket, &g->hold, count * blocks[0]->extent.bytes);
    g->hold.transport = transport;
    g->hold.created_ns = oc_loop_now(s->transfer->loop).mono_ns;
    oc_kv_count(s->transfer->metrics, OC_KV_T_GRANTS, 0, 1);
    oc_kv_count(s->transfer->metrics, OC_KV_T_GRANTED_BY, transport, bytes);
    update_gauges(s);

    Orbitkv__V1__AuthorizeTransferReply reply = ORBITKV__V1__AUTHORIZE_TRANSFER_REPLY__INIT;
    if (transport == OC_TRANSPORT_TCP) {
        reply.token = oc_kv_field(&g->export.token, sizeof g->export.token);
    } else {
        reply.n_addresses = count;
        reply.addresses = addresses;
        oc_kv_count(s->transfer->metrics, OC_KV_T_SENT_BYTES, 0, bytes);
    }
    reply.blocks = (uint32_t)count;
    reply.block_bytes = ns->block_bytes;
    reply.n_checksums = count * ns->slot_count;
    reply.checksums = crcs;
    reply.n_idle_s = oc_kv_store_max_age_s(g->store) > 0 ? count : 0;
    reply.idle_s = idle_s;
    oc_kv_reply(call, &reply.base);
}

static void refer(struct oc_call *call, const struct oc_kv_uuid *peer, uint64_t progress) {
    Orbitkv__V1__AuthorizeTransferReply reply = ORBITKV__V1__AUTHORIZE_TRANSFER_REPLY__INIT;

    reply.referral = oc_kv_field(peer, sizeof *peer);
    reply.progress = progress;
    oc_kv_reply(call, &reply.base);
}

void oc_kv_source_defer(struct oc_call *call, uint64_t progress) {
    Orbitkv__V1__AuthorizeTransferReply reply = ORBITKV__V1__AUTHORIZE_TRANSFER_REPLY__INIT;

    reply.deferred = true;
    reply.progress = progress;
    oc_kv_reply(call, &reply.base);
}

/* A requester that was referred here may arrive before our own copy does. */
static void refuse_missing(struct oc_call *call, const struct oc_kv_services *services,
                           const Orbitkv__V1__AuthorizeTransferRequest *rq,
                           struct oc_kv_keys keys) {
    const struct oc_kv_transfer *t = services->source->transfer;
    const struct oc_kv_namespace *ns =
        oc_kv_namespace_find(t->store, (const void *)rq->namespace_digest.data);
    size_t index;
    const struct oc_kv_fetch *arriving =
        ns != NULL && rq->accepts_referral && rq->sequences[0] == 0 && !OC_PLANT(KV_NO_WAITING)
            ? oc_kv_fetch_find(services->fetcher, ns, oc_kv_keys_next(&keys), &index)
            : NULL;

    if (arriving != NULL) {
        refer(call, &oc_kv_members_self(t->members)->incarnation, oc_kv_fetch_progress(arriving));
    } else {
        oc_kv_refuse(call, OC_E_PRECONDITION, "that copy of the block no longer exists");
    }
}

/* How many of the leading blocks we have not sent too often. */
static size_t count_allowed(const struct oc_kv_source *s,
                            const Orbitkv__V1__AuthorizeTransferRequest *rq,
                            const struct oc_kv_uuid *requester, struct oc_kv_block **blocks,
                            size_t found) {
    uint64_t now_ns = oc_loop_now(s->transfer->loop).mono_ns;
    size_t count = rq->accepts_referral ? 0 : found;

    while (count < found &&
           oc_spread_allows(&s->spread, blocks[count]->sequence, requester, now_ns)) {
        count++;
    }
    return count;
}

static void refuse_budget(struct oc_call *call, struct oc_kv_source *s, uint64_t block_bytes) {
    oc_kv_count(
        s->transfer->metrics, OC_KV_T_REJECTIONS,
        s->windows.hold_count == OC_HOLDS_MAX ? OC_KV_REJECTED_SESSIONS : OC_KV_REJECTED_BYTES, 1);
    if (block_bytes > s->windows.budget_bytes) {
        oc_kv_refuse(call, OC_E_RANGE, "one block is larger than the transfer budget");
    } else {
        oc_kv_refuse(call, OC_E_EXHAUSTED, "the transfer budget is full");
    }
}

static void note_readers(struct oc_kv_source *s, const Orbitkv__V1__AuthorizeTransferRequest *rq,
                         const struct oc_kv_uuid *requester, struct oc_kv_block **blocks,
                         size_t count) {
    uint64_t now_ns = oc_loop_now(s->transfer->loop).mono_ns;

    if (!rq->accepts_referral) {
        oc_kv_count(s->transfer->metrics, OC_KV_T_RETURNS, 0, 1);
    }
    for (size_t i = 0; i < count; i++) {
        oc_spread_granted(&s->spread, blocks[i]->sequence, requester, now_ns);
    }
}

static bool park(struct oc_call *call, const struct oc_kv_services *services,
                 const Orbitkv__V1__AuthorizeTransferRequest *rq, uint64_t block_bytes);

/* False if it has refused the call. */
static bool spend(struct oc_call *call, struct oc_kv_source *s, const struct oc_ticket *ticket,
                  const struct oc_kv_uuid *requester, uint32_t transport) {
    int r = oc_windows_spend(&s->windows, ticket, requester);

    if (r != 0) {
        oc_kv_refuse(call, r,
                     r == OC_E_NOT_FOUND ? "unknown window" : "the ticket is malformed or spent");
    } else if (!has_transport(s, ticket, transport)) {
        oc_kv_refuse(call, OC_E_NOT_FOUND, "the window does not have that transport");
    } else {
        return true;
    }
    return false;
}

/* Whether the first block has left the pool for the SSD while its request waited. */
static bool has_moved(const struct oc_kv_store *store,
                      const Orbitkv__V1__AuthorizeTransferRequest *rq, struct oc_kv_keys keys) {
    const struct oc_kv_namespace *ns =
        oc_kv_namespace_find(store, (const void *)rq->namespace_digest.data);
    struct oc_span hash = oc_kv_keys_next(&keys);

    return ns != NULL && oc_kv_store_find(store, ns, hash) == NULL &&
           oc_kv_store_has(store, ns, hash);
}

void oc_kv_source_expect(const struct oc_kv_source *s,
                         const Orbitkv__V1__AuthorizeTransferRequest *rq) {
    const struct oc_kv_namespace *ns =
        oc_kv_namespace_find(s->transfer->store, (const void *)rq->namespace_digest.data);

    if (ns != NULL && rq->last_hash.len > 0) {
        oc_kv_store_expect_read(ns, oc_kv_field_span(rq->last_hash));
    }
}

static void attempt(struct oc_call *call, const struct oc_kv_services *services,
                    const Orbitkv__V1__AuthorizeTransferRequest *rq, enum turn turn) {
    struct oc_kv_source *s = services->source;
    struct oc_kv_block *blocks[OC_TICKET_KEYS];
    struct oc_kv_uuid requester;
    struct oc_ticket ticket;
    struct oc_kv_keys keys;

    if (!admit(call, s, rq->version, rq->source, rq->requester, &requester)) {
        return;
    }
    if (!read_ticket(rq->ticket, &ticket) ||
        rq->namespace_digest.len != sizeof(struct oc_kv_digest) ||
        !oc_kv_keys_parse(oc_kv_field_span(rq->hash_lengths), oc_kv_field_span(rq->hashes),
                          &keys) ||
        keys.count == 0 || keys.count > OC_TICKET_KEYS || keys.count != rq->n_sequences) {
        oc_kv_refuse(call, OC_E_INVALID,
                     "a request needs a ticket, a namespace and 1 to 128 hashes with sequences");
        return;
    }
    oc_kv_source_expect(s, rq);
    size_t found = find_copies(s->transfer->store, rq, keys, blocks);
    size_t count = count_allowed(s, rq, &requester, blocks, found);
    uint64_t bytes = found > 0 ? blocks[0]->extent.bytes : 1;
    bool waits =
        turn == ARRIVED && count > 0 && oc_grant_queue_blocks(&s->queue, &s->windows, bytes);
    if ((waits && park(call, services, rq, bytes)) ||
        !spend(call, s, &ticket, &requester, (uint32_t)rq->transport)) {
        return;
    }
    uint64_t room =
        waits || turn == PASSED ? 0 : oc_grant_queue_allowance(&s->queue, &s->windows, bytes);
    if (turn != ARRIVED &&
        (found == 0 ? has_moved(s->transfer->store, rq, keys) : count > 0 && room == 0)) {
        oc_kv_source_defer(call, s->progress);
    } else if (found == 0) {
        refuse_missing(call, services, rq, keys);
    } else if (count == 0) {
        const struct oc_kv_uuid peer = oc_spread_refer(&s->spread, blocks[0]->sequence);

        oc_kv_count(s->transfer->metrics, OC_KV_T_REFERRALS, 0, 1);
        refer(call, &peer, 0);
    } else if (room == 0) {
        refuse_budget(call, s, bytes);
    } else {
        count = count < room ? count : room;
        note_readers(s, rq, &requester, blocks, count);
        grant(call, s, &ticket, (enum oc_transport)rq->transport, blocks, count);
    }
}

static void authorize(struct oc_call *call, const struct oc_kv_services *services,
                      const ProtobufCMessage *message) {
    attempt(call, services, (const void *)message, ARRIVED);
}

/* ---- waiting for the budget ---- */

uint64_t oc_kv_source_wait_ms(const struct oc_kv_source *s,
                              const Orbitkv__V1__AuthorizeTransferRequest *rq) {
    return oc_min(rq->wait_ms, s->transfer->limits.retry_ms);
}

static void leave_queue(struct waiting *w) {
    oc_call_set_user(w->call, NULL);
    oc_timer_done(&w->expiry);
    oc_grant_queue_remove(&w->source->queue, &w->request);
    update_gauges(w->source);
}

static void resume(struct waiting *w, enum turn turn) {
    leave_queue(w);
    if (!oc_call_finished(w->call)) {
        attempt(w->call, w->services, &w->rq, turn);
    }
    free(w);
}

static void dispatch(struct oc_timer *timer) {
    struct oc_kv_source *s = OC_CONTAINER(timer, struct oc_kv_source, dispatch);
    struct oc_grant_request *next;

    while ((next = oc_grant_queue_next(&s->queue, &s->windows)) != NULL) {
        resume(OC_CONTAINER(next, struct waiting, request), DUE);
    }
}

/* If no hold has ended meanwhile, the room that the next request waits for may never come, and this
 * one may pass it. */
static void on_expiry(struct oc_timer *timer) {
    struct waiting *w = OC_CONTAINER(timer, struct waiting, expiry);
    struct oc_kv_source *s = w->source;

    resume(w, w->releases == s->releases ? DUE : PASSED);
    dispatch_soon(s);
}

static void on_waiter_closed(struct oc_kv_parked *parked) {
    struct waiting *w = OC_CONTAINER(parked, struct waiting, parked);

    leave_queue(w);
    dispatch_soon(w->source);
    free(w);
}

static void keep_request(struct waiting *w, const Orbitkv__V1__AuthorizeTransferRequest *rq) {
    ProtobufCBinaryData *fields[] = {&w->rq.source,       &w->rq.requester, &w->rq.namespace_digest,
                                     &w->rq.hash_lengths, &w->rq.hashes,    &w->ticket.window};
    uint8_t *at = (uint8_t *)(w->data + rq->n_sequences);

    w->rq = *rq;
    w->ticket = *rq->ticket;
    w->rq.ticket = &w->ticket;
    w->rq.last_hash = (ProtobufCBinaryData){0}; /* it has been counted on arrival */
    w->rq.sequences = memcpy(w->data, rq->sequences, rq->n_sequences * sizeof *w->data);
    for (size_t i = 0; i < OC_ARRAY_LEN(fields); i++) {
        fields[i]->data = memcpy(at, fields[i]->data, fields[i]->len);
        at += fields[i]->len;
    }
}

/* The request is well-formed. False if it cannot wait. */
static bool park(struct oc_call *call, const struct oc_kv_services *services,
                 const Orbitkv__V1__AuthorizeTransferRequest *rq, uint64_t block_bytes) {
    struct oc_kv_source *s = services->source;
    size_t bytes = sizeof(struct waiting) + rq->n_sequences * sizeof(uint64_t) +
                   3 * sizeof(struct oc_kv_uuid) + rq->namespace_digest.len + rq->hash_lengths.len +
                   rq->hashes.len;
    struct waiting *w = malloc(bytes);

    if (w == NULL) {
        return false;
    }
    *w = (struct waiting){.request = {.block_bytes = block_bytes,
                                      .memory_bytes = bytes,
                                      .age_ns = rq->waited_ms * OC_NS_PER_MS,
                                      .arrived_ns = oc_loop_now(s->transfer->loop).mono_ns},
                          .parked = {on_waiter_closed},
                          .source = s,
                          .services = services,
                          .call = call,
                          .releases = s->releases};
    memcpy(&w->request.window, rq->ticket->window.data, sizeof w->request.window);
    keep_request(w, rq);
    oc_timer_init(&w->expiry, s->transfer->loop, on_expiry);
    if (oc_timer_start(&w->expiry, oc_kv_source_wait_ms(s, rq), 0) != 0 ||
        !oc_grant_queue_add(&s->queue, &w->request)) {
        oc_timer_done(&w->expiry);
        free(w);
        return false;
    }
    oc_call_set_user(call, &w->parked);
    if (rq->waited_ms == 0) {
        oc_kv_count(s->transfer->metrics, OC_KV_T_GRANT_WAITS, 0, 1);
    }
    update_gauges(s);
    dispatch_soon(s);
    return true;
}

static void on_call_closed(struct oc_call *call, int code) {
    struct oc_kv_parked *parked = oc_call_user(call);

    (void)code; /* nobody is left to tell */
    if (parked != NULL) {
        parked->closed(parked);
    }
}

/* ---- closing ---- */

/* A close names no requester, because it must work after that has left the cluster. Any member may
 * close a ticket of a window that is gone, which changes nothing. */
static bool may_close(const struct oc_call *call, const struct oc_kv_source *s,
                      const struct oc_ticket *ticket) {
    const char *reader = oc_windows_reader(&s->windows, &ticket->window);
    const struct oc_kv_member *member;

    if (reader != NULL) {
        return oc_call_peer_is(call, reader);
    }
    for (size_t at = 0; (member = oc_kv_members_next(s->transfer->members, &at)) != NULL;) {
        if (oc_call_peer_is(call, tls_name(s, member))) {
            return true;
        }
    }
    return false;
}

static void close_ticket(struct oc_call *call, const struct oc_kv_services *services,
                         const ProtobufCMessage *message) {
    const Orbitkv__V1__CloseTransferRequest *rq = (const void *)message;
    Orbitkv__V1__CloseTransferReply reply = ORBITKV__V1__CLOSE_TRANSFER_REPLY__INIT;
    struct oc_hold *hold = NULL;
    struct oc_ticket ticket;
    int r;

    if (rq->version != OC_KV_PEER_VERSION) {
        r = OC_E_UNIMPLEMENTED;
    } else if (!read_ticket(rq->ticket, &ticket)) {
        r = OC_E_INVALID;
    } else if (!may_close(call, services->source, &ticket)) {
        r = OC_E_PERMISSION;
    } else {
        r = oc_windows_close(&services->source->windows, &ticket, &hold);
    }
    if (r != 0) {
        oc_kv_refuse(call, r,
                     r == OC_E_PERMISSION
                         ? "the ticket belongs to another manager"
                         : "unsupported version, or a malformed or premature ticket");
        return;
    }
    if (hold != NULL) {
        reply.released_blocks = (uint32_t)OC_CONTAINER(hold, struct grant, hold)->export.count;
        end_grant(services->source, hold, false);
    }
    oc_kv_reply(call, &reply.base);
}

static void on_open_window(struct oc_call *call, struct oc_span message) {
    oc_kv_serve(call, message, &orbitkv__v1__open_transfer_window_request__descriptor, open_window);
}

void oc_kv_source_authorize(struct oc_call *call, struct oc_span message) {
    oc_kv_serve(call, message, &orbitkv__v1__authorize_transfer_request__descriptor, authorize);
}

static void on_authorize(struct oc_call *call, struct oc_span message) {
    const struct oc_kv_services *services = oc_rpc_worker_user(oc_call_worker(call));

    services->source->on_authorize(call, message);
}

static void on_close(struct oc_call *call, struct oc_span message) {
    oc_kv_serve(call, message, &orbitkv__v1__close_transfer_request__descriptor, close_ticket);
}

#define METHOD(path_, fn)                                                                          \
    {                                                                                              \
        .path = (path_), .max_message_bytes = REQUEST_BYTES, .message = (fn),                      \
        .closed = on_call_closed                                                                   \
    }

const struct oc_method oc_kv_source_methods[OC_KV_SOURCE_METHODS] = {
    METHOD(OC_KV_OPEN_WINDOW_PATH, on_open_window),
    METHOD(OC_KV_AUTHORIZE_PATH, on_authorize),
    METHOD(OC_KV_CLOSE_PATH, on_close),
};

void oc_kv_source_init(struct oc_kv_source *s, const struct oc_kv_transfer *transfer,
                       uint64_t budget_bytes) {
    *s = (struct oc_kv_source){.transfer = transfer, .on_authorize = oc_kv_source_authorize};
    oc_windows_init(&s->windows, budget_bytes, oc_random_seed());
    s->windows.orphan_ns = transfer->limits.retry_ms * OC_NS_PER_MS * 4 / 3;
    oc_grant_queue_init(&s->queue);
    oc_timer_init(&s->sweep, transfer->loop, sweep);
    oc_timer_init(&s->dispatch, transfer->loop, dispatch);
}

void oc_kv_source_done(struct oc_kv_source *s) {
    oc_list_each_safe (it, tmp, &s->queue.requests) {
        on_waiter_closed(&OC_CONTAINER(it, struct waiting, request.link)->parked);
    }
    oc_list_each_safe (it, tmp, &s->windows.holds) {
        end_grant(s, OC_CONTAINER(it, struct oc_hold, link), false);
    }
    oc_timer_done(&s->sweep);
    oc_timer_done(&s->dispatch);
    oc_windows_done(&s->windows);
    oc_spread_done(&s->spread);
}
