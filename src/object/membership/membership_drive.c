/* The membership's turn: what happened goes into swim and the ring, what they want comes out and is
 * done. README.md has the order of the steps. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/check.h"
#include "base/plant.h"
#include "io/udp.h"
#include "object/membership/membership_int.h"

/* When no seed answers for so long after it was looked up, the node registers as JOINING. */
#define JOIN_WAIT_NS (3 * OC_NS_PER_S)
/* LEAVING lasts until the node says that it ends. */
#define LEAVING_NS   (UINT64_C(1000) * 3600 * OC_NS_PER_S)
#define EVENTS_PER_S 32u
/* Several messages go into one datagram up to this: it passes networks in one piece. */
#define UDP_FILL_BYTES 1400u
/* Between two tries to write the token file, and between two warnings of one kind. */
#define PAUSE_NS         (10 * OC_NS_PER_S)
#define CLOCK_WARNING_NS (600 * OC_NS_PER_S)

/* What others send must not fill a log. */
void oc_membership_event(struct oc_membership *m, bool warning, const char *what,
                         struct oc_span node, const char *addr) {
    struct oc_membership_event e = {warning, what, node, addr};
    uint64_t second = oc_membership_now(m).mono_ns / OC_NS_PER_S;

    if (second != m->events_second) {
        m->events_second = second;
        m->events = 0;
    }
    if (m->cfg.event != NULL && m->events++ < EVENTS_PER_S) {
        m->cfg.event(m->cfg.arg, &e);
    }
}

int oc_membership_come_up(struct oc_membership *m) {
    struct oc_now now = oc_membership_now(m);
    char grpc_addr[OC_HOST_TEXT_MAX];
    struct oc_swim_config swim;
    struct oc_lifecycle_config life = {
        .id = oc_span_str(m->cfg.options.node_id),
        .tokens = (uint32_t)m->cfg.options.tokens,
        .heartbeat_ns = m->cfg.options.heartbeat_interval_ms * OC_NS_PER_MS,
        .leaving_ns = LEAVING_NS,
    };

    oc_membership_first_addr(m, grpc_addr);
    life.addr = oc_span_str(grpc_addr);
    oc_swim_config_default(&swim);
    swim.name = life.id;
    swim.meta = OC_RING_MARK;
    swim.addr = m->own;
    swim.incarnation = (uint32_t)(now.wall_ns / OC_NS_PER_S);
    swim.seed = oc_rng_next(&m->rng);
    swim.packet_overhead_bytes = (uint32_t)oc_gossip_overhead(m->gossip);
    oc_join_configure(m, &swim);
    if (m->cfg.options.gossip_udp) {
        swim.packet_max_bytes = OC_UDP_DATAGRAM_MAX;
        swim.packet_fill_bytes = UDP_FILL_BYTES;
    }
    int r = oc_lifecycle_init(&m->life, &life);

    m->life_made = true;
    if (r != 0) {
        return r;
    }
    m->swim = oc_swim_new(&swim, now);
    if (m->swim == NULL) {
        return OC_E_EXHAUSTED;
    }
    m->others_expected = m->seed_count > 0;
    /* Seeds need time to be looked up first. */
    m->start_life_ns = now.mono_ns + (m->seed_count > 0 ? 2 : 1) * JOIN_WAIT_NS;
    m->next_second_ns = now.mono_ns;
    oc_join_recall(m);
    return 0;
}

/* ---- the seeds ---- */

