/* The stages of a fetch. */
#include <stdlib.h>

#include "base/log.h"
#include "core/kv/block/expiry.h"
#include "kv/transfer/fetch_int.h"
#include "proto/orbitkv_transfer.pb-c.h"

/* After a failure, queries try other peers first for this long. */
#define AVOID_NS (250 * OC_NS_PER_MS)
/* Then they prefer other copies for this long, which is the default life of a dead peer's lease. */
#define SUSPECT_NS (30 * OC_NS_PER_S)
/* After a Mooncake read has failed, reads from that peer use TCP for this long. */
#define FALLBACK_NS (5 * OC_NS_PER_S)
/* A source that cannot queue our request is asked again after a pause that grows to this. */
#define POLL_MS_MAX 40u
/* After its request for a grant, a fetch makes room for further blocks for at most this long. */
#define ROOM_NS (2 * OC_NS_PER_S)

static const struct oc_kv_transfer *transfer_of(const struct oc_kv_fetch *f) {
    return f->fetcher->transfer;
}

static uint64_t now_ns(const struct oc_kv_fetch *f) {
    return oc_kv_fetcher_now(f->fetcher);
}

static void enter(struct oc_kv_fetch *f, enum oc_kv_stage stage) {
    if (f->stage != OC_KV_DISCOVERY) {
        oc_kv_observe(transfer_of(f)->metrics, OC_KV_T_STAGE_TIME, f->stage,
                      now_ns(f) - f->stage_ns);
    }
    f->stage = stage;
    f->stage_ns = f->call_ns = now_ns(f);
}

static void fill_ticket(const struct oc_kv_fetch *f, Orbitkv__V1__Ticket *ret) {
    orbitkv__v1__ticket__init(ret);
    ret->window = oc_kv_field(&f->ticket.window, sizeof f->ticket.window);
    ret->slot = f->ticket.slot;
    ret->generation = f->ticket.generation;
}

/* ---- closing the ticket ---- */

static void release_blocks(struct oc_kv_fetch *f) {
    oc_kv_wait_cancel(&f->pause);
    oc_kv_fill_end(&f->fill);
    free(OC_TAKE(f->checksums));
}

void oc_kv_fetch_free(struct oc_kv_fetch *f) {
    struct oc_kv_fetcher *fetcher = f->fetcher;

    if (f->call != NULL) {
        oc_kv_call_drop(f->call);
    }
    if (f->fill.ns != NULL) {
        release_blocks(f);
        oc_kv_fetch_retire(f);
    }
    oc_timer_done(&f->retry);
    oc_list_remove(&f->link);
    if (f->source != NULL) {
        oc_book_release(&fetcher->book, f->source, f->ticket.slot);
        oc_kv_gauge(fetcher->transfer->metrics, OC_KV_T_RECORDS, fetcher->book.records);
        oc_kv_fetcher_ticket_freed(fetcher);
    } else {
        fetcher->queued_count--;
    }
    free(f);
}

static void on_closed(void *arg, int code, const ProtobufCMessage *reply) {
    struct oc_kv_fetch *f = arg;

    (void)reply; /* the acknowledgement is all that matters */
    f->call = NULL;
    if (code == 0) {
        enter(f, OC_KV_RELEASE); /* records the stage's time */
        oc_kv_fetch_free(f);
    } else if (oc_timer_start(&f->retry, oc_book_backoff_ms(f->close_failures++), 0) != 0) {
        oc_kv_fetch_free(f);
    }
}

/* Who gets the close, or NULL if nobody needs it. A source that has left the cluster ends a TCP
 * hold by itself, and a shared-memory hold with its link. Otherwise only a close does. The source
 * may just have lost its lease, so it gets as long as a transfer may take to come back. */
static const struct oc_kv_member *close_target(struct oc_kv_fetch *f) {
    const struct oc_kv_transfer *t = transfer_of(f);
    const struct oc_kv_member *to = oc_kv_members_by_incarnation(t->members, &f->owner.incarnation);

    if (to != NULL || f->transport == OC_TRANSPORT_TCP ||
        !oc_kv_transport_serves(t->transports[f->transport], &f->ticket.window)) {
        return to;
    }
    f->absent_ns = f->absent_ns != 0 ? f->absent_ns : now_ns(f);
    to = oc_kv_members_by_node(t->members, f->owner.node_id);
    if (to == NULL && now_ns(f) - f->absent_ns < t->timeout_ns) {
        return &f->owner;
    }
    return to;
}

