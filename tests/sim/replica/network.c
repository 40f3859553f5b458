/* Calls between nodes, and the callbacks that a node waits for. A call is delayed, lost or held up
 * by a partition, but never delivered twice. */
#include <stdlib.h>

#include "sim.h"

#define WAITS_MAX   16384u
#define HELD_MAX_NS (15 * OC_NS_PER_S) /* then the connection is given up */

static struct wait {
    uint64_t id; /* 0: free */
    struct sim_node *node, *to;
    bool delivered;
    sim_done_fn *done;
    void (*fn)(void *arg);
    void *arg;
} waits[WAITS_MAX];
/* The slot that was freed last is still in the CPU's cache. */
static uint32_t free_slots[WAITS_MAX], free_count, used;
static uint64_t serial;

struct packet {
    sim_serve_fn *serve; /* NULL: a reply */
    uint64_t call, sent_ns;
    uint32_t life; /* of the receiver */
    int code;
};

static struct wait *find_wait(uint64_t id) {
    return id != 0 && waits[id % WAITS_MAX].id == id ? &waits[id % WAITS_MAX] : NULL;
}

static void end_wait(struct wait *slot, int code, struct oc_span response) {
    if (slot == NULL) {
        return;
    }
    struct wait w = *slot;

    slot->id = 0;
    free_slots[free_count++] = (uint32_t)(slot - waits);
    if (w.fn != NULL) {
        w.fn(w.arg);
    } else {
        w.done(w.arg, code, response);
    }
}

static void on_deadline(struct sim_host *at, const struct sim_event *e) {
    (void)at;
    end_wait(find_wait(e->number), OC_E_DEADLINE, OC_SPAN_EMPTY);
}

static uint64_t add_wait(struct wait w, uint64_t ns) {
    if (free_count == 0 && used == WAITS_MAX) {
        sim_fail(SIM_TRAFFIC, "%u calls and timers are open", WAITS_MAX);
    }
    w.id = ++serial * WAITS_MAX + (free_count > 0 ? free_slots[--free_count] : used++);
    waits[w.id % WAITS_MAX] = w;
    sim_world_push((struct sim_event){
        .at_ns = sim_world.now_ns + ns, .fn = on_deadline, .host = w.node->index, .number = w.id});
    return w.id;
}

void sim_later(struct sim_node *n, uint64_t ns, void (*fn)(void *arg), void *arg) {
    (void)add_wait((struct wait){.node = n, .fn = fn, .arg = arg}, ns); /* nobody cancels it */
}

void sim_soon(struct sim_node *n, void (*fn)(void *arg), void *arg) {
    if (sim_chance(0.7)) {
        fn(arg);
    } else {
        sim_later(n, sim_below(sim_chance(0.02) ? 30 * SIM_MS : SIM_MS), fn, arg);
    }
}

static void on_packet(struct sim_host *at, const struct sim_event *e);

static void send_packet(uint32_t from, uint32_t to, const struct packet *p, struct oc_span body,
                        uint64_t extra_ns) {
    uint8_t *bytes = sim_alloc(sizeof *p + body.len);
    uint64_t limit_ns = sim_chance(sim.late) ? 3 * OC_NS_PER_S : sim_world.max_delay_ns;

    memcpy(bytes, p, sizeof *p);
    if (body.len > 0) {
        memcpy(bytes + sizeof *p, body.p, body.len);
    }
    sim_world_push(
        (struct sim_event){.at_ns = sim_world.now_ns + extra_ns + 20000 + sim_below(limit_ns),
                           .fn = on_packet,
                           .host = to,
                           .from = from,
                           .bytes = bytes,
                           .len = sizeof *p + body.len});
}

static void send_reply(uint32_t from, struct sim_caller caller, int code, struct oc_span body) {
    struct packet p = {.call = caller.call, .sent_ns = sim_world.now_ns, .code = code};

    if (caller.call != 0) {
        uint64_t most_ns = sim.nodes[from].reply_delay_ns;

        send_packet(from, caller.node, &p, body, most_ns > 0 ? sim_below(most_ns) : 0);
    }
}

