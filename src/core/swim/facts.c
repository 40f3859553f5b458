/* What is believed about members: the rules for alive, suspect and dead, refutation, and the timers
 * of suspicions. Facts come in any order and more than once; the incarnation, which only its owner
 * raises, decides which of two is newer. */
#include "core/swim/swim_int.h"

#include "base/plant.h"
#include "core/codec/pb.h"

#define NUDGE_PAUSE_NS (10 * OC_NS_PER_S)

struct oc_ml_msg swim_alive_msg(const struct oc_swim_member *m) {
    return (struct oc_ml_msg){
        .incarnation = m->incarnation,
        .node = m->name,
        .addr = swim_addr_bytes(&m->addr),
        .port = m->addr.port,
        .meta = m->meta,
        .vsn = oc_span(m->vsn, sizeof m->vsn),
    };
}

void swim_awareness(struct oc_swim *s, int delta) {
    int64_t v = (int64_t)s->awareness + delta;
    int64_t max = (int64_t)s->cfg.awareness_max - 1;

    s->awareness = (uint32_t)(v < 0 ? 0 : v > max ? max : v);
}

static bool name_ok(struct oc_span name) {
    if (name.len == 0 || name.len > OC_SWIM_NAME_MAX || !oc_utf8_valid(name)) {
        return false;
    }
    for (size_t i = 0; i < name.len; i++) {
        if (name.p[i] < 0x20 || name.p[i] == 0x7f) {
            return false;
        }
    }
    return true;
}

/* A record that others could not take would make them refuse every push/pull with us: it must not
 * get in. Our range is 1 to 5, spoken is 2; no delegate protocol. */
static bool vsn_ok(struct oc_span vsn) {
    const uint8_t *v = vsn.p;

    return vsn.len == OC_ML_VSN_BYTES && v[0] >= 1 && v[0] <= 2 && v[1] >= 2 && v[2] >= v[0] &&
           v[2] <= v[1] && v[2] <= 5 && v[3] == 0 && v[5] == 0;
}

static bool alive_ok(const struct oc_ml_msg *m) {
    return name_ok(m->node) && (m->addr.len == 4 || m->addr.len == OC_ML_ADDR_BYTES) &&
           m->port != 0 && m->meta.len <= OC_ML_META_MAX && vsn_ok(m->vsn) &&
           m->incarnation < OC_SWIM_INCARNATION_MAX;
}

static bool accusation_ok(struct oc_swim *s, const struct oc_ml_msg *m) {
    if (name_ok(m->node) && name_ok(m->from) && m->incarnation < OC_SWIM_INCARNATION_MAX) {
        return true;
    }
    s->stats.refused_form++;
    return false;
}

/* Our answer straight to who accused us: in a cluster that was cut in two gossip goes mostly to
 * those who cannot be reached. */
static void answer(struct oc_swim *s, struct oc_span accuser) {
    const struct oc_swim_member *m = swim_find(s, accuser);
    struct oc_ml_msg alive = swim_alive_msg(s->self);

    if (m != NULL && m != s->self) {
        swim_send(s, &m->addr, m, OC_ML_ALIVE, &alive, false);
    }
}

/* Somebody says that we are not there: outrank it. */
static void refute(struct oc_swim *s, uint32_t accused, struct oc_span accuser) {
    uint32_t next = s->self->incarnation + 1;

    if (OC_PLANT(SWIM_NO_REFUTE)) {
        return;
    }
    if (accused >= next) {
        next = accused + 1;
    }
    s->self->incarnation = next;
    s->stats.refutations++;
    swim_awareness(s, 1);
    struct oc_ml_msg m = swim_alive_msg(s->self);

    swim_spread(s, s->self->name, OC_ML_ALIVE, &m);
    answer(s, accuser);
}

/* An accusation that we have outranked already: whoever passes it on has not heard. Were all copies
 * of our answer lost, nobody would tell them before the suspicion ends. */
static void say_again(struct oc_swim *s, struct oc_span accuser) {
    struct oc_ml_msg m = swim_alive_msg(s->self);

    if (!s->leaving && !oc_swim_queue_has(&s->queues[QUEUE_MEMBERS], s->self->name)) {
        swim_spread(s, s->self->name, OC_ML_ALIVE, &m);
        answer(s, accuser);
    }
}

/* A live member is not taken for moved, and rightly: another could have its name. So those who know
 * us hear first that we left. */
void oc_swim_move(struct oc_swim *s, const struct oc_swim_addr *addr) {
    struct oc_ml_msg left = {
        .incarnation = s->self->incarnation, .node = s->self->name, .from = s->self->name};

    swim_begin(s);
    if (s->leaving) {
        return;
    }
    s->self->addr = *addr;
    s->self->incarnation++;
    struct oc_ml_msg alive = swim_alive_msg(s->self);

    for (uint32_t i = 0; i < s->count; i++) {
        const struct oc_swim_member *m = s->members[i];

        if (m != s->self && (m->state == OC_ML_S_ALIVE || m->state == OC_ML_S_SUSPECT)) {
            swim_send_two(s, m, OC_ML_DEAD, &left, OC_ML_ALIVE, &alive);
        }
    }
    swim_spread(s, s->self->name, OC_ML_ALIVE, &alive);
}

