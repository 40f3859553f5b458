/* No needless outage. Once the faults have stayed the same for a failover, nodes that have a
 * majority of the votes and reach each other must have put out the rest. A cluster in which all
 * nodes run and reach each other must serve, however many have lost their disks. */
#include "base/hash.h"
#include "sim.h"

/* Faults in a row add hellos that time out, the leases that a restarted node assumes, and the wait
 * of a node that comes in. */
#define OVERLAP_MS 12000u

static uint64_t fingerprint, disturbed_ns, served_ns;

static bool is_working(const struct sim_node *n) {
    return (n->state == SIM_RUNNING || (n->state == SIM_LEAVING && n->draining)) &&
           n->host->paused_until_ns <= sim_world.now_ns;
}

static bool can_call(const struct sim_node *from, const struct sim_node *to) {
    return !sim.cut[from->index][to->index] && !sim.cut[to->index][from->index] &&
           !sim.blocked[from->index][to->index] && to->link.name == SIM_NAME_RIGHT &&
           from->link.shows == to->link.accepts;
}

static bool all_reach_each_other(uint32_t nodes) {
    sim_nodes_each (a) {
        sim_nodes_each (b) {
            if (a != b && (nodes >> a->index & nodes >> b->index & 1) != 0 && !can_call(a, b)) {
                return false;
            }
        }
    }
    return true;
}

bool sim_network_is_whole(void) {
    uint32_t members = 0;

    sim_nodes_each (n) {
        if (n->host->paused_until_ns > sim_world.now_ns) {
            return false;
        }
        members |= (uint32_t)(n->disk != NULL) << n->index;
    }
    return sim.loss == 0 && sim.late == 0 && all_reach_each_other(members);
}

void sim_note_layout(struct sim_node *n, const struct oc_layout *l) {
    const struct oc_layout_member *first = NULL;

    if (l->self != OC_NO_MEMBER && !l->starting &&
        l->members[l->self].presence != OC_PRESENCE_STOPPED && n->ready &&
        (n->table.up >> n->index & 1) == 0) {
        n->back_in_ns = sim_world.now_ns;
    }
    n->table = (struct sim_table){.epoch = l->epoch};
    for (const struct oc_layout_member *m = l->members; m < l->members + l->count; m++) {
        n->table.members |= 1u << sim_node_of(m->seat)->index;
        n->table.voters |= (uint32_t)m->voter << sim_node_of(m->seat)->index;
        n->table.up |= (uint32_t)m->up << sim_node_of(m->seat)->index;
        if (m->voter && m->up &&
            (first == NULL || sim_node_of(m->seat) < sim_node_of(first->seat))) {
            first = m;
        }
    }
    n->table.tie_breaker = first != NULL ? 1u << sim_node_of(first->seat)->index : 0;
    /* All owners of some keys may be out. */
    if (sim.kind == SIM_PARTITIONS &&
        l->count - (uint32_t)__builtin_popcount(n->table.up) >= l->factor) {
        sim.misses_until_ns = UINT64_MAX;
    }
    n->owner = l->self != OC_NO_MEMBER && l->members[l->self].role != OC_ROLE_JOINING;
}

static bool is_majority(const struct sim_table *t, uint32_t nodes) {
    int votes = 2 * __builtin_popcount(t->voters & nodes);
    int all = __builtin_popcount(t->voters);

    return votes > all || (votes == all && (t->tie_breaker & nodes) != 0);
}

/* The latest that any of these nodes has, whether it runs or not. */
static const struct sim_table *latest_table(uint32_t nodes) {
    static const struct sim_table none;
    const struct sim_table *latest = &none;

    sim_nodes_each (n) {
        if ((nodes >> n->index & 1) != 0 && n->table.epoch > latest->epoch) {
            latest = &n->table;
        }
    }
    return latest;
}

static bool is_complete(void) {
    uint32_t working = 0;

    sim_nodes_each (n) {
        if (n->disk != NULL && !is_working(n)) {
            return false;
        }
        working |= (uint32_t)is_working(n) << n->index;
    }
    return !sim.ids_may_repeat && (latest_table(UINT32_MAX)->members & ~working) == 0 &&
           all_reach_each_other(working);
}

static bool has_majority(void) {
    uint32_t working = 0;

    sim_nodes_each (n) {
        working |= (uint32_t)(is_working(n) && !n->votes_lost) << n->index;
    }
    for (uint32_t nodes = working; nodes != 0; nodes = (nodes - 1) & working) {
        if (is_majority(latest_table(UINT32_MAX), nodes) &&
            is_majority(latest_table(nodes), nodes) && all_reach_each_other(nodes)) {
            return true;
        }
    }
    return false;
}

static uint64_t take_fingerprint(void) {
    uint64_t hash = oc_hash_seeded(oc_span(sim.cut, sizeof sim.cut), 0);

    hash = oc_hash_seeded(oc_span(sim.blocked, sizeof sim.blocked), hash);
    sim_nodes_each (n) {
        uint64_t state[] = {
            n->state,     is_working(n), n->started_ns,   (uint64_t)n->host->skew_ns,
            n->link.name, n->link.shows, n->link.accepts, n->votes_lost};

        hash = oc_hash_seeded(oc_span(state, sizeof state), hash);
    }
    return hash;
}

void sim_watch_faults(void) {
    uint64_t now = take_fingerprint();
    bool slow = sim.loss > 0 || sim.late > 0;

    sim_nodes_each (n) {
        slow = slow || n->store_delay_ns > 0 || n->reply_delay_ns > 0;
        if (is_working(n) && n->thread.layout != NULL &&
            oc_replica_is_current(n->replica, n->thread.layout->generation)) {
            served_ns = sim_world.now_ns;
        }
    }
    if (now != fingerprint || slow) {
        disturbed_ns = sim_world.now_ns;
    }
    fingerprint = now;
}

void sim_check_failure(const struct sim_node *n, uint64_t started_ns) {
    uint64_t failover_ms = sim.overlap ? OVERLAP_MS : sim_failover_ms();
    uint64_t sync_ns = 0;

    sim_nodes_each (other) {
        sync_ns = oc_max(sync_ns, other->sync_delay_ns);
    }
    sim_watch_faults();
    if (started_ns < disturbed_ns + failover_ms * SIM_MS + sync_ns ||
        !(has_majority() || is_complete())) {
        return;
    }
    /* The nodes that are up are a majority. A new table takes their leases away for a moment. */
    if (served_ns + SIM_MS * 500 < sim_world.now_ns ||
        ((latest_table(UINT32_MAX)->up & n->table.up) >> n->index & 1) != 0) {
        sim_fail(
            SIM_NO_ERROR,
            "a request from %.4f failed at %s, although a majority has been in touch since %.4f",
            (double)started_ns / 1e9, n->id, (double)disturbed_ns / 1e9);
    }
}
