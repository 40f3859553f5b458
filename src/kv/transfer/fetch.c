/* The stages of a fetch. Fetched blocks stay private until their checksums have been verified, so a
 * stalled fetch never keeps an engine from saving the same blocks. */
#include "kv/transfer/fetch.h"

#include <stdlib.h>

#include "base/log.h"
#include "proto/orbitkv_transfer.pb-c.h"

/* After a failure, queries try other peers first for this long. */
#define AVOID_NS (250 * OC_NS_PER_MS)
/* Then they prefer other copies for this long, which is the default life of a dead peer's lease. */
#define SUSPECT_NS (30 * OC_NS_PER_S)
/* After a Mooncake read has failed, reads from that peer use TCP for this long. */
#define FALLBACK_NS   (5 * OC_NS_PER_S)
#define DRAIN_POLL_MS 5u

struct oc_kv_fetch {
    struct oc_list link, waiters;
    struct oc_kv_fetcher *fetcher;
    struct oc_book_source *source;
    struct oc_kv_member owner;
    struct oc_ticket ticket;
    struct oc_kv_namespace *ns; /* NULL once it has ended */
    struct oc_kv_plan plan;
    enum oc_kv_stage stage;
    enum oc_transport transport; /* from the authorization on */
    bool overdue;                /* reported as a miss while its read may still be running */
    bool stalled;
    uint64_t stalled_at; /* its progress then */
    uint64_t start_ns, stage_ns;
    struct oc_kv_call *call;
    struct oc_timer retry, watchdog;
    uint64_t watched_bytes; /* received when the watchdog last looked */
    uint64_t absent_ns;     /* when a close first found the source gone from the cluster */
    unsigned close_failures;
    struct oc_kv_read read;
    uint8_t key_bytes[];
};

static const struct oc_kv_transfer *transfer_of(const struct oc_kv_fetch *f) {
    return f->fetcher->transfer;
}

static uint64_t now_ns(const struct oc_kv_fetcher *fetcher) {
    return oc_loop_now(fetcher->transfer->loop).mono_ns;
}

static void set_stalled(struct oc_kv_fetch *f, bool stalled) {
    f->source->stalled = f->source->stalled - f->stalled + stalled;
    f->stalled = stalled;
}

static bool is_stalled(const struct oc_kv_fetch *f) {
    return f->stalled && f->stalled_at == oc_kv_fetch_progress(f);
}

/* Takes the waiters, so that they can be woken when the fetch is gone. */
static void take_waiters(struct oc_kv_fetch *f, struct oc_list *ret) {
    oc_list_insert_before(&f->waiters, ret);
    oc_list_remove(&f->waiters);
}

static void wake(struct oc_list *waiters, enum oc_kv_miss miss) {
    struct oc_list *link;

    while ((link = oc_list_pop_front(waiters)) != NULL) {
        struct oc_kv_fetch_waiter *w = OC_CONTAINER(link, struct oc_kv_fetch_waiter, link);

        w->ended(w, miss);
    }
}

static void enter(struct oc_kv_fetch *f, enum oc_kv_stage stage) {
    if (f->stage != OC_KV_DISCOVERY) {
        oc_kv_observe(transfer_of(f)->metrics, OC_KV_T_STAGE_TIME, f->stage,
                      now_ns(f->fetcher) - f->stage_ns);
    }
    set_stalled(f, false);
    f->stage = stage;
    f->stage_ns = now_ns(f->fetcher);
}

static void fill_ticket(const struct oc_kv_fetch *f, Orbitkv__V1__Ticket *ret) {
    orbitkv__v1__ticket__init(ret);
    ret->window = oc_kv_field(&f->ticket.window, sizeof f->ticket.window);
    ret->slot = f->ticket.slot;
    ret->generation = f->ticket.generation;
}

/* ---- closing the ticket ---- */

