/* The source's lanes. The source does the sending, so it knows when it has stopped reading the
 * pool: revoking an export is safe whatever became of the requester.
 *
 * Without TLS, a socket gets references to the pool's pages instead of a copy. A lane has then
 * "lent" them until its bytes are acknowledged. The grant's pins cover that time. */
#include <stdlib.h>

#include "base/log.h"
#include "base/minmax.h"
#include "core/kv/member/member.h"
#include "core/kv/ticket/windows.h"
#include "kv/transfer/tcp.h"

#define IDLE_MS    (2 * (uint64_t)OC_KV_LANE_IDLE_MS)
#define TURN_BYTES (UINT64_C(4) << 20) /* then the thread's other lanes get their turn */
#define CHECKS     6u                  /* of a full socket within the retry time */
/* Shorter runs of the pool are copied, many with one system call. */
#define LENT_BYTES_MIN (UINT64_C(64) << 10)
#define CLOSED_LANES   4u /* of each thread, each time that the full port asks for room */

struct send_lane {
    struct oc_list link; /* in the thread's `resting` between reads */
    struct oc_kv_tcp_thread *thread;
    struct oc_kv_tcp *owner;
    struct oc_tcp *tcp;
    struct oc_timer timer;
    struct oc_kv_read_request request;
    size_t request_bytes;        /* received so far */
    struct oc_kv_export *export; /* NULL between reads */
    uint64_t at, end;            /* positions in the export's blocks, laid end to end */
    uint64_t untaken;            /* in the socket at the last check; 0 after a write */
    uint64_t rests_since_ns;
    unsigned silent_checks;
    struct oc_kv_uuid token; /* of its last read */
    bool has_lent;           /* pages for that read, which the socket may still have */
    bool has_served;         /* a request */
};

static struct oc_span token_span(const struct oc_kv_uuid *token) {
    return oc_span(token, sizeof *token);
}

/* ---- exports ---- */

int oc_kv_tcp_export(struct oc_kv_tcp *tcp, struct oc_kv_export *e) {
    atomic_init(&e->refs, 1);
    atomic_init(&e->active_ns, oc_loop_now(tcp->control).mono_ns);
    OC_CHECK(pthread_mutex_lock(&tcp->lock) == 0);
    int r = oc_map_put(&tcp->exports, token_span(&e->token), e, NULL);
    OC_CHECK(pthread_mutex_unlock(&tcp->lock) == 0);
    return r;
}

static struct oc_kv_export *export_ref(struct oc_kv_tcp *tcp, const struct oc_kv_uuid *token) {
    OC_CHECK(pthread_mutex_lock(&tcp->lock) == 0);
    struct oc_kv_export *e = oc_map_find(&tcp->exports, token_span(token));
    if (e != NULL) {
        atomic_fetch_add(&e->refs, 1);
    }
    OC_CHECK(pthread_mutex_unlock(&tcp->lock) == 0);
    return e;
}

static void report_released(struct oc_letter *letter) {
    struct oc_kv_export *e = OC_CONTAINER(letter, struct oc_kv_export, letter);

    e->released(e);
}

static void release_on_thread(struct oc_kv_tcp *tcp, struct oc_kv_export *e) {
    if (e != NULL && atomic_fetch_sub(&e->refs, 1) == 1) {
        e->letter.fn = report_released;
        oc_loop_post(tcp->control, &e->letter);
    }
}

static void export_unref(struct send_lane *l) {
    release_on_thread(l->owner, OC_TAKE(l->export));
}

/* ---- lanes ---- */

static void close_lane(struct send_lane *l, bool reset) {
    oc_list_remove(&l->link);
    oc_tcp_close(l->tcp, reset);
    export_unref(l);
}

static void abort_lane(struct send_lane *l) {
    close_lane(l, true);
}

static void allow_ms(struct send_lane *l, uint64_t ms) {
    if (oc_timer_start(&l->timer, ms, 0) != 0) {
        abort_lane(l);
    }
}

static void rest(struct send_lane *l) {
    l->rests_since_ns = oc_loop_now(l->thread->loop).mono_ns;
    oc_list_push_back(&l->thread->resting, &l->link);
    l->untaken = l->silent_checks = 0;
    allow_ms(l, l->has_lent ? l->owner->retry_ms / CHECKS : IDLE_MS);
}

/* The lane's bytes from `at` on that are neighbours in the pool. */
static struct iovec run_at(const struct send_lane *l, uint64_t at) {
    struct oc_kv_block *const *blocks = l->export->blocks;
    uint64_t block_bytes = blocks[0]->ns->block_bytes;
    size_t first = at / block_bytes, end = first + 1;

