/* Connections of the gossip, both ways. One struct for all of them; its role says which steps it
 * goes through:
 *   IN      read the kind; a packet to its end, a stream to the end of its message; reply; close
 *   PACKET  wait for a place; connect; write; close
 *   ASK     connect; write; read one message; close
 * Each has one deadline for what it reads or writes, so that bytes that trickle gain no time. */
#include "object/membership/gossip.h"

#include <stdlib.h>

#include "base/check.h"
#include "base/heap.h"
#include "core/codec/dskit.h"
#include "io/tcp.h"
#include "io/udp.h"

enum role { IN, PACKET, ASK };

/* Ports that are tried until one is free for TCP and UDP, when any will do. */
#define PORT_TRIES 16
/* What the buffers keep from one message to the next. */
#define KEPT_BYTES ((size_t)1 << 20)
/* A larger incoming message gets its own mapping. On the heap, the holes that it leaves as it grows
 * would hold memory beyond the limit. */
#define HEAP_BYTES_MAX ((size_t)256 << 10)

struct conn {
    struct oc_gossip *g;
    struct oc_list link; /* in one of the lists of g, or alone */
    enum role role;
    struct oc_connect *connect; /* while it is being made */
    struct oc_tcp *tcp;
    struct oc_timer timer;
    struct oc_buf in;
    struct oc_buf out;
    size_t sent;
    struct oc_ml_scan scan;
    struct oc_envelope *envelope; /* of a stream, in both directions */
    uint8_t kind;                 /* the first byte that came */
    bool answered;                /* the message was handed over: what comes now is not read */
    bool over;                    /* only `closed` is still to come */
    struct oc_gossip_ask ask;     /* of PACKET only `to` */
};

struct oc_gossip {
    struct oc_gossip_config cfg;
    struct oc_listener *listener;
    struct oc_udp *udp; /* NULL: packets are connections */
    struct oc_worker_slot slot;
    struct oc_envelope envelope, unlabelled;
    struct oc_buf plain;                       /* what came in, opened */
    struct oc_buf sealed;                      /* what goes out */
    struct oc_list in, packets, asks, waiting; /* struct conn.link */
    size_t packet_count, ask_count, waiting_count;
    size_t packet_bytes;  /* of packets, waiting ones too */
    size_t receive_bytes; /* in all buffers */
    char own[OC_SWIM_ADDR_TEXT_MAX];
    size_t own_len;
    bool closing, starting;
    struct oc_gossip_stats stats;
};

void oc_gossip_config_default(struct oc_gossip_config *ret) {
    *ret = (struct oc_gossip_config){
        .max_in = 512,
        .max_out = 64,
        .max_waiting = 1024,
        .max_waiting_bytes = (size_t)32 << 20,
        .packet_max_bytes = ((size_t)10 << 20) + 65536,
        .sealed_max_bytes = (size_t)20 << 20,
        .receive_max_bytes = (size_t)96 << 20,
        .ask = {.nodes_max = 65536,
                .user_max = (uint64_t)20 << 20,
                .total_max = (uint64_t)64 << 20},
        .connect_ms = 2000,
        .packet_ms = 5000,
        .stream_ms = 10000,
    };
}

static void start_waiting(struct oc_gossip *g);

/* ---- the end of a connection ---- */

static void conn_free(struct conn *c) {
    oc_list_remove(&c->link);
    oc_timer_done(&c->timer);
    oc_buf_done(&c->in);
    oc_buf_done(&c->out);
    free(c);
}

static void leave_counts(struct conn *c) {
    struct oc_gossip *g = c->g;

    g->receive_bytes -= c->in.cap;
    if (c->role == PACKET) {
        g->packet_bytes -= c->out.len;
        g->packet_count--;
    } else if (c->role == ASK) {
        g->ask_count--;
    } else {
        g->stats.in_open--;
    }
}