static void fetch_free(struct oc_kv_fetch *f) {
    struct oc_kv_fetcher *fetcher = f->fetcher;

    if (f->call != NULL) {
        oc_kv_call_drop(f->call);
    }
    if (f->ns != NULL) {
        oc_kv_namespace_unref(fetcher->transfer->store, f->ns);
    }
    set_stalled(f, false);
    oc_timer_done(&f->retry);
    oc_timer_done(&f->watchdog);
    oc_list_remove(&f->link);
    oc_book_release(&fetcher->book, f->source, f->ticket.slot);
    oc_kv_gauge(fetcher->transfer->metrics, OC_KV_T_RECORDS, fetcher->book.records);
    free(f);
}

static void on_closed(void *arg, int code, const ProtobufCMessage *reply) {
    struct oc_kv_fetch *f = arg;
    struct oc_list waiters;

    (void)reply; /* the acknowledgement is all that matters */
    f->call = NULL;
    set_stalled(f, false);
    take_waiters(f, &waiters);
    if (code == 0) {
        enter(f, OC_KV_RELEASE); /* records the stage's time */
        fetch_free(f);
    } else if (oc_timer_start(&f->retry, oc_book_backoff_ms(f->close_failures++), 0) != 0) {
        fetch_free(f);
    }
    wake(&waiters, OC_KV_NO_MISS);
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
    f->absent_ns = f->absent_ns != 0 ? f->absent_ns : now_ns(f->fetcher);
    to = oc_kv_members_by_node(t->members, f->owner.node_id);
    return to != NULL ? to : now_ns(f->fetcher) - f->absent_ns < t->timeout_ns ? &f->owner : NULL;
}

static void send_close(struct oc_kv_fetch *f) {
    Orbitkv__V1__CloseTransferRequest rq = ORBITKV__V1__CLOSE_TRANSFER_REQUEST__INIT;
    const struct oc_kv_member *to = f->fetcher->stopped ? NULL : close_target(f);
    Orbitkv__V1__Ticket ticket;

    if (to == NULL) {
        fetch_free(f);
        return;
    }
    fill_ticket(f, &ticket);
    rq.version = oc_kv_member_version(to);
    rq.features = OC_KV_PEER_FEATURES;
    rq.ticket = &ticket;
    int r =
        oc_kv_call_start(transfer_of(f)->calls, to, OC_KV_CLOSE_PATH, &rq.base,
                         &orbitkv__v1__close_transfer_reply__descriptor, on_closed, f, &f->call);
    if (r != 0) {
        on_closed(f, r, NULL);
    }
}

static void on_retry(struct oc_timer *timer) {
    struct oc_kv_fetch *f = OC_CONTAINER(timer, struct oc_kv_fetch, retry);

    oc_kv_count(transfer_of(f)->metrics, OC_KV_T_CLOSE_RETRIES, 0, 1);
    send_close(f);
}

/* ---- the end of a fetch ---- */

static void report(struct oc_kv_fetch *f, enum oc_kv_miss miss) {
    struct oc_metrics *metrics = transfer_of(f)->metrics;
    bool rejected = miss == OC_KV_MISS_STALE || miss == OC_KV_MISS_SOURCE_BUDGET ||
                    miss == OC_KV_MISS_POOL_FULL || miss == OC_KV_MISS_NOT_REGISTERED;
    enum oc_kv_fetch_status status = miss == OC_KV_NO_MISS ? OC_KV_FETCH_OK
                                     : rejected            ? OC_KV_FETCH_REJECTED
                                                           : OC_KV_FETCH_ERROR;

    oc_kv_count(metrics, OC_KV_T_FETCHES, status, 1);
    oc_kv_observe(metrics, OC_KV_T_FETCH_TIME, 0, now_ns(f->fetcher) - f->start_ns);
    if (status == OC_KV_FETCH_ERROR && !f->fetcher->stopped) {
        oc_log_limited(OC_LOG_WARN, "cannot fetch blocks from a peer",
                       OC_F_STR("node", f->owner.node_id), OC_F_STR("addr", f->owner.endpoint),
                       OC_F_STR("transport", oc_kv_transport_name(f->transport)),
                       OC_F_STR("reason", oc_kv_miss_name(miss)));
    }
    if (status == OC_KV_FETCH_ERROR && miss != OC_KV_MISS_CHECKSUM) {
        f->source->avoid_ns = now_ns(f->fetcher) + AVOID_NS;
        f->source->suspect_ns = now_ns(f->fetcher) + SUSPECT_NS;
    } else {
        f->source->suspect_ns = 0;
    }
    if (status == OC_KV_FETCH_ERROR && f->stage == OC_KV_READ &&
        f->transport == OC_TRANSPORT_MOONCAKE) {
        f->source->tcp_until_ns = now_ns(f->fetcher) + FALLBACK_NS;
    }
}

