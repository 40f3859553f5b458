/* The machine itself: configuration, effects, time, and what it tells about itself. */
#include "core/swim/swim_int.h"

#include <math.h>
#include <stdlib.h>

#include "base/hash.h"

void oc_swim_config_default(struct oc_swim_config *ret) {
    *ret = (struct oc_swim_config){
        .probe_interval_ns = 5 * OC_NS_PER_S,
        .probe_timeout_ns = 2 * OC_NS_PER_S,
        .indirect_checks = 3,
        .suspicion_mult = 4,
        .suspicion_max_mult = 6,
        .awareness_max = 8,
        .retransmit_mult = 4,
        .gossip_interval_ns = 200 * OC_NS_PER_MS,
        .gossip_nodes = 3,
        .push_pull_interval_ns = 30 * OC_NS_PER_S,
        .dead_gossip_ns = 30 * OC_NS_PER_S,
        .dead_reclaim_ns = 30 * OC_NS_PER_S,
        .dead_retain_ns = 3600 * OC_NS_PER_S,
        .join_backoff_ns = OC_NS_PER_S,
        .rejoin_interval_ns = 30 * OC_NS_PER_S,
        .leave_timeout_ns = 5 * OC_NS_PER_S,
        .max_members = 4096,
        .packet_max_bytes = 1u << 20,
        .user_max_bytes = 1u << 20,
        .state_max_bytes = 20u << 20,
        .unpack_max_bytes = 40u << 20,
        .queue_max_items = 4096,
        .queue_max_bytes = 16u << 20,
        .effects_max = 4096,
    };
}

/* ---- formulas ---- */

uint64_t oc_swim_suspicion_min_ns(uint32_t mult, uint32_t nodes, uint64_t interval_ns) {
    double scale = log10(nodes < 1 ? 1.0 : (double)nodes);
    uint64_t thousandths = (uint64_t)((scale < 1.0 ? 1.0 : scale) * 1000);

    return mult * thousandths * (interval_ns / 1000);
}

uint64_t oc_swim_suspicion_ns(uint64_t min_ns, uint64_t max_ns, uint32_t confirmations,
                              uint32_t wanted) {
    if (wanted < 1) {
        return min_ns;
    }
    double part = log((double)confirmations + 1) / log((double)wanted + 1);
    double ns = (double)max_ns - part * (double)(max_ns - min_ns);
    uint64_t whole_ms = ns <= 0 ? 0 : (uint64_t)(ns / (double)OC_NS_PER_MS) * OC_NS_PER_MS;

    return whole_ms < min_ns ? min_ns : whole_ms;
}

uint32_t oc_swim_retransmits(uint32_t mult, uint32_t nodes) {
    uint32_t digits = 1;

    /* ceil(log10(nodes + 1)) without rounding errors: the decimal digits of `nodes`. */
    for (uint64_t v = 10; v <= nodes; v *= 10) {
        digits++;
    }
    return nodes == 0 ? 0 : mult * digits;
}

uint64_t oc_swim_push_pull_ns(uint64_t interval_ns, uint32_t nodes) {
    if (nodes <= 32) {
        return interval_ns;
    }
    return interval_ns * ((uint64_t)ceil(log2((double)nodes) - 5.0) + 1);
}

/* ---- effects ---- */

void swim_begin(struct oc_swim *s) {
    if (s->fx_next == s->fx_count) {
        s->fx_next = 0;
        s->fx_count = 0;
        s->out.len = 0;
    }
}

/* Room for one more of them; member events have twice the room of all else. */
static struct fx *fx_room(struct oc_swim *s, uint32_t max) {
    if (s->fx_count >= max) {
        return NULL;
    }
    if (s->fx_count == s->fx_cap) {
        uint32_t cap = s->fx_cap == 0 ? 64 : s->fx_cap * 2;
        struct fx *grown = realloc(s->fx, cap * sizeof *grown);

        if (grown == NULL) {
            return NULL;
        }
        s->fx = grown;
        s->fx_cap = cap;
    }
    return &s->fx[s->fx_count];
}