static void seeds_found(void *arg, const struct oc_host_addr *addrs, size_t count, size_t failed,
                        size_t first_failed) {
    struct oc_membership *m = (struct oc_membership *)arg;
    struct oc_swim_addr list[OC_LOOKUP_ADDRS_MAX];
    struct oc_now now = oc_membership_now(m);
    bool others = failed > 0;
    uint32_t fx = 0;

    m->lookup = NULL;
    if (!m->looked_up && m->start_life_ns > now.mono_ns + JOIN_WAIT_NS) {
        m->start_life_ns = now.mono_ns + JOIN_WAIT_NS;
    }
    m->looked_up = true;
    m->stats.lookups_ok += count > 0;
    m->stats.lookups_failed += failed;
    if (m->guessed || oc_swim_live(m->swim) <= 1) { /* with company our address is as good as any */
        fx = oc_membership_locate(m, addrs, count, failed);
    }
    m->sought_own_family = false;
    for (size_t i = 0; i < count; i++) {
        m->sought_own_family = m->sought_own_family || addrs[i].len == m->own.len;
        list[i] = (struct oc_swim_addr){.len = addrs[i].len, .port = addrs[i].port};
        memcpy(list[i].ip, addrs[i].ip, addrs[i].len);
        others = others || !oc_swim_addr_same(&list[i], &m->own);
    }
    m->others_expected = others;
    m->unresolved = failed > 0 ? m->seeds[first_failed] : NULL;
    m->sought_count = m->resolved_count = count;
    memcpy(m->sought, list, count * sizeof list[0]);
    oc_join_seeds_found(m);
    oc_join_check_seeds(m);
    oc_swim_seeds(m->swim, list, count, now);
    oc_membership_settle(m, fx);
}

void oc_membership_look(struct oc_membership *m) {
    if (m->seed_count > 0 && m->lookup == NULL && !m->stopping &&
        !(m->looked_up && OC_PLANT(DRIVE_SEEDS_ONCE)) &&
        oc_lookup_start(m->loop, m->seeds, m->seed_count, seeds_found, m, &m->lookup) != 0) {
        m->stats.lookups_failed++; /* swim asks again */
    }
}

/* ---- effects of swim ---- */

/* Who came to us tells where we are reached, when we did not know. */
static uint32_t met(struct oc_membership *m, const struct oc_swim_addr *addr) {
    struct oc_host_addr other = {.len = addr->len, .port = addr->port, .named = true};

    memcpy(other.ip, addr->ip, addr->len);
    return m->guessed ? oc_membership_locate(m, &other, 1, 0) : 0;
}

static uint32_t merged(struct oc_membership *m, int taken) {
    if (taken <= 0 || !m->life_made) {
        return 0;
    }
    oc_away_merged(m);
    return oc_lifecycle_merged(&m->life, &m->ring, &m->rng, oc_membership_now(m));
}

static void report_location(const struct oc_membership *m, const struct oc_swim_effect *e) {
    char addr[OC_SWIM_ADDR_TEXT_MAX];

    if (m->cfg.located == NULL) {
        return;
    }
    if (e->kind == OC_SWIM_UP || e->kind == OC_SWIM_UPDATE) {
        (void)oc_swim_addr_format(addr, &e->addr);
        m->cfg.located(m->cfg.arg, e->name, addr);
    } else if (e->kind == OC_SWIM_DOWN || e->kind == OC_SWIM_GONE) {
        m->cfg.located(m->cfg.arg, e->name, NULL);
    }
}

static uint32_t take_effect(struct oc_membership *m, const struct oc_swim_effect *e) {
    struct oc_gossip_ask ask = {.to = e->addr, .join = e->join};
    char addr[OC_SWIM_ADDR_TEXT_MAX];

    report_location(m, e);
    if ((e->kind == OC_SWIM_UP || e->kind == OC_SWIM_UPDATE) && m->cfg.alive != NULL) {
        m->cfg.alive(m->cfg.arg, e->name);
    }
    switch (e->kind) {
    case OC_SWIM_SEND:
        oc_gossip_send(m->gossip, &e->addr, e->bytes);
        return 0;
    case OC_SWIM_PUSH_PULL:
        oc_gossip_ask(m->gossip, &ask);
        return 0;
    case OC_SWIM_SEEDS:
        oc_membership_look(m);
        return 0;
    case OC_SWIM_USER:
        return merged(m, oc_ring_kv_merge(&m->ring, e->bytes, oc_membership_now(m)));
    case OC_SWIM_LEFT:
        m->left = true;
        return 0;
    case OC_SWIM_STREAM_PING: /* not with this configuration */
    case OC_SWIM_UPDATE:
    case OC_SWIM_SUSPECT:
        return 0;
    case OC_SWIM_UP:
    case OC_SWIM_DOWN:
    case OC_SWIM_GONE:
        break;
    }
    m->join.changed = true;
    (void)oc_swim_addr_format(addr, &e->addr);
    oc_membership_event(m, e->kind == OC_SWIM_DOWN,
                        e->kind == OC_SWIM_UP     ? "node found"
                        : e->kind == OC_SWIM_DOWN ? "node does not answer"
                                                  : "node left",
                        e->name, addr);
    if (e->kind != OC_SWIM_UP) {
        return 0;
    }
    oc_away_meet(m);
    return met(m, &e->addr);
}