    while (end * block_bytes < l->end &&
           blocks[end]->extent.offset == blocks[end - 1]->extent.offset + block_bytes) {
        end++;
    }
    return (struct iovec){l->owner->pool->base + blocks[first]->extent.offset + at % block_bytes,
                          oc_min(end * block_bytes, l->end) - at};
}

static bool is_worth_lending(const struct send_lane *l, struct iovec run) {
    return run.iov_len >= LENT_BYTES_MIN && !atomic_load(&l->owner->copies);
}

/* As oc_tcp_try_sendfile. */
static int64_t lend(struct send_lane *l, struct iovec run) {
    const struct oc_shm *pool = l->owner->pool;
    int64_t n =
        oc_tcp_try_sendfile(l->tcp, pool->fd, (uint64_t)((uint8_t *)run.iov_base - pool->base),
                            oc_min(run.iov_len, TURN_BYTES));

    if (n > 0) {
        l->has_lent = true;
        oc_kv_count(l->owner->metrics, OC_KV_T_ZERO_COPY_BYTES, 0, n);
    } else if (n == OC_E_UNIMPLEMENTED && !atomic_exchange(&l->owner->copies, true)) {
        oc_log(OC_LOG_INFO,
               "sendfile does not work for the pool, so blocks are copied to the sockets",
               OC_F_U64("pool_bytes", pool->bytes));
    }
    return n;
}

/* Returns the bytes that the socket took, or a failure. */
static int64_t send_some(struct send_lane *l) {
    struct iovec runs[OC_TICKET_KEYS];
    int count = 1;

    runs[0] = run_at(l, l->at);
    if (is_worth_lending(l, runs[0])) {
        int64_t n = lend(l, runs[0]);

        if (n != OC_E_UNIMPLEMENTED) {
            return n;
        }
    }
    for (uint64_t at = l->at + runs[0].iov_len; at < l->end; at += runs[count++].iov_len) {
        runs[count] = run_at(l, at);
        if (is_worth_lending(l, runs[count])) {
            break;
        }
    }
    return oc_tcp_try_writev(l->tcp, runs, count);
}

static void pump(void *user) {
    struct send_lane *l = user;
    uint64_t start = l->at;
    int64_t n = 1;

    while (n > 0 && l->at < l->end && l->at - start < TURN_BYTES) {
        n = atomic_load(&l->export->revoked) ? OC_E_CANCELLED : send_some(l);
        if (n > 0) {
            l->at += (uint64_t)n;
            oc_kv_count(l->owner->metrics, OC_KV_T_SENT_BYTES, 0, n);
        }
    }
    if (n < 0) {
        abort_lane(l);
        return;
    }
    atomic_store(&l->export->active_ns, oc_loop_now(l->timer.loop).mono_ns);
    if (l->at == l->end) {
        export_unref(l);
        rest(l);
    } else {
        oc_tcp_want_write(l->tcp);
        l->untaken = l->silent_checks = 0;
        allow_ms(l, l->owner->retry_ms / CHECKS);
    }
}

static bool accept_request(struct send_lane *l) {
    const struct oc_kv_read_request *rq = &l->request;

    if (rq->magic != OC_KV_READ_MAGIC || rq->version != OC_KV_READ_VERSION ||
        (l->export = export_ref(l->owner, &rq->token)) == NULL || rq->count == 0 ||
        (uint64_t)rq->first + rq->count > l->export->count) {
        return false;
    }
    if (l->owner->server_tls != NULL && !oc_tcp_peer_is(l->tcp, l->export->reader)) {
        oc_log_limited(
            OC_LOG_WARN, "refused a read: the certificate is not valid for the ticket's node id",
            OC_F_STR("peer", oc_tcp_peer(l->tcp)), OC_F_STR("node_id", l->export->reader));
        return false;
    }
    uint64_t block_bytes = l->export->blocks[0]->ns->block_bytes;
    l->at = rq->first * block_bytes;
    l->end = l->at + rq->count * block_bytes;
    if (rq->from != 0 || rq->to != 0) {
        if (rq->count != 1 || rq->from >= rq->to || rq->to > block_bytes) {
            return false;
        }
        l->end = l->at + rq->to;
        l->at += rq->from;
    }
    if (!l->has_served) {
        l->has_served = true;
        oc_tcp_shorten_timers(l->tcp, l->owner->ack_ms, rq->ack_ms);
    }
    l->token = rq->token;
    l->has_lent = false; /* the requester has read the previous answer */
    l->request_bytes = 0;
    oc_list_remove(&l->link);
    return true;
}