struct fx *swim_effect(struct oc_swim *s, enum oc_swim_kind kind, struct oc_span bytes) {
    struct fx *f = fx_room(s, s->cfg.effects_max);
    size_t at = s->out.len;

    if (f == NULL || oc_buf_append(&s->out, bytes.p, bytes.len) != OC_OK) {
        s->stats.sends_dropped++;
        return NULL;
    }
    *f = (struct fx){.public = {.kind = kind}, .at = at, .len = bytes.len};
    s->fx_count++;
    return f;
}

void swim_member_event(struct oc_swim *s, enum oc_swim_kind kind, const struct oc_swim_member *m) {
    struct fx *f = fx_room(s, 2 * s->cfg.effects_max);
    size_t at = s->out.len;

    if (f == NULL || oc_buf_append(&s->out, m->name.p, m->name.len) != OC_OK) {
        s->stats.events_lost++;
        return;
    }
    *f = (struct fx){
        .public = {.kind = kind, .addr = m->addr}, .name_at = at, .name_len = m->name.len};
    s->fx_count++;
}

const struct oc_swim_effect *oc_swim_next(struct oc_swim *s) {
    if (s->fx_next == s->fx_count) {
        return NULL;
    }
    struct fx *f = &s->fx[s->fx_next++];

    f->public.bytes = f->len == 0 ? OC_SPAN_EMPTY : oc_span(s->out.data + f->at, f->len);
    f->public.name =
        f->name_len == 0 ? OC_SPAN_EMPTY : oc_span(s->out.data + f->name_at, f->name_len);
    return &f->public;
}

void swim_spread(struct oc_swim *s, struct oc_span name, enum oc_ml_type type,
                 const struct oc_ml_msg *m) {
    uint8_t b[OC_ML_META_MAX + 2 * OC_SWIM_NAME_MAX + 256];
    size_t n = oc_ml_encode(type, m, b, sizeof b);

    OC_CHECK(n <= sizeof b); /* names and meta were checked */
    (void)oc_swim_queue_put(&s->queues[QUEUE_MEMBERS], name, oc_span(b, n));
}

void swim_request_push_pull(struct oc_swim *s, const struct oc_swim_addr *to, bool join) {
    struct fx *f = swim_effect(s, OC_SWIM_PUSH_PULL, OC_SPAN_EMPTY);

    if (f != NULL) {
        f->public.addr = *to;
        f->public.join = join;
        s->stats.push_pulls_out++;
    }
}

uint32_t swim_choose(struct oc_swim *s, uint32_t want,
                     bool (*ok)(const struct oc_swim *s, const struct oc_swim_member *m, void *arg),
                     void *arg, struct oc_swim_member *ret[OC_SWIM_PEERS_MAX]) {
    uint32_t seen = 0;

    want = want > OC_SWIM_PEERS_MAX ? OC_SWIM_PEERS_MAX : want;
    for (uint32_t i = 0; i < s->count && want > 0; i++) {
        struct oc_swim_member *m = s->members[i];

        if (m == s->self || !ok(s, m, arg)) {
            continue;
        }
        /* Reservoir sampling: every eligible one with the same chance, in one pass. */
        uint64_t place = seen < want ? seen : oc_rng_below(&s->rng, (uint64_t)seen + 1);

        if (place < want) {
            ret[place] = m;
        }
        seen++;
    }
    seen = seen < want ? seen : want;
    for (uint32_t i = seen; i > 1; i--) {
        uint32_t j = (uint32_t)oc_rng_below(&s->rng, i);
        struct oc_swim_member *t = ret[i - 1];

        ret[i - 1] = ret[j];
        ret[j] = t;
    }
    return seen;
}

uint64_t swim_name_hash(const struct oc_swim *s, struct oc_span name) {
    return oc_hash_seeded(name, s->hash_seed);
}

/* ---- life ---- */