/* ---- the token file ---- */

static void save_run(struct oc_job *job) {
    struct oc_token_job *s = OC_CONTAINER(job, struct oc_token_job, job);

    s->result = oc_tokens_save(s->m->cfg.disk, s->tokens, s->count, &s->err);
}

static void save_done(struct oc_job *job) {
    struct oc_membership *m = OC_CONTAINER(job, struct oc_token_job, job)->m;

    m->save_runs = false;
    if (m->save.result == 0) {
        m->stats.token_writes++;
        return;
    }
    m->stats.token_failures++;
    m->save_due = true;
    m->save_after_ns = oc_membership_now(m).mono_ns + PAUSE_NS;
    oc_membership_event(m, true, m->save.err.msg, OC_SPAN_EMPTY, "");
}

static void save_tokens(struct oc_membership *m) {
    if (!m->save_due || m->save_runs || oc_membership_now(m).mono_ns < m->save_after_ns) {
        return;
    }
    m->save.job = (struct oc_job){.run = save_run, .done = save_done};
    m->save.m = m;
    m->save.count = m->life.token_count;
    memcpy(m->save.tokens, m->life.tokens, m->life.token_count * sizeof m->save.tokens[0]);
    m->save_runs = oc_movers_submit(m->movers, m->loop, &m->save.job) == 0;
    m->save_due = !m->save_runs;
}

/* ---- our own entry ---- */

static uint32_t start_life(struct oc_membership *m) {
    struct oc_now now = oc_membership_now(m);
    uint32_t fx = 0;
    bool waited = oc_join_step(m);

    if (m->life.phase != OC_LIFE_IDLE || m->leaving || oc_join_has_twin(m) ||
        (!waited && (now.mono_ns < m->start_life_ns || !oc_join_owns_directory(m)))) {
        return 0;
    }
    oc_join_check_origin(m);
    if (oc_away_start(m)) {
        (void)oc_lifecycle_ready(&m->life, &m->ring, now); /* kept until the entry is registered */
    }
    int r =
        oc_lifecycle_start(&m->life, &m->ring, &m->rng, m->file_tokens, m->file_count, now, &fx);

    if (r != 0) {
        oc_membership_event(m, true, "cannot register in the ring: out of memory", OC_SPAN_EMPTY,
                            "");
        m->start_life_ns = now.mono_ns + OC_NS_PER_S;
        return 0;
    }
    oc_membership_event(m, false, "registered in the ring", OC_SPAN_EMPTY, "");
    oc_membership_tell_addr(m);
    return fx;
}

static void take_life(struct oc_membership *m, uint32_t fx) {
    int phase = (int)m->life.phase;

    if ((fx & OC_LIFE_SAVE_TOKENS) != 0) {
        m->save_due = true;
        m->save_after_ns = 0;
    }
    if (atomic_exchange(&m->phase, phase) != phase) {
        if (m->life.phase == OC_LIFE_ACTIVE) {
            /* Replication starts only now, and withdraws the node if it finds no majority. */
            bool starts = m->cfg.options.replicates && !m->join.was_active;

            m->join.was_active = true;
            oc_membership_event(m, false, starts ? "starting replication" : "active", OC_SPAN_EMPTY,
                                "");
        }
        if (m->cfg.phase_changed != NULL) {
            m->cfg.phase_changed(m->cfg.arg, m->life.phase);
        }
    }
}

static void announce(struct oc_membership *m) {
    oc_ring_announce(&m->ring, m->swim, m->life.cfg.id, &m->rng, oc_membership_now(m));
}

/* ---- the picture ---- */

