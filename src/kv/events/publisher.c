/* The sockets are vLLM's, except that XPUB shows whether anyone has subscribed. Until then batches
 * wait in the replay buffer, so a router that reconnects after a restart sees the reset event.
 *
 * A ZeroMQ descriptor signals only changes, so each socket is read until it is empty, and again
 * after every send. */
#include "kv/events/publisher.h"

#include <endian.h>
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

#include "base/log.h"
#include "core/kv/events/zmtp.h"

#define KEPT_MAX       10000 /* as in vLLM */
#define KEPT_BYTES_MAX (64u << 20)
#define FRAMES_MAX     8u   /* a login request has the most */
#define FRAME_BYTES    256u /* names, passwords and routing ids have at most 255 */
#define STALL_MS       30000
#define LINGER_MS      200
#define HANDSHAKE_MS   10000
/* Inbound messages that libzmq queues for each connection. */
#define REQUESTS_MAX      4
#define SUBSCRIPTIONS_MAX 1000
/* Above this, subscribers that are behind lose their connections. */
#define HELD_BYTES_MAX (256u << 20)
#define MESSAGE_BYTES  384u /* in libzmq's queue: five frames and a reference count */

struct batch {
    struct oc_letter letter;
    struct oc_list link;
    struct oc_kv_event_publisher *publisher;
    _Atomic unsigned refs; /* ours, and one for each message in ZeroMQ's queues */
    uint64_t sequence;
    struct oc_kv_event_payload payload;
    struct oc_span topic;
    size_t size;                     /* of the payload, its marks and its codes, as allocated */
    struct oc_kv_event_mark marks[]; /* then the codes, the payload and the topic */
};

struct filter_letter {
    struct oc_letter letter;
    struct oc_kv_event_publisher *publisher;
    struct oc_kv_epochs epochs;
    uint32_t expired_s;
    uint64_t version;
};

struct message {
    size_t count; /* of frames; those beyond FRAMES_MAX are dropped */
    struct oc_span frames[FRAMES_MAX];
    uint8_t bytes[FRAMES_MAX + 1][FRAME_BYTES];
};

/* ---- frames ---- */

static bool receive(struct oc_kv_event_publisher *p, unsigned which, struct message *m) {
    int more = 1;
    size_t more_len = sizeof more;

    for (m->count = 0; more; m->count++) {
        size_t i = m->count < FRAMES_MAX ? m->count : FRAMES_MAX;
        int n = p->zmq.recv(p->sockets[which], m->bytes[i], FRAME_BYTES, ZMQ_DONTWAIT);

        if (n < 0 || p->zmq.getsockopt(p->sockets[which], ZMQ_RCVMORE, &more, &more_len) != 0) {
            return false;
        }
        if (i < FRAMES_MAX) {
            m->frames[i] = oc_span(m->bytes[i], (size_t)n < FRAME_BYTES ? (size_t)n : FRAME_BYTES);
        }
    }
    return true;
}

/* All three kinds of socket drop a message that they cannot queue. */
static void send_frames(struct oc_kv_event_publisher *p, unsigned which,
                        const struct oc_span *frames, size_t count, bool more) {
    for (size_t i = 0; i < count; i++) {
        (void)p->zmq.send(p->sockets[which], frames[i].p, frames[i].len,
                          ZMQ_DONTWAIT | (more || i + 1 < count ? ZMQ_SNDMORE : 0));
    }
}

/* `bytes` is NULL for our own reference. */
static void batch_unref(void *bytes, void *batch) {
    struct batch *b = batch;

    b->publisher->held_bytes -= bytes != NULL ? MESSAGE_BYTES : 0;
    if (atomic_fetch_sub(&b->refs, 1) == 1) {
        b->publisher->held_bytes -= b->size;
        free(b);
    }
}

static void limit_queues(struct oc_kv_event_publisher *p) {
    if (p->held_bytes > HELD_BYTES_MAX) {
        oc_kv_gate_shed(&p->gates[OC_KV_SOCKET_LIVE]);
        oc_kv_gate_shed(&p->gates[OC_KV_SOCKET_REPLAY]);
    }
}

static void send_batch(struct oc_kv_event_publisher *p, unsigned which, struct batch *b) {
    const uint64_t sequence = htobe64(b->sequence);
    const struct oc_span head[] = {b->topic, oc_span(&sequence, 8)};
    struct oc_zmq_msg payload;

    send_frames(p, which, head, OC_ARRAY_LEN(head), true);
    if (p->zmq.msg_init_data(&payload, b->payload.bytes, b->payload.len, batch_unref, b) != 0) {
        send_frames(p, which, &OC_SPAN_EMPTY, 1, false); /* the message must end */
        return;
    }
    atomic_fetch_add(&b->refs, 1);
    p->held_bytes += MESSAGE_BYTES;
    if (p->zmq.msg_send(&payload, p->sockets[which], ZMQ_DONTWAIT) < 0) {
        (void)p->zmq.msg_close(&payload); /* fails only for an invalid message */
    }
}

