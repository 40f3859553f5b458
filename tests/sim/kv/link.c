/* Links, and what TCP makes of them. Each host's link has a rate and a queue in each direction, and
 * a packet that does not fit is dropped. A flow delivers in order, halves its window after a loss,
 * and repeats a lost segment after a round trip if a later one has arrived, or else after a timeout
 * that doubles. Kernels do this work, so it runs on a host of its own that is never paused. */
#include <stdlib.h>

#include "sim.h"

#define HEADER_BYTES  66u
#define SYN_NS        OC_NS_PER_S /* Linux's first timeout */
#define DOUBLINGS_MAX 4u
#define FIRST_WINDOW  10u

struct sim_segment {
    struct sim_segment *next;
    struct sim_flow *flow;
    struct sim_event event;
    uint64_t number;                              /* of its last transmission */
    enum { DUE, FLYING, DROPPED, ARRIVED } state; /* the sender does not know of a drop yet */
    bool syn;
};

typedef void event_fn(struct sim_host *at, const struct sim_event *e);

static uint64_t larger(uint64_t a, uint64_t b) {
    return a > b ? a : b;
}

static void in_kernel(uint64_t wait_ns, event_fn *fn, void *arg, uint64_t number) {
    sim_world_push((struct sim_event){.at_ns = sim_world.now_ns + wait_ns,
                                      .fn = fn,
                                      .host = sim.count + 1,
                                      .number = number,
                                      .arg = arg});
}

static uint64_t backlog_ns(uint64_t free_ns) {
    return larger(free_ns, sim_world.now_ns) - sim_world.now_ns;
}

/* How long from now the packet would leave the queue. */
static uint64_t passage_ns(uint64_t free_ns, uint64_t rate, size_t bytes) {
    return backlog_ns(free_ns) + (rate > 0 ? (bytes + HEADER_BYTES) * OC_NS_PER_S / rate : 0);
}

/* One segment can always wait while another is on the wire, or no flow could fill the link. */
static uint64_t limit_ns(const struct sim_link *link) {
    return larger(sim.queue_ns, 2 * passage_ns(0, link->bytes_per_s, sim.segment_bytes));
}

/* A queue that counts packets has no more room for a small one than for a segment. */
static bool is_full(const struct sim_link *link, uint64_t free_ns, size_t bytes) {
    if (backlog_ns(free_ns) == 0) {
        return false; /* A message is one packet here, and may be larger than the whole queue. */
    }
    return passage_ns(free_ns, link->bytes_per_s, sim.counts_packets ? sim.segment_bytes : bytes) >
           limit_ns(link);
}

/* How long a packet takes, or 0 if it is lost. */
static uint64_t carry(const struct sim_host *from, const struct sim_host *to, size_t bytes) {
    struct sim_link *out = &sim.links[from->index], *in = &sim.links[to->index];
    uint64_t out_ns = passage_ns(out->sent_ns, out->bytes_per_s, bytes);
    uint64_t in_ns = passage_ns(in->received_ns, in->bytes_per_s, bytes);

    if (!sim_connected(from, to) || !sim_connected(to, from) || sim_chance(sim_world.loss) ||
        is_full(out, out->sent_ns, bytes) || is_full(in, in->received_ns, bytes)) {
        return 0;
    }
    out->sent_ns = sim_world.now_ns + out_ns;
    in->received_ns = sim_world.now_ns + in_ns;
    return larger(out_ns, in_ns) + sim_delay_ns();
}

static uint64_t round_trip_ns(const struct sim_flow *f) {
    return 2 * sim_world.max_delay_ns + larger(backlog_ns(sim.links[f->from->index].sent_ns),
                                               backlog_ns(sim.links[f->to->index].received_ns));
}

static bool has_ended(const struct sim_flow *f) {
    return f->closed || f->life != f->from->life;
}

static event_fn on_arrived, on_timeout;

/* A real timer also runs while nothing is lost, but then it does not expire. */
static void restart_timer(struct sim_flow *f) {
    f->timer++;
    if (f->dropped > 0) {
        uint64_t ns = f->first->syn ? SYN_NS : round_trip_ns(f) + SIM_RETRANSMIT_NS;

        in_kernel(ns << f->timeouts, on_timeout, f, f->timer);
    }
}