static void send_close(struct oc_kv_fetch *f) {
    Orbitkv__V1__CloseTransferRequest rq = ORBITKV__V1__CLOSE_TRANSFER_REQUEST__INIT;
    const struct oc_kv_member *to = f->fetcher->stopped ? NULL : close_target(f);
    Orbitkv__V1__Ticket ticket;

    if (to == NULL) {
        oc_kv_fetch_free(f);
        return;
    }
    fill_ticket(f, &ticket);
    rq.version = OC_KV_PEER_VERSION;
    rq.features = OC_KV_PEER_FEATURES;
    rq.ticket = &ticket;
    int r =
        oc_kv_call_start(transfer_of(f)->calls, to, OC_KV_CLOSE_PATH, &rq.base,
                         &orbitkv__v1__close_transfer_reply__descriptor, on_closed, f, &f->call);
    if (r != 0) {
        on_closed(f, r, NULL);
    }
}

/* ---- the end of a fetch ---- */

static enum oc_kv_fetch_status status_of(const struct oc_kv_fetch *f, enum oc_kv_miss miss) {
    if (miss == OC_KV_NO_MISS) {
        return OC_KV_FETCH_OK;
    }
    if (miss == OC_KV_MISS_STALE || miss == OC_KV_MISS_SOURCE_BUDGET ||
        miss == OC_KV_MISS_POOL_FULL || miss == OC_KV_MISS_NOT_REGISTERED) {
        return OC_KV_FETCH_REJECTED;
    }
    return f->cut == OC_KV_CUT_NEEDLESS && miss == oc_kv_fetch_timeout(f) &&
                   !oc_kv_peer_stalled(f->peer)
               ? OC_KV_FETCH_CANCELLED
               : OC_KV_FETCH_ERROR;
}

/* Counts the result, and notes what it shows about the peer. */
static enum oc_kv_attempt report(struct oc_kv_fetch *f, enum oc_kv_miss miss) {
    const struct oc_kv_transfer *t = transfer_of(f);
    enum oc_kv_fetch_status status = status_of(f, miss);
    struct oc_kv_peer *peer = f->peer;
    bool failed = status == OC_KV_FETCH_ERROR && miss != OC_KV_MISS_CHECKSUM;
    bool slow = failed && oc_pulse_excuses(&peer->pulse, &t->limits, now_ns(f) - f->call_ns);

    oc_kv_count(t->metrics, OC_KV_T_FETCHES, status, 1);
    oc_kv_observe(t->metrics, OC_KV_T_FETCH_TIME, 0, now_ns(f) - f->start_ns);
    if (status == OC_KV_FETCH_ERROR && !f->fetcher->stopped) {
        oc_log_limited(OC_LOG_WARN, "cannot fetch blocks from a peer",
                       OC_F_STR("node", f->owner.node_id), OC_F_STR("addr", f->owner.endpoint),
                       OC_F_STR("transport", oc_kv_transport_name(f->transport)),
                       OC_F_STR("reason", oc_kv_miss_name(miss)));
    }
    oc_kv_peer_account(peer);
    oc_history_count_fetch(&peer->history, status == OC_KV_FETCH_ERROR, now_ns(f));
    if (status == OC_KV_FETCH_OK) {
        oc_speed_fetched(&peer->speed, f->read.count * f->fill.ns->block_bytes,
                         now_ns(f) - f->start_ns, false);
        peer->failed_fetches = 0;
    } else if (failed) {
        peer->failed_fetches++;
    }
    if (status == OC_KV_FETCH_REJECTED && (miss != OC_KV_MISS_SOURCE_BUDGET || f->referral.given)) {
        oc_pulse_progressed(&peer->pulse); /* it has done all that it could */
    }
    if (status != OC_KV_FETCH_CANCELLED) {
        peer->suspect_ns = failed ? now_ns(f) + SUSPECT_NS : 0;
    }
    /* After a failed read, the next call shows at once whether the peer is still there. */
    if (failed && !slow && f->stage != OC_KV_READ && peer->avoid_ns < now_ns(f) + AVOID_NS) {
        peer->avoid_ns = now_ns(f) + AVOID_NS;
    }
    if (status == OC_KV_FETCH_ERROR && f->stage == OC_KV_READ &&
        !oc_transport_cancellable(f->transport)) {
        f->source->tcp_until_ns = now_ns(f) + FALLBACK_NS;
    }
    if (miss == OC_KV_NO_MISS) {
        return OC_KV_ATTEMPT_OK;
    }
    if (miss == OC_KV_MISS_POOL_FULL) {
        return OC_KV_ATTEMPT_HOPELESS;
    }
    if (slow || status == OC_KV_FETCH_CANCELLED) {
        return OC_KV_ATTEMPT_SLOW;
    }
    return OC_KV_ATTEMPT_FAILED;
}