/* The first batch with at least this sequence, or the end of the list. */
static struct oc_list *find_from(struct oc_kv_event_publisher *p, uint64_t sequence) {
    struct oc_list *it = &p->kept;

    while (it->prev != &p->kept &&
           OC_CONTAINER(it->prev, struct batch, link)->sequence >= sequence) {
        it = it->prev;
    }
    return it;
}

/* ---- the three sockets ---- */

static void read_subscriptions(struct oc_kv_event_publisher *p) {
    struct message m;

    while (receive(p, OC_KV_SOCKET_LIVE, &m)) {
        if (m.frames[0].len > 0 && m.frames[0].p[0] <= 1) {
            p->subscriptions += m.frames[0].p[0] == 1 ? 1 : -(p->subscriptions > 0);
        }
    }
}

static void serve_live(void *arg) {
    struct oc_kv_event_publisher *p = arg;

    /* Any read may take the first subscription, for which libzmq does not wake this thread again.
     */
    for (read_subscriptions(p); p->subscriptions > 0 && find_from(p, p->unsent) != &p->kept;
         read_subscriptions(p)) {
        for (struct oc_list *it = find_from(p, p->unsent); it != &p->kept; it = it->next) {
            struct batch *b = OC_CONTAINER(it, struct batch, link);

            send_batch(p, OC_KV_SOCKET_LIVE, b);
            p->unsent = b->sequence + 1;
        }
    }
}

/* A request is [routing id, empty, first sequence]. The answer ends with the sequence -1. One loop
 * iteration answers one request. */
static void serve_replay(void *arg) {
    static const uint64_t end = UINT64_MAX;
    const struct oc_span last[] = {OC_SPAN_EMPTY, oc_span(&end, 8), OC_SPAN_EMPTY};
    struct oc_kv_event_publisher *p = arg;
    struct message m;
    uint64_t first;

    if (oc_timer_running(&p->replay) || !receive(p, OC_KV_SOCKET_REPLAY, &m)) {
        return;
    }
    (void)OC_COUNT(oc_timer_start(&p->replay, 0, 0) == 0);
    if (m.count != 3 || m.frames[1].len != 0 || m.frames[2].len != sizeof first) {
        oc_log_limited(OC_LOG_WARN, "ignored a malformed request to replay KV events");
        return;
    }
    memcpy(&first, m.frames[2].p, sizeof first);
    for (struct oc_list *it = find_from(p, be64toh(first)); it != &p->kept; it = it->next) {
        send_frames(p, OC_KV_SOCKET_REPLAY, m.frames, 2, true);
        send_batch(p, OC_KV_SOCKET_REPLAY, OC_CONTAINER(it, struct batch, link));
    }
    send_frames(p, OC_KV_SOCKET_REPLAY, m.frames, 2, true);
    send_frames(p, OC_KV_SOCKET_REPLAY, last, OC_ARRAY_LEN(last), false);
    limit_queues(p);
}

static void on_next_replay(struct oc_timer *timer) {
    serve_replay(OC_CONTAINER(timer, struct oc_kv_event_publisher, replay));
}

/* ZeroMQ asks about each PLAIN login (ZAP, its RFC 27). The password is the eighth frame. */
static void serve_login(void *arg) {
    struct oc_kv_event_publisher *p = arg;
    struct message m;

    while (receive(p, OC_KV_SOCKET_LOGIN, &m)) {
        struct oc_span password = m.count == FRAMES_MAX ? m.frames[7] : OC_SPAN_LIT("");
        struct oc_grant grant;
        bool ok =
            oc_auth_grant(p->cfg.tokens, password, &grant) && oc_grant_has(&grant, OC_RIGHT_ADMIN);
        const struct oc_span reply[] = {
            m.frames[0],   m.frames[1],   oc_span_str(ok ? "200" : "400"),
            OC_SPAN_EMPTY, OC_SPAN_EMPTY, OC_SPAN_EMPTY};
        if (!ok) {
            const char *peer = oc_kv_gate_peer(&p->gates[OC_KV_SOCKET_LIVE], password);

            peer = peer != NULL ? peer : oc_kv_gate_peer(&p->gates[OC_KV_SOCKET_REPLAY], password);
            oc_log_limited(OC_LOG_WARN,
                           "refused a subscriber to KV events: its password is no valid token "
                           "with full rights",
                           OC_F_SPAN("peer", peer != NULL ? oc_span_str(peer) : m.frames[3]));
        }
        send_frames(p, OC_KV_SOCKET_LOGIN, reply, OC_ARRAY_LEN(reply), false);
    }
}

