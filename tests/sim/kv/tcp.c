/* TCP for the transfer lanes. Bytes arrive in order and in small pieces, and a sender can have only
 * a few under way, so that every read lasts long enough for faults to meet it. */
#include <stdlib.h>

#include "sim.h"

#define BUFFER_BYTES  900u
#define RETRANSMIT_MS 200u

struct oc_tcp {
    struct oc_tcp *other; /* NULL until it is accepted */
    struct sim_host *host, *to;
    uint32_t life;
    void (*connected)(void *arg, struct oc_tcp *tcp, const struct oc_error *err);
    const struct oc_tcp_events *events;
    void *user;
    uint8_t sent[BUFFER_BYTES]; /* not yet read by the other end */
    size_t sent_len;
    bool wants_write, ended, closed;
};

static bool is_gone(const struct oc_tcp *tcp) {
    return tcp->closed || tcp->life != tcp->host->life;
}

static void schedule(struct oc_tcp *tcp, uint64_t wait_ns,
                     void (*fn)(struct sim_host *at, const struct sim_event *e)) {
    sim_world_push((struct sim_event){.at_ns = sim_world.now_ns + wait_ns,
                                      .fn = fn,
                                      .host = tcp->host->index,
                                      .life = tcp->life,
                                      .arg = tcp});
}

static bool gets_through(const struct oc_tcp *tcp) {
    return sim_connected(tcp->host, tcp->to) && sim_connected(tcp->to, tcp->host) &&
           !sim_chance(sim_world.loss);
}

static void on_drained(struct sim_host *at, const struct sim_event *e) {
    struct oc_tcp *tcp = e->arg;

    (void)at;
    if (!tcp->closed && tcp->wants_write) {
        tcp->wants_write = false;
        tcp->events->drained(tcp->user);
    }
}

static void on_readable(struct sim_host *at, const struct sim_event *e) {
    struct oc_tcp *tcp = e->arg, *other = tcp->other;

    (void)at;
    if (tcp->closed || tcp->ended) {
        return;
    }
    if (tcp->events == NULL || !gets_through(tcp)) {
        schedule(tcp, RETRANSMIT_MS * OC_NS_PER_MS, on_readable);
    } else if (is_gone(other)) {
        tcp->ended = true;
        tcp->events->ended(tcp->user, OC_E_UNAVAILABLE);
    } else if (other->sent_len > 0) {
        uint8_t bytes[BUFFER_BYTES];
        size_t n = sim_chance(0.5) ? other->sent_len : 1 + sim_below(other->sent_len);

        memcpy(bytes, other->sent, n);
        memmove(other->sent, other->sent + n, other->sent_len -= n);
        bytes[sim_below(n)] ^= sim_chance(sim.corrupt) ? 0x10 : 0;
        schedule(other->sent_len > 0 ? tcp : other, sim_delay_ns(),
                 other->sent_len > 0 ? on_readable : on_drained);
        tcp->events->read(tcp->user, oc_span(bytes, n));
    }
}

int64_t oc_tcp_try_writev(struct oc_tcp *tcp, const struct iovec *iov, int iov_count) {
    size_t before = tcp->sent_len;

    OC_CHECK(!tcp->closed);
    for (int i = 0; i < iov_count; i++) {
        size_t room = BUFFER_BYTES - tcp->sent_len;
        size_t n = iov[i].iov_len < room ? iov[i].iov_len : room;

        sim_check_pinned(sim.managers[tcp->host->index], iov[i].iov_base, iov[i].iov_len);
        memcpy(tcp->sent + tcp->sent_len, iov[i].iov_base, n);
        tcp->sent_len += n;
    }
    if (before == 0) {
        schedule(tcp->other, sim_delay_ns(), on_readable);
        /* If the other process is gone, its kernel answers with a reset. */
        schedule(tcp, 2 * sim_world.max_delay_ns, on_readable);
    }
    return (int64_t)(tcp->sent_len - before);
}

void oc_tcp_set_user(struct oc_tcp *tcp, const struct oc_tcp_events *events, void *user) {
    tcp->events = events;
    tcp->user = user;
}

void oc_tcp_read_start(struct oc_tcp *tcp) {
    (void)tcp;
}

bool oc_tcp_limit_if_near(struct oc_tcp *tcp, unsigned rtt_us, int bytes) {
    (void)tcp, (void)rtt_us, (void)bytes;
    return false;
}

uint64_t oc_tcp_untaken(struct oc_tcp *tcp) {
    return tcp->sent_len;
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
    if (!tcp->closed) {
        tcp->closed = true;
        schedule(tcp, 0, on_closed);
        schedule(tcp->other, sim_delay_ns(), on_readable);
    }
}

/* The event's number is 1 for the timeout. */
static void on_connected(struct sim_host *at, const struct sim_event *e) {
    struct oc_tcp *tcp = e->arg;
    const struct oc_error err = {.code = e->number == 1 ? OC_E_DEADLINE : OC_E_UNAVAILABLE};

    (void)at;
    if (tcp->connected != NULL) {
        tcp->closed = tcp->other == NULL || e->number == 1;
        OC_TAKE(tcp->connected)(tcp->user, tcp->closed ? NULL : tcp, tcp->closed ? &err : NULL);
    }
}

static void on_syn(struct sim_host *at, const struct sim_event *e) {
    struct oc_tcp *tcp = e->arg;
    const struct sim_manager *m = sim.managers[at->index];

    if (m != NULL && m->acceptor.accepted != NULL) {
        tcp->other = sim_alloc(sizeof *tcp);
        *tcp->other = (struct oc_tcp){.other = tcp, .host = at, .to = tcp->host, .life = at->life};
        m->acceptor.accepted(m->acceptor.user, tcp->other);
    }
    sim_send((struct sim_event){
        .fn = on_connected, .host = tcp->host->index, .life = tcp->life, .arg = tcp});
}

int oc_tcp_connect(struct oc_loop *loop, const char *addr, uint64_t timeout_ms,
                   void (*fn)(void *arg, struct oc_tcp *tcp_or_null, const struct oc_error *err),
                   void *arg, struct oc_connect **ret) {
    struct sim_host *self = sim_world.current;
    struct oc_tcp *tcp = sim_alloc(sizeof *tcp);

    (void)loop;
    *tcp = (struct oc_tcp){
        .host = self, .to = sim_host_of(addr), .life = self->life, .connected = fn, .user = arg};
    sim_send((struct sim_event){.fn = on_syn, .host = tcp->to->index, .arg = tcp});
    sim_after(timeout_ms, on_connected, tcp, 1);
    *ret = (void *)tcp;
    return 0;
}

void oc_tcp_connect_cancel(struct oc_connect *c) {
    struct oc_tcp *tcp = (void *)c;

    tcp->connected = NULL;
    tcp->closed = true;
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