static void set_overdue(struct oc_kv_fetch *f, bool overdue) {
    if (overdue && !f->overdue) {
        f->source->overdue++;
        f->fetcher->overdue++;
    } else if (!overdue && f->overdue) {
        f->source->overdue--;
        f->fetcher->overdue--;
    }
    f->overdue = overdue;
    oc_kv_gauge(transfer_of(f)->metrics, OC_KV_T_OVERDUE_READS, f->fetcher->overdue);
}

static void move_to_closing(struct oc_kv_fetch *f) {
    oc_kv_fetch_retire(f);
    oc_list_remove(&f->link);
    oc_list_push_back(&f->fetcher->closing, &f->link);
}

void oc_kv_fetch_set_overdue(struct oc_kv_fetch *f) {
    atomic_store(&f->read.cancelled, true);
    f->cut = OC_KV_CUT_STUCK;
    (void)report(f, OC_KV_MISS_TRANSFER_TIMEOUT); /* its waiters have their result */
    set_overdue(f, true);
    oc_kv_fill_stall(&f->fill);
    move_to_closing(f);
}

void oc_kv_fetch_finish(struct oc_kv_fetch *f, enum oc_kv_miss miss) {
    bool authorized = f->stage >= OC_KV_AUTHORIZATION;
    struct oc_list woken;

    oc_list_init(&woken);
    if (f->overdue) {
        set_overdue(f, false);
    } else {
        oc_kv_fetch_take_waiters(f, miss, report(f, miss), &woken);
    }
    release_blocks(f);
    move_to_closing(f);
    enter(f, OC_KV_RELEASE);
    /* The close goes out first, so that a waiter's next fetch finds the source's budget free. */
    if (authorized) {
        send_close(f);
    } else {
        oc_kv_fetch_free(f);
    }
    oc_kv_fetch_wake(&woken);
}

enum oc_kv_miss oc_kv_fetch_timeout(const struct oc_kv_fetch *f) {
    if (f->stage == OC_KV_AUTHORIZATION) {
        return f->deferrals > 0 && !oc_kv_peer_stalled(f->peer) ? OC_KV_MISS_SOURCE_BUDGET
                                                                : OC_KV_MISS_AUTHORIZATION_TIMEOUT;
    }
    if (f->source == NULL) {
        return OC_KV_MISS_TICKET_BUDGET;
    }
    return f->stage == OC_KV_WINDOW ? OC_KV_MISS_WINDOW_TIMEOUT : OC_KV_MISS_TRANSFER_TIMEOUT;
}

/* Forgets the candidates from `first` up to `end`. */
static void reject(const struct oc_kv_fetch *f, size_t first, size_t end) {
    struct oc_kv_keys keys = f->plan.keys;

    for (size_t i = 0; i < end; i++) {
        const struct oc_kv_candidate candidate = {f->owner.incarnation, f->plan.sequences[i]};
        struct oc_span hash = oc_kv_keys_next(&keys);

        if (i >= first) {
            oc_kv_catalog_reject(transfer_of(f)->catalog, &f->fill.ns->digest, hash, &candidate);
        }
    }
}

static enum oc_kv_miss call_failed(struct oc_kv_fetch *f, int code) {
    switch (code) {
    case OC_E_NOT_FOUND:
        if (oc_kv_uuid_equal(&f->source->window, &f->ticket.window)) {
            f->source->port = 0;
        }
        return OC_KV_MISS_STALE;
    case OC_E_PRECONDITION:
        reject(f, 0, f->plan.keys.count);
        return OC_KV_MISS_STALE;
    case OC_E_EXHAUSTED:
    case OC_E_RANGE:
        return OC_KV_MISS_SOURCE_BUDGET;
    case OC_E_DEADLINE:
        return f->stage == OC_KV_WINDOW ? OC_KV_MISS_WINDOW_TIMEOUT
                                        : OC_KV_MISS_AUTHORIZATION_TIMEOUT;
    case OC_E_UNAVAILABLE:
        return OC_KV_MISS_UNREACHABLE;
    default:
        return OC_KV_MISS_BAD_REPLY;
    }
}