/* ---- batches ---- */

static void forget_oldest(struct oc_kv_event_publisher *p) {
    struct batch *b = OC_CONTAINER(oc_list_pop_front(&p->kept), struct batch, link);

    p->kept_count--;
    p->kept_bytes -= b->size;
    batch_unref(NULL, b);
}

static void on_batch(struct oc_letter *letter) {
    struct batch *b = OC_CONTAINER(letter, struct batch, letter);
    struct oc_kv_event_publisher *p = b->publisher;

    p->posted_bytes -= b->size;
    oc_list_push_back(&p->kept, &b->link);
    p->kept_count++;
    p->kept_bytes += b->size;
    if (p->context != NULL) {
        serve_live(p);
        limit_queues(p);
    }
    while (p->kept_count > KEPT_MAX || p->kept_bytes > KEPT_BYTES_MAX) {
        forget_oldest(p);
    }
}

/* NULL without memory. */
static struct batch *batch_new(struct oc_kv_event_publisher *p, uint64_t sequence,
                               struct oc_span topic, const struct oc_kv_event_payload *payload) {
    size_t mark_bytes = payload->mark_count * sizeof *payload->marks;
    size_t code_bytes = payload->code_count * sizeof *payload->codes;
    struct batch *b = malloc(sizeof *b + mark_bytes + code_bytes + payload->len + topic.len);

    if (b == NULL) {
        return NULL;
    }
    uint64_t *codes = (uint64_t *)(b->marks + payload->mark_count);
    uint8_t *bytes = (uint8_t *)codes + code_bytes;
    *b = (struct batch){
        .letter = {.fn = on_batch},
        .publisher = p,
        .refs = 1,
        .sequence = sequence,
        .payload = {bytes, payload->len, b->marks, payload->mark_count, codes, payload->code_count},
        .topic = oc_span(bytes + payload->len, topic.len),
        .size = mark_bytes + code_bytes + payload->len};
    memcpy(b->marks, payload->marks, mark_bytes);
    memcpy(codes, payload->codes, code_bytes);
    memcpy(bytes, payload->bytes, payload->len);
    memcpy(bytes + payload->len, topic.p, topic.len);
    p->held_bytes += b->size;
    return b;
}

bool oc_kv_publisher_send(struct oc_kv_event_publisher *p, const char *topic,
                          const struct oc_kv_event_payload *payload) {
    uint64_t sequence = p->sequence++;
    struct batch *b = p->posted_bytes < KEPT_BYTES_MAX
                          ? batch_new(p, sequence, oc_span_str(topic), payload)
                          : NULL;

    if (b == NULL) {
        return false;
    }
    p->posted_bytes += b->size;
    oc_loop_post(oc_workers_loop(p->thread, 0), &b->letter);
    return true;
}

/* ZeroMQ may still be sending the batch, so a copy takes its place. Without memory it is lost. */
static void filter_batch(struct batch *b, const struct oc_kv_epochs *epochs) {
    struct oc_kv_event_publisher *p = b->publisher;
    struct batch *copy = batch_new(p, b->sequence, b->topic, &b->payload);

    if (copy != NULL) {
        oc_kv_event_payload_filter(&copy->payload, epochs);
        oc_list_push_back(&b->link, &copy->link); /* just before it */
    } else {
        p->kept_count--;
    }
    p->kept_bytes = p->kept_bytes - b->size + (copy != NULL ? copy->size : 0);
    oc_list_remove(&b->link);
    batch_unref(NULL, b);
}

static void on_filter(struct oc_letter *letter) {
    struct filter_letter *l = OC_CONTAINER(letter, struct filter_letter, letter);
    struct oc_kv_event_publisher *p = l->publisher;

    oc_list_each_safe (it, tmp, &p->kept) {
        struct batch *b = OC_CONTAINER(it, struct batch, link);

        if (oc_kv_event_payload_is_outdated(&b->payload, &l->epochs)) {
            filter_batch(b, &l->epochs);
        } else if (p->due_count < OC_KV_DUE_BATCHES &&
                   oc_kv_event_payload_is_due(&b->payload, l->expired_s)) {
            atomic_fetch_add(&b->refs, 1);
            p->due[p->due_count++] = &b->payload;
        }
    }
    p->filtered_version = l->version;
    p->is_filtering = false;
    oc_kv_epochs_done(&l->epochs);
    free(l);
}

