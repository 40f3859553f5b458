/* The gossip's transport in the simulated world: what object/membership/gossip.h declares, on hosts
 * that delay, lose, repeat and are cut off from each other. Over connections nothing arrives twice,
 * and a lost packet costs time until it costs the connection; it needs both directions. */
#include <stdlib.h>
#include <string.h>

#include "base/check.h"
#include "object/membership/gossip.h"
#include "sim_world.h"

#define SYN_NS  OC_NS_PER_S          /* until a connection is asked for again */
#define DATA_NS (200 * OC_NS_PER_MS) /* until data is sent again; doubles, as the above */

struct talk {
    struct oc_list link;
    uint64_t number;
    struct oc_gossip_ask ask;
};

struct oc_gossip {
    struct oc_gossip_config cfg;
    struct sim_host *host;
    struct oc_list talks;
    uint64_t numbers;
    uint64_t busy_until_ns; /* packets are under way until then */
    char own[OC_SWIM_ADDR_TEXT_MAX];
    size_t own_len;
    struct oc_gossip_stats stats;
};

void oc_gossip_config_default(struct oc_gossip_config *ret) {
    *ret = (struct oc_gossip_config){
        .connect_ms = 2000,
        .packet_ms = 5000,
        .stream_ms = 10000,
        .ask = {.nodes_max = 65536, .user_max = 20u << 20, .total_max = 64u << 20},
    };
}

bool sim_wire_passes(const struct sim_host *a, const struct sim_host *b) {
    return a->group == b->group || (sim_world.one_way && a->group > b->group);
}

uint64_t sim_wire_delay_ns(void) {
    return OC_NS_PER_MS / 10 + oc_rng_below(&sim_world.rng, sim_world.max_delay_ns);
}

/* So long until it is over there, sent again as often as it takes; UINT64_MAX: beyond the limit. */
static uint64_t send_until_ns(unsigned ways, uint64_t wait_ns, uint64_t limit_ms) {
    uint64_t took = 0;

    for (unsigned i = 0; i < ways; i++) {
        while (oc_rng_unit(&sim_world.rng) < sim_world.loss) {
            took += wait_ns;
            wait_ns *= 2;
        }
        took += sim_wire_delay_ns();
    }
    return took <= limit_ms * OC_NS_PER_MS ? took : UINT64_MAX;
}

static struct sim_host *host_of(const struct oc_swim_addr *a) {
    return a->port == SIM_PORT ? sim_host_at(a->ip, a->len) : NULL;
}

static uint8_t *copy(struct oc_span s) {
    uint8_t *p = (uint8_t *)malloc(s.len + 1);

    OC_CHECK(p != NULL);
    if (s.len > 0) {
        memcpy(p, s.p, s.len);
    }
    return p;
}

/* ---- life ---- */

int oc_gossip_open(const struct oc_gossip_config *cfg, struct oc_gossip **ret,
                   struct oc_error *err) {
    struct oc_gossip *g = (struct oc_gossip *)calloc(1, sizeof *g);

    (void)err; /* cannot fail */
    OC_CHECK(g != NULL);
    g->cfg = *cfg;
    g->host = sim_world.current;
    g->host->gossip = g;
    oc_list_init(&g->talks);
    *ret = g;
    return 0;
}

void oc_gossip_bound(const struct oc_gossip *g, struct oc_swim_addr *ret) {
    (void)g; /* all listen at every address */
    *ret = (struct oc_swim_addr){.len = 4, .port = SIM_PORT};
}

size_t oc_gossip_overhead(const struct oc_gossip *g) {
    (void)g; /* neither label nor seal */
    return 0;
}

void oc_gossip_set_own(struct oc_gossip *g, const struct oc_swim_addr *own) {
    g->own_len = oc_swim_addr_format(g->own, own);
}

size_t oc_gossip_busy(const struct oc_gossip *g) {
    return !oc_list_empty(&g->talks) || g->busy_until_ns > sim_world.now_ns ? 1 : 0;
}