/* ---- reading ---- */

void oc_kv_fetch_seal(struct oc_kv_fetch *f, size_t verified, bool all) {
    const struct oc_kv_transfer *t = transfer_of(f);
    int64_t bytes = 0;

    for (size_t i = 0; i < f->read.count; i++) {
        if (!f->arrivals[i].arrived &&
            (i < verified || (all && atomic_load(&f->read.complete[i])))) {
            (void)oc_kv_arrival_seal(&f->arrivals[i]); /* its waiters see whether it is there */
            bytes += (int64_t)f->fill.ns->block_bytes;
        }
    }
    oc_kv_count(t->metrics, f->plan.moved_in ? OC_KV_T_MOVED_IN_BYTES : OC_KV_T_FETCH_BYTES, 0,
                bytes);
    oc_kv_count(t->metrics, OC_KV_T_READ_BY, f->transport, bytes);
}

static enum oc_kv_miss miss_of_read(int code) {
    switch (code) {
    case 0:
        return OC_KV_NO_MISS;
    case OC_E_DATA_LOSS:
        return OC_KV_MISS_CHECKSUM;
    case OC_E_DEADLINE:
        return OC_KV_MISS_TRANSFER_TIMEOUT;
    default:
        return OC_KV_MISS_TRANSFER_FAILED;
    }
}

static void on_read(struct oc_kv_read *read, size_t verified, int code) {
    struct oc_kv_fetch *f = OC_CONTAINER(read, struct oc_kv_fetch, read);
    enum oc_kv_miss miss = miss_of_read(code);

    if (miss == OC_KV_MISS_CHECKSUM) {
        reject(f, verified, verified + 1);
    }
    oc_kv_fetch_seal(f, verified, miss != OC_KV_MISS_CHECKSUM);
    oc_kv_fetch_finish(f, miss);
}

static bool read_grant(struct oc_kv_fetch *f, const Orbitkv__V1__AuthorizeTransferReply *reply) {
    if (reply->blocks == 0 || reply->blocks > f->plan.keys.count ||
        reply->block_bytes != f->fill.ns->block_bytes ||
        reply->n_checksums != (size_t)reply->blocks * f->fill.ns->slot_count) {
        return false;
    }
    if (f->transport == OC_TRANSPORT_TCP) {
        return oc_kv_uuid_parse(oc_kv_field_span(reply->token), &f->read.token);
    }
    if (reply->n_addresses != reply->blocks) {
        return false;
    }
    memcpy(f->read.addresses, reply->addresses, reply->blocks * sizeof *reply->addresses);
    return true;
}

/* Makes room for the granted blocks, which can take several loop iterations, and reads them. */
static void start_read(struct oc_kv_fetch *f) {
    struct oc_kv_transport *transport = transfer_of(f)->transports[f->transport];
    struct oc_kv_effort *effort = oc_kv_effort_resume(&f->effort);
    struct oc_kv_keys keys = f->plan.keys;
    size_t slots = f->fill.ns->slot_count;

    if (f->cut != OC_KV_UNCUT) {
        oc_kv_fetch_finish(f, oc_kv_fetch_timeout(f));
        return;
    }
    (void)oc_kv_keys_take(&keys, f->read.count); /* these have room */
    while (f->read.count < f->granted) {
        struct oc_kv_arrival *a = &f->arrivals[f->read.count];

        if (!oc_kv_arrival_allocate(a, oc_kv_keys_next(&keys), effort)) {
            break;
        }
        struct oc_kv_block *b = a->block;
        for (size_t slot = 0; slot < slots; slot++) {
            oc_kv_block_set_crc(b, slot, f->checksums[f->read.count * slots + slot]);
        }
        oc_kv_block_set_idle_s(b, f->checksums[f->granted * slots + f->read.count]);
        f->read.blocks[f->read.count++] = b;
    }
    /* The source revokes a grant that is not read. Another fetch brings the rest. */
    bool late = f->read.count > 0 && now_ns(f) - f->call_ns > ROOM_NS;
    if (effort->paused && !late) {
        oc_kv_wait_begin(f->fetcher->tier.requests, &f->pause, 0, OC_KV_NEXT_ITERATION);
        return;
    }
    if (f->read.count == 0) {
        oc_kv_fetch_finish(f, OC_KV_MISS_POOL_FULL);
        return;
    }
    oc_kv_peer_account(f->peer);
    if (f->peer->history.reads == 0) {
        oc_speed_note_latency(&f->peer->speed,
                              oc_speed_read_latency_ns(f->grant_ns, f->peer->history.base_rtt_ns));
    }
    oc_history_begin_read(&f->peer->history, f->peer->pulse.rtt_ns);
    f->peer->transport = f->transport;
    enter(f, OC_KV_READ);
    f->read.done = on_read;
    f->read.series = f->plan.series;
    f->read.deadline_ns = now_ns(f) + transfer_of(f)->timeout_ns;
    transport->read(transport, &f->read);
}