static void release_due(struct oc_kv_event_publisher *p) {
    while (p->due_count > 0) {
        batch_unref(NULL, OC_CONTAINER(p->due[--p->due_count], struct batch, payload));
    }
}

size_t oc_kv_publisher_review(struct oc_kv_event_publisher *p, uint32_t expired_s,
                              oc_kv_event_use_fn used_s, void *arg) {
    OC_CHECK(!p->is_filtering);
    size_t count = p->due_count;

    for (size_t i = 0; i < count; i++) {
        oc_kv_event_payload_review(p->due[i], expired_s, used_s, arg);
    }
    release_due(p);
    return count;
}

void oc_kv_publisher_filter(struct oc_kv_event_publisher *p, const struct oc_kv_epochs *epochs,
                            uint32_t expired_s, uint64_t version) {
    struct filter_letter *l = malloc(sizeof *l);

    OC_CHECK(!p->is_filtering && p->due_count == 0);
    if (l == NULL) {
        return;
    }
    *l = (struct filter_letter){
        .letter = {.fn = on_filter}, .publisher = p, .expired_s = expired_s, .version = version};
    if (epochs != NULL) {
        (void)oc_kv_epochs_merge(&l->epochs, epochs); /* without memory it covers more */
    }
    p->is_filtering = true;
    oc_loop_post(oc_workers_loop(p->thread, 0), &l->letter);
}

/* ---- start and stop ---- */

static int open_socket(struct oc_kv_event_publisher *p, unsigned which, struct oc_loop *loop,
                       struct oc_error *err) {
    static const int types[] = {ZMQ_REP, ZMQ_XPUB, ZMQ_ROUTER};
    static void (*const handlers[])(void *) = {serve_login, serve_live, serve_replay};
    static const int64_t inbound_bytes = OC_ZMTP_FRAME_BYTES;
    const int options[][2] = {
        {ZMQ_LINGER, LINGER_MS},
        {ZMQ_SNDHWM, KEPT_MAX + 1},
        {ZMQ_RCVHWM, which == OC_KV_SOCKET_REPLAY ? REQUESTS_MAX : SUBSCRIPTIONS_MAX},
        {ZMQ_BACKLOG, (int)p->cfg.max_connections},
        {ZMQ_HANDSHAKE_IVL, HANDSHAKE_MS},
        {ZMQ_IPC_FILTER_PID, getpid()},
        {ZMQ_TCP_MAXRT, STALL_MS},
        {ZMQ_TCP_KEEPALIVE, 1},
        {ZMQ_PLAIN_SERVER, p->cfg.tokens != NULL},
    };
    void *socket = p->sockets[which] = p->zmq.socket(p->context, types[which]);
    int fd;
    size_t fd_len = sizeof fd;
    bool ok = socket != NULL && p->zmq.getsockopt(socket, ZMQ_FD, &fd, &fd_len) == 0 &&
              p->zmq.setsockopt(socket, ZMQ_MAXMSGSIZE, &inbound_bytes, sizeof inbound_bytes) == 0;

    for (size_t i = 0; ok && i < OC_ARRAY_LEN(options); i++) {
        ok = p->zmq.setsockopt(socket, options[i][0], &options[i][1], sizeof(int)) == 0;
    }
    ok = ok && (which != OC_KV_SOCKET_LOGIN || p->zmq.bind(socket, "inproc://zeromq.zap.01") == 0);
    if (!ok || oc_fd_watch_new(loop, fd, handlers[which], p, &p->watches[which]) != 0) {
        return oc_error_set(err, OC_E_INTERNAL, "cannot open a ZeroMQ socket: %s",
                            p->zmq.strerror(errno));
    }
    handlers[which](p);
    return 0;
}

static int listen_at(struct oc_kv_event_publisher *p, unsigned which, const char *addr,
                     struct oc_error *err) {
    struct oc_kv_gate *gate = &p->gates[which];

    if (p->zmq.bind(p->sockets[which], gate->url) != 0) {
        return oc_error_set(err, OC_E_UNAVAILABLE, "cannot open a Unix socket for KV events: %s",
                            p->zmq.strerror(errno));
    }
    int r = oc_kv_gate_listen(
        gate, addr, which == OC_KV_SOCKET_LIVE ? "--kv-events-addr" : "--kv-events-replay-addr",
        err);
    p->ports[which] = gate->port;
    return r;
}