static enum oc_membership_status status_of(const struct oc_ring_member *member) {
    return !member->fresh                     ? OC_MEMBERS_DOWN
           : member->state == OC_RING_ACTIVE  ? OC_MEMBERS_ACTIVE
           : member->state == OC_RING_LEAVING ? OC_MEMBERS_LEAVING
                                              : OC_MEMBERS_JOINING;
}

/* Both are in the order of ids. */
static void count_changes(struct oc_membership *m, const struct oc_ring_snapshot *before,
                          const struct oc_ring_snapshot *after) {
    uint32_t i = 0, j = 0, old_count = before == NULL ? 0 : before->member_count;

    while (i < old_count || j < after->member_count) {
        int c = i == old_count ? 1
                : j == after->member_count
                    ? -1
                    : oc_span_compare(before->members[i].id, after->members[j].id);

        m->stats.added += c > 0;
        m->stats.removed += c < 0;
        if (c == 0 && before->members[i].fresh && !after->members[j].fresh) {
            m->stats.marked_down++;
            oc_membership_event(m, true, "heartbeat timed out: node removed from routing",
                                after->members[j].id, (const char *)after->members[j].addr.p);
        }
        i += c <= 0;
        j += c >= 0;
    }
}

static void picture(struct oc_membership *m) {
    struct oc_ring_snapshot_config cfg = {
        .self = oc_span_str(m->cfg.options.node_id),
        .inactive = m->life.phase != OC_LIFE_ACTIVE,
        .replication = (uint32_t)m->cfg.options.replication_factor,
        .epoch_compat = m->cfg.options.epoch_compat,
    };
    struct oc_ring_snapshot *next =
        oc_ring_snapshot(&m->ring, &cfg, m->snapshot, oc_membership_now(m));

    if (next == NULL) {
        return; /* out of memory: the next turn tries again */
    }
    if (next == m->snapshot) {
        oc_ring_snapshot_unref(next);
        return;
    }
    count_changes(m, m->snapshot, next);
    oc_away_meet(m);
    oc_ring_snapshot_unref(m->snapshot);
    m->snapshot = next;
    memset(m->stats.nodes, 0, sizeof m->stats.nodes);
    for (uint32_t i = 0; i < next->member_count; i++) {
        m->stats.nodes[status_of(&next->members[i])]++;
    }
    m->stats.nodes[OC_MEMBERS_TOTAL] = next->member_count;
    m->stats.epoch = next->epoch;
    m->stats.tokens_owned =
        next->self == OC_RING_NOBODY ? 0 : next->members[next->self].token_count;
    if (m->cfg.publish != NULL) {
        m->cfg.publish(m->cfg.arg, next);
    }
}

/* ---- what others may read ---- */

static void warn(struct oc_membership *m) {
    struct oc_now now = oc_membership_now(m);
    uint64_t conflicts = oc_swim_stats(m->swim)->name_conflicts + m->life.stats.overwritten;
    uint64_t future = m->ring.stats.refused_future;
    uint64_t foreign = oc_swim_stats(m->swim)->foreign;

    if ((conflicts == m->conflicts_seen && future == m->future_seen &&
         foreign == m->foreign_seen) ||
        now.mono_ns < m->last_conflict_ns + PAUSE_NS) {
        return;
    }
    m->last_conflict_ns = now.mono_ns;
    if (conflicts != m->conflicts_seen) {
        oc_membership_event(
            m, true,
            "another process has this -node-id, or peers remember an earlier run of this node",
            oc_span_str(m->cfg.options.node_id), "");
    } else if (future == m->future_seen) {
        oc_membership_event(m, true,
                            "refused gossip from another cluster: the -seeds of one side lead "
                            "to the other, or it had a node at this address",
                            OC_SPAN_EMPTY, "");
    } else {
        oc_membership_event(m, true,
                            "rejected a heartbeat from the future: check the clocks of both nodes",
                            OC_SPAN_EMPTY, "");
    }
    m->conflicts_seen = conflicts;
    m->future_seen = future;
    m->foreign_seen = foreign;
}

/* Somebody else is in the ring, by its entries. */
static bool ring_has_others(const struct oc_membership *m) {
    const struct oc_ring_snapshot *s = m->snapshot;

    return s != NULL && s->member_count > (s->self != OC_RING_NOBODY ? 1u : 0u);
}