static void on_read(void *user, struct oc_span bytes) {
    struct send_lane *l = user;

    /* A requester sends its next request only after the last byte of the previous answer. */
    if (l->export == NULL && bytes.len <= sizeof l->request - l->request_bytes) {
        memcpy((uint8_t *)&l->request + l->request_bytes, bytes.p, bytes.len);
        l->request_bytes += bytes.len;
        if (l->request_bytes < sizeof l->request) {
            return;
        }
        if (accept_request(l)) {
            pump(l);
            return;
        }
    }
    oc_kv_count(l->owner->metrics, OC_KV_T_BAD_READS, 0, 1);
    abort_lane(l);
}

static void on_ended(void *user, int code) {
    struct send_lane *l = user;
    bool refused = l->owner->server_tls != NULL && oc_tcp_tls_error(l->tcp) != NULL;

    (void)code;              /* the requester reports failures */
    close_lane(l, !refused); /* a reset could overtake the alert that says why */
}

static void on_closed(void *user) {
    struct send_lane *l = user;

    oc_list_remove(&l->link);
    export_unref(l);
    oc_timer_done(&l->timer);
    free(l);
}

/* On a slow link a full socket takes no more for seconds, while its bytes are leaving. */
static void check_progress(struct send_lane *l) {
    if (l->export == NULL || atomic_load(&l->export->revoked) || ++l->silent_checks > CHECKS) {
        abort_lane(l);
        return;
    }
    uint64_t untaken = oc_tcp_untaken(l->tcp);
    if (untaken < l->untaken) {
        l->silent_checks = 0;
        atomic_store(&l->export->active_ns, oc_loop_now(l->thread->loop).mono_ns);
    }
    l->untaken = untaken;
    allow_ms(l, l->owner->retry_ms / CHECKS);
}

static void on_timeout(struct oc_timer *timer) {
    struct send_lane *l = OC_CONTAINER(timer, struct send_lane, timer);

    if (l->export != NULL || !l->has_lent) {
        check_progress(l);
    } else if (oc_tcp_untaken(l->tcp) == 0) {
        l->has_lent = false;
        allow_ms(l, IDLE_MS);
    } else {
        /* The grant must last while lent pages are leaving. A resting lane keeps no reference,
         * which would delay the release after every close. */
        l->export = export_ref(l->owner, &l->token);
        check_progress(l);
        export_unref(l);
    }
}

static void on_accepted(void *user, struct oc_tcp *tcp) {
    static const struct oc_tcp_events events = {on_read, pump, on_ended, on_closed};
    struct oc_kv_tcp_thread *thread = user;
    struct send_lane *l = calloc(1, sizeof *l);

    if (l == NULL || (thread->tcp->server_tls != NULL &&
                      oc_tcp_secure(tcp, thread->tcp->server_tls, NULL) != 0)) {
        free(l);
        oc_tcp_close(tcp, true);
        return;
    }
    l->thread = thread;
    l->owner = thread->tcp;
    l->tcp = tcp;
    oc_timer_init(&l->timer, thread->loop, on_timeout);
    oc_tcp_set_user(tcp, &events, l);
    oc_tcp_read_start(tcp);
    rest(l);
}

/* ---- revocations ---- */

/* It has a reference to the export until the thread has reset the lanes that have lent its pages.
 * A lane that still sends has a reference of its own, and ends at its next step. */
struct recall {
    struct oc_letter letter;
    struct oc_kv_tcp_thread *thread;
    struct oc_kv_export *export;
};

static void recall_pages(struct oc_letter *letter) {
    struct recall *r = OC_CONTAINER(letter, struct recall, letter);

    oc_list_each_safe (it, tmp, &r->thread->resting) {
        struct send_lane *l = OC_CONTAINER(it, struct send_lane, link);

        if (l->has_lent && oc_kv_uuid_equal(&l->token, &r->export->token)) {
            abort_lane(l);
        }
    }
    release_on_thread(r->thread->tcp, r->export);
    free(r);
}

void oc_kv_tcp_revoke(struct oc_kv_tcp *tcp, struct oc_kv_export *e, bool abandoned) {
    bool recalls = abandoned && tcp->listener != NULL; /* after the close, the threads stop */

    OC_CHECK(pthread_mutex_lock(&tcp->lock) == 0);
    OC_CHECK(oc_map_remove(&tcp->exports, token_span(&e->token)) == e);
    OC_CHECK(pthread_mutex_unlock(&tcp->lock) == 0);
    atomic_store(&e->revoked, true);
    for (unsigned i = 0; recalls && i < tcp->thread_count; i++) {
        struct recall *r = malloc(sizeof *r);

        if (r != NULL) { /* Otherwise the lanes' next checks reset them. */
            *r = (struct recall){{.fn = recall_pages}, &tcp->threads[i], e};
            atomic_fetch_add(&e->refs, 1);
            oc_loop_post(r->thread->loop, &r->letter);
        }
    }
    if (atomic_fetch_sub(&e->refs, 1) == 1) {
        e->released(e);
    }
}

