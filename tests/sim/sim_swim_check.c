/* The promises of membership, ring and routing, and how they are looked at. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "core/route/route_choice.h"
#include "sim_swim_int.h"

void sim_fail(struct run *r, const char *what, uint32_t a, uint32_t b) {
    if (!r->failed) {
        r->failed = true;
        (void)snprintf(r->why, r->why_len, "%s (node%02u, node%02u) at %.1f s", what, a, b,
                       (double)sim_world.now_ns / 1e9);
    }
}

uint32_t sim_index(struct oc_span name) {
    uint32_t v = 0;

    for (size_t i = 4; i < name.len; i++) {
        v = v * 10 + (uint32_t)(name.p[i] - '0');
    }
    return v;
}

bool sim_older(uint64_t then_ns, uint64_t seconds) {
    return sim_world.now_ns > then_ns + seconds * OC_NS_PER_S;
}

/* Both run, undisturbed for so long, and nothing was cut meanwhile. */
static bool settled(const struct run *r, uint32_t i, uint32_t j, uint64_t seconds) {
    const struct sim_host *a = &sim_world.hosts[i];
    const struct sim_host *b = &sim_world.hosts[j];

    return sim_swim(i) != NULL && sim_swim(j) != NULL && a->group == b->group &&
           sim_older(r->disturbed_ns[i], seconds) && sim_older(r->disturbed_ns[j], seconds) &&
           sim_older(r->cut_ns, seconds);
}

/* ---- at each event of a member ---- */

/* Whoever is declared dead was suspected by somebody for as long as a suspicion lasts at least. */
static bool had_its_time(const struct run *r, uint32_t who) {
    for (uint32_t i = 0; i < sim_cluster.count; i++) {
        uint64_t since = r->suspect_ns[(size_t)i * sim_cluster.count + who];

        if (since != 0 && sim_older(since, SUSPECT_S)) {
            return true;
        }
    }
    return false;
}

void sim_on_event(uint32_t i, const struct oc_swim_effect *e) {
    struct run *r = sim_cluster.user;
    uint32_t who = sim_index(e->name);
    size_t pair = (size_t)i * sim_cluster.count + who;
    const struct oc_swim_member *m = oc_swim_find(sim_swim(i), e->name);

    if (r->verbose && e->kind != OC_SWIM_UPDATE) {
        printf("%8.1f    node%02u: node%02u is %s\n", (double)sim_world.now_ns / 1e9, i, who,
               e->kind == OC_SWIM_UP        ? "up"
               : e->kind == OC_SWIM_SUSPECT ? "suspect"
               : e->kind == OC_SWIM_DOWN    ? "dead"
                                            : "gone");
    }
    /* With packets lost it happens, and is put right; see wronged. */
    if (e->kind == OC_SWIM_DOWN && sim_world.loss == 0 && !r->cut &&
        (r->lossy_ns == 0 || sim_older(r->lossy_ns, LOSSY_S)) && settled(r, i, who, SETTLED_S)) {
        sim_fail(r, "a node that runs and can be reached was declared dead", i, who);
    }
    /* The first: news of an earlier death may come late, to one who was paused. */
    if (e->kind == OC_SWIM_SUSPECT && r->suspect_ns[pair] == 0) {
        r->suspect_ns[pair] = sim_world.now_ns;
    }
    if (e->kind == OC_SWIM_DOWN && !had_its_time(r, who)) {
        sim_fail(r, "a suspect had no time to answer", i, who);
    }
    if (e->kind == OC_SWIM_DOWN && m != NULL) {
        r->down_at[pair] = m->incarnation;
    }
    if (e->kind == OC_SWIM_UP && m != NULL && m->incarnation <= r->down_at[pair]) {
        sim_fail(r, "an old fact raised the dead", i, who);
    }
    if (e->kind == OC_SWIM_UP && r->gone_ns[who] != 0 && sim_older(r->gone_ns[who], GONE_S) &&
        sim_older(r->disturbed_ns[i], SETTLED_S) && sim_older(r->cut_ns, SETTLED_S) &&
        sim_older(r->woke_ns, SETTLED_S)) {
        sim_fail(r, "a node that is gone for long was said to be up", i, who);
    }
}

/* ---- at each step ---- */