static void show(struct oc_membership *m) {
    m->stats.swim = *oc_swim_stats(m->swim);
    m->stats.ring = m->ring.stats;
    m->stats.life = m->life.stats;
    m->stats.live = oc_swim_live(m->swim);
    m->stats.has_seeds = m->seed_count > 0;
    oc_join_review_seeds(m);
    m->forgot_all = m->forgot_all && !ring_has_others(m);
    m->stats.isolated = !m->forgot_all &&
                        (oc_swim_unheard(m->swim, oc_membership_now(m)) ||
                         (m->stats.live <= 1 && (oc_join_expects_peers(m) || ring_has_others(m))));
    atomic_store(&m->isolated, m->stats.isolated);
    oc_gossip_stats(m->gossip, &m->stats.gossip);
    pthread_mutex_lock(&m->lock);
    m->shown = m->stats;
    pthread_mutex_unlock(&m->lock);
}

static void arm(struct oc_membership *m) {
    uint64_t now = oc_membership_now(m).mono_ns;
    uint64_t at = oc_swim_deadline(m->swim), life = oc_lifecycle_next(&m->life);

    at = m->next_second_ns < at ? m->next_second_ns : at;
    at = life < at ? life : at;
    uint64_t ms = at <= now ? 0 : (at - now + OC_NS_PER_MS - 1) / OC_NS_PER_MS;

    if (m->ended) {
        oc_timer_stop(&m->timer);
    } else {
        (void)oc_timer_start(&m->timer, ms, 0); /* its place is kept: starting anew needs none */
    }
}

void oc_membership_end(struct oc_membership *m) {
    m->ended = true;
    oc_gossip_close(m->gossip);
    oc_loop_stop(m->loop);
}

/* Nothing is under way that could still tell others. */
static void end_when_told(struct oc_membership *m) {
    bool told = m->left && oc_gossip_busy(m->gossip) == 0;

    if (m->stopping && !m->ended && (told || OC_PLANT(DRIVE_HASTY_END))) {
        oc_membership_end(m);
    }
}

void oc_membership_settle(struct oc_membership *m, uint32_t fx) {
    const struct oc_swim_effect *e;

    if (m->ended) {
        return;
    }
    for (;;) {
        while ((e = oc_swim_next(m->swim)) != NULL) {
            fx |= take_effect(m, e);
        }
        fx |= start_life(m);
        take_life(m, fx);
        announce(m);
        if ((fx & OC_LIFE_DONE) == 0) {
            break;
        }
        fx = 0; /* once in a life */
        oc_swim_leave(m->swim, oc_membership_now(m));
    }
    picture(m);
    oc_join_save(m); /* before the tokens, which may be all that shows a copied directory */
    save_tokens(m);
    oc_away_step(m);
    warn(m);
    show(m);
    end_when_told(m);
    arm(m);
}

/* ---- what happens ---- */

/* While nobody is known: this machine may have got another address, or its first. */
static uint32_t look_around(struct oc_membership *m) {
    struct oc_swim_addr before = m->own;
    uint32_t fx = m->guessed ? oc_membership_locate(m, NULL, 0, m->seed_count) : 0;

    if (!oc_swim_addr_same(&before, &m->own)) {
        oc_membership_look(m);
    }
    return fx;
}

static void warn_of_clock(struct oc_membership *m) {
    struct oc_now system = oc_loop_now(m->loop);
    int64_t offset_s = oc_ring_clock_offset_s(&m->ring, system);
    char text[128];

    m->stats.clock_offset_s = offset_s;
    if (llabs(offset_s) >= OC_RING_CLOCK_TOLERANCE_S && system.mono_ns >= m->clock_warning_ns) {
        m->clock_warning_ns = system.mono_ns + CLOCK_WARNING_NS;
        (void)snprintf(
            text, sizeof text,
            "the system clock is %lld s %s the cluster's time: check time synchronization",
            llabs(offset_s), offset_s > 0 ? "ahead of" : "behind");
        oc_membership_event(m, true, text, OC_SPAN_EMPTY, "");
    }
}