/* Ends it, from any state but waiting. `reset`: the peer is to know that it was not taken. */
static void finish(struct conn *c, bool reset) {
    struct oc_gossip *g = c->g;
    bool unanswered = c->role == ASK && !c->answered;
    struct oc_gossip_ask ask = c->ask;

    if (c->over) {
        return;
    }
    c->over = true;
    oc_list_remove(&c->link);
    leave_counts(c);
    oc_timer_done(&c->timer);
    if (c->tcp != NULL) {
        oc_tcp_close(c->tcp, reset); /* `closed` frees it */
    } else {
        if (c->connect != NULL) {
            oc_tcp_connect_cancel(c->connect);
        }
        conn_free(c);
    }
    if (g->closing) {
        return;
    }
    if (unanswered) {
        g->cfg.answer(g->cfg.user, &ask, OC_SPAN_EMPTY);
    }
    start_waiting(g);
}

static void refuse(struct conn *c, enum oc_gossip_refusal why) {
    c->g->stats.refused[why]++;
    finish(c, true);
}

static void fail(struct conn *c) {
    c->g->stats.failed++;
    finish(c, true);
}

static void out_of_time(struct oc_timer *timer) {
    struct conn *c = OC_CONTAINER(timer, struct conn, timer);

    if (c->role == IN && !c->answered) {
        refuse(c, OC_GOSSIP_R_LATE);
    } else {
        fail(c);
    }
}

static void closed(void *user) {
    struct conn *c = (struct conn *)user;

    if (!c->over) { /* the loop ends under us */
        c->over = true;
        leave_counts(c);
    }
    conn_free(c);
}

/* ---- writing ---- */

static void written(struct conn *c) {
    if (c->role == ASK) {
        return; /* the answer comes */
    }
    if (c->role == PACKET) {
        c->g->stats.packets_out++;
    }
    oc_tcp_shutdown(c->tcp);
    finish(c, false);
}

static void pump(struct conn *c) {
    while (c->sent < c->out.len) {
        struct iovec iov = {c->out.data + c->sent, c->out.len - c->sent};
        int64_t n = oc_tcp_try_writev(c->tcp, &iov, 1);

        if (n < 0) {
            fail(c);
            return;
        }
        if (n == 0) {
            oc_tcp_want_write(c->tcp);
            return;
        }
        c->sent += (size_t)n;
        c->g->stats.bytes_out += (uint64_t)n;
    }
    written(c);
}

static void drained(void *user) {
    struct conn *c = (struct conn *)user;

    if (!c->over) {
        pump(c);
    }
}

/* ---- reading ---- */

/* Large ones are rare. */
static void shrink(struct oc_buf *b) {
    if (b->cap > KEPT_BYTES) {
        size_t max_bytes = b->max_bytes;

        oc_buf_done(b);
        oc_buf_init(b, max_bytes);
    }
}

static struct oc_envelope *envelope_out(struct oc_gossip *g) {
    return g->cfg.label_mode == OC_GOSSIP_LABEL_ACCEPT ? &g->unlabelled : &g->envelope;
}

static struct oc_envelope *envelope_in(struct oc_gossip *g, struct oc_span bytes) {
    bool labelled = bytes.len > 0 && bytes.p[0] == OC_ML_LABEL;

    return labelled || g->cfg.label_mode == OC_GOSSIP_LABEL_STRICT ? &g->envelope : &g->unlabelled;
}

/* Why the envelope could not be opened. */
static enum oc_gossip_refusal why_closed(const struct oc_envelope *e, uint64_t labels_before) {
    return e->wrong_label != labels_before ? OC_GOSSIP_R_LABEL : OC_GOSSIP_R_KEY;
}

/* 0, or -1 and why not. */
static int open_packet(struct oc_gossip *g, struct oc_span packet, struct oc_span *ret,
                       enum oc_gossip_refusal *ret_why) {
    struct oc_envelope *e = envelope_in(g, packet);
    uint64_t labels = e->wrong_label;

    if (oc_envelope_packet_open(e, packet, &g->plain, ret) == 0) {
        return 0;
    }
    *ret_why = why_closed(e, labels);
    return -1;
}