/* It lives with a number that we hold something against: tell it directly, so that it can outrank
 * that. Otherwise one restarted with a low number would stay dead until it hears by chance. */
void swim_nudge(struct oc_swim *s, struct oc_swim_member *m, const struct oc_swim_addr *addr,
                struct oc_now now) {
    struct oc_ml_msg accusation = {
        .incarnation = m->incarnation, .node = m->name, .from = s->self->name};

    if (m->state == OC_ML_S_ALIVE || m == s->self ||
        (m->nudged_ns != 0 && now.mono_ns - m->nudged_ns < NUDGE_PAUSE_NS)) {
        return;
    }
    m->nudged_ns = now.mono_ns;
    swim_send(s, addr, NULL, OC_ML_SUSPECT, &accusation, false);
}

/* Whether a known name may be at this address. */
static bool may_move(struct oc_swim *s, const struct oc_swim_member *m, struct oc_now now) {
    if (m->state == OC_ML_S_LEFT || (m->state == OC_ML_S_DEAD && s->cfg.dead_reclaim_ns > 0 &&
                                     now.mono_ns - m->since_ns > s->cfg.dead_reclaim_ns)) {
        return true;
    }
    if (m == s->self) {
        s->stats.name_conflicts++;
    } else {
        s->stats.address_conflicts++;
    }
    return false;
}

static void become_alive(struct oc_swim *s, struct oc_swim_member *m, const struct oc_ml_msg *fact,
                         const struct oc_swim_addr *addr, struct oc_now now) {
    bool was_live = m->state == OC_ML_S_ALIVE || m->state == OC_ML_S_SUSPECT;

    if (!swim_set_meta(m, fact->meta)) {
        s->stats.refused_full++;
        return; /* it will be told again */
    }
    m->incarnation = fact->incarnation;
    m->addr = *addr;
    memcpy(m->vsn, fact->vsn.p, sizeof m->vsn);
    swim_set_state(s, m, OC_ML_S_ALIVE, now);
    swim_spread(s, m->name, OC_ML_ALIVE, fact);
    swim_member_event(s, was_live ? OC_SWIM_UPDATE : OC_SWIM_UP, m);
}

static void alive_self(struct oc_swim *s, const struct oc_ml_msg *fact) {
    const struct oc_swim_member *m = s->self;

    if (s->leaving || fact->incarnation < m->incarnation) {
        return;
    }
    if (fact->incarnation == m->incarnation && oc_span_equal(fact->meta, m->meta) &&
        oc_span_equal(fact->vsn, oc_span(m->vsn, sizeof m->vsn))) {
        return;
    }
    refute(s, fact->incarnation, OC_SPAN_EMPTY);
}

void swim_alive(struct oc_swim *s, const struct oc_ml_msg *fact, struct oc_now now) {
    struct oc_swim_addr addr = swim_addr_of(fact->addr, fact->port);
    struct oc_swim_member *m;
    bool moved = false;

    if (!alive_ok(fact)) {
        s->stats.refused_form++;
        return;
    }
    m = swim_find(s, fact->node);
    if (m == NULL) {
        if (fact->incarnation == 0) {
            return; /* it would never come up */
        }
        m = swim_add(s, fact->node, now);
        if (m == NULL) {
            return;
        }
        m->addr = addr;
        memcpy(m->vsn, fact->vsn.p, sizeof m->vsn); /* it may be told on at once */
    }
    if (!oc_swim_addr_same(&m->addr, &addr)) {
        if (!may_move(s, m, now)) {
            if (m == s->self) {
                swim_twin_reported(s, &addr, now);
            }
            return;
        }
        moved = true;
    }
    if (m == s->self) {
        alive_self(s, fact);
        return;
    }
    bool equal_wins = OC_PLANT(SWIM_EQUAL_ALIVE) && fact->incarnation == m->incarnation &&
                      m->state != OC_ML_S_ALIVE;

    if (fact->incarnation <= m->incarnation && !moved && !equal_wins) {
        swim_nudge(s, m, &addr, now);
        return;
    }
    become_alive(s, m, fact, &addr, now);
}

/* ---- suspicion ---- */

