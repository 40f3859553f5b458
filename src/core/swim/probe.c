/* Failure detection: one member is asked at a time; when it does not answer, others are asked to
 * ask it; when that does not help either, it is suspected. */
#include "core/swim/swim_int.h"

struct oc_ml_msg swim_ping_msg(const struct oc_swim *s, uint32_t seq_no, struct oc_span node) {
    return (struct oc_ml_msg){
        .seq_no = seq_no,
        .node = node,
        .source_addr = swim_addr_bytes(&s->self->addr),
        .source_port = s->self->addr.port,
        .source_node = s->self->name,
    };
}

static void start_probe(struct oc_swim *s, struct oc_swim_member *m, struct oc_now now) {
    s->probe = (struct probe){
        .active = true,
        .seq_no = ++s->seq_no,
        .target = m,
        .timeout_ns = now.mono_ns + s->cfg.probe_timeout_ns,
        .deadline_ns = now.mono_ns + s->cfg.probe_interval_ns * (s->awareness + 1),
    };
    s->stats.probes++;
    struct oc_ml_msg ping = swim_ping_msg(s, s->probe.seq_no, m->name);

    if (m->state == OC_ML_S_ALIVE) {
        swim_send(s, &m->addr, m, OC_ML_PING, &ping, true);
        return;
    }
    /* It shall hear that it is suspected, so that it can say no. */
    struct oc_ml_msg suspect = {
        .incarnation = m->incarnation, .node = m->name, .from = s->self->name};

    swim_send_two(s, m, OC_ML_PING, &ping, OC_ML_SUSPECT, &suspect);
}

static bool can_relay(const struct oc_swim *s, const struct oc_swim_member *m, void *arg) {
    (void)arg;
    return m->state == OC_ML_S_ALIVE && m != s->probe.target;
}

static void ask_others(struct oc_swim *s) {
    struct oc_swim_member *peers[OC_SWIM_PEERS_MAX];
    struct oc_swim_member *m = s->probe.target;
    uint32_t n;

    s->probe.indirect = true;
    s->unanswered++;
    if (m == NULL) {
        return;
    }
    n = swim_choose(s, s->cfg.indirect_checks, can_relay, NULL, peers);
    struct oc_ml_msg ask = swim_ping_msg(s, s->probe.seq_no, m->name);

    ask.target = swim_addr_bytes(&m->addr);
    ask.port = m->addr.port;
    for (uint32_t i = 0; i < n; i++) {
        ask.nack = peers[i]->vsn[1] >= 4;
        s->probe.nacks_expected += ask.nack ? 1 : 0;
        swim_send(s, &peers[i]->addr, peers[i], OC_ML_INDIRECT_PING, &ask, true);
    }
    if (s->cfg.tcp_ping && m->vsn[1] >= 3) {
        struct oc_ml_msg ping = swim_ping_msg(s, s->probe.seq_no, m->name);
        uint8_t b[2 * OC_SWIM_NAME_MAX + 128];
        struct fx *f = swim_effect(s, OC_SWIM_STREAM_PING,
                                   oc_span(b, oc_ml_encode(OC_ML_PING, &ping, b, sizeof b)));

        if (f != NULL) {
            f->public.addr = m->addr;
            f->public.seq_no = s->probe.seq_no;
        }
    }
}

static void probe_failed(struct oc_swim *s, struct oc_now now) {
    struct oc_swim_member *m = s->probe.target;
    uint32_t expected = s->probe.nacks_expected;

    s->probe.active = false;
    s->stats.probes_failed++;
    /* Whoever gets no refusals either is rather unwell itself. */
    swim_awareness(s, expected == 0               ? 1
                      : expected > s->probe.nacks ? (int)(expected - s->probe.nacks)
                                                  : 0);
    if (m != NULL) {
        struct oc_ml_msg suspect = {
            .incarnation = m->incarnation, .node = m->name, .from = s->self->name};

        swim_suspect(s, &suspect, now);
    }
}

/* Each wrap-around counts as a look, as memberlist has it: two nodes probe each other only every
 * second time. */
static struct oc_swim_member *next_target(struct oc_swim *s, struct oc_now now) {
    uint32_t looks = s->count;

    for (uint32_t i = 0; i < looks; i++) {
        if (s->probe_at >= s->count) {
            swim_forget_old(s, now);
            s->probe_at = 0;
            continue;
        }
        struct oc_swim_member *m = s->members[s->probe_at++];

        if (m != s->self && (m->state == OC_ML_S_ALIVE || m->state == OC_ML_S_SUSPECT)) {
            return m;
        }
    }
    return NULL;
}

static void relays_tick(struct oc_swim *s, struct oc_now now) {
    for (size_t i = 0; i < OC_SWIM_RELAYS_MAX; i++) {
        struct relay *r = &s->relays[i];

        if (r->seq_no == 0 || now.mono_ns < r->until_ns) {
            continue;
        }
        r->seq_no = 0;
        if (r->nack) {
            struct oc_ml_msg nack = {.seq_no = r->their_seq_no};

            swim_send(s, &r->reply_to, NULL, OC_ML_NACK, &nack, false);
        }
    }
}