static void deliver(struct sim_node *n, uint32_t from, const struct packet *p,
                    struct oc_span body) {
    struct sim_caller caller = {p->call, from};
    struct wait *w = find_wait(p->call);
    bool own = from == n->index; /* a node needs no name or token to call itself */

    if (p->serve == NULL) {
        end_wait(w, p->code, body);
    } else if (n->link.name == SIM_NAME_UNKNOWN && !own) {
        if (sim_chance(0.8)) { /* else the lookup times out */
            send_reply(n->index, caller, SIM_REFUSED, OC_SPAN_EMPTY);
        }
    } else if (n->link.name == SIM_NAME_WRONG && !own) {
        send_reply(n->index, caller, SIM_REFUSED, OC_SPAN_LIT("the address leads to another node"));
    } else if (!sim_is_dead(n) && n->state != SIM_CLOSING && p->life == n->host->life) {
        if (sim.nodes[from].link.shows != n->link.accepts && !own) {
            send_reply(n->index, caller, OC_E_UNAUTHENTICATED, OC_SPAN_LIT("wrong token"));
            return;
        }
        if (w != NULL) {
            w->delivered = true;
        }
        p->serve(n, caller, body);
    } else if (!n->silent) {
        send_reply(n->index, caller, SIM_REFUSED, OC_SPAN_EMPTY);
    }
}

static void on_packet(struct sim_host *at, const struct sim_event *e) {
    struct oc_span body = oc_span(e->bytes + sizeof(struct packet), e->len - sizeof(struct packet));
    struct packet p;

    memcpy(&p, e->bytes, sizeof p);
    uint64_t age_ns = sim_world.now_ns - p.sent_ns;

    if (sim.cut[e->from][at->index] || (p.serve != NULL && sim.blocked[e->from][at->index])) {
        if (age_ns < HELD_MAX_NS && sim_chance(0.8)) {
            send_packet(e->from, at->index, &p, body, age_ns + 200 * SIM_MS); /* retransmitted */
        }
    } else if (!sim_chance(sim.loss)) {
        if (age_ns >= OC_NS_PER_S) {
            sim.late_packets++;
        }
        deliver(&sim.nodes[at->index], e->from, &p, body);
    } else if (sim_chance(0.5)) { /* the connection is reset */
        struct sim_caller caller = {p.call, p.serve != NULL ? e->from : at->index};

        send_reply(p.serve != NULL ? at->index : e->from, caller, OC_E_UNAVAILABLE, OC_SPAN_EMPTY);
    }
}

void sim_call(struct sim_node *from, struct sim_node *to, sim_serve_fn *serve,
              struct oc_span request, uint64_t timeout_ms, sim_done_fn *done, void *arg) {
    struct packet p = {.serve = serve, .sent_ns = sim_world.now_ns, .life = to->host->life};

    if (done != NULL) {
        p.call = add_wait((struct wait){.node = from, .to = to, .done = done, .arg = arg},
                          sim_host_wait_ns(from->host, timeout_ms));
    }
    if (!sim_is_dead(from)) {
        sim.messages++;
        send_packet(from->index, to->index, &p, request, 0);
    }
}

void sim_reply(struct sim_node *n, struct sim_caller caller, int code, struct oc_span response) {
    struct wait *w = find_wait(caller.call);

    if (!sim_is_dead(n) && w != NULL) {
        w->delivered = false; /* the kernel sends it even if the process ends now */
        send_reply(n->index, caller, code, response);
    }
}

void sim_end_calls(struct sim_node *n) {
    for (bool more = true; more;) {
        more = false;
        for (struct wait *w = waits; w < waits + used; w++) {
            if (w->id != 0 && w->node == n) {
                more = true;
                end_wait(w, OC_E_UNAVAILABLE, OC_SPAN_EMPTY);
            } else if (w->id != 0 && w->to == n && w->delivered && !n->silent) {
                w->delivered = false;
                send_reply(n->index, (struct sim_caller){w->id, w->node->index}, OC_E_UNAVAILABLE,
                           OC_SPAN_EMPTY);
            }
        }
    }
}
