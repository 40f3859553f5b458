/* Following the peers' time. One odd timestamp proves nothing: it may be old news or a lie. A peer
 * counts as having another time once its timestamps have advanced in step with our monotonic clock,
 * at the same distance from ours. */
#include "core/ring/ring_int.h"

#include <stdlib.h>

#include "base/hash.h"

#define SECOND_NS     ((int64_t)OC_NS_PER_S)
#define CONFIRM_NS    (2 * OC_NS_PER_S)
#define JITTER_S      3                        /* whole seconds and gossip's delay */
#define SLEW_NS       (SECOND_NS / 10)         /* in each second */
#define ACTIVE_WEIGHT (OC_RING_NODES_MAX + 1u) /* other nodes decide only where none is ACTIVE */

void oc_ring_clock_start(struct oc_ring *r, struct oc_now system) {
    r->clock.offset_ns = system.wall_ns - system.mono_ns;
}

struct oc_now oc_ring_now(const struct oc_ring *r, struct oc_now system) {
    system.wall_ns = system.mono_ns + r->clock.offset_ns;
    return system;
}

static int64_t offset_ns(const struct oc_ring *r, struct oc_now system) {
    return (int64_t)(system.wall_ns - oc_ring_now(r, system).wall_ns);
}

int64_t oc_ring_clock_offset_s(const struct oc_ring *r, struct oc_now system) {
    return offset_ns(r, system) / SECOND_NS;
}

static bool near(int64_t a_s, int64_t b_s) {
    return llabs(a_s - b_s) <= OC_RING_CLOCK_TOLERANCE_S;
}

static uint64_t timeout_ns(const struct oc_ring *r) {
    return (uint64_t)r->limits.heartbeat_timeout_s * OC_NS_PER_S;
}

/* ---- peers with another time ---- */

static uint32_t find(const struct oc_ring_clock *c, uint64_t id) {
    uint32_t at = 0;

    while (at < OC_RING_CLOCK_PEERS && c->peers[at].id != id) {
        at++;
    }
    return at;
}

static uint32_t find_room(const struct oc_ring *r, struct oc_now now) {
    uint32_t at = find(&r->clock, 0);

    for (uint32_t i = 0; i < OC_RING_CLOCK_PEERS && at == OC_RING_CLOCK_PEERS; i++) {
        at = now.mono_ns - r->clock.peers[i].heard_ns > timeout_ns(r) / 2 ? i : at;
    }
    return at;
}

void ring_clock_heard(struct oc_ring *r, struct oc_span id, int64_t timestamp_s, bool active,
                      struct oc_now now) {
    uint64_t hash = oc_hash_key(id) | 1;
    int64_t lead_s = timestamp_s - oc_now_s(now);
    uint32_t at = find(&r->clock, hash);

    if (near(lead_s, 0) || timestamp_s > UINT32_MAX) {
        if (at < OC_RING_CLOCK_PEERS) {
            r->clock.peers[at].id = 0;
        }
        return;
    }
    at = at < OC_RING_CLOCK_PEERS ? at : find_room(r, now);
    if (at == OC_RING_CLOCK_PEERS) {
        return;
    }
    struct oc_ring_clock_peer *p = &r->clock.peers[at];

    if (p->id != hash) {
        *p = (struct oc_ring_clock_peer){.id = hash};
    }
    p->active = p->active || active;
    if (timestamp_s > p->timestamp_s) {
        p->since_ns = llabs(lead_s - p->lead_s) <= JITTER_S ? p->since_ns : now.mono_ns;
        p->timestamp_s = timestamp_s;
        p->lead_s = lead_s;
        p->heard_ns = now.mono_ns;
    }
}

static bool confirmed(const struct oc_ring_clock_peer *p) {
    return p->id != 0 && p->heard_ns - p->since_ns >= CONFIRM_NS;
}

/* ---- peers with our time ---- */

static bool is_peer(const struct oc_ring *r, const struct oc_ring_node *n, struct oc_span self,
                    struct oc_now now) {
    return n->state != OC_RING_LEFT && oc_ring_fresh(r, n, now) && !oc_span_equal(n->id, self);
}

static int64_t lead_of(const struct oc_ring_node *n, struct oc_now now) {
    return n->timestamp_s + (int64_t)((now.mono_ns - n->heard_mono_ns) / OC_NS_PER_S) -
           oc_now_s(now);
}

static uint64_t agreeing(const struct oc_ring *r, struct oc_span self, struct oc_now now) {
    uint64_t weight = 0;

    for (uint32_t i = 0; i < r->count; i++) {
        const struct oc_ring_node *n = r->nodes[i];

        if (is_peer(r, n, self, now) && near(lead_of(n, now), 0)) {
            uint32_t at = find(&r->clock, oc_hash_key(n->id) | 1);

            if (at == OC_RING_CLOCK_PEERS || !confirmed(&r->clock.peers[at])) {
                weight += n->state == OC_RING_ACTIVE ? ACTIVE_WEIGHT : 1;
            }
        }
    }
    return weight;
}

