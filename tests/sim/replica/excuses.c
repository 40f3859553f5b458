/* When the manual allows an old value: the newer write was made in a split and the cluster has not
 * converged since, or no node is left that knows of it. See "What is promised" in
 * docs/object/cluster.md. Stops, crashes and pauses are no excuse, in any order. */
#include "sim.h"

static struct {
    uint64_t apart;                 /* the greatest stamp from a split that has not converged */
    uint64_t stored[SIM_NODES_MAX]; /* the greatest that each node has stored, and not lost */
} keys[SIM_KEYS_MAX];

static bool divided;
static uint64_t divided_ns; /* when it last was */
static uint64_t lossy_ns;   /* until then a hello that the network has lost may time out */

static uint32_t members_of(const struct oc_layout *l, bool only_up) {
    uint32_t bits = 0;

    for (const struct oc_layout_member *m = l->members; m < l->members + l->count; m++) {
        if (m->up || !only_up || m->presence == OC_PRESENCE_STOPPED) {
            bits |= 1u << sim_node_of(m->seat)->index;
        }
    }
    return bits;
}

void sim_note_layout(struct sim_node *n, const struct oc_layout *l) {
    n->members = members_of(l, false);
    n->ever_members |= n->members;
    n->in_touch = members_of(l, true);
}

static bool is_member(const struct sim_node *n) {
    return n->disk != NULL && (n->members >> n->index & 1) != 0;
}

/* Whether `a` serves, and `b` is cut off from it, has removed it, or has started apart. */
static bool are_apart(const struct sim_node *a, const struct sim_node *b) {
    uint32_t bit = 1u << a->index;

    if (a == b || a->state == SIM_OFF || !is_member(a) || !is_member(b)) {
        return false;
    }
    if ((b->members & bit) == 0 &&
        ((b->ever_members & bit) != 0 || (a->members >> b->index & 1) == 0)) {
        return true;
    }
    if (b->state == SIM_OFF || b->host->paused_until_ns > sim_world.now_ns) {
        return false;
    }
    if (sim.loss > 0 || sim.late > 0 || sim.cut[a->index][b->index] ||
        sim.blocked[a->index][b->index]) {
        lossy_ns = sim_world.now_ns + OC_REPLICA_HELLO_MS * SIM_MS;
        return true;
    }
    /* They have not met since the heal. */
    return (divided || sim_world.now_ns < lossy_ns) && (b->in_touch & bit) == 0;
}

void sim_watch_splits(void) {
    bool apart = false;

    for (uint32_t i = 0; i < SIM_NODES_MAX * SIM_NODES_MAX && sim.splits && !apart; i++) {
        apart = are_apart(&sim.nodes[i / SIM_NODES_MAX], &sim.nodes[i % SIM_NODES_MAX]);
    }
    if (apart != divided) {
        sim_log("the cluster is %s", apart ? "divided" : "no longer divided");
    }
    if (apart || divided) {
        divided_ns = sim_world.now_ns;
    }
    divided = apart;
}

void sim_excuse_if_apart(uint32_t key, uint64_t stamp, uint64_t started_ns) {
    sim_watch_splits();
    if (divided_ns >= started_ns && divided_ns != 0 && stamp > keys[key].apart) {
        keys[key].apart = stamp;
    }
}

void sim_note_convergence(void) {
    for (uint32_t key = 0; key < sim.keys; key++) {
        keys[key].apart = 0;
    }
}

void sim_note_stored(const struct sim_node *n, uint32_t key, uint64_t stamp) {
    if (stamp > keys[key].stored[n->index]) {
        keys[key].stored[n->index] = stamp;
    }
}

void sim_note_going_back(const struct sim_node *n) {
    for (uint32_t key = 0; key < sim.keys; key++) {
        uint64_t lost = keys[key].stored[n->index];

        /* At factor 1 the other nodes' copies are leftovers. */
        for (uint32_t i = 0; i < SIM_NODES_MAX; i++) {
            if (i == n->index || (sim.factor == 1 && keys[key].stored[i] <= lost)) {
                keys[key].stored[i] = 0;
            }
        }
    }
}

bool sim_was_apart(uint32_t key) {
    return keys[key].apart != 0;
}

bool sim_may_be_unknown(uint32_t key, uint64_t stamp) {
    if (stamp <= keys[key].apart) {
        return true;
    }
    for (uint32_t i = 0; i < SIM_NODES_MAX; i++) {
        if (keys[key].stored[i] >= stamp) {
            return false;
        }
    }
    return sim.forgets;
}