void oc_gossip_stats(const struct oc_gossip *g, struct oc_gossip_stats *ret) {
    *ret = g->stats;
}

void oc_gossip_close(struct oc_gossip *g) {
    g->host->gossip = NULL;
}

void oc_gossip_free(struct oc_gossip *g) {
    if (g != NULL) {
        oc_list_each_safe (it, tmp, &g->talks) {
            free(OC_CONTAINER(it, struct talk, link));
        }
        free(g);
    }
}

/* ---- packets ---- */

/* Its sender may be gone by now. */
static void packet(struct sim_host *at, const struct sim_event *e) {
    const struct sim_host *from = &sim_world.hosts[e->from];
    struct oc_gossip *g = at->gossip;
    char text[OC_SWIM_ADDR_TEXT_MAX];
    struct oc_swim_addr addr = {.len = 4, .port = SIM_PORT};

    if (g == NULL || !sim_wire_passes(from, at) ||
        (!sim_world.datagrams && !sim_wire_passes(at, from))) {
        return;
    }
    memcpy(addr.ip, from->ip, 4);
    at->in.packets++;
    at->in.bytes += e->len;
    g->stats.packets_in++;
    g->cfg.packet(g->cfg.user, oc_span(text, oc_swim_addr_format(text, &addr)),
                  oc_span(e->bytes, e->len));
}

static void send_one(struct oc_gossip *g, const struct sim_host *to, struct oc_span payload,
                     uint64_t took_ns) {
    sim_world_push((struct sim_event){.at_ns = sim_world.now_ns + took_ns,
                                      .fn = packet,
                                      .host = to->index,
                                      .from = g->host->index,
                                      .bytes = copy(payload),
                                      .len = payload.len});
    if (g->busy_until_ns < sim_world.now_ns + took_ns) {
        g->busy_until_ns = sim_world.now_ns + took_ns;
    }
}

void oc_gossip_send(struct oc_gossip *g, const struct oc_swim_addr *to, struct oc_span payload) {
    struct sim_host *h = host_of(to);

    OC_CHECK(payload.len > 0);
    g->host->out.packets++;
    g->host->out.bytes += payload.len;
    if (sim_world.packet_max < payload.len) {
        sim_world.packet_max = (uint32_t)payload.len;
    }
    if (h == NULL) {
        return;
    }
    if (!sim_world.datagrams) {
        uint64_t connect = send_until_ns(2, SYN_NS, g->cfg.connect_ms);
        uint64_t data = send_until_ns(1, DATA_NS, g->cfg.packet_ms);

        if (connect != UINT64_MAX && data != UINT64_MAX) {
            send_one(g, h, payload, connect + data);
        }
    } else if (oc_rng_unit(&sim_world.rng) >= sim_world.loss) {
        for (int n = oc_rng_unit(&sim_world.rng) < sim_world.dup ? 2 : 1; n > 0; n--) {
            send_one(g, h, payload, sim_wire_delay_ns());
        }
    }
}

/* ---- conversations ---- */

static struct talk *talk_of(struct oc_gossip *g, uint64_t number) {
    oc_list_each (it, &g->talks) {
        struct talk *t = OC_CONTAINER(it, struct talk, link);

        if (t->number == number) {
            return t;
        }
    }
    return NULL; /* it has ended */
}

static void end(struct oc_gossip *g, uint64_t number, struct oc_span answer) {
    struct talk *t = g == NULL ? NULL : talk_of(g, number);

    if (t == NULL) {
        return;
    }
    struct oc_gossip_ask ask = t->ask;

    oc_list_remove(&t->link);
    free(t);
    g->cfg.answer(g->cfg.user, &ask, answer);
}

static void given_up(struct sim_host *at, const struct sim_event *e) {
    end(at->gossip, e->number, OC_SPAN_EMPTY);
}

static void answered(struct sim_host *at, const struct sim_event *e) {
    if (at->gossip != NULL && talk_of(at->gossip, e->number) != NULL) {
        at->in.stream_bytes += e->len;
    }
    end(at->gossip, e->number, oc_span(e->bytes, e->len));
}