bool oc_ring_clock_in_doubt(const struct oc_ring *r, struct oc_span self, struct oc_now now) {
    uint64_t own = oc_hash_key(self) | 1;

    for (uint32_t i = 0; i < OC_RING_CLOCK_PEERS; i++) {
        if (r->clock.peers[i].id != 0 && r->clock.peers[i].id != own) {
            return agreeing(r, self, now) == 0;
        }
    }
    return false;
}

/* ---- moving ---- */

/* Whether the peers that share p's time outweigh ours. In a tie the later time wins, because
 * timestamps can only go forward. */
static bool outweighs(const struct oc_ring *r, const struct oc_ring_clock_peer *p,
                      struct oc_span self, struct oc_now now) {
    const struct oc_ring_node *own = oc_ring_find(r, self);
    uint64_t ours = own != NULL && own->state == OC_RING_ACTIVE ? ACTIVE_WEIGHT : 1;
    uint64_t theirs = 0;

    ours += agreeing(r, self, now);
    for (uint32_t i = 0; i < OC_RING_CLOCK_PEERS; i++) {
        const struct oc_ring_clock_peer *other = &r->clock.peers[i];

        if (confirmed(other) && near(other->lead_s, p->lead_s)) {
            theirs += other->active ? ACTIVE_WEIGHT : 1;
        }
    }
    return theirs > ours || (theirs == ours && p->lead_s > 0);
}

static int64_t peers_jump_ns(struct oc_ring *r, struct oc_span self, struct oc_now system) {
    uint64_t system_offset_ns = system.wall_ns - system.mono_ns;
    /* Only once for each step, or we would swing between that peer and a majority. */
    bool tried = llabs((int64_t)(system_offset_ns - r->clock.tried_offset_ns)) < SECOND_NS;
    int64_t system_s = oc_ring_clock_offset_s(r, system);

    for (uint32_t i = 0; i < OC_RING_CLOCK_PEERS; i++) {
        struct oc_ring_clock_peer *p = &r->clock.peers[i];

        p->id = system.mono_ns - p->heard_ns > timeout_ns(r) ? 0 : p->id;
    }
    for (uint32_t i = 0; i < OC_RING_CLOCK_PEERS; i++) {
        const struct oc_ring_clock_peer *p = &r->clock.peers[i];

        if (!confirmed(p)) {
            continue;
        }
        if (!tried && !near(system_s, 0) && near(p->lead_s, system_s)) {
            r->clock.tried_offset_ns = system_offset_ns;
            return offset_ns(r, system);
        }
        if (outweighs(r, p, self, oc_ring_now(r, system))) {
            return p->lead_s * SECOND_NS;
        }
    }
    return 0;
}

static void slew(struct oc_ring *r, struct oc_span self, struct oc_now system) {
    struct oc_now now = oc_ring_now(r, system);
    int64_t by_ns = offset_ns(r, system);
    int64_t direction = by_ns < 0 ? -1 : 1;
    uint32_t peers = 0, close = 0;

    for (uint32_t i = 0; i < r->count && llabs(by_ns) > SECOND_NS; i++) {
        if (is_peer(r, r->nodes[i], self, now)) {
            peers++;
            close += lead_of(r->nodes[i], now) * direction > -JITTER_S;
        }
    }
    if (llabs(by_ns) <= SECOND_NS || 2 * close > peers) {
        r->clock.offset_ns += (uint64_t)(llabs(by_ns) < SLEW_NS ? by_ns : direction * SLEW_NS);
    }
}

/* Tombstones count: a peer that was given up may only be cut off, and still has our time. */
static bool has_others(const struct oc_ring *r, struct oc_span self) {
    return r->count > (oc_ring_find(r, self) != NULL);
}

int64_t oc_ring_clock_tick(struct oc_ring *r, struct oc_span self, bool alone,
                           struct oc_now system) {
    int64_t jump_ns =
        alone && !has_others(r, self) ? offset_ns(r, system) : peers_jump_ns(r, self, system);
    int64_t jump_s = jump_ns / SECOND_NS;

    if (jump_s == 0) {
        slew(r, self, system);
        return 0;
    }
    r->clock.offset_ns += (uint64_t)jump_ns;
    memset(r->clock.peers, 0, sizeof r->clock.peers);
    int64_t latest_s = oc_now_s(oc_ring_now(r, system)) + r->limits.max_ahead_s;

    /* No heartbeat could replace an entry that is now too far in the future. */
    for (uint32_t i = 0; i < r->count && jump_s < 0; i++) {
        r->nodes[i]->timestamp_s += r->nodes[i]->timestamp_s > latest_s ? jump_s : 0;
    }
    return jump_s;
}
