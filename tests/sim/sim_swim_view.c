/* What nodes route by. Whenever a node has a new picture of the ring it is compared with the
 * entries that it was made of, and with the pictures of all others: equal views have equal owners
 * and one epoch, different ones never share it. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/hash.h"
#include "core/route/route_choice.h"
#include "sim_swim_int.h"

#define KEYS      64u /* after the calm */
#define STEP_KEYS 4u

static struct oc_span key_name(uint32_t k, char text[16]) {
    return oc_span(text, (size_t)snprintf(text, 16, "key%u", k));
}

/* ---- a new picture ---- */

static bool is_self(uint32_t i, const struct oc_ring_node *n) {
    return oc_span_equal(n->id, sim_cluster.nodes[i].m->life.cfg.id);
}

static bool fresh(uint32_t i, const struct oc_ring_node *n) {
    const struct oc_membership *m = sim_cluster.nodes[i].m;

    return is_self(i, n) || oc_ring_fresh(&m->ring, n, oc_membership_now(m));
}

/* A node does not believe others that it is ACTIVE. */
static enum oc_ring_state state_of(uint32_t i, const struct oc_ring_node *n) {
    bool inactive = is_self(i, n) && sim_cluster.nodes[i].m->life.phase != OC_LIFE_ACTIVE;

    return n->state == OC_RING_ACTIVE && inactive ? OC_RING_JOINING : n->state;
}

static bool owns(uint32_t i, const struct oc_ring_node *n) {
    return state_of(i, n) == OC_RING_ACTIVE && n->addr.len > 0 && fresh(i, n);
}

/* What clients and nodes route by, as the entries have it. */
static uint64_t view_of(uint32_t i) {
    const struct oc_ring *ring = &sim_cluster.nodes[i].m->ring;
    uint64_t h = 0;

    for (uint32_t k = 0; k < ring->count; k++) {
        const struct oc_ring_node *n = ring->nodes[k];
        int64_t facts[] = {(int64_t)state_of(i, n), n->registered_s};

        if (n->state != OC_RING_LEFT && fresh(i, n)) {
            h = oc_hash_seeded(n->id, h);
            h = oc_hash_seeded(n->addr, h);
            h = oc_hash_seeded(oc_span(facts, sizeof facts), h);
        }
        if (owns(i, n)) {
            h = oc_hash_seeded(oc_span(n->tokens, n->token_count * sizeof *n->tokens), h);
        }
    }
    return h;
}

/* The node whose token is the next above the hash, or the lowest of all. */
static const struct oc_ring_node *owner_of(uint32_t i, uint32_t hash) {
    const struct oc_ring *ring = &sim_cluster.nodes[i].m->ring;
    const struct oc_ring_node *owner = NULL;
    uint32_t best = 0;

    for (uint32_t k = 0; k < ring->count; k++) {
        const struct oc_ring_node *n = ring->nodes[k];

        for (uint32_t t = 0; owns(i, n) && t < n->token_count; t++) {
            uint32_t above = n->tokens[t] - hash - 1; /* wraps, as the ring does */

            if (owner == NULL || above < best) {
                owner = n;
                best = above;
            }
        }
    }
    return owner;
}

static void check_owners(struct run *r, uint32_t i) {
    const struct oc_ring_snapshot *s = sim_cluster.nodes[i].m->snapshot;

    for (uint32_t k = 0; k < STEP_KEYS; k++) {
        char text[16];
        struct oc_span key = key_name((uint32_t)(sim_world.now_ns >> 10) + k, text);
        const struct oc_ring_node *owner = owner_of(i, oc_fnv1a32(key));
        uint32_t member = 0;
        enum oc_route how = oc_route_decide(s, key, 0, false, &member);

        if (owner == NULL ? how != OC_ROUTE_NOBODY
                          : how != (is_self(i, owner) ? OC_ROUTE_HERE : OC_ROUTE_THERE) ||
                                !oc_span_equal(s->members[member].id, owner->id)) {
            sim_fail(r, "a call does not go to the owner that the ring's entries say", i, member);
        }
    }
}