static void start_suspicion(struct oc_swim *s, struct oc_swim_member *m, struct oc_span from,
                            struct oc_now now) {
    uint32_t wanted = s->cfg.suspicion_mult > 2 ? s->cfg.suspicion_mult - 2 : 0;

    /* In a small cluster there is nobody who could confirm. */
    if (s->live < wanted + 2) {
        wanted = 0;
    }
    m->suspect_min_ns =
        oc_swim_suspicion_min_ns(s->cfg.suspicion_mult, s->live, s->cfg.probe_interval_ns);
    if (OC_PLANT(SWIM_HASTY)) {
        m->suspect_min_ns /= 20;
    }
    m->suspect_max_ns = m->suspect_min_ns * s->cfg.suspicion_max_mult;
    m->confirmations_wanted = wanted;
    m->accusers[0] = swim_name_hash(s, from);
    m->accuser_count = 1;
    m->suspect_until_ns =
        now.mono_ns + oc_swim_suspicion_ns(m->suspect_min_ns, m->suspect_max_ns, 0, wanted);
}

/* Another who says so: sooner, and worth passing on. False: heard before. */
static bool confirm(struct oc_swim *s, struct oc_swim_member *m, struct oc_span from) {
    uint64_t hash = swim_name_hash(s, from);

    if (m->accuser_count > m->confirmations_wanted) {
        return false;
    }
    for (uint32_t i = 0; i < m->accuser_count; i++) {
        if (m->accusers[i] == hash) {
            return false;
        }
    }
    m->accusers[m->accuser_count++] = hash;
    m->suspect_until_ns =
        m->since_ns + oc_swim_suspicion_ns(m->suspect_min_ns, m->suspect_max_ns,
                                           m->accuser_count - 1, m->confirmations_wanted);
    return true;
}

/* Who is meant, when the fact is sound and not older than what we know. */
static struct oc_swim_member *accused(struct oc_swim *s, const struct oc_ml_msg *fact) {
    struct oc_swim_member *m = swim_find(s, fact->node);

    if (!accusation_ok(s, fact) || m == NULL) {
        return NULL;
    }
    if (fact->incarnation < m->incarnation) {
        if (m == s->self) {
            say_again(s, fact->from);
        }
        return NULL;
    }
    return m;
}

void swim_suspect(struct oc_swim *s, const struct oc_ml_msg *fact, struct oc_now now) {
    struct oc_swim_member *m = accused(s, fact);

    if (m == NULL) {
        return;
    }
    if (m->state == OC_ML_S_SUSPECT) {
        if (confirm(s, m, fact->from)) {
            swim_spread(s, m->name, OC_ML_SUSPECT, fact);
        }
        return;
    }
    if (m->state != OC_ML_S_ALIVE) {
        return;
    }
    if (m == s->self) {
        refute(s, fact->incarnation, fact->from);
        return;
    }
    m->incarnation = fact->incarnation;
    swim_set_state(s, m, OC_ML_S_SUSPECT, now);
    start_suspicion(s, m, fact->from, now);
    swim_spread(s, m->name, OC_ML_SUSPECT, fact);
    s->stats.suspicions++;
    swim_member_event(s, OC_SWIM_SUSPECT, m);
}

void swim_dead(struct oc_swim *s, const struct oc_ml_msg *fact, struct oc_now now) {
    struct oc_swim_member *m = accused(s, fact);
    bool left = oc_span_equal(fact->node, fact->from);

    if (m == NULL) {
        return;
    }
    if (m->state == OC_ML_S_DEAD || m->state == OC_ML_S_LEFT) {
        if (m != s->self) {
            /* Remember the number, or an alive between the two would raise the dead. */
            m->incarnation = fact->incarnation;
        }
        return;
    }
    if (m == s->self) { /* when leaving its state is LEFT already */
        refute(s, fact->incarnation, fact->from);
        return;
    }
    m->incarnation = fact->incarnation;
    swim_set_state(s, m, left ? OC_ML_S_LEFT : OC_ML_S_DEAD, now);
    swim_spread(s, m->name, OC_ML_DEAD, fact);
    s->stats.deaths += left ? 0 : 1;
    swim_member_event(s, left ? OC_SWIM_GONE : OC_SWIM_DOWN, m);
}

void swim_suspicions(struct oc_swim *s, struct oc_now now) {
    for (uint32_t i = 0; s->suspects > 0 && i < s->count; i++) {
        struct oc_swim_member *m = s->members[i];

        if (m->state == OC_ML_S_SUSPECT && now.mono_ns >= m->suspect_until_ns) {
            struct oc_ml_msg dead = {
                .incarnation = m->incarnation, .node = m->name, .from = s->self->name};

            swim_dead(s, &dead, now);
        }
    }
}

/* What another node holds about a third: its "dead" is only a suspicion to us. */
void swim_node_state(struct oc_swim *s, const struct oc_ml_msg *in, struct oc_now now) {
    struct oc_ml_msg fact = *in;

    fact.node = in->name;
    fact.from = s->self->name;
    switch (in->state) {
    case OC_ML_S_ALIVE:
        swim_alive(s, &fact, now);
        break;
    case OC_ML_S_LEFT:
        fact.from = in->name;
        swim_dead(s, &fact, now);
        break;
    case OC_ML_S_DEAD:
    case OC_ML_S_SUSPECT:
        swim_suspect(s, &fact, now);
        break;
    default:
        s->stats.refused_form++;
        break;
    }
}