void oc_kv_fetch_on_resume(struct oc_kv_wait *pause) {
    start_read(OC_CONTAINER(pause, struct oc_kv_fetch, pause));
}

static void take_referral(struct oc_kv_fetch *f, const Orbitkv__V1__AuthorizeTransferReply *reply) {
    f->referral.progress = reply->progress;
    f->referral.given = oc_kv_uuid_parse(oc_kv_field_span(reply->referral), &f->referral.peer);
    oc_kv_fetch_finish(f, f->referral.given ? OC_KV_MISS_SOURCE_BUDGET : OC_KV_MISS_BAD_REPLY);
}

/* The source is busy. `reply` is NULL if it could not queue the request. */
static void ask_again(struct oc_kv_fetch *f, const Orbitkv__V1__AuthorizeTransferReply *reply) {
    uint64_t waited_ms = (now_ns(f) - f->call_ns) / OC_NS_PER_MS;
    uint64_t pause_ms = f->deferrals < 4 ? UINT64_C(2) << f->deferrals : POLL_MS_MAX;

    if (reply != NULL && f->deferrals > 0 && reply->progress != f->source_progress) {
        oc_pulse_progressed(&f->peer->pulse);
    }
    f->source_progress = reply != NULL ? reply->progress : f->source_progress;
    f->deferrals++;
    if ((reply == NULL && !oc_pulse_refused(&f->peer->pulse, &transfer_of(f)->limits, now_ns(f))) ||
        oc_list_empty(&f->waiters) ||
        oc_timer_start(&f->retry, waited_ms < pause_ms ? pause_ms - waited_ms : 0, 0) != 0) {
        oc_kv_fetch_finish(f, OC_KV_MISS_SOURCE_BUDGET);
    }
}

static void note_answer(struct oc_kv_fetch *f, int code) {
    bool polls = code == OC_E_EXHAUSTED;

    f->call = NULL;
    if (polls && !f->polls) {
        f->peer->polling++;
    } else if (!polls && f->polls) {
        f->peer->polling--;
    }
    f->polls = polls;
    if (code != OC_E_DEADLINE && code != OC_E_UNAVAILABLE && code != OC_E_CANCELLED) {
        oc_pulse_heard(&f->peer->pulse);
    }
}

static void on_authorized(void *arg, int code, const ProtobufCMessage *message) {
    const Orbitkv__V1__AuthorizeTransferReply *reply = (const void *)message;
    struct oc_kv_fetch *f = arg;

    note_answer(f, code);
    if (code == OC_E_EXHAUSTED || (code == 0 && reply->deferred)) {
        ask_again(f, reply);
        return;
    }
    if (code != 0 || f->cut != OC_KV_UNCUT) {
        oc_kv_fetch_finish(f, code != 0 ? call_failed(f, code) : oc_kv_fetch_timeout(f));
        return;
    }
    if (reply->referral.len > 0) {
        take_referral(f, reply);
        return;
    }
    if (!read_grant(f, reply)) {
        oc_kv_fetch_finish(f, OC_KV_MISS_BAD_REPLY);
        return;
    }
    size_t bytes = reply->n_checksums * sizeof *reply->checksums;

    f->grant_ns = now_ns(f) - f->stage_ns;
    oc_speed_granted(&f->peer->speed, now_ns(f) - f->call_ns);
    if ((f->checksums = calloc(reply->n_checksums + reply->blocks, sizeof(uint32_t))) != NULL) {
        memcpy(f->checksums, reply->checksums, bytes);
        if (reply->n_idle_s == reply->blocks) { /* otherwise they age from now */
            memcpy(f->checksums + reply->n_checksums, reply->idle_s,
                   reply->blocks * sizeof(uint32_t));
        }
        f->granted = reply->blocks;
    }
    start_read(f);
}