static void on_datagram(void *user, const struct oc_host_addr *from, struct oc_span bytes) {
    struct oc_gossip *g = (struct oc_gossip *)user;
    struct oc_swim_addr addr = {.len = from->len, .port = from->port};
    char text[OC_SWIM_ADDR_TEXT_MAX];
    enum oc_gossip_refusal why;
    struct oc_span payload;

    memcpy(addr.ip, from->ip, from->len);
    g->stats.bytes_in += bytes.len;
    if (open_packet(g, bytes, &payload, &why) != 0) {
        g->stats.refused[why]++;
        return;
    }
    g->stats.packets_in++;
    g->cfg.packet(g->cfg.user, oc_span(text, oc_swim_addr_format(text, &addr)), payload);
    shrink(&g->plain);
}

static void take_packet(struct conn *c) {
    struct oc_gossip *g = c->g;
    struct oc_span from, packet, payload;
    enum oc_gossip_refusal why;
    int r = oc_dskit_packet_decode(oc_buf_span(&c->in), &from, &packet);

    c->answered = true;
    if (r != 0) {
        refuse(c, r == OC_E_DATA_LOSS ? OC_GOSSIP_R_DIGEST : OC_GOSSIP_R_MALFORMED);
        return;
    }
    if (open_packet(g, packet, &payload, &why) != 0) {
        refuse(c, why);
        return;
    }
    g->stats.packets_in++;
    g->cfg.packet(g->cfg.user, from, payload);
    shrink(&g->plain);
    finish(c, false);
}

/* The message that the scan found whole. The bytes stay until the connection is freed. */
static void take_message(struct conn *c, struct oc_span message) {
    struct oc_gossip *g = c->g;

    c->answered = true;
    oc_tcp_read_stop(c->tcp);
    if (c->role == ASK) {
        g->stats.streams_out++;
        g->cfg.answer(g->cfg.user, &c->ask, message);
        finish(c, false);
        return;
    }
    g->stats.streams_in++;
    struct oc_buf reply;

    oc_buf_init(&reply, c->out.max_bytes);
    g->cfg.stream(g->cfg.user, message, &reply);
    int r = c->over || reply.len == 0
                ? 0
                : oc_envelope_stream_put(c->envelope, oc_buf_span(&reply), false, &c->out);

    oc_buf_done(&reply);
    if (c->over) {
        return;
    }
    if (r != 0 || oc_timer_start(&c->timer, g->cfg.stream_ms, 0) != 0) {
        fail(c);
        return;
    }
    pump(c);
}

static void scan_stream(struct conn *c, size_t head) {
    struct oc_gossip *g = c->g;
    struct oc_span message = OC_SPAN_EMPTY, so_far = oc_span(c->in.data + head, c->in.len - head);

    c->envelope = c->role == IN ? envelope_in(g, so_far) : envelope_out(g);
    uint64_t labels = c->envelope->wrong_label, len = 0;
    bool sealed = g->envelope.cipher != NULL;
    int r = oc_envelope_stream_open(c->envelope, so_far, c->role == IN,
                                    sealed ? g->cfg.sealed_max_bytes : c->in.max_bytes, &g->plain,
                                    &message);

    if (r == OC_E_UNAUTHENTICATED) {
        refuse(c, why_closed(c->envelope, labels));
        return;
    }
    if (r == 0) {
        r = oc_ml_scan(&c->scan, message, &len);
        r = r == OC_AGAIN && sealed ? OC_E_INVALID : r; /* all of it was in the seal */
    }
    switch (r) {
    case OC_OK:
        take_message(c, oc_span(message.p, (size_t)len));
        shrink(&g->plain);
        return;
    case OC_AGAIN:
        return;
    case OC_E_EXHAUSTED:
        refuse(c, OC_GOSSIP_R_SIZE);
        return;
    default:
        refuse(c, OC_GOSSIP_R_MALFORMED);
        return;
    }
}

static struct conn *largest(const struct oc_gossip *g) {
    const struct oc_list *lists[] = {&g->in, &g->asks};
    struct conn *found = NULL;