static uint32_t keep_time(struct oc_membership *m) {
    bool alone = oc_swim_live(m->swim) <= 1;
    int64_t jump_s = oc_ring_clock_tick(&m->ring, m->life.cfg.id, alone, oc_loop_now(m->loop));

    warn_of_clock(m);
    if (jump_s == 0) {
        return 0;
    }
    /* With the old time, we and our peers may have refused or timed out each other's entries. */
    if (!alone &&
        (jump_s > m->ring.limits.heartbeat_timeout_s || -jump_s > m->ring.limits.max_ahead_s)) {
        oc_away_happened(m);
    }
    m->join.ring_outdated = !alone;
    m->away.met_s = oc_now_s(oc_membership_now(m));
    oc_swim_sync_soon(m->swim);
    return oc_lifecycle_clock_jumped(&m->life, &m->ring, jump_s, oc_membership_now(m));
}

/* Go nodes, and clients that go by Go's epoch, avoid a silent node only once it is LEFT. */
static void age_ring(struct oc_membership *m) {
    bool mixed = m->cfg.options.epoch_compat || !oc_swim_uniform(m->swim);

    m->ring.limits.forget_s = mixed ? m->ring.limits.heartbeat_timeout_s + 1 : m->forget_s;
    oc_ring_tick(&m->ring, m->life.cfg.id, oc_membership_now(m));
}

void oc_membership_tick(struct oc_membership *m) {
    struct oc_now now = oc_membership_now(m);
    uint32_t fx = 0;

    oc_swim_tick(m->swim, now);
    if (now.mono_ns >= m->next_second_ns) {
        m->next_second_ns = now.mono_ns + OC_NS_PER_S;
        fx = keep_time(m);
        now = oc_membership_now(m);
        age_ring(m);
        fx |= look_around(m);
        fx |= oc_away_check_disk(m);
        oc_away_meet(m);
        oc_join_tick(m);
    }
    oc_away_silent(m);
    fx |= oc_lifecycle_tick(&m->life, &m->ring, now);
    oc_membership_settle(m, fx);
}

void oc_membership_on_packet(void *user, struct oc_span from, struct oc_span payload) {
    struct oc_membership *m = (struct oc_membership *)user;
    struct oc_swim_addr addr;

    if (m->swim == NULL) {
        return;
    }
    bool known = oc_swim_addr_parse(from, &addr) == 0;

    oc_swim_packet(m->swim, known ? &addr : NULL, payload, oc_membership_now(m));
    oc_membership_settle(m, 0);
}

/* Our user state as it is now; on failure it is empty, and others miss nothing but news. The
 * caller frees it. */
static struct oc_buf user_state(struct oc_membership *m) {
    struct oc_buf state;

    oc_buf_init(&state, m->ring.limits.max_desc_bytes);
    if (oc_ring_kv_state(&m->ring, &state) != 0) {
        state.len = 0;
        m->stats.states_dropped++;
    }
    return state;
}

static uint32_t merge_state(struct oc_membership *m, struct oc_span state) {
    m->join.ring_outdated = m->join.ring_outdated && state.len == 0;
    return merged(m, oc_ring_kv_merge_state(&m->ring, state, oc_membership_now(m)));
}

void oc_membership_on_stream(void *user, struct oc_span message, struct oc_buf *reply) {
    struct oc_membership *m = (struct oc_membership *)user;
    struct oc_span theirs = OC_SPAN_EMPTY;

    if (m->swim == NULL) {
        return;
    }
    struct oc_buf ours = user_state(m);

    (void)oc_swim_stream(m->swim, message, oc_buf_span(&ours), reply, &theirs,
                         oc_membership_now(m)); /* the reply says so, and it was counted */
    oc_buf_done(&ours);
    oc_membership_settle(m, merge_state(m, theirs));
}

int oc_membership_say(void *user, const struct oc_gossip_ask *ask, struct oc_buf *out) {
    struct oc_membership *m = (struct oc_membership *)user;
    struct oc_buf ours = user_state(m);
    int result = oc_swim_push_pull(m->swim, &ask->to, ask->join, oc_buf_span(&ours), out);

    oc_buf_done(&ours);
    return result;
}

