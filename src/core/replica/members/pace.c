/* A member that answers hellos can still hold up every write: its disk is full or slow, or its link
 * is. Each node measures how long its writes wait for each member, and says in its hellos if one is
 * much slower than the rest. That member steps aside for a while: it asks to be STOPPED, so
 * writes leave hints for it and wait for no lease.
 *
 * It measures its own store in the same way, since no other node waits for that when it is the
 * primary.
 *
 * Ticks sample the number of waiting calls, so a call that never ends counts too. */
#include "core/replica/members/private.h"

#define WINDOW_NS      OC_NS_PER_S
#define WEIGHT         1024u      /* of a small call */
#define CALL_BYTES     (1u << 20) /* so many bytes may take as long as one more call */
#define SLOW_NS        (10 * OC_NS_PER_MS)
#define STALLED_NS     (250 * OC_NS_PER_MS)
#define SLOW_SCORE     2u /* for a slow window; any other takes 1 off */
#define COMPLAIN_SCORE 8u
#define REST_MIN_NS    (15 * OC_NS_PER_S)
#define COPYING_NS     (10 * OC_NS_PER_S) /* for a large copy, and for the complaints to end */
#define NEEDED_NS      (500 * OC_NS_PER_MS)

uint32_t oc_pace_begin(struct oc_load *to, uint64_t bytes) {
    uint32_t weight = (uint32_t)oc_max(WEIGHT / (1 + bytes / CALL_BYTES), 1);

    atomic_fetch_add_explicit(&to->waiting, weight, memory_order_relaxed);
    return weight;
}

void oc_pace_end(struct oc_load *to, uint32_t weight, bool failed) {
    atomic_fetch_sub_explicit(&to->waiting, weight, memory_order_relaxed);
    atomic_fetch_add_explicit(failed ? &to->failed : &to->answered, 1, memory_order_relaxed);
}

void oc_pace_greeted(struct peer *peer, uint64_t rtt_ns) {
    peer->pace.greeted = true;
    if (peer->pace.best_rtt_ns == 0 || rtt_ns < peer->pace.best_rtt_ns) {
        peer->pace.best_rtt_ns = rtt_ns;
    }
}

bool oc_pace_is_too_slow(const struct peer *peer) {
    return peer->pace.score >= COMPLAIN_SCORE;
}

/* ---- judging the members ---- */

static struct oc_load *load_of(const struct oc_members *m, const struct peer *peer) {
    return peer == m->self ? &m->r->store_load : peer->load;
}

static void measure(const struct oc_members *m, struct peer *peer) {
    struct oc_pace *p = &peer->pace;
    /* After a failed call, the write may have to wait for the member's lease. */
    uint64_t failed_ns = atomic_exchange(&load_of(m, peer)->failed, 0) * WINDOW_NS;

    p->rate = atomic_exchange(&load_of(m, peer)->answered, 0);
    p->latency_ns = (p->waited_ns + failed_ns) / oc_max(p->rate, 1);
    p->busy_ns += failed_ns;
}

static bool was_slow(const struct oc_members *m, const struct peer *peer) {
    const struct oc_pace *p = &peer->pace;
    uint64_t others_ns = UINT64_MAX;

    /* A distant member is not sick. */
    if (p->busy_ns < WINDOW_NS / 4 || p->latency_ns < oc_max(SLOW_NS, 4 * p->best_rtt_ns)) {
        return false;
    }
    oc_known_each (other, m) {
        if (other != peer && other != m->self &&
            (other->pace.rate > 0 || other->pace.busy_ns > 0)) {
            others_ns = oc_min(others_ns, other->pace.latency_ns);
        }
    }
    /* At full load the queue forms at the slowest member, however small the difference. So the rate
     * must have dropped too, unless it was never any better. */
    bool dropped = p->rate < p->peak_rate / 2;
    bool stalled = p->latency_ns >= STALLED_NS && (dropped || p->rate <= WINDOW_NS / SLOW_NS);

    /* Our store comes first, so it has the queue even among equal disks. */
    if (peer == m->self) {
        return stalled && p->latency_ns / 8 > others_ns;
    }
    return others_ns == UINT64_MAX ? stalled
                                   : p->latency_ns / 8 > others_ns && (dropped || stalled);
}