    for (size_t i = 0; i < OC_ARRAY_LEN(lists); i++) {
        for (struct oc_list *l = lists[i]->next; l != lists[i]; l = l->next) {
            struct conn *c = OC_CONTAINER(l, struct conn, link);

            found = found == NULL || c->in.cap > found->in.cap ? c : found;
        }
    }
    return found;
}

/* False: it was refused. Who holds the most goes first: nobody who fills our memory keeps short
 * messages out. */
static bool keep(struct conn *c, struct oc_span bytes) {
    struct oc_gossip *g = c->g;
    size_t before = c->in.cap;

    g->stats.bytes_in += bytes.len;
    int r = oc_buf_append(&c->in, bytes.p, bytes.len);

    g->receive_bytes += c->in.cap - before;
    if (before <= HEAP_BYTES_MAX && c->in.cap > HEAP_BYTES_MAX) {
        uint8_t *mapped = oc_realloc_mapped(c->in.data, c->in.cap);

        if (mapped != NULL) {
            c->in.data = mapped;
        }
    }
    if (r != 0) {
        refuse(c, OC_GOSSIP_R_SIZE);
    }
    while (g->receive_bytes > g->cfg.receive_max_bytes && !c->over) {
        refuse(largest(g), OC_GOSSIP_R_MEMORY);
    }
    return !c->over;
}

static void read_in(struct conn *c) {
    if (c->g->cfg.udp) {
        scan_stream(c, 0);
        return;
    }
    if (c->kind == 0) {
        c->kind = c->in.data[0];
        c->in.max_bytes = c->kind == OC_DSKIT_PACKET
                              ? 2 + OC_DSKIT_ADDR_MAX + c->g->cfg.packet_max_bytes + OC_MD5_BYTES
                              : c->in.max_bytes;
    }
    if (c->kind == OC_DSKIT_STREAM) {
        scan_stream(c, 1);
    } else if (c->kind != OC_DSKIT_PACKET) {
        refuse(c, OC_GOSSIP_R_KIND);
    } else if (c->in.len > c->in.max_bytes) {
        refuse(c, OC_GOSSIP_R_SIZE);
    }
}

static void on_read(void *user, struct oc_span bytes) {
    struct conn *c = (struct conn *)user;

    if (c->over || c->answered || c->role == PACKET || bytes.len == 0 || !keep(c, bytes)) {
        return;
    }
    if (c->role == ASK) {
        scan_stream(c, 0);
    } else {
        read_in(c);
    }
}

static void on_ended(void *user, int code) {
    struct conn *c = (struct conn *)user;

    if (c->over) {
        return;
    }
    if (c->role == IN && code == 0 && c->kind == OC_DSKIT_PACKET && !c->answered) {
        take_packet(c);
    } else if (c->role == IN && code == 0 && c->answered) {
        return; /* it said all that it had to; our reply is on its way */
    } else if (c->role == IN && !c->answered) {
        refuse(c, c->kind == 0 && oc_tcp_tls_error(c->tcp) != NULL ? OC_GOSSIP_R_TLS
                                                                   : OC_GOSSIP_R_MALFORMED);
    } else {
        fail(c);
    }
}

static const struct oc_tcp_events events = {on_read, drained, on_ended, closed};

/* ---- connections of others ---- */

static struct conn *conn_new(struct oc_gossip *g, enum role role) {
    struct conn *c = (struct conn *)calloc(1, sizeof *c);

    if (c == NULL) {
        return NULL;
    }
    c->g = g;
    c->role = role;
    oc_list_init(&c->link);
    oc_timer_init(&c->timer, g->cfg.loop, out_of_time);
    oc_ml_scan_init(&c->scan, &g->cfg.ask);
    oc_buf_init(&c->in, (size_t)g->cfg.ask.total_max + 1);
    oc_buf_init(&c->out, (size_t)g->cfg.ask.total_max + 1);
    return c;
}

/* At the limit the oldest makes room: a member's packet takes milliseconds, so that whoever holds
 * connections keeps nobody else out. */