void oc_membership_on_answer(void *user, const struct oc_gossip_ask *ask, struct oc_span message) {
    struct oc_membership *m = (struct oc_membership *)user;
    struct oc_span theirs = OC_SPAN_EMPTY;

    if (message.len == 0) {
        oc_swim_push_pull_failed(m->swim);
        if (OC_PLANT(DRIVE_AGAIN)) {
            oc_gossip_ask(m->gossip, ask);
        }
        return;
    }
    int result = oc_swim_push_pull_reply(m->swim, message, &theirs, oc_membership_now(m));

    oc_join_answered(m, &ask->to, result);
    if (result == 0) {
        oc_membership_settle(m, merge_state(m, theirs));
    }
}

/* ---- what an operator says ---- */

/* Why not; NULL: it may be forgotten. */
static const char *keeps(const struct oc_membership *m, const struct oc_ring_node *n, bool down,
                         int *ret, char text[512]) {
    int64_t now_s = oc_now_s(oc_membership_now(m));

    *ret = OC_E_NOT_FOUND;
    if (n == NULL || n->state == OC_RING_LEFT) {
        return "no node with this id is in the ring";
    }
    *ret = OC_E_PRECONDITION;
    if (oc_span_equal(n->id, m->life.cfg.id)) {
        return "a node cannot forget itself: use 'cluster drain' to remove it";
    }
    const struct oc_swim_member *member = oc_swim_find(m->swim, n->id);
    bool dead = member != NULL && (member->state == OC_ML_S_DEAD || member->state == OC_ML_S_LEFT);
    /* A node that is starting or stopping is down as a replica too, though it runs. */
    dead = dead || (down && n->state == OC_RING_ACTIVE);
    if (oc_ring_fresh(&m->ring, n, oc_membership_now(m)) && !dead) {
        (void)snprintf(
            text, 512,
            "node '%.*s' is alive: its last heartbeat is %lld s old. Use 'cluster "
            "drain' to remove a running node. If it has crashed, try again when 'cluster "
            "topology' shows it as down: after half of -lease-duration, or up to 30 s "
            "if it was starting or stopping or the cluster does not replicate",
            (int)n->id.len, (const char *)n->id.p,
            (long long)(now_s > n->timestamp_s ? now_s - n->timestamp_s : 0));
        return text;
    }
    return NULL;
}

static int forget_node(struct oc_membership *m, struct oc_membership_ask *ask) {
    struct oc_span id = oc_span(ask->node, ask->node_len);
    char text[512];
    int in_ring = 0;
    const char *why = keeps(m, oc_ring_find(&m->ring, id), ask->down, &in_ring, text);

    (void)snprintf(ask->text, sizeof ask->text, "%s", why != NULL ? why : "");
    if (why != NULL && in_ring != OC_E_NOT_FOUND) {
        return in_ring;
    }
    /* A node that has stopped is in no ring, and is forgotten as a replica only. */
    int rc = ask->forget_replica(ask);

    if (rc != 0 && (rc != OC_E_NOT_FOUND || why != NULL)) {
        return rc;
    }
    rc = why == NULL ? oc_ring_forget(&m->ring, id, oc_membership_now(m)) : 0;
    oc_membership_event(m, false, "forgotten at an operator's request", id, "");
    m->forgot_all = !ask->more_replicas;
    oc_membership_settle(m, 0);
    return rc;
}

static void forget(struct oc_letter *letter) {
    struct oc_membership_ask *ask = OC_CONTAINER(letter, struct oc_membership_ask, letter);
    struct oc_membership *m = ask->m;

    if (m->swim == NULL || m->ended) {
        ask->result = OC_E_UNAVAILABLE;
        (void)snprintf(ask->text, sizeof ask->text, "this node is not currently a cluster member");
    } else {
        ask->result = forget_node(m, ask);
    }
    ask->done(ask);
}

void oc_membership_forget(struct oc_membership *m, struct oc_membership_ask *ask) {
    ask->m = m;
    ask->letter.fn = forget;
    oc_loop_post(m->loop, &ask->letter);
}