/* ---- window and authorization ---- */

static enum oc_kv_miss authorize(struct oc_kv_fetch *f) {
    const struct oc_kv_transfer *t = transfer_of(f);
    Orbitkv__V1__AuthorizeTransferRequest rq = ORBITKV__V1__AUTHORIZE_TRANSFER_REQUEST__INIT;
    Orbitkv__V1__Ticket ticket;

    if (!oc_kv_members_admits(t->members)) {
        return OC_KV_MISS_NOT_REGISTERED;
    }
    f->ticket.window = f->read.window = f->source->window;
    f->read.source = f->owner.incarnation;
    f->read.node_id = f->owner.node_id;
    f->read.stripes = f->plan.stripes;
    f->read.source_ack_ms = f->source->tcp_ack_ms;
    f->transport = oc_book_transport(f->source, now_ns(f));
    oc_kv_addr_at_port(f->owner.endpoint,
                       f->transport == OC_TRANSPORT_TCP ? f->source->port
                                                        : f->source->transport_port,
                       f->read.addr);
    fill_ticket(f, &ticket);
    rq.version = OC_KV_PEER_VERSION;
    rq.features = OC_KV_PEER_FEATURES;
    rq.source = oc_kv_field(&f->owner.incarnation, sizeof(struct oc_kv_uuid));
    rq.requester =
        oc_kv_field(&oc_kv_members_self(t->members)->incarnation, sizeof(struct oc_kv_uuid));
    rq.ticket = &ticket;
    rq.namespace_digest = oc_kv_field(&f->fill.ns->digest, sizeof f->fill.ns->digest);
    rq.hash_lengths = oc_kv_field(f->plan.keys.lengths, f->plan.keys.count);
    rq.hashes = oc_kv_field(f->plan.keys.hashes, oc_kv_keys_bytes(f->plan.keys));
    rq.last_hash = oc_kv_field(f->plan.last.p, f->plan.last.len);
    rq.n_sequences = f->plan.keys.count;
    rq.sequences = f->plan.sequences;
    rq.accepts_referral = !f->plan.insists;
    rq.transport = (Orbitkv__V1__Transport)f->transport;
    rq.wait_ms = (uint32_t)(t->limits.retry_ms < t->limits.progress_ms ? t->limits.retry_ms
                                                                       : t->limits.progress_ms) /
                 3;
    rq.waited_ms = f->deferrals > 0 ? (uint32_t)((now_ns(f) - f->stage_ns) / OC_NS_PER_MS) : 0;
    if (oc_kv_call_start(t->calls, &f->owner, OC_KV_AUTHORIZE_PATH, &rq.base,
                         &orbitkv__v1__authorize_transfer_reply__descriptor, on_authorized, f,
                         &f->call) != 0) {
        return OC_KV_MISS_UNREACHABLE;
    }
    if (f->stage != OC_KV_AUTHORIZATION) {
        enter(f, OC_KV_AUTHORIZATION);
    }
    f->call_ns = now_ns(f);
    return OC_KV_NO_MISS;
}

static void choose_transport(const struct oc_kv_fetch *f,
                             const Orbitkv__V1__OpenTransferWindowReply *reply) {
    struct oc_book_source *source = f->source;

    source->port = (uint16_t)reply->tcp_port;
    source->tcp_ack_ms = reply->tcp_ack_ms;
    source->transport_port = 0;
    for (unsigned i = OC_TRANSPORT_COUNT; source->transport_port == 0 && i-- > 0;) {
        struct oc_kv_transport *t = transfer_of(f)->transports[i];

        source->transport = (enum oc_transport)i;
        source->transport_port = t != NULL ? t->attach(t, &f->owner, reply) : 0;
    }
    oc_log_limited(OC_LOG_INFO, "reading from a peer", OC_F_STR("node", f->owner.node_id),
                   OC_F_STR("transport", oc_kv_transport_name(source->transport)));
}