static void accepted(void *user, struct oc_tcp *tcp) {
    struct oc_gossip *g = (struct oc_gossip *)user;

    if (!g->closing && g->stats.in_open >= g->cfg.max_in) {
        refuse(OC_CONTAINER(g->in.next, struct conn, link), OC_GOSSIP_R_BUSY);
    }
    struct conn *c = g->closing ? NULL : conn_new(g, IN);

    if (c == NULL || oc_timer_start(&c->timer, g->cfg.stream_ms, 0) != 0 ||
        (g->cfg.tls_server != NULL && oc_tcp_secure(tcp, g->cfg.tls_server, NULL) != 0)) {
        if (c != NULL) {
            conn_free(c);
        }
        oc_tcp_close(tcp, true);
        return;
    }
    c->tcp = tcp;
    g->stats.in_open++;
    oc_list_push_back(&g->in, &c->link);
    oc_tcp_set_user(tcp, &events, c);
    oc_tcp_read_start(tcp);
}

/* ---- connections of ours ---- */

/* False: out of memory. */
static bool secure(const struct conn *c, struct oc_tcp *tcp) {
    const struct oc_gossip_config *cfg = &c->g->cfg;
    char text[OC_SWIM_ADDR_TEXT_MAX], host[OC_SWIM_ADDR_TEXT_MAX];
    uint16_t port;

    if (cfg->tls_client == NULL) {
        return true;
    }
    if (cfg->tls_any_name) {
        return oc_tcp_secure(tcp, cfg->tls_client, NULL) == 0;
    }
    (void)oc_swim_addr_format(text, &c->ask.to);
    return oc_addr_split(text, host, sizeof host, &port, NULL) == 0 &&
           oc_tcp_secure(tcp, cfg->tls_client, cfg->tls_name != NULL ? cfg->tls_name : host) == 0;
}

/* What a conversation begins with. */
static int open_talk(struct conn *c) {
    struct oc_gossip *g = c->g;
    struct oc_buf message;
    uint8_t kind = OC_DSKIT_STREAM;
    int r = g->cfg.udp ? 0 : oc_buf_append(&c->out, &kind, 1);

    oc_buf_init(&message, c->out.max_bytes);
    r = r == 0 ? g->cfg.say(g->cfg.user, &c->ask, &message) : r;
    r = r == 0 ? oc_envelope_stream_put(envelope_out(g), oc_buf_span(&message), true, &c->out) : r;
    oc_buf_done(&message);
    return r;
}

static void connected(void *arg, struct oc_tcp *tcp, const struct oc_error *err) {
    struct conn *c = (struct conn *)arg;
    struct oc_gossip *g = c->g;

    (void)err; /* which peer it was, swim knows */
    c->connect = NULL;
    if (tcp == NULL) {
        fail(c);
        return;
    }
    bool ready = secure(c, tcp);

    c->tcp = tcp;
    oc_tcp_set_user(tcp, &events, c);
    if (!ready ||
        oc_timer_start(&c->timer, c->role == ASK ? g->cfg.stream_ms : g->cfg.packet_ms, 0) != 0 ||
        (c->role == ASK && open_talk(c) != 0)) {
        fail(c);
        return;
    }
    oc_tcp_read_start(tcp); /* an end of the connection shows by reading */
    pump(c);
}

static void begin(struct conn *c) {
    char addr[OC_SWIM_ADDR_TEXT_MAX];

    (void)oc_swim_addr_format(addr, &c->ask.to);
    if (oc_tcp_connect(c->g->cfg.loop, addr, c->g->cfg.connect_ms, connected, c, &c->connect) !=
        0) {
        c->connect = NULL;
        fail(c);
    }
}

static void start_waiting(struct oc_gossip *g) {
    if (g->starting) {
        return; /* one that failed at once came back here */
    }
    g->starting = true;
    while (!g->closing && g->packet_count < g->cfg.max_out && !oc_list_empty(&g->waiting)) {
        struct conn *c = OC_CONTAINER(g->waiting.next, struct conn, link);

        oc_list_remove(&c->link);
        oc_list_push_back(&g->packets, &c->link);
        g->waiting_count--;
        g->packet_count++;
        begin(c);
    }
    g->starting = false;
}