void sim_check_picture(struct run *r, uint32_t i) {
    const struct oc_membership *m = sim_cluster.nodes[i].m;
    struct sim_picture *own = &r->pictures[i];

    if (m->snapshot == NULL || m->ended || !sim_routes(i)) {
        return;
    }
    if (m->snapshot->version != m->ring.version && sim_cluster.picture_ms == 0) {
        sim_fail(r, "a node routes by an old picture", i, i);
    }
    bool changed = m->snapshot->version != own->version || m->snapshot->epoch != own->now;

    own->version = m->snapshot->version;
    own->now = m->snapshot->epoch;
    bool sampled = sim_cluster.count > EVERY_MAX && sim_cluster.picture_ms == 0;

    if (!changed || (sampled && r->changes++ % SAMPLE != 0)) {
        return;
    }
    own->epoch = m->snapshot->epoch;
    own->view = view_of(i);
    check_owners(r, i);
    for (uint32_t j = 0; j < sim_cluster.count; j++) { /* also of those that have ended */
        const struct sim_picture *other = &r->pictures[j];

        if (other->epoch != 0 && (other->view == own->view) != (other->epoch == own->epoch)) {
            sim_fail(r,
                     other->view == own->view ? "equal views have different epochs"
                                              : "different views have one epoch",
                     i, j);
        }
    }
}

/* ---- after the calm ---- */

/* The key's owner in `first` runs and serves it, and node i, if it is another, sends calls there.
 */
static void check_owner(struct run *r, const struct oc_ring_snapshot *first,
                        const struct oc_ring_snapshot *s, uint32_t i, struct oc_span key) {
    uint32_t member = oc_ring_owner(first, oc_fnv1a32(key));

    if (member == OC_RING_NOBODY || !sim_runs(sim_index(first->members[member].id))) {
        sim_fail(r, "no node serves a key", i, i);
        return;
    }
    const struct oc_ring_member *owner = &first->members[member];
    uint32_t who = sim_index(owner->id);

    if (oc_route_decide(s, key, 0, false, &member) != (i == who ? OC_ROUTE_HERE : OC_ROUTE_THERE) ||
        !oc_span_equal(s->members[member].id, owner->id) ||
        !oc_span_equal(s->members[member].addr, owner->addr)) {
        sim_fail(r, "a key's calls go elsewhere than to its owner", i, who);
    }
}

static void check_view(struct run *r, const struct oc_ring_snapshot *first, uint32_t i) {
    struct oc_ring_snapshot *s = sim_whole_picture(i);
    uint32_t routed = sim_cluster.nodes[i].m->snapshot->routed_count;

    if (s->epoch != first->epoch) {
        sim_fail(r, "a ring differs from the first node's after the calm", i, i);
    }
    if (routed != sim_running()) {
        sim_fail(r, "not exactly those that run are routed to", i, routed);
    }
    for (uint32_t k = 0; k < KEYS && !r->failed; k++) {
        char text[16];

        check_owner(r, first, s, i, key_name(k, text));
    }
    oc_ring_snapshot_unref(s);
}

void sim_check_equal(struct run *r) {
    struct oc_ring_snapshot *first = NULL;

    OC_CHECK(sim_running() > 0);
    for (uint32_t i = 0; i < sim_cluster.count && !r->failed; i++) {
        if (sim_runs(i)) {
            first = first != NULL ? first : sim_whole_picture(i);
            check_view(r, first, i);
        }
    }
    oc_ring_snapshot_unref(first);
}

void sim_check_left(struct run *r) {
    for (uint32_t i = 0; i < sim_cluster.count; i++) {
        for (uint32_t j = 0; j < sim_cluster.count && sim_runs(i); j++) {
            char name[16];
            const struct oc_ring_node *n =
                oc_ring_find(&sim_cluster.nodes[i].m->ring, sim_name(j, name));

            if (r->told_left[j] && n != NULL && n->state != OC_RING_LEFT) {
                sim_fail(r, "a node that left is still in the ring", i, j);
            }
        }
    }
}