static void transmit(struct sim_segment *s) {
    struct sim_flow *f = s->flow;
    uint64_t ns = carry(f->from, f->to, s->event.len);

    if (ns > 0 && s->syn) {
        uint64_t back_ns = carry(f->to, f->from, 0);

        ns = back_ns > 0 ? ns + back_ns : 0;
    }
    s->number = ++f->transmissions;
    s->state = ns > 0 ? FLYING : DROPPED;
    f->in_flight++;
    if (ns > 0) {
        in_kernel(ns, on_arrived, s, 0);
    } else if (++f->dropped == 1) {
        restart_timer(f);
    }
}

static void pump(struct sim_flow *f) {
    for (; f->due != NULL && f->in_flight < f->window && !has_ended(f); f->due = f->due->next) {
        if (f->due->state == DUE) {
            transmit(f->due);
        }
    }
}

/* The sender learns of the drops before this transmission. */
static void note_drops(struct sim_flow *f, uint64_t number) {
    uint64_t left = f->dropped;

    for (struct sim_segment *s = f->first; left > 0; s = s->next) {
        left -= s->state == DROPPED;
        if (s->state == DROPPED && s->number < number) {
            s->state = DUE;
            f->due = f->first;
            f->dropped--;
            f->in_flight--;
            if (s->number > f->halved_at) {
                f->window = f->threshold = larger(f->window / 2, 2);
                f->halved_at = f->transmissions;
            }
        }
    }
}

static void on_acknowledged(struct sim_host *at, const struct sim_event *e) {
    struct sim_flow *f = e->arg;

    (void)at;
    if (f->due != NULL && (f->window < f->threshold || ++f->acknowledged >= f->window)) {
        f->window++;
        f->acknowledged = 0;
    }
    f->in_flight--;
    f->timeouts = 0;
    note_drops(f, e->number);
    restart_timer(f);
    pump(f);
}

static void on_arrived(struct sim_host *at, const struct sim_event *e) {
    struct sim_segment *s = e->arg;
    struct sim_flow *f = s->flow;

    (void)at;
    s->state = ARRIVED;
    f->window = s->syn && f->timeouts == 0 ? FIRST_WINDOW : f->window;
    in_kernel(s->syn ? 0 : 1 + sim_below(sim_world.max_delay_ns), on_acknowledged, f, s->number);
    while (f->first != NULL && f->first->state == ARRIVED) {
        s = f->first;
        f->first = s->next;
        f->due = f->due == s ? s->next : f->due;
        s->event.at_ns = sim_world.now_ns;
        if (s->event.fn != NULL) {
            sim_world_push(s->event);
        }
        free(s);
    }
}

static void on_timeout(struct sim_host *at, const struct sim_event *e) {
    struct sim_flow *f = e->arg;

    (void)at;
    if (e->number == f->timer) {
        note_drops(f, UINT64_MAX);
        f->window = f->in_flight + 1;
        f->timeouts += f->timeouts < DOUBLINGS_MAX;
        pump(f);
    }
}

static void append(struct sim_flow *f, struct sim_event e, bool syn) {
    struct sim_segment *s = sim_alloc(sizeof *s);

    *s = (struct sim_segment){.flow = f, .event = e, .syn = syn};
    *(f->first != NULL ? &f->last->next : &f->first) = s;
    f->last = s;
    f->due = f->due != NULL ? f->due : s;
    pump(f);
}

void sim_flow_accept(struct sim_flow *f, struct sim_host *from, struct sim_host *to) {
    *f = (struct sim_flow){.from = from,
                           .to = to,
                           .life = from->life,
                           .window = FIRST_WINDOW,
                           .threshold = UINT64_MAX};
}

void sim_flow_connect(struct sim_flow *f, struct sim_host *to, struct sim_event connected) {
    sim_flow_accept(f, sim_world.current, to);
    f->window = 1;
    connected.host = f->from->index;
    connected.life = f->life;
    append(f, connected, true);
}

void sim_flow_send(struct sim_flow *f, struct sim_event e) {
    e.host = f->to->index;
    append(f, e, false);
}