static int frame(struct oc_gossip *g, struct oc_span payload, struct oc_buf *out) {
    uint8_t head[2 + OC_DSKIT_ADDR_MAX];
    uint8_t digest[OC_MD5_BYTES];
    size_t head_len = oc_dskit_packet_head(head, oc_span(g->own, g->own_len));
    int r = oc_buf_reserve(out, head_len + payload.len + sizeof digest);

    if (r == 0) {
        oc_md5(payload, digest);
        (void)oc_buf_append(out, head, head_len); /* all of this fits: it was reserved */
        (void)oc_buf_append(out, payload.p, payload.len);
        (void)oc_buf_append(out, digest, sizeof digest);
    }
    return r;
}

static void send_datagram(struct oc_gossip *g, const struct oc_swim_addr *to,
                          struct oc_span packet) {
    struct oc_host_addr addr = {.len = to->len, .port = to->port};

    memcpy(addr.ip, to->ip, to->len);
    switch (oc_udp_send(g->udp, &addr, packet)) {
    case 0:
        g->stats.packets_out++;
        g->stats.bytes_out += packet.len;
        return;
    case OC_E_RANGE:
        g->stats.dropped++;
        return;
    default:
        g->stats.failed++;
        return;
    }
}

static void send_packet(struct oc_gossip *g, const struct oc_swim_addr *to, struct oc_span packet) {
    size_t bytes = packet.len + 2 + g->own_len + OC_MD5_BYTES;
    struct conn *c = NULL;

    if (g->waiting_count < g->cfg.max_waiting && g->packet_bytes <= g->cfg.max_waiting_bytes &&
        bytes <= g->cfg.max_waiting_bytes - g->packet_bytes) {
        c = conn_new(g, PACKET);
    }
    if (c != NULL && frame(g, packet, &c->out) != 0) {
        conn_free(OC_TAKE(c));
    }
    if (c == NULL) {
        g->stats.dropped++;
        return;
    }
    c->ask.to = *to;
    g->packet_bytes += c->out.len;
    g->waiting_count++;
    oc_list_push_back(&g->waiting, &c->link);
    start_waiting(g);
}

void oc_gossip_send(struct oc_gossip *g, const struct oc_swim_addr *to, struct oc_span payload) {
    g->sealed.len = 0;
    if (g->closing || (to->len != 4 && to->len != OC_ML_ADDR_BYTES) ||
        oc_envelope_packet_put(envelope_out(g), payload, &g->sealed) != 0) {
        g->stats.dropped++;
    } else if (g->udp != NULL) {
        send_datagram(g, to, oc_buf_span(&g->sealed));
    } else {
        send_packet(g, to, oc_buf_span(&g->sealed));
    }
    shrink(&g->sealed);
}

void oc_gossip_ask(struct oc_gossip *g, const struct oc_gossip_ask *ask) {
    struct conn *c = g->closing || g->ask_count >= g->cfg.max_out ? NULL : conn_new(g, ASK);

    if (c == NULL) {
        g->stats.dropped++;
        g->cfg.answer(g->cfg.user, ask, OC_SPAN_EMPTY);
        return;
    }
    c->ask = *ask;
    g->ask_count++;
    oc_list_push_back(&g->asks, &c->link);
    begin(c);
}

size_t oc_gossip_busy(const struct oc_gossip *g) {
    return g->waiting_count + g->packet_count + g->ask_count;
}

void oc_gossip_set_own(struct oc_gossip *g, const struct oc_swim_addr *own) {
    g->own_len = oc_swim_addr_format(g->own, own);
}

void oc_gossip_stats(const struct oc_gossip *g, struct oc_gossip_stats *ret) {
    struct oc_listener_stats l;

    *ret = g->stats;
    ret->out_open = g->packet_count + g->ask_count;
    if (g->listener != NULL) {
        oc_listener_stats(g->listener, &l);
        ret->refused[OC_GOSSIP_R_BUSY] += l.refused;
    }
}

/* ---- life ---- */