/* ---- a full port ---- */

/* A requester whose next request crosses the close sends it again on another lane. */
static void close_idle_lanes(struct oc_letter *letter) {
    struct oc_kv_tcp_thread *thread = OC_CONTAINER(letter, struct oc_kv_tcp_thread, make_room);
    uint64_t now_ns = oc_loop_now(thread->loop).mono_ns;
    unsigned closed = 0;

    atomic_store(&thread->making_room, false);
    oc_list_each_safe (it, tmp, &thread->resting) {
        struct send_lane *l = OC_CONTAINER(it, struct send_lane, link);
        uint64_t idle_ms = l->has_served ? OC_KV_CROWDED_IDLE_MS : OC_KV_CROWDED_NEW_MS;

        if (closed == CLOSED_LANES) {
            return;
        }
        if (now_ns >= l->rests_since_ns + idle_ms * OC_NS_PER_MS && oc_tcp_untaken(l->tcp) == 0) {
            close_lane(l, false);
            closed++;
        }
    }
}

static void make_room(void *first_thread) {
    struct oc_kv_tcp *tcp = ((struct oc_kv_tcp_thread *)first_thread)->tcp;

    oc_log_limited(OC_LOG_WARN,
                   "the transfer port has reached its limit on connections; closing idle ones",
                   OC_F_U64("connections", tcp->max_lanes),
                   OC_F_STR("advice", "raise the limit on open files (ulimit -n)"));
    for (struct oc_kv_tcp_thread *t = tcp->threads; t < tcp->threads + tcp->thread_count; t++) {
        if (!atomic_exchange(&t->making_room, true)) {
            t->make_room.fn = close_idle_lanes;
            oc_loop_post(t->loop, &t->make_room);
        }
    }
}

/* ---- the transport ---- */

static bool accept_window(struct oc_kv_transport *t,
                          const Orbitkv__V1__OpenTransferWindowRequest *rq,
                          const struct oc_kv_uuid *window,
                          Orbitkv__V1__OpenTransferWindowReply *reply) {
    const struct oc_kv_tcp *tcp = OC_CONTAINER(t, struct oc_kv_tcp, transport);

    (void)rq, (void)window; /* every requester has TCP */
    reply->tcp_port = tcp->advertised_port;
    reply->tcp_ack_ms = tcp->ack_ms;
    return true;
}

int oc_kv_tcp_open(struct oc_kv_tcp *tcp, const char *addr, unsigned max_connections,
                   struct oc_error *err) {
    struct oc_worker_slot slots[OC_KV_LANES_MAX];
    const struct oc_listener_config cfg = {.addr = addr,
                                           .flag = "--transfer-port",
                                           .max_connections = max_connections,
                                           .workers = slots,
                                           .worker_count = tcp->thread_count,
                                           .make_room = make_room};

    OC_CHECK(max_connections > 0);
    tcp->max_lanes = max_connections;
    tcp->ack_ms = oc_tcp_short_ack_ms();
    atomic_init(&tcp->copies, tcp->server_tls != NULL);
    tcp->transport = (struct oc_kv_transport){
        .accept = accept_window, .attach = oc_kv_tcp_attach, .read = oc_kv_tcp_read};
    OC_CHECK(pthread_mutex_init(&tcp->lock, NULL) == 0);
    oc_map_init(&tcp->exports, OC_HOLDS_MAX, oc_random_seed());
    for (unsigned i = 0; i < tcp->thread_count; i++) {
        tcp->threads[i].tcp = tcp;
        oc_list_init(&tcp->threads[i].idle);
        oc_list_init(&tcp->threads[i].serial);
        oc_list_init(&tcp->threads[i].resting);
        slots[i] = (struct oc_worker_slot){tcp->threads[i].loop, on_accepted, &tcp->threads[i]};
    }
    int r = oc_listener_open(tcp->control, &cfg, &tcp->listener, err);
    tcp->port = r == 0 ? oc_listener_port(tcp->listener) : 0;
    if (tcp->advertised_port == 0) {
        tcp->advertised_port = tcp->port;
    }
    return r;
}

void oc_kv_tcp_close(struct oc_kv_tcp *tcp) {
    if (tcp->listener != NULL) {
        oc_listener_close(OC_TAKE(tcp->listener));
    }
}

void oc_kv_tcp_done(struct oc_kv_tcp *tcp) {
    oc_map_done(&tcp->exports);
    OC_CHECK(pthread_mutex_destroy(&tcp->lock) == 0);
}