static void set_overdue(struct oc_kv_fetch *f, bool overdue) {
    f->source->overdue = f->source->overdue - f->overdue + overdue;
    f->fetcher->overdue = f->fetcher->overdue - f->overdue + overdue;
    f->overdue = overdue;
    oc_kv_gauge(transfer_of(f)->metrics, OC_KV_T_OVERDUE_READS, f->fetcher->overdue);
}

static void finish(struct oc_kv_fetch *f, enum oc_kv_miss miss) {
    struct oc_kv_store *store = transfer_of(f)->store;
    struct oc_kv_block *blocks[OC_TICKET_KEYS];
    size_t count = f->read.count;
    bool authorized = f->stage >= OC_KV_AUTHORIZATION;
    struct oc_list waiters;

    if (f->overdue) {
        set_overdue(f, false);
    } else {
        report(f, miss);
    }
    oc_timer_stop(&f->watchdog);
    memcpy(blocks, f->read.blocks, count * sizeof(void *));
    take_waiters(f, &waiters);
    oc_kv_namespace_unref(store, OC_TAKE(f->ns));
    oc_list_remove(&f->link);
    oc_list_push_back(&f->fetcher->closing, &f->link);
    enter(f, OC_KV_RELEASE);
    /* The close goes out first, so that a waiter's next fetch finds the source's budget free. */
    if (authorized) {
        send_close(f);
    } else {
        fetch_free(f);
    }
    wake(&waiters, miss);
    while (count-- > 0) {
        if (blocks[count] != NULL) {
            oc_kv_block_unref(store, blocks[count]);
        }
    }
}

static enum oc_kv_miss timeout_of(enum oc_kv_stage stage) {
    return stage == OC_KV_WINDOW          ? OC_KV_MISS_WINDOW_TIMEOUT
           : stage == OC_KV_AUTHORIZATION ? OC_KV_MISS_AUTHORIZATION_TIMEOUT
                                          : OC_KV_MISS_TRANSFER_TIMEOUT;
}