static int attach(struct oc_kv_event_publisher *p, unsigned which, const char *addr, bool listen,
                  struct oc_error *err) {
    void *socket = p->sockets[which];
    char host[256], url[320];
    struct oc_error why;
    uint16_t port;

    addr += strncmp(addr, "tcp://", 6) == 0 ? 6 : 0;
    if (oc_addr_split(addr, host, sizeof host, &port, &why) != 0) {
        return oc_error_set(err, OC_E_INVALID, "an address for KV events is wrong: %s", why.msg);
    }
    if (listen) {
        return listen_at(p, which, addr, err);
    }
    const int v6 = addr[0] == '[';
    (void)snprintf(url, sizeof url, "tcp://%s", addr);
    if (p->zmq.setsockopt(socket, ZMQ_IPV6, &v6, sizeof v6) != 0 ||
        p->zmq.connect(socket, url) != 0) {
        return oc_error_set(err, OC_E_UNAVAILABLE, "cannot connect to '%.200s' for KV events: %s",
                            addr, p->zmq.strerror(errno));
    }
    return 0;
}

static int open_sockets(void *arg, unsigned index, struct oc_loop *loop, struct oc_error *err) {
    struct oc_kv_event_publisher *p = arg;
    const char *const addrs[] = {NULL, p->cfg.addr, p->cfg.replay_addr};
    int r = 0;

    (void)index; /* there is one */
    if ((p->context = p->zmq.ctx_new()) == NULL) {
        return oc_error_errno(err, errno, "cannot start ZeroMQ");
    }
    oc_timer_init(&p->replay, loop, on_next_replay);
    for (unsigned i = 0; i < OC_KV_SOCKETS; i++) {
        p->gates[i] = (struct oc_kv_gate){.loop = loop,
                                          .max_connections = p->cfg.max_connections,
                                          .subscribers = i == OC_KV_SOCKET_LIVE};
        oc_kv_gate_init(&p->gates[i]);
    }
    unsigned first = p->cfg.tokens != NULL ? OC_KV_SOCKET_LOGIN : OC_KV_SOCKET_LIVE;
    for (unsigned i = first; r == 0 && i < OC_KV_SOCKETS; i++) {
        r = open_socket(p, i, loop, err);
        if (r == 0 && addrs[i] != NULL && addrs[i][0] != '\0') {
            r = attach(p, i, addrs[i], true, err);
        }
    }
    for (size_t i = 0; r == 0 && i < p->cfg.router_count; i++) {
        r = attach(p, OC_KV_SOCKET_LIVE, p->cfg.routers[i], false, err);
    }
    if (r == 0) {
        serve_live(p);
        serve_replay(p);
    }
    return r;
}

static void close_sockets(void *arg, unsigned index) {
    struct oc_kv_event_publisher *p = arg;

    (void)index; /* there is one */
    oc_timer_stop(&p->replay);
    for (unsigned i = OC_KV_SOCKETS; i-- > 0;) {
        oc_kv_gate_done(&p->gates[i]);
        oc_fd_watch_free(p->watches[i]);
        if (p->sockets[i] != NULL) {
            (void)p->zmq.close(p->sockets[i]); /* fails only for an invalid socket */
        }
    }
    if (p->context != NULL) {
        (void)p->zmq.ctx_term(OC_TAKE(p->context)); /* signals are blocked */
    }
}

int oc_kv_publisher_start(struct oc_kv_event_publisher *p, const struct oc_kv_publisher_config *cfg,
                          struct oc_error *err) {
    const struct oc_workers_config thread = {
        .name = "kv-events", .count = 1, .init = open_sockets, .done = close_sockets, .arg = p};
    int r = oc_zmq_load(&p->zmq, err);

    p->cfg = *cfg;
    oc_list_init(&p->kept);
    return r != 0 ? r : oc_workers_start(&thread, &p->thread, err);
}

static int recheck(void *arg, struct oc_error *err) {
    struct oc_kv_event_publisher *p = arg;

    (void)err; /* cannot fail */
    oc_kv_gate_recheck(&p->gates[OC_KV_SOCKET_LIVE], p->cfg.tokens);
    oc_kv_gate_recheck(&p->gates[OC_KV_SOCKET_REPLAY], p->cfg.tokens);
    return 0;
}

void oc_kv_publisher_recheck(struct oc_kv_event_publisher *p) {
    if (p->thread != NULL && p->cfg.tokens != NULL) {
        (void)oc_workers_run(p->thread, 0, recheck, p, NULL); /* cannot fail */
    }
}

void oc_kv_publisher_stop(struct oc_kv_event_publisher *p) {
    oc_workers_free(OC_TAKE(p->thread));
    release_due(p);
    while (p->kept_count > 0) {
        forget_oldest(p);
    }
}