static bool config_ok(const struct oc_swim_config *c) {
    return c->name.len >= 1 && c->name.len <= OC_SWIM_NAME_MAX &&
           (c->addr.len == 4 || c->addr.len == 16) && c->incarnation >= 1 &&
           c->incarnation < OC_SWIM_INCARNATION_MAX && c->meta.len <= OC_ML_META_MAX &&
           c->probe_interval_ns >= OC_NS_PER_MS && c->probe_timeout_ns >= OC_NS_PER_MS &&
           c->probe_timeout_ns < c->probe_interval_ns && c->indirect_checks <= OC_SWIM_PEERS_MAX &&
           c->gossip_nodes <= OC_SWIM_PEERS_MAX && c->suspicion_mult >= 1 &&
           c->suspicion_mult < OC_SWIM_ACCUSERS_MAX && c->suspicion_max_mult >= 1 &&
           c->awareness_max >= 1 && c->retransmit_mult >= 1 &&
           c->gossip_interval_ns >= OC_NS_PER_MS && c->push_pull_interval_ns >= OC_NS_PER_MS &&
           c->join_backoff_ns >= OC_NS_PER_MS && c->rejoin_interval_ns >= c->join_backoff_ns &&
           c->max_members >= 1 && c->packet_max_bytes >= 1024 &&
           (c->packet_fill_bytes == 0 ||
            (c->packet_fill_bytes >= 1024 && c->packet_fill_bytes <= c->packet_max_bytes)) &&
           c->packet_overhead_bytes <
               (c->packet_fill_bytes > 0 ? c->packet_fill_bytes : c->packet_max_bytes) / 2 &&
           c->queue_max_items >= 1 && c->effects_max >= 16;
}

static bool set_up(struct oc_swim *s, struct oc_now now) {
    const struct oc_swim_config *c = &s->cfg;

    s->members = calloc(c->max_members, sizeof(*s->members));
    if (s->members == NULL) {
        return false;
    }
    s->self = swim_add(s, c->name, now);
    if (s->self == NULL || !swim_set_meta(s->self, c->meta)) {
        return false;
    }
    s->cfg.meta = s->self->meta;
    s->cfg.name = s->self->name;
    s->label = swim_tag_hash(c->label);
    s->cfg.label = OC_SPAN_EMPTY; /* it is the caller's */
    s->started_ns = now.mono_ns;
    s->self->addr = c->addr;
    s->self->incarnation = c->incarnation;
    memcpy(s->self->vsn, OC_ML_VSN_OURS, OC_ML_VSN_BYTES);
    swim_set_state(s, s->self, OC_ML_S_ALIVE, now);
    struct oc_ml_msg m = swim_alive_msg(s->self);

    swim_spread(s, s->self->name, OC_ML_ALIVE, &m);
    s->next_probe_ns = now.mono_ns + oc_rng_below(&s->rng, c->probe_interval_ns);
    s->next_gossip_ns = now.mono_ns + oc_rng_below(&s->rng, c->gossip_interval_ns);
    s->next_push_pull_ns = now.mono_ns + oc_rng_below(&s->rng, c->push_pull_interval_ns);
    s->next_join_ns = now.mono_ns;
    s->heard_ns = now.mono_ns;
    s->join_pause_ns = c->join_backoff_ns;
    return true;
}

struct oc_swim *oc_swim_new(const struct oc_swim_config *cfg, struct oc_now now) {
    if (!config_ok(cfg)) {
        return NULL;
    }
    struct oc_swim *s = calloc(1, sizeof *s);