/* TCP and, where packets are datagrams, UDP at one port. Any port is to be had: the first that is
 * free for both. */
static int open_sockets(struct oc_gossip *g, struct oc_error *err) {
    struct oc_listener_config listen = {.addr = g->cfg.addr,
                                        .flag = "-cluster-addr",
                                        .max_connections = 2 * g->cfg.max_in, /* some are ending */
                                        .workers = &g->slot,
                                        .worker_count = 1};
    char host[256];
    uint16_t port = 0;
    int r = oc_addr_split(g->cfg.addr, host, sizeof host, &port, err);

    for (int i = 0; r == 0 && i < PORT_TRIES; i++) {
        struct oc_error why = {0};

        r = oc_listener_open(g->cfg.loop, &listen, &g->listener, err);
        if (r != 0 || !g->cfg.udp) {
            return r;
        }
        r = oc_udp_open(g->cfg.loop, g->listener, on_datagram, g, &g->udp, &why);
        if (r == 0) {
            return 0;
        }
        oc_listener_close(OC_TAKE(g->listener));
        (void)oc_error_set(err, r, "cannot listen on '%.200s' (flag -cluster-addr): %s",
                           g->cfg.addr, why.msg);
        r = r == OC_E_UNAVAILABLE && port == 0 && i + 1 < PORT_TRIES ? 0 : r;
    }
    return r;
}

int oc_gossip_open(const struct oc_gossip_config *cfg, struct oc_gossip **ret,
                   struct oc_error *err) {
    struct oc_gossip *g = (struct oc_gossip *)calloc(1, sizeof *g);

    if (g == NULL) {
        return oc_error_set(err, OC_E_EXHAUSTED, "out of memory for the gossip");
    }
    g->cfg = *cfg;
    g->envelope = (struct oc_envelope){.label = cfg->label, .cipher = cfg->cipher};
    g->unlabelled = (struct oc_envelope){.cipher = cfg->cipher};
    oc_buf_init(&g->plain, cfg->sealed_max_bytes + cfg->packet_max_bytes);
    oc_buf_init(&g->sealed, cfg->max_waiting_bytes);
    oc_list_init(&g->in);
    oc_list_init(&g->packets);
    oc_list_init(&g->asks);
    oc_list_init(&g->waiting);
    g->slot = (struct oc_worker_slot){cfg->loop, accepted, g};
    int r = open_sockets(g, err);

    if (r != 0) {
        oc_gossip_free(g);
        return r;
    }
    *ret = g;
    return 0;
}

size_t oc_gossip_overhead(const struct oc_gossip *g) {
    return oc_envelope_overhead(&g->envelope);
}

uint16_t oc_gossip_port(const struct oc_gossip *g) {
    return oc_listener_port(g->listener);
}

void oc_gossip_bound(const struct oc_gossip *g, struct oc_swim_addr *ret) {
    struct oc_host_addr host;

    oc_listener_host(g->listener, &host);
    *ret = (struct oc_swim_addr){.len = host.len, .port = host.port};
    memcpy(ret->ip, host.ip, host.len);
}

static void close_list(struct oc_list *list) {
    oc_list_each_safe (it, next, list) {
        finish(OC_CONTAINER(it, struct conn, link), false);
    }
}

void oc_gossip_close(struct oc_gossip *g) {
    if (g->closing) {
        return;
    }
    g->closing = true;
    oc_listener_close(OC_TAKE(g->listener));
    if (g->udp != NULL) {
        oc_udp_close(OC_TAKE(g->udp));
    }
    oc_list_each_safe (it, next, &g->waiting) {
        struct conn *c = OC_CONTAINER(it, struct conn, link);

        g->packet_bytes -= c->out.len;
        g->waiting_count--;
        conn_free(c);
    }
    close_list(&g->packets);
    close_list(&g->asks);
    close_list(&g->in);
}

void oc_gossip_free(struct oc_gossip *g) {
    if (g == NULL) {
        return;
    }
    oc_buf_done(&g->plain);
    oc_buf_done(&g->sealed);
    free(g);
}
