/* The sockets of the transfer lanes, each a pair of flows (link.c). */
#include <stdlib.h>

#include "sim.h"

struct oc_tcp {
    struct sim_flow flow; /* of what it sends */
    struct oc_tcp *other, *next;
    void (*connected)(void *arg, struct oc_tcp *tcp, const struct oc_error *err);
    const struct oc_tcp_events *events;
    void *user;
    size_t unread; /* of what it has sent */
    bool wants_write, ended;
};

static bool is_gone(const struct oc_tcp *tcp) {
    return tcp->flow.closed || tcp->flow.life != tcp->flow.from->life;
}

static struct sim_event event_for(struct oc_tcp *tcp,
                                  void (*fn)(struct sim_host *at, const struct sim_event *e)) {
    return (struct sim_event){
        .fn = fn, .host = tcp->flow.from->index, .life = tcp->flow.life, .arg = tcp};
}

static void on_reset(struct sim_host *at, const struct sim_event *e) {
    struct oc_tcp *tcp = e->arg;

    (void)at;
    if (!tcp->flow.closed && !tcp->ended && tcp->events != NULL) {
        tcp->ended = true;
        tcp->events->ended(tcp->user, OC_E_UNAVAILABLE);
    }
}

static void on_drained(struct sim_host *at, const struct sim_event *e) {
    const struct oc_tcp *tcp = e->arg;

    (void)at;
    if (!tcp->flow.closed) {
        tcp->events->drained(tcp->user);
    }
}

static void on_bytes(struct sim_host *at, const struct sim_event *e) {
    struct oc_tcp *sender = e->arg, *tcp = sender->other;

    (void)at;
    if (is_gone(tcp)) {
        sim_send(event_for(sender, on_reset));
        return;
    }
    sender->unread -= e->len;
    sim.links[sender->flow.from->index].read_ns = sim_world.now_ns;
    if (sender->wants_write && sender->unread <= sim.socket_bytes * 2 / 3) {
        struct sim_event drained = event_for(sender, on_drained);

        sender->wants_write = false;
        drained.at_ns = sim_world.now_ns + sim_delay_ns();
        sim_world_push(drained);
    }
    e->bytes[sim_below(e->len)] ^= sim_chance(sim.corrupt) ? 0x10 : 0;
    if (!tcp->ended) {
        tcp->events->read(tcp->user, oc_span(e->bytes, e->len));
    }
}

static void send_segment(struct oc_tcp *tcp, const uint8_t *bytes, size_t len) {
    uint8_t *copy = malloc(len);

    OC_CHECK(copy != NULL);
    tcp->unread += len;
    sim_flow_send(&tcp->flow,
                  (struct sim_event){
                      .fn = on_bytes, .arg = tcp, .bytes = memcpy(copy, bytes, len), .len = len});
}

int64_t oc_tcp_try_writev(struct oc_tcp *tcp, const struct iovec *iov, int iov_count) {
    size_t before = tcp->unread;

    OC_CHECK(!tcp->flow.closed);
    for (const struct iovec *v = iov; v < iov + iov_count && tcp->unread < sim.socket_bytes; v++) {
        sim_check_pinned_run(sim.managers[tcp->flow.from->index], v->iov_base, v->iov_len);
        for (size_t at = 0, n; at < v->iov_len && tcp->unread < sim.socket_bytes; at += n) {
            n = v->iov_len - at < sim.segment_bytes ? v->iov_len - at : sim.segment_bytes;
            send_segment(tcp, (const uint8_t *)v->iov_base + at, n);
        }
    }
    return (int64_t)(tcp->unread - before);
}

/* The bytes are copied at once, so only the tests with real sockets cover lent pages. */
int64_t oc_tcp_try_sendfile(struct oc_tcp *tcp, int fd, uint64_t offset, size_t len) {
    const struct iovec iov = {sim.managers[tcp->flow.from->index]->kv.pool.base + offset, len};

    (void)fd;
    return oc_tcp_try_writev(tcp, &iov, 1);
}

unsigned oc_tcp_short_ack_ms(void) {
    return 0;
}

void oc_tcp_shorten_timers(struct oc_tcp *tcp, unsigned own_ack_ms, unsigned peer_ack_ms) {
    (void)tcp, (void)own_ack_ms, (void)peer_ack_ms;
}