static void on_window(void *arg, int code, const ProtobufCMessage *message) {
    const Orbitkv__V1__OpenTransferWindowReply *reply = (const void *)message;
    struct oc_kv_fetch *opener = arg;
    struct oc_book_source *source = opener->source;
    struct oc_kv_fetch *waiting[OC_TICKET_SLOTS];
    size_t count = 0;

    note_answer(opener, code);
    source->opening = false;
    if (code == 0 && (!oc_kv_uuid_parse(oc_kv_field_span(reply->window), &source->window) ||
                      reply->tcp_port == 0 || reply->tcp_port > UINT16_MAX)) {
        code = OC_E_INTERNAL;
    }
    if (code == 0) {
        choose_transport(opener, reply);
    }
    if (opener->peer != NULL) {
        oc_speed_note_latency(&opener->peer->speed, now_ns(opener) - opener->call_ns);
    }
    /* Ending one fetch can start others, so list them first. */
    oc_list_each (it, &opener->fetcher->fetches) {
        struct oc_kv_fetch *f = OC_CONTAINER(it, struct oc_kv_fetch, link);

        if (f->source == source && f->stage == OC_KV_WINDOW) {
            f->call_ns = opener->call_ns;
            waiting[count++] = f;
        }
    }
    for (size_t i = 0; i < count; i++) {
        enum oc_kv_miss miss = code == 0 ? authorize(waiting[i]) : call_failed(waiting[i], code);

        if (miss != OC_KV_NO_MISS) {
            oc_kv_fetch_finish(waiting[i], miss);
        }
    }
}

static enum oc_kv_miss open_window(struct oc_kv_fetch *f) {
    const struct oc_kv_transfer *t = transfer_of(f);
    Orbitkv__V1__OpenTransferWindowRequest rq = ORBITKV__V1__OPEN_TRANSFER_WINDOW_REQUEST__INIT;

    rq.version = OC_KV_PEER_VERSION;
    rq.features = OC_KV_PEER_FEATURES;
    rq.source = oc_kv_field(&f->owner.incarnation, sizeof(struct oc_kv_uuid));
    rq.requester =
        oc_kv_field(&oc_kv_members_self(t->members)->incarnation, sizeof(struct oc_kv_uuid));
    for (size_t i = 0; i < OC_TRANSPORT_COUNT; i++) {
        if (t->transports[i] != NULL && t->transports[i]->propose != NULL) {
            t->transports[i]->propose(t->transports[i], &rq);
        }
    }
    if (!f->source->opening &&
        oc_kv_call_start(t->calls, &f->owner, OC_KV_OPEN_WINDOW_PATH, &rq.base,
                         &orbitkv__v1__open_transfer_window_reply__descriptor, on_window, f,
                         &f->call) != 0) {
        return OC_KV_MISS_UNREACHABLE;
    }
    f->source->opening = true;
    enter(f, OC_KV_WINDOW);
    return OC_KV_NO_MISS;
}

enum oc_kv_miss oc_kv_fetch_begin(struct oc_kv_fetch *f) {
    const struct oc_kv_uuid *self = &oc_kv_members_self(transfer_of(f)->members)->incarnation;

    if (!oc_kv_uuid_equal(&f->source->requester, self)) {
        f->source->requester = *self;
        f->source->port = 0; /* a window belongs to the incarnation that opened it */
    }
    return f->source->port != 0 ? authorize(f) : open_window(f);
}

void oc_kv_fetch_on_retry(struct oc_timer *timer) {
    struct oc_kv_fetch *f = OC_CONTAINER(timer, struct oc_kv_fetch, retry);

    if (f->stage == OC_KV_RELEASE) {
        oc_kv_count(transfer_of(f)->metrics, OC_KV_T_CLOSE_RETRIES, 0, 1);
        send_close(f);
        return;
    }
    f->ticket.generation = ++f->source->generations[f->ticket.slot];
    enum oc_kv_miss miss = f->source->port != 0 ? authorize(f) : OC_KV_MISS_STALE;
    if (miss != OC_KV_NO_MISS) {
        oc_kv_fetch_finish(f, miss);
    }
}