static void judge(const struct oc_members *m, struct peer *peer) {
    struct oc_pace *p = &peer->pace;

    if (peer->row->presence == OC_PRESENCE_STOPPED) {
        /* On its return, one slow window is enough. */
        p->score = (unsigned)oc_min(p->score, COMPLAIN_SCORE - 1);
    } else if (!was_slow(m, peer)) {
        p->score -= p->score > 0 && oc_is_up(peer);
        p->peak_rate = oc_max(p->rate, p->peak_rate - p->peak_rate / 16);
    } else if (p->greeted || peer == m->self) { /* a silent member is left to the leases */
        p->score = (unsigned)oc_min(p->score + SLOW_SCORE, COMPLAIN_SCORE + 1);
    }
}

static void end_window(struct oc_members *m) {
    oc_known_each (peer, m) {
        if (load_of(m, peer) != NULL) {
            measure(m, peer);
        }
    }
    oc_known_each (peer, m) {
        judge(m, peer);
    }
    oc_known_each (peer, m) {
        peer->pace.waited_ns = peer->pace.busy_ns = 0;
        peer->pace.greeted = peer->pace.greeted && !peer->asking && !peer->failed;
    }
    m->pace.window_ns = 0;
}

/* ---- stepping aside ---- */

/* A joiner's copies fill its link and its disk, so it is slow for as long as it stores them. That
 * is no excuse for one that was removed because it was slow as an owner. */
void oc_pace_note_copy(struct oc_members *m) {
    if (m->self->row->role != OC_ROLE_JOINING || m->pace.was_slow_owner) {
        return;
    }
    uint64_t seq = m->r->env.newest_put(m->r->env.ctx);

    if (seq != m->pace.copy_seq || m->pace.copies_until_ns == 0) {
        m->pace.copy_seq = seq;
        m->pace.copies_until_ns = m->r->ticked_ns + COPYING_NS;
    }
}

static void step_aside(struct oc_members *m, const struct peer *accuser) {
    uint64_t longest_ns = m->r->cfg.remove_after_ms * OC_NS_PER_MS / 5; /* it must not be removed */
    bool relapse = m->r->ticked_ns < m->pace.until_ns + longest_ns;

    /* A time aside that was cut short, because this node was needed, does not double. */
    if (m->r->ticked_ns >= m->pace.until_ns) {
        m->pace.rest_ns =
            oc_max(relapse ? oc_min(2 * m->pace.rest_ns, longest_ns) : 0, REST_MIN_NS);
    }
    m->pace.until_ns = m->r->ticked_ns + m->pace.rest_ns;
    m->pace.aside = true;
    m->pace.was_slow_owner = m->pace.was_slow_owner || m->self->row->role != OC_ROLE_JOINING;
    m->r->stats.times_aside++;
    oc_members_log(m, true,
                   "this node cannot keep up with writes and is passed over for a while; check its "
                   "disk and network",
                   accuser->seat->id);
}

void oc_pace_tick(struct oc_members *m, uint64_t step_ns) {
    const struct peer *accuser = oc_pace_is_too_slow(m->self) ? m->self : NULL;
    bool needed = m->table->head.factor == 1; /* some keys would have no other owner */
    bool covered = true;                      /* the other owners have everything */
    uint32_t owners = 0;

    oc_known_each (peer, m) {
        if (peer != m->self && peer->load == NULL) {
            continue;
        }
        uint64_t waiting = atomic_load_explicit(&load_of(m, peer)->waiting, memory_order_relaxed);

        peer->pace.waited_ns += waiting * step_ns / WEIGHT;
        peer->pace.busy_ns += waiting > 0 ? step_ns : 0;
        if (peer == m->self || !oc_is_member(peer)) {
            continue;
        }
        needed = needed || peer->down_ns > NEEDED_NS || peer->row->presence >= OC_PRESENCE_STOPPING;
        owners += peer->row->role != OC_ROLE_JOINING;
        covered =
            covered &&
            (peer->row->role == OC_ROLE_JOINING ||
             (oc_is_up(peer) && peer->row->presence == OC_PRESENCE_READY && peer->hint_count == 0));
        /* Of two that complain of each other, only one goes. */
        if (oc_is_up(peer) && (peer->heard.flags & OC_HELLO_TOO_SLOW) != 0 &&
            !(oc_pace_is_too_slow(peer) && peer->key > m->r->key)) {
            accuser = peer;
        }
    }
    m->pace.window_ns += step_ns;
    if (m->pace.window_ns >= WINDOW_NS) {
        end_window(m);
    }
    if (m->pace.aside) {
        m->pace.aside = !needed && (m->r->ticked_ns < m->pace.until_ns || m->journal_broken);
    } else if (accuser != NULL && !needed && covered && owners > 0 &&
               m->r->ticked_ns >= m->pace.copies_until_ns) {
        step_aside(m, accuser);
    }
}