void oc_tcp_set_user(struct oc_tcp *tcp, const struct oc_tcp_events *events, void *user) {
    tcp->events = events;
    tcp->user = user;
}

void oc_tcp_read_start(struct oc_tcp *tcp) {
    (void)tcp;
}

uint64_t oc_tcp_untaken(struct oc_tcp *tcp) {
    return tcp->unread;
}

void oc_tcp_want_write(struct oc_tcp *tcp) {
    tcp->wants_write = true;
}

static void on_closed(struct sim_host *at, const struct sim_event *e) {
    const struct oc_tcp *tcp = e->arg;

    (void)at;
    tcp->events->closed(tcp->user);
}

void oc_tcp_close(struct oc_tcp *tcp, bool reset) {
    (void)reset;
    if (!tcp->flow.closed) {
        tcp->flow.closed = true;
        sim_after(0, on_closed, tcp, 0);
        sim_send(event_for(tcp->other, on_reset));
    }
}

void sim_tcp_reset_all(const struct sim_manager *m) {
    for (struct oc_tcp *tcp = m->sockets; tcp != NULL; tcp = tcp->next) {
        if (!tcp->flow.closed) {
            sim_send(event_for(tcp->other, on_reset));
        }
    }
}

static void adopt(struct sim_manager *m, struct oc_tcp *tcp, struct oc_tcp *other) {
    tcp->other = other;
    tcp->next = m->sockets;
    m->sockets = tcp;
}

static void on_accepted(struct sim_host *at, const struct sim_event *e) {
    struct oc_tcp *tcp = e->arg;
    const struct oc_worker_slot *acceptor = &sim.managers[at->index]->acceptor;

    if (acceptor->accepted != NULL) {
        acceptor->accepted(acceptor->user, tcp);
    } else {
        tcp->flow.closed = true;
    }
}

/* The event's number is 1 for the timeout. The kernel of a paused process accepts too. */
static void on_connected(struct sim_host *at, const struct sim_event *e) {
    struct oc_tcp *tcp = e->arg;
    struct sim_manager *server = sim.managers[tcp->flow.to->index];
    const struct oc_error err = {.code = e->number == 1 ? OC_E_DEADLINE : OC_E_UNAVAILABLE};

    if (tcp->connected == NULL) {
        return;
    }
    if (e->number == 1 || server == NULL || server->acceptor.accepted == NULL) {
        tcp->flow.closed = true;
        OC_TAKE(tcp->connected)(tcp->user, NULL, &err);
        return;
    }
    struct oc_tcp *other = sim_alloc(sizeof *other);
    sim_flow_accept(&other->flow, server->host, at);
    adopt(server, other, tcp);
    adopt(sim.managers[at->index], tcp, other);
    sim_flow_send(&tcp->flow, event_for(other, on_accepted));
    OC_TAKE(tcp->connected)(tcp->user, tcp, NULL);
}

int oc_tcp_connect(struct oc_loop *loop, const char *addr, uint64_t timeout_ms,
                   void (*fn)(void *arg, struct oc_tcp *tcp_or_null, const struct oc_error *err),
                   void *arg, struct oc_connect **ret) {
    struct oc_tcp *tcp = sim_alloc(sizeof *tcp);

    (void)loop;
    *tcp = (struct oc_tcp){.connected = fn, .user = arg};
    sim_flow_connect(&tcp->flow, sim_host_of(addr),
                     (struct sim_event){.fn = on_connected, .arg = tcp});
    sim_after(timeout_ms, on_connected, tcp, 1);
    *ret = (void *)tcp;
    return 0;
}

void oc_tcp_connect_cancel(struct oc_connect *c) {
    struct oc_tcp *tcp = (void *)c;

    tcp->connected = NULL;
    tcp->flow.closed = true;
}

int oc_listener_open(struct oc_loop *loop, const struct oc_listener_config *cfg,
                     struct oc_listener **ret, struct oc_error *err) {
    struct sim_manager *m = sim.managers[sim_world.current->index];

    (void)loop, (void)err;
    m->acceptor = cfg->workers[0];
    *ret = (void *)&m->acceptor;
    return 0;
}

uint16_t oc_listener_port(const struct oc_listener *l) {
    return l != NULL;
}

void oc_listener_close(struct oc_listener *l) {
    ((struct oc_worker_slot *)(void *)l)->accepted = NULL;
}