/* Into a table of `room` places with linear probing, where 0 is free. False: it was there. */
static bool token_add(uint64_t *table, size_t room, uint32_t token) {
    uint64_t mark = (uint64_t)token + 1;
    size_t at = (size_t)((uint64_t)token * room >> 32);

    while (table[at] != 0 && table[at] != mark) {
        at = at + 1 == room ? 0 : at + 1;
    }
    bool is_new = table[at] == 0;

    table[at] = mark;
    return is_new;
}

static void check_tokens(struct run *r, uint32_t i) {
    const struct oc_ring *ring = &sim_cluster.nodes[i].m->ring;
    size_t room = 1;

    if (r->versions[i] == ring->version) {
        return; /* nothing but heartbeats */
    }
    r->versions[i] = ring->version;
    for (uint32_t j = 0; j < ring->count; j++) {
        room += (size_t)2 * ring->nodes[j]->token_count;
    }
    uint64_t *table = calloc(room, sizeof *table);

    OC_CHECK(table != NULL);
    for (uint32_t j = 0; j < ring->count; j++) {
        for (uint32_t k = 0; k < ring->nodes[j]->token_count; k++) {
            if (!token_add(table, room, ring->nodes[j]->tokens[k])) {
                sim_fail(r, "two nodes hold one token", i, i);
            }
        }
    }
    free(table);
}

/* A second that others cannot have taken from i, whose clock was wrong. */
static bool refused(uint32_t i, int64_t timestamp_s) {
    return timestamp_s > oc_now_s(oc_membership_now(sim_cluster.nodes[i].m)) +
                             sim_cluster.nodes[i].m->ring.limits.max_ahead_s;
}

/* An entry only ever moves forward: to a newer second, or to LEFT within one; and of one that left
 * and did not come back, LEFT is the last that is heard. */
static void check_entries(struct run *r, uint32_t i) {
    const struct oc_ring *ring = &sim_cluster.nodes[i].m->ring;

    for (uint32_t j = 0; j < ring->count; j++) {
        const struct oc_ring_node *n = ring->nodes[j];
        uint32_t who = sim_index(n->id);
        struct seen *s = &r->seen[(size_t)i * sim_cluster.count + who];
        bool left = n->state == OC_RING_LEFT;

        if (s->known && !(who == i && refused(i, s->timestamp_s)) &&
            (n->timestamp_s < s->timestamp_s ||
             (n->timestamp_s == s->timestamp_s && s->left && !left))) {
            sim_fail(r, "a ring entry went back", i, who);
        }
        /* LEFT of an older second is only what somebody thought who had not heard of it for long.
         */
        if (s->known && s->left && !left && r->told_left[who] && r->gone_ns[who] != 0 &&
            s->timestamp_s >= r->left_s[who]) {
            sim_fail(r, "a node that left came back to the ring", i, who);
        }
        *s = (struct seen){n->timestamp_s, left, true};
    }
}

/* Whatever its picture is, a node never sends on what another sent it, nor calls round and round.
 */
static void check_decision(struct run *r, uint32_t i) {
    const struct oc_ring_snapshot *s = sim_cluster.nodes[i].m->snapshot;
    uint32_t member = 0;
    char key[32];

    (void)snprintf(key, sizeof key, "key%llu", (unsigned long long)sim_world.now_ns);
    struct oc_span k = oc_span_str(key);

    if (oc_route_decide(s, k, 1, false, &member) != OC_ROUTE_HERE ||
        oc_route_decide(s, k, 0, true, &member) != OC_ROUTE_HERE ||
        oc_route_decide(s, k, OC_ROUTE_HOPS_MAX + 1, true, &member) != OC_ROUTE_HOPS) {
        sim_fail(r, "a call that was forwarded is not served where it arrived", i, i);
    }
    enum oc_route how = oc_route_decide(s, k, 0, false, &member);

    if ((how == OC_ROUTE_THERE &&
         (member >= s->member_count || member == s->self || !s->members[member].routed)) ||
        (how == OC_ROUTE_NOBODY) != (s->routed_count == 0)) {
        sim_fail(r, "a call goes to a node that is not routed to", i, member);
    }
}