    if (s == NULL) {
        return NULL;
    }
    s->cfg = *cfg;
    s->cfg.packet_fill_bytes =
        cfg->packet_fill_bytes == 0 ? cfg->packet_max_bytes : cfg->packet_fill_bytes;
    oc_rng_init(&s->rng, cfg->seed);
    s->hash_seed = oc_rng_next(&s->rng);
    oc_map_init(&s->by_name, cfg->max_members, oc_rng_next(&s->rng));
    for (int i = 0; i < QUEUES; i++) {
        oc_swim_queue_init(&s->queues[i], cfg->queue_max_items, cfg->queue_max_bytes,
                           oc_rng_next(&s->rng));
    }
    oc_buf_init(&s->batch.bytes, (size_t)cfg->packet_max_bytes + cfg->user_max_bytes + 1);
    oc_buf_init(&s->plain, cfg->unpack_max_bytes);
    oc_buf_init(&s->out, (size_t)4 * (cfg->packet_max_bytes + cfg->user_max_bytes) + (1u << 20));
    if (!set_up(s, now)) {
        oc_swim_free(s);
        return NULL;
    }
    return s;
}

void oc_swim_free(struct oc_swim *s) {
    if (s == NULL) {
        return;
    }
    for (uint32_t i = 0; i < s->count; i++) {
        swim_member_free(s->members[i]);
    }
    free(s->members);
    oc_map_done(&s->by_name);
    for (int i = 0; i < QUEUES; i++) {
        oc_swim_queue_done(&s->queues[i]);
    }
    oc_buf_done(&s->batch.bytes);
    oc_buf_done(&s->plain);
    oc_buf_done(&s->out);
    free(s->fx);
    free(s);
}

/* ---- time ---- */

static void next_after(uint64_t *deadline, uint64_t interval_ns, struct oc_now now) {
    *deadline += interval_ns;
    if (*deadline <= now.mono_ns) { /* we slept: one beat, not all that were missed */
        *deadline = now.mono_ns + interval_ns;
    }
}

static bool is_alive(const struct oc_swim *s, const struct oc_swim_member *m, void *arg) {
    (void)s;
    (void)arg;
    return m->state == OC_ML_S_ALIVE;
}

static void push_pull_tick(struct oc_swim *s, struct oc_now now) {
    struct oc_swim_member *peer[OC_SWIM_PEERS_MAX];

    if (now.mono_ns < s->next_push_pull_ns || s->leaving) {
        return;
    }
    next_after(&s->next_push_pull_ns, oc_swim_push_pull_ns(s->cfg.push_pull_interval_ns, s->live),
               now);
    if (swim_choose(s, 1, is_alive, NULL, peer) == 1) {
        swim_request_push_pull(s, &peer[0]->addr, false);
    }
}

void swim_heard(struct oc_swim *s, struct oc_now now) {
    s->heard_ns = now.mono_ns;
    s->unanswered = 0;
}

static bool all_tell_our_meta(const struct oc_swim *s) {
    for (uint32_t i = 0; i < s->count; i++) {
        const struct oc_swim_member *m = s->members[i];

        if ((m->state == OC_ML_S_ALIVE || m->state == OC_ML_S_SUSPECT) &&
            !oc_span_equal(m->meta, s->self->meta)) {
            return false;
        }
    }
    return s->self->meta.len > 0;
}

static void leave_tick(struct oc_swim *s, struct oc_now now) {
    if (!s->leaving || s->left_told) {
        return;
    }
    if (s->live == 0 || now.mono_ns >= s->leave_until_ns ||
        !oc_swim_queue_has(&s->queues[QUEUE_MEMBERS], s->self->name)) {
        s->left_told = swim_effect(s, OC_SWIM_LEFT, OC_SPAN_EMPTY) != NULL;
    }
}

void oc_swim_tick(struct oc_swim *s, struct oc_now now) {
    swim_begin(s);
    swim_suspicions(s, now);
    swim_probe_tick(s, now);
    swim_join_tick(s, now);
    swim_twin_tick(s, now);
    push_pull_tick(s, now);
    if (now.mono_ns >= s->next_gossip_ns) {
        next_after(&s->next_gossip_ns, s->cfg.gossip_interval_ns, now);
        s->uniform = all_tell_our_meta(s);
        swim_gossip(s, now);
    }
    leave_tick(s, now);
}