/* Forgets the candidates from `first` up to `end`. */
static void reject(const struct oc_kv_fetch *f, size_t first, size_t end) {
    struct oc_kv_keys keys = f->plan.keys;

    for (size_t i = 0; i < end; i++) {
        const struct oc_kv_candidate candidate = {f->owner.incarnation, f->plan.sequences[i]};
        struct oc_span hash = oc_kv_keys_next(&keys);

        if (i >= first) {
            oc_kv_catalog_reject(transfer_of(f)->catalog, &f->ns->digest, hash, &candidate);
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
        return OC_KV_MISS_SOURCE_BUDGET;
    case OC_E_DEADLINE:
        return timeout_of(f->stage);
    case OC_E_UNAVAILABLE:
        return OC_KV_MISS_UNREACHABLE;
    default:
        return OC_KV_MISS_BAD_REPLY;
    }
}

/* ---- reading ---- */

static void on_read(struct oc_kv_read *read, size_t verified, int code) {
    struct oc_kv_fetch *f = OC_CONTAINER(read, struct oc_kv_fetch, read);
    enum oc_kv_miss miss = code == 0                ? OC_KV_NO_MISS
                           : code == OC_E_DATA_LOSS ? OC_KV_MISS_CHECKSUM
                           : code == OC_E_DEADLINE  ? OC_KV_MISS_TRANSFER_TIMEOUT
                                                    : OC_KV_MISS_TRANSFER_FAILED;
    int64_t bytes = (int64_t)(verified * f->ns->block_bytes);

    if (miss == OC_KV_MISS_CHECKSUM) {
        reject(f, verified, verified + 1);
    }
    for (size_t i = 0; i < verified; i++) {
        read->blocks[i] = oc_kv_block_seal(transfer_of(f)->store, read->blocks[i]);
        miss = read->blocks[i] == NULL ? OC_KV_MISS_POOL_FULL : miss;
    }
    oc_kv_count(transfer_of(f)->metrics, OC_KV_T_FETCH_BYTES, 0, bytes);
    oc_kv_count(transfer_of(f)->metrics, OC_KV_T_READ_BY, f->transport, bytes);
    finish(f, miss);
}

/* A Mooncake read cannot be stopped. When it is late the fetch becomes a miss, but keeps its blocks
 * and its ticket until the transport reports the end. */
static void on_watchdog(struct oc_timer *timer) {
    struct oc_kv_fetch *f = OC_CONTAINER(timer, struct oc_kv_fetch, watchdog);
    uint64_t received = atomic_load(&f->read.received_bytes);
    struct oc_list waiters;

    if (received != f->watched_bytes && now_ns(f->fetcher) <= f->read.deadline_ns) {
        f->watched_bytes = received;
        return;
    }
    oc_timer_stop(timer);
    atomic_store(&f->read.cancelled, true);
    report(f, OC_KV_MISS_TRANSFER_TIMEOUT);
    set_overdue(f, true);
    set_stalled(f, false);
    take_waiters(f, &waiters);
    oc_list_remove(&f->link);
    oc_list_push_back(&f->fetcher->closing, &f->link);
    wake(&waiters, OC_KV_MISS_TRANSFER_TIMEOUT);
}

static bool read_grant(struct oc_kv_fetch *f, const Orbitkv__V1__AuthorizeTransferReply *reply) {
    if (reply->blocks == 0 || reply->blocks > f->plan.keys.count ||
        reply->block_bytes != f->ns->block_bytes ||
        reply->n_checksums != (size_t)reply->blocks * f->ns->slot_count) {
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

static void take_referral(struct oc_kv_fetch *f, const Orbitkv__V1__AuthorizeTransferReply *reply) {
    struct oc_kv_referral referral = {.progress = reply->progress};

    referral.given = oc_kv_uuid_parse(oc_kv_field_span(reply->referral), &referral.peer);
    oc_list_each (it, &f->waiters) {
        OC_CONTAINER(it, struct oc_kv_fetch_waiter, link)->referral = referral;
    }
    finish(f, referral.given ? OC_KV_MISS_SOURCE_BUDGET : OC_KV_MISS_BAD_REPLY);
}

static void on_authorized(void *arg, int code, const ProtobufCMessage *message) {
    const Orbitkv__V1__AuthorizeTransferReply *reply = (const void *)message;
    struct oc_kv_fetch *f = arg;
    struct oc_kv_transport *transport = transfer_of(f)->transports[f->transport];
    struct oc_kv_keys keys = f->plan.keys;
    size_t slots = f->ns->slot_count;

    f->call = NULL;
    if (code != 0) {
        finish(f, call_failed(f, code));
        return;
    }
    if (reply->referral.len > 0) {
        take_referral(f, reply);
        return;
    }
    if (!read_grant(f, reply)) {
        finish(f, OC_KV_MISS_BAD_REPLY);
        return;
    }
    while (f->read.count < reply->blocks) {
        struct oc_kv_block *b =
            oc_kv_block_new(transfer_of(f)->store, f->ns, oc_kv_keys_next(&keys));

        if (b == NULL) {
            break;
        }
        memcpy(b->crcs, reply->checksums + f->read.count * slots, slots * sizeof *b->crcs);
        f->read.blocks[f->read.count++] = b;
    }
    if (f->read.count == 0 ||
        (f->transport == OC_TRANSPORT_MOONCAKE &&
         oc_timer_start(&f->watchdog, OC_KV_LANE_STALL_MS, OC_KV_LANE_STALL_MS) != 0)) {
        finish(f, OC_KV_MISS_POOL_FULL);
        return;
    }
    enter(f, OC_KV_READ);
    f->read.done = on_read;
    f->read.deadline_ns = f->start_ns + transfer_of(f)->timeout_ns;
    transport->read(transport, &f->read);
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
    f->transport = oc_book_transport(f->source, now_ns(f->fetcher));
    oc_kv_addr_at_port(f->owner.endpoint,
                       f->transport == OC_TRANSPORT_TCP ? f->source->port
                                                        : f->source->transport_port,
                       f->read.addr);
    fill_ticket(f, &ticket);
    rq.version = oc_kv_member_version(&f->owner);
    rq.features = OC_KV_PEER_FEATURES;
    rq.source = oc_kv_field(&f->owner.incarnation, sizeof(struct oc_kv_uuid));
    rq.requester =
        oc_kv_field(&oc_kv_members_self(t->members)->incarnation, sizeof(struct oc_kv_uuid));
    rq.ticket = &ticket;
    rq.namespace_digest = oc_kv_field(&f->ns->digest, sizeof f->ns->digest);
    rq.hash_lengths = oc_kv_field(f->plan.keys.lengths, f->plan.keys.count);
    rq.hashes = oc_kv_field(f->plan.keys.hashes, oc_kv_keys_bytes(f->plan.keys));
    rq.n_sequences = f->plan.keys.count;
    rq.sequences = f->plan.sequences;
    rq.accepts_referral = rq.version >= OC_KV_REFERRAL_VERSION && !f->plan.insists;
    rq.transport = (Orbitkv__V1__Transport)f->transport;
    if (oc_kv_call_start(t->calls, &f->owner, OC_KV_AUTHORIZE_PATH, &rq.base,
                         &orbitkv__v1__authorize_transfer_reply__descriptor, on_authorized, f,
                         &f->call) != 0) {
        return OC_KV_MISS_UNREACHABLE;
    }
    enter(f, OC_KV_AUTHORIZATION);
    return OC_KV_NO_MISS;
}

static void choose_transport(const struct oc_kv_fetch *f,
                             const Orbitkv__V1__OpenTransferWindowReply *reply) {
    struct oc_book_source *source = f->source;

    source->port = (uint16_t)reply->tcp_port;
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

    opener->call = NULL;
    source->opening = false;
    if (code == 0 && (!oc_kv_uuid_parse(oc_kv_field_span(reply->window), &source->window) ||
                      reply->tcp_port == 0 || reply->tcp_port > UINT16_MAX)) {
        code = OC_E_INTERNAL;
    }
    if (code == 0) {
        choose_transport(opener, reply);
    }
    /* Ending one fetch can start others, so list them first. */
    oc_list_each (it, &opener->fetcher->fetches) {
        struct oc_kv_fetch *f = OC_CONTAINER(it, struct oc_kv_fetch, link);

        if (f->source == source && f->stage == OC_KV_WINDOW) {
            waiting[count++] = f;
        }
    }
    for (size_t i = 0; i < count; i++) {
        enum oc_kv_miss miss = code == 0 ? authorize(waiting[i]) : call_failed(waiting[i], code);

        if (miss != OC_KV_NO_MISS) {
            finish(waiting[i], miss);
        }
    }
}

static enum oc_kv_miss open_window(struct oc_kv_fetch *f) {
    const struct oc_kv_transfer *t = transfer_of(f);
    Orbitkv__V1__OpenTransferWindowRequest rq = ORBITKV__V1__OPEN_TRANSFER_WINDOW_REQUEST__INIT;

    rq.version = oc_kv_member_version(&f->owner);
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

enum oc_kv_miss oc_kv_fetch_start(struct oc_kv_fetcher *fetcher, struct oc_kv_namespace *ns,
                                  const struct oc_kv_plan *plan, struct oc_kv_fetch **ret) {
    const struct oc_kv_transfer *t = fetcher->transfer;
    const struct oc_kv_member *owner = oc_kv_members_by_incarnation(t->members, &plan->owner);
    const struct oc_kv_uuid *self = &oc_kv_members_self(t->members)->incarnation;
    size_t count = plan->keys.count, hash_bytes = oc_kv_keys_bytes(plan->keys);
    struct oc_kv_fetch *f = calloc(1, sizeof *f + count + hash_bytes);

    OC_CHECK(owner != NULL && !fetcher->stopped);
    if (f == NULL ||
        (f->source = oc_book_reserve(&fetcher->book, &plan->owner, &f->ticket)) == NULL) {
        free(f);
        oc_kv_count(t->metrics, OC_KV_T_NO_RECORD, 0, 1);
        return OC_KV_MISS_TICKET_BUDGET;
    }
    oc_kv_gauge(t->metrics, OC_KV_T_RECORDS, fetcher->book.records);
    f->fetcher = fetcher;
    f->owner = *owner;
    f->ns = ns;
    ns->refs++;
    f->plan = *plan;
    f->plan.keys.lengths = memcpy(f->key_bytes, plan->keys.lengths, count);
    f->plan.keys.hashes = memcpy(f->key_bytes + count, plan->keys.hashes, hash_bytes);
    f->start_ns = now_ns(fetcher);
    oc_list_init(&f->waiters);
    oc_list_push_back(&fetcher->fetches, &f->link);
    oc_timer_init(&f->retry, t->loop, on_retry);
    oc_timer_init(&f->watchdog, t->loop, on_watchdog);
    if (!oc_kv_uuid_equal(&f->source->requester, self)) {
        f->source->requester = *self;
        f->source->port = 0; /* a window belongs to the incarnation that opened it */
    }
    enum oc_kv_miss miss = f->source->port != 0 ? authorize(f) : open_window(f);
    if (miss != OC_KV_NO_MISS) {
        fetch_free(f);
        return miss;
    }
    *ret = f;
    return OC_KV_NO_MISS;
}

/* ---- for those who wait ---- */

bool oc_kv_fetcher_trusts(const struct oc_kv_fetcher *fetcher, const struct oc_kv_uuid *owner) {
    const struct oc_book_source *source = oc_book_find(&fetcher->book, owner);

    if (source != NULL && source->stalled > 0) {
        oc_list_each (it, &fetcher->fetches) {
            const struct oc_kv_fetch *f = OC_CONTAINER(it, struct oc_kv_fetch, link);

            if (f->source == source && is_stalled(f)) {
                return false;
            }
        }
    }
    return source == NULL || now_ns(fetcher) >= source->avoid_ns;
}

bool oc_kv_fetcher_suspects(const struct oc_kv_fetcher *fetcher, const struct oc_kv_uuid *owner) {
    const struct oc_book_source *source = oc_book_find(&fetcher->book, owner);

    return source != NULL && now_ns(fetcher) < source->suspect_ns;
}

struct oc_kv_fetch *oc_kv_fetch_oldest(const struct oc_kv_fetcher *fetcher,
                                       const struct oc_kv_uuid *owner, uint64_t *ret_bytes) {
    struct oc_kv_fetch *oldest = NULL;

    *ret_bytes = 0;
    oc_list_each (it, &fetcher->fetches) {
        struct oc_kv_fetch *f = OC_CONTAINER(it, struct oc_kv_fetch, link);

        if (!is_stalled(f) && (owner == NULL || oc_kv_uuid_equal(owner, &f->owner.incarnation))) {
            oldest = oldest != NULL ? oldest : f;
            *ret_bytes += f->plan.keys.count * f->ns->block_bytes;
        }
    }
    for (struct oc_list *it = fetcher->closing.next;
         owner != NULL && oldest == NULL && it != &fetcher->closing; it = it->next) {
        struct oc_kv_fetch *f = OC_CONTAINER(it, struct oc_kv_fetch, link);

        if (f->call != NULL && !f->stalled && oc_kv_uuid_equal(owner, &f->owner.incarnation)) {
            oldest = f;
        }
    }
    return oldest;
}

struct oc_kv_fetch *oc_kv_fetch_find(const struct oc_kv_fetcher *fetcher,
                                     const struct oc_kv_namespace *ns, struct oc_span hash) {
    oc_list_each (it, &fetcher->fetches) {
        struct oc_kv_fetch *f = OC_CONTAINER(it, struct oc_kv_fetch, link);

        for (struct oc_kv_keys keys = f->plan.keys;
             f->ns == ns && !is_stalled(f) && keys.count > 0;) {
            if (oc_span_equal(oc_kv_keys_next(&keys), hash)) {
                return f;
            }
        }
    }
    return NULL;
}

void oc_kv_fetch_join(struct oc_kv_fetch *f, struct oc_kv_fetch_waiter *w) {
    w->referral.given = false;
    oc_list_push_back(&f->waiters, &w->link);
}

uint64_t oc_kv_fetch_progress(const struct oc_kv_fetch *f) {
    return f->stage + atomic_load_explicit(&f->read.received_bytes, memory_order_relaxed);
}

enum oc_kv_miss oc_kv_fetch_stalled(struct oc_kv_fetch *f) {
    set_stalled(f, true);
    f->stalled_at = oc_kv_fetch_progress(f);
    return timeout_of(f->stage);
}

/* ---- the fetcher ---- */

void oc_kv_fetcher_init(struct oc_kv_fetcher *fetcher, const struct oc_kv_transfer *transfer) {
    *fetcher = (struct oc_kv_fetcher){.transfer = transfer};
    oc_book_init(&fetcher->book, oc_random_seed());
    oc_list_init(&fetcher->fetches);
    oc_list_init(&fetcher->closing);
    oc_list_init(&fetcher->rounds);
}

static bool any_uses_mooncake(const struct oc_list *fetches) {
    oc_list_each (it, fetches) {
        if (OC_CONTAINER(it, struct oc_kv_fetch, link)->transport == OC_TRANSPORT_MOONCAKE) {
            return true;
        }
    }
    return false;
}

static void on_drain(struct oc_timer *timer) {
    struct oc_kv_fetcher *fetcher = OC_CONTAINER(timer, struct oc_kv_fetcher, drain);

    if (!(any_uses_mooncake(&fetcher->fetches) || any_uses_mooncake(&fetcher->closing)) ||
        now_ns(fetcher) > fetcher->drain_until_ns || oc_timer_start(timer, DRAIN_POLL_MS, 0) != 0) {
        fetcher->drained(fetcher);
    }
}

void oc_kv_fetcher_drain(struct oc_kv_fetcher *fetcher, void (*drained)(struct oc_kv_fetcher *f)) {
    fetcher->drained = drained;
    fetcher->drain_until_ns = now_ns(fetcher) + OC_KV_RPC_MS * OC_NS_PER_MS;
    oc_timer_init(&fetcher->drain, fetcher->transfer->loop, on_drain);
    on_drain(&fetcher->drain);
}

static void drop_all(struct oc_list *fetches) {
    oc_list_each_safe (it, tmp, fetches) {
        struct oc_kv_fetch *f = OC_CONTAINER(it, struct oc_kv_fetch, link);

        OC_CHECK(oc_list_empty(&f->waiters));
        if (f->stage == OC_KV_READ) {
            atomic_store(&f->read.cancelled, true);
        } else {
            fetch_free(f);
        }
    }
}

void oc_kv_fetcher_stop(struct oc_kv_fetcher *fetcher) {
    fetcher->stopped = true;
    drop_all(&fetcher->closing);
    drop_all(&fetcher->fetches);
}

void oc_kv_fetcher_done(struct oc_kv_fetcher *fetcher) {
    oc_book_done(&fetcher->book);
}