/* To the other side of a conversation. */
static void say(const struct sim_host *from, const struct sim_host *to, uint32_t to_life,
                void (*fn)(struct sim_host *at, const struct sim_event *e), uint64_t number,
                struct oc_span bytes) {
    uint64_t took = send_until_ns(1, DATA_NS, 10000);

    if (took != UINT64_MAX && sim_wire_passes(from, to) && sim_wire_passes(to, from)) {
        sim_world_push((struct sim_event){.at_ns = sim_world.now_ns + took,
                                          .fn = fn,
                                          .host = to->index,
                                          .life = to_life,
                                          .from = from->index,
                                          .number = number,
                                          .bytes = copy(bytes),
                                          .len = bytes.len});
    }
}

/* What a node says must be within what nodes read. */
static void check_message(const struct oc_gossip *g, const struct oc_buf *b) {
    struct oc_ml_scan scan;
    uint64_t len;

    oc_ml_scan_init(&scan, &g->cfg.ask);
    OC_CHECK(oc_ml_scan(&scan, oc_buf_span(b), &len) == 0 && len == b->len);
}

static void asked(struct sim_host *at, const struct sim_event *e) {
    struct oc_gossip *g = at->gossip;
    const struct sim_host *from = &sim_world.hosts[e->from];
    struct oc_buf reply;

    if (g == NULL) {
        return;
    }
    oc_buf_init(&reply, (size_t)64 << 20);
    at->in.streams++;
    at->in.stream_bytes += e->len;
    g->cfg.stream(g->cfg.user, oc_span(e->bytes, e->len), &reply);
    if (reply.len > 0) {
        check_message(g, &reply);
        say(at, from, from->life, answered, e->number, oc_buf_span(&reply));
    }
    oc_buf_done(&reply);
}

static void give_up_after(const struct sim_host *h, uint64_t number, uint64_t ms) {
    sim_world_push((struct sim_event){.at_ns = sim_world.now_ns + ms * OC_NS_PER_MS,
                                      .fn = given_up,
                                      .host = h->index,
                                      .life = h->life,
                                      .number = number});
}

/* A stopped process is connected to by its kernel. */
static void connected(struct sim_host *at, const struct sim_event *e) {
    struct oc_gossip *g = at->gossip;
    struct talk *t = g == NULL ? NULL : talk_of(g, e->number);
    struct sim_host *to = t == NULL ? NULL : host_of(&t->ask.to);
    struct oc_buf out;

    if (t == NULL) {
        return;
    }
    if (to == NULL || !sim_wire_passes(at, to) || !sim_wire_passes(to, at)) {
        give_up_after(at, e->number, g->cfg.connect_ms);
        return;
    }
    oc_buf_init(&out, (size_t)64 << 20);
    if (to->gossip == NULL || g->cfg.say(g->cfg.user, &t->ask, &out) != 0) {
        end(g, e->number, OC_SPAN_EMPTY);
    } else {
        check_message(g, &out);
        at->out.streams++;
        at->out.stream_bytes += out.len;
        say(at, to, to->life, asked, e->number, oc_buf_span(&out));
    }
    oc_buf_done(&out);
}

void oc_gossip_ask(struct oc_gossip *g, const struct oc_gossip_ask *ask) {
    uint64_t connect = send_until_ns(2, SYN_NS, g->cfg.connect_ms);
    struct talk *t = (struct talk *)calloc(1, sizeof *t);

    OC_CHECK(t != NULL);
    t->number = ++g->numbers;
    t->ask = *ask;
    oc_list_push_back(&g->talks, &t->link);
    if (connect == UINT64_MAX) {
        give_up_after(g->host, t->number, g->cfg.connect_ms);
        return;
    }
    sim_world_push((struct sim_event){.at_ns = sim_world.now_ns + connect,
                                      .fn = connected,
                                      .host = g->host->index,
                                      .life = g->host->life,
                                      .number = t->number});
    give_up_after(g->host, t->number, g->cfg.stream_ms);
}