void oc_swim_leave(struct oc_swim *s, struct oc_now now) {
    struct oc_swim_member *peers[OC_SWIM_PEERS_MAX];
    struct oc_ml_msg m = {
        .incarnation = s->self->incarnation, .node = s->self->name, .from = s->self->name};

    swim_begin(s);
    if (s->leaving) {
        return;
    }
    s->leaving = true;
    s->leave_until_ns = now.mono_ns + s->cfg.leave_timeout_ns;
    swim_set_state(s, s->self, OC_ML_S_LEFT, now);
    swim_spread(s, s->self->name, OC_ML_DEAD, &m);
    /* Gossip may be busy with other things: tell a few directly, our last user state with it. */
    uint32_t n = swim_choose(s, 3, is_alive, NULL, peers);

    for (uint32_t i = 0; i < n; i++) {
        swim_request_push_pull(s, &peers[i]->addr, false);
    }
    leave_tick(s, now);
}

int oc_swim_broadcast(struct oc_swim *s, struct oc_span key, struct oc_span payload, bool own) {
    /* What fits no packet would wait for ever. */
    if (payload.len > s->cfg.user_max_bytes || payload.len + 1 > swim_largest_message(s)) {
        return OC_E_RANGE;
    }
    /* The batch's buffer serves to put the type byte in front. */
    uint8_t type = OC_ML_USER;
    struct oc_buf *b = &s->batch.bytes;

    b->len = 0;
    int r = oc_buf_append(b, &type, 1);

    r = r == OC_OK ? oc_buf_append(b, payload.p, payload.len) : r;
    if (r != OC_OK) {
        return r;
    }
    /* Ours of the same key outranks one that is passed on, and the other way round: it is newer. */
    oc_swim_queue_remove(&s->queues[own ? QUEUE_RELAYED : QUEUE_OWN], key);
    return oc_swim_queue_put(&s->queues[own ? QUEUE_OWN : QUEUE_RELAYED], key, oc_buf_span(b));
}

void oc_swim_ask(struct oc_swim *s, struct oc_span name) {
    const struct oc_swim_member *m = swim_find(s, name);

    if (m != NULL && m != s->self && m->state == OC_ML_S_ALIVE && !s->leaving) {
        swim_request_push_pull(s, &m->addr, false);
    }
}

void oc_swim_sync_soon(struct oc_swim *s) {
    s->next_push_pull_ns = 0;
}

uint64_t oc_swim_deadline(const struct oc_swim *s) {
    uint64_t at = s->next_gossip_ns;

    if (s->probe.active) {
        uint64_t due = s->probe.indirect ? s->probe.deadline_ns : s->probe.timeout_ns;

        at = due < at ? due : at;
    }
    at = s->next_probe_ns < at && !s->probe.active ? s->next_probe_ns : at;
    return at; /* all else is coarser than the gossip interval and looked at with it */
}

uint32_t oc_swim_count(const struct oc_swim *s) {
    return s->count;
}

uint32_t oc_swim_live(const struct oc_swim *s) {
    return s->live;
}

const struct oc_swim_member *oc_swim_at(const struct oc_swim *s, uint32_t i) {
    OC_CHECK(i < s->count);
    return s->members[i];
}

const struct oc_swim_member *oc_swim_find(const struct oc_swim *s, struct oc_span name) {
    return swim_find(s, name);
}

bool oc_swim_joined(const struct oc_swim *s) {
    return s->joined;
}

bool oc_swim_unheard(const struct oc_swim *s, struct oc_now now) {
    return s->live > 1 && s->unanswered > 0 &&
           now.mono_ns >= s->heard_ns + 2 * s->cfg.probe_interval_ns;
}

bool oc_swim_uniform(const struct oc_swim *s) {
    return s->uniform;
}

uint32_t oc_swim_health(const struct oc_swim *s) {
    return s->awareness;
}

const struct oc_swim_stats *oc_swim_stats(const struct oc_swim *s) {
    return &s->stats;
}

void oc_swim_queued(const struct oc_swim *s, size_t ret[3]) {
    for (int i = 0; i < QUEUES; i++) {
        ret[i] = oc_swim_queue_count(&s->queues[i]);
    }
}