/* Peers take a change of state only with a newer second. */
static void check_own(struct run *r, uint32_t i) {
    const struct oc_membership *m = sim_cluster.nodes[i].m;
    const struct oc_ring_node *own =
        m->life.phase == OC_LIFE_IDLE ? NULL : oc_ring_find(&m->ring, m->life.cfg.id);
    const struct sim_node *node = &sim_cluster.nodes[i];
    const struct oc_ring_snapshot *s = m->snapshot;

    if (!node->loaded && s != NULL && s->self != OC_RING_NOBODY && s->members[s->self].routed) {
        sim_fail(r, "a node owns keys before its store is loaded", i, i);
    }
    if (own == NULL) {
        return;
    }
    if (own->state == OC_RING_ACTIVE && !node->loaded) {
        sim_fail(r, "a node is ACTIVE before its store is loaded", i, i);
    }
    if (own->state == OC_RING_ACTIVE && node->stale_to < node->newest) {
        sim_fail(r, "a node that was away trusts what it has stored", i, i);
    }
    if ((int)own->state != r->own_state[i] && own->timestamp_s <= r->own_s[i] &&
        !refused(i, r->own_s[i])) {
        sim_fail(r, "an own entry changed without a newer second", i, i);
    }
    r->own_state[i] = (int)own->state;
    r->own_s[i] = own->timestamp_s;
}

void sim_on_step(uint32_t i) {
    struct run *r = sim_cluster.user;

    if (!sim_runs(i)) {
        return;
    }
    check_own(r, i);
    sim_check_picture(r, i);
    if ((sim_cluster.count > EVERY_MAX && r->steps++ % SAMPLE != 0)) {
        return;
    }
    check_tokens(r, i);
    check_entries(r, i);
}

/* ---- each second ---- */

/* No live, reachable node is removed for good: whoever is wrongly held for dead is back in time. */
static void check_wronged(struct run *r, uint32_t i, uint32_t j) {
    uint64_t *since = &r->wronged_ns[(size_t)i * sim_cluster.count + j];
    char name[16];
    /* One that restarted and reaches no seed has joined nobody yet. */
    bool ask = i != j && settled(r, i, j, 0) && oc_swim_joined(sim_swim(j));
    const struct oc_swim_member *m = ask ? oc_swim_find(sim_swim(i), sim_name(j, name)) : NULL;

    if (m == NULL || m->state != OC_ML_S_DEAD) {
        *since = 0;
    } else if (*since == 0) {
        *since = sim_world.now_ns;
    } else if (sim_older(*since, WRONGED_S)) {
        sim_fail(r, "a node that runs and can be reached stays declared dead", i, j);
    }
}

void sim_check_second(struct run *r) {
    uint32_t count = sim_cluster.count;
    uint32_t look = (uint32_t)oc_rng_below(&r->rng, count);
    uint32_t rows = count <= 64 ? count : 1;

    sim_check_traffic(r);
    for (uint32_t k = 0; k < rows; k++) {
        uint32_t i = (look + k) % count;

        for (uint32_t j = 0; j < count; j++) {
            check_wronged(r, i, j);
        }
        if (sim_runs(i)) {
            check_tokens(r, i);
            check_entries(r, i);
        }
    }
    if (sim_runs(look) && sim_routes(look) && sim_cluster.nodes[look].m->snapshot != NULL) {
        check_decision(r, look);
    }
}

/* ---- after the calm ---- */

/* Everybody else that i holds for alive runs, and nobody is suspected. */
static bool sees_alive(uint32_t i, uint32_t want) {
    const struct oc_swim *s = sim_swim(i);
    uint32_t alive = 0;

    for (uint32_t k = 0; s != NULL && k < oc_swim_count(s); k++) {
        const struct oc_swim_member *m = oc_swim_at(s, k);

        if (m->state == OC_ML_S_SUSPECT ||
            (m->state == OC_ML_S_ALIVE && !sim_runs(sim_index(m->name)))) {
            return false;
        }
        alive += m->state == OC_ML_S_ALIVE ? 1 : 0;
    }
    return alive == want;
}

bool sim_members_agree(void *arg) {
    uint32_t running = sim_running();

    (void)arg;
    for (uint32_t i = 0; i < sim_cluster.count; i++) {
        if (sim_runs(i) && !sees_alive(i, running)) {
            return false;
        }
    }
    return true;
}