void swim_probe_tick(struct oc_swim *s, struct oc_now now) {
    relays_tick(s, now);
    if (s->probe.active) {
        if (!s->probe.indirect && now.mono_ns >= s->probe.timeout_ns) {
            ask_others(s);
        }
        if (now.mono_ns < s->probe.deadline_ns) {
            return;
        }
        probe_failed(s, now);
    }
    if (now.mono_ns < s->next_probe_ns) {
        return;
    }
    s->next_probe_ns += s->cfg.probe_interval_ns;
    if (s->next_probe_ns <= now.mono_ns) {
        s->next_probe_ns = now.mono_ns + s->cfg.probe_interval_ns;
    }
    struct oc_swim_member *m = s->leaving ? NULL : next_target(s, now);

    if (m != NULL) {
        start_probe(s, m, now);
    }
}

void swim_on_ack(struct oc_swim *s, const struct oc_ml_msg *m, struct oc_now now) {
    if (s->probe.active && m->seq_no == s->probe.seq_no) {
        s->probe.active = false;
        s->stats.acks++;
        swim_awareness(s, -1);
        return;
    }
    for (size_t i = 0; i < OC_SWIM_RELAYS_MAX; i++) {
        struct relay *r = &s->relays[i];

        if (r->seq_no != 0 && r->seq_no == m->seq_no) {
            struct oc_ml_msg ack = {.seq_no = r->their_seq_no};

            r->seq_no = 0;
            swim_send(s, &r->reply_to, NULL, OC_ML_ACK, &ack, false);
            return;
        }
    }
    swim_contact_acked(s, m->seq_no);
    swim_twin_acked(s, m->seq_no, now);
}

void swim_on_nack(struct oc_swim *s, const struct oc_ml_msg *m) {
    if (s->probe.active && m->seq_no == s->probe.seq_no &&
        s->probe.nacks < s->probe.nacks_expected) {
        s->probe.nacks++;
        s->stats.nacks++;
    }
}

/* The source that a message names, else where the packet came from: the transport's own idea of it
 * is good for nothing else. */
static bool reply_address(const struct oc_swim_addr *from, const struct oc_ml_msg *m,
                          struct oc_swim_addr *ret) {
    struct oc_swim_addr a = swim_addr_of(m->source_addr, m->source_port);

    if (a.len > 0 && a.port != 0) {
        *ret = a;
        return true;
    }
    if (from == NULL || from->len == 0) {
        return false;
    }
    *ret = *from;
    return true;
}

void swim_on_ping(struct oc_swim *s, const struct oc_swim_addr *from, const struct oc_ml_msg *m,
                  struct oc_now now) {
    struct oc_ml_msg ack = {.seq_no = m->seq_no};
    struct oc_swim_addr to;

    if (m->node.len > 0 && !oc_span_equal(m->node, s->self->name)) {
        s->stats.misdirected++;
        return;
    }
    if (!reply_address(from, m, &to) || swim_twin_is_self(s, m->seq_no, &to)) {
        return;
    }
    struct oc_swim_member *peer = m->source_node.len == 0 ? NULL : swim_find(s, m->source_node);
    /* News are told a few times only: strangers who ask without end must not use them up. */
    bool news = peer != NULL && oc_swim_addr_same(&peer->addr, &to);

    swim_send(s, &to, NULL, OC_ML_ACK, &ack, news);
    /* It lives: were we to suspect it, or hold it for dead, gossip alone would have to tell it. */
    if (peer != NULL) {
        swim_nudge(s, peer, &to, now);
    }
}

void swim_on_indirect(struct oc_swim *s, const struct oc_swim_addr *from, const struct oc_ml_msg *m,
                      struct oc_now now) {
    struct oc_swim_addr target = swim_addr_of(m->target, m->port);
    struct oc_swim_addr to;
    struct relay *free_one = NULL;

    for (size_t i = 0; i < OC_SWIM_RELAYS_MAX && free_one == NULL; i++) {
        free_one = s->relays[i].seq_no == 0 ? &s->relays[i] : NULL;
    }
    if (free_one == NULL || target.len == 0 || m->node.len > OC_SWIM_NAME_MAX ||
        !reply_address(from, m, &to)) {
        s->stats.relays_refused++;
        return;
    }
    s->seq_no += s->seq_no == UINT32_MAX ? 2 : 1; /* 0 marks a free place */
    *free_one = (struct relay){
        .seq_no = s->seq_no,
        .their_seq_no = m->seq_no,
        .reply_to = to,
        .until_ns = now.mono_ns + s->cfg.probe_timeout_ns,
        .nack = m->nack,
    };
    s->stats.relays++;
    struct oc_ml_msg ping = swim_ping_msg(s, s->seq_no, m->node);

    swim_send(s, &target, NULL, OC_ML_PING, &ping, false); /* who knows who is there */
}
