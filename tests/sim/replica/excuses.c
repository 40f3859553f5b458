/* When the manual allows an old value: the newer write was made in a split and the cluster has not
 * converged since, or no node is left that knows of it. See "What is promised" in
 * docs/reference/object/guarantees.md. Stops, crashes and pauses are no excuse, in any order. */
#include "sim.h"

static struct {
    uint64_t apart;                    /* the greatest stamp from a split that has not converged */
    uint64_t stored[SIM_NODES_MAX];    /* the greatest that each node has stored, and not lost */
    uint64_t in_short_split;           /* like `apart`, but no excuse yet */
    uint64_t lost_after, lost_through; /* all nodes have lost the writes in between */
    uint64_t went_back; /* the greatest that some node has lost with its disk or its power */
    bool forgotten;     /* all nodes have lost its last write, at some time */
} keys[SIM_KEYS_MAX];

/* How the first node has lost the second. */
static struct loss {
    uint64_t since_ns; /* 0: it sees it as up */
    bool by_split;
} losses[SIM_NODES_MAX][SIM_NODES_MAX];

/* At factor 3 or more only a majority serves, until the heartbeat timeout. */
static enum division { UNITED, MAJORITY_SERVES, BOTH_SERVE } division;
static uint64_t last_ns[BOTH_SERVE + 1]; /* when each last applied */
static bool any_short;                   /* some key has `in_short_split` */
static bool outlasted;                   /* a node that was lost by a split has timed out */
static uint64_t lossy_ns; /* until then a hello that the network has lost may time out */

static uint32_t members_of(const struct oc_layout *l, bool only_up) {
    uint32_t bits = 0;

    for (const struct oc_layout_member *m = l->members; m < l->members + l->count; m++) {
        if (m->up || !only_up || m->presence == OC_PRESENCE_STOPPED) {
            bits |= 1u << sim_node_of(m->seat)->index;
        }
    }
    return bits;
}

static bool is_admitted(const struct sim_node *n) {
    return n->admitted_ns != UINT64_MAX;
}

static bool loses_packets(const struct sim_node *a, const struct sim_node *b) {
    return sim.loss > 0 || sim.late > 0 || sim.cut[a->index][b->index] ||
           sim.blocked[a->index][b->index];
}

static bool refuses_calls(const struct sim_node *from, const struct sim_node *to) {
    return to->link.name != SIM_NAME_RIGHT || from->link.shows != to->link.accepts;
}

/* Whether `other` serves, and the starting node can tell that the two cannot talk. */
static bool objects(const struct sim_node *other, const struct sim_node *n) {
    return other->state == SIM_RUNNING && other->ready && other->link.name == SIM_NAME_RIGHT &&
           other->host->paused_until_ns <= sim_world.now_ns && !loses_packets(n, other) &&
           !loses_packets(other, n) && (refuses_calls(n, other) || refuses_calls(other, n));
}

void sim_review_objectors(struct sim_node *n) {
    sim_nodes_each (other) {
        if (!objects(other, n)) {
            n->objectors &= ~(1u << other->index);
        }
    }
}

static uint64_t greatest_among(uint32_t key, uint32_t nodes) {
    uint64_t stamp = 0;

    for (uint32_t i = 0; i < SIM_NODES_MAX; i++) {
        if ((nodes >> i & 1) != 0 && keys[key].stored[i] > stamp) {
            stamp = keys[key].stored[i];
        }
    }
    return stamp;
}

static uint64_t greatest_stored(uint32_t key) {
    return greatest_among(key, UINT32_MAX);
}

/* A backup can be older than some members. If the node reaches none of those either, it has started
 * apart from them, and so from the writes that only they have. At factor 1 the same goes for a
 * power loss, after which the node keeps its values. */
static void note_restored_start(const struct sim_node *n, uint32_t known) {
    sim_nodes_each (other) {
        if (other->state == SIM_RUNNING && other->host->paused_until_ns <= n->started_ns &&
            !loses_packets(n, other) && !loses_packets(other, n)) {
            known |= 1u << other->index;
        }
    }
    for (uint32_t key = 0; key < sim.keys; key++) {
        uint64_t stamp = greatest_stored(key);

        if (stamp > greatest_among(key, known) && stamp > keys[key].apart) {
            keys[key].apart = stamp;
        }
    }
}

void sim_note_layout(struct sim_node *n, const struct oc_layout *l) {
    if (!is_admitted(n)) {
        sim_review_objectors(n);
        if (n->objectors != 0) {
            sim_fail(SIM_NOT_OLDER, "%s serves beside nodes that it cannot talk to", n->id);
        }
        if (n->restored && sim.splits) {
            note_restored_start(n, members_of(l, false));
        }
        n->restored = false;
        n->admitted_ns = sim_world.now_ns;
    }
    bool removes = (n->members & ~members_of(l, false)) != 0;

    n->members = members_of(l, false);
    n->owner = l->self != OC_NO_MEMBER && l->members[l->self].role != OC_ROLE_JOINING;
    n->lost_members &= ~n->members;
    n->ever_members |= n->members;
    n->in_touch = members_of(l, true);
    for (const struct oc_layout_member *m = l->members; m < l->members + l->count; m++) {
        struct loss *loss = &losses[n->index][sim_node_of(m->seat)->index];

        if (m->up) {
            *loss = (struct loss){0};
        } else if (loss->since_ns == 0) {
            loss->since_ns = sim_world.now_ns;
        }
    }
    if (removes) { /* a read may end before the next client looks */
        sim_watch_splits();
    }
}

static bool is_member(const struct sim_node *n) {
    return n->disk != NULL && (n->members >> n->index & 1) != 0;
}

/* Whether `b` has removed `a`, or has started apart. */
static bool are_strangers(const struct sim_node *a, const struct sim_node *b) {
    uint32_t bit = 1u << a->index;

    /* Of two owners that started apart, only one may have heard of the other so far. */
    return (b->members & bit) == 0 && ((b->ever_members & bit) != 0 ||
                                       (a->members >> b->index & 1) == 0 || (a->owner && b->owner));
}

/* Names and tokens split only nodes that both serve. They must keep a starting node out. */
static bool is_link_broken(const struct sim_node *a, const struct sim_node *b) {
    return loses_packets(a, b) || (refuses_calls(a, b) && is_admitted(a) && is_admitted(b));
}

bool sim_network_is_whole(void) {
    sim_nodes_each (a) {
        sim_nodes_each (b) {
            if (a != b && a->disk != NULL && b->disk != NULL &&
                (is_link_broken(a, b) || b->host->paused_until_ns > sim_world.now_ns)) {
                return false;
            }
        }
    }
    return true;
}

static bool are_cut_off(const struct sim_node *a, const struct sim_node *b) {
    /* An outage is no split, but it does not end one either. */
    if (b->state == SIM_OFF || b->host->paused_until_ns > sim_world.now_ns) {
        return losses[b->index][a->index].by_split &&
               (is_link_broken(a, b) || is_link_broken(b, a));
    }
    if (is_link_broken(a, b)) {
        lossy_ns = sim_world.now_ns + OC_REPLICA_HELLO_MS * SIM_MS;
        return true;
    }
    /* They have not met since the heal. */
    return (division != UNITED || sim_world.now_ns < lossy_ns) &&
           (b->in_touch >> a->index & 1) == 0;
}

/* For a node `a` that runs. A split lasts until the two have met again. */
static enum division divide(const struct sim_node *a, const struct sim_node *b) {
    struct loss *ours = &losses[a->index][b->index];
    struct loss *theirs = &losses[b->index][a->index];

    if (are_strangers(a, b)) {
        return BOTH_SERVE;
    }
    /* It has started apart, from a backup that is older than `b`. */
    if (is_admitted(a) && (a->lost_members >> b->index & 1) != 0) {
        return BOTH_SERVE;
    }
    /* It has started apart while `b` was off. That `b` has its row from an earlier try is no help.
     */
    if (a->owner && b->owner && a->ever_members == 1u << a->index) {
        return BOTH_SERVE;
    }
    bool cut_off = are_cut_off(a, b);

    if (cut_off) {
        ours->by_split = ours->since_ns != 0;
        theirs->by_split = theirs->since_ns != 0;
    }
    /* Its clock may be fast. */
    bool timed_out =
        ours->by_split && sim_world.now_ns - ours->since_ns > sim.heartbeat_ms * SIM_MS / 10 * 9;

    outlasted = outlasted || timed_out;
    if (!cut_off) {
        return UNITED;
    }
    /* It was on the other side when it went off, and this side has forgotten it. */
    if (are_strangers(b, a)) {
        return BOTH_SERVE;
    }
    /* With a new disk, it has started apart under a member's id. */
    if (b->ready && b->ever_members == 1u << b->index) {
        return BOTH_SERVE;
    }
    return sim.factor < 3 || timed_out ? BOTH_SERVE : MAJORITY_SERVES;
}

/* The writes of a short split are excused if it becomes a long one before all have caught up. */
static void review_short_splits(bool steady) {
    bool excused = outlasted || division == BOTH_SERVE;

    if (!any_short || !(excused || (steady && division == UNITED))) {
        return;
    }
    for (uint32_t key = 0; key < sim.keys; key++) {
        if (excused && keys[key].in_short_split > keys[key].apart) {
            keys[key].apart = keys[key].in_short_split;
        }
        keys[key].in_short_split = 0;
    }
    any_short = false;
}

void sim_watch_splits(void) {
    static const char *const names[] = {"no longer divided", "divided briefly", "divided"};
    enum division now = UNITED;
    bool steady = true;

    outlasted = false;
    sim_nodes_each (a) {
        if (a->objectors != 0) {
            sim_review_objectors(a);
        }
        if (!sim.splits || !is_member(a)) {
            continue;
        }
        steady = steady && a->ready && a->thread.layout->steady;
        sim_nodes_each (b) {
            if (a != b && a->state != SIM_OFF && is_member(b)) {
                enum division pair = divide(a, b);

                now = pair > now ? pair : now;
            }
        }
    }
    if (now != division) {
        sim_log("the cluster is %s", names[now]);
    }
    last_ns[division] = last_ns[now] = sim_world.now_ns;
    division = now;
    review_short_splits(steady);
}

static bool was_since(enum division what, uint64_t ns) {
    return last_ns[what] != 0 && last_ns[what] >= ns;
}

void sim_excuse_if_apart(uint32_t key, uint64_t stamp, uint64_t started_ns) {
    sim_watch_splits();
    if (was_since(BOTH_SERVE, started_ns) && stamp > keys[key].apart) {
        keys[key].apart = stamp;
    } else if (was_since(MAJORITY_SERVES, started_ns) && stamp > keys[key].in_short_split) {
        keys[key].in_short_split = stamp;
        any_short = true;
    }
}

void sim_note_convergence(void) {
    for (uint32_t key = 0; key < sim.keys; key++) {
        if (sim_has_forked(key)) {
            sim_order_by_stamps(key);
        }
        keys[key].apart = keys[key].in_short_split = keys[key].lost_through = 0;
    }
}

void sim_note_stored(const struct sim_node *n, uint32_t key, uint64_t stamp) {
    if (stamp > keys[key].stored[n->index]) {
        keys[key].stored[n->index] = stamp;
    }
}

void sim_note_dropped(const struct sim_node *n, uint32_t key, const struct oc_object *entry) {
    /* A hint's marker was all that it knew of the write. */
    if (entry->kind == OC_OBJECT_MISSING && keys[key].stored[n->index] == entry->version) {
        keys[key].stored[n->index] = 0;
    }
    /* The drop stands for the later writes. At factor 1, a node that goes back may undo it. */
    if (entry->kind == OC_OBJECT_VALUE && sim.factor == 1) {
        sim_note_stored(n, key, greatest_stored(key));
    }
}

/* Two nodes that are absent in one split may be no witnesses for each other. Their outages overlap,
 * so misses are only counted. */
void sim_note_outage(const struct sim_node *n) {
    sim.absent |= 1u << n->index;
    if (sim.kind == SIM_PARTITIONS && __builtin_popcount(sim.absent) > 1) {
        sim.misses_until_ns = UINT64_MAX;
        sim.overlap = true;
    }
}

void sim_note_going_back(const struct sim_node *n) {
    for (uint32_t key = 0; key < sim.keys; key++) {
        uint64_t lost = keys[key].stored[n->index];

        if (lost > keys[key].went_back) {
            keys[key].went_back = lost;
        }
        /* At factor 1 the other nodes' copies are leftovers. */
        for (uint32_t i = 0; i < SIM_NODES_MAX; i++) {
            if (i == n->index || (sim.factor == 1 && keys[key].stored[i] <= lost)) {
                keys[key].stored[i] = 0;
            }
        }
        if (sim.forgets && greatest_stored(key) < lost) {
            keys[key].lost_after = greatest_stored(key);
            if (lost > keys[key].lost_through) {
                keys[key].lost_through = lost;
            }
            keys[key].forgotten = true;
        }
    }
}

bool sim_may_have_lost_clock(uint64_t since_ns) {
    bool disturbed = false;

    sim_nodes_each (n) {
        disturbed =
            disturbed || n->host->skew_ns != 0 || n->host->drift_percent != 0 || n->went_back;
        if (n->state != SIM_OFF && n->state != SIM_CLOSING && n->admitted_ns < since_ns &&
            n->host->paused_until_ns < since_ns) {
            return false;
        }
    }
    return disturbed && !sim.rising && sim.misses_until_ns == UINT64_MAX;
}

void sim_note_fall(uint32_t key, uint64_t stamp, uint64_t floor) {
    for (uint32_t i = 0; i < SIM_NODES_MAX; i++) {
        if (stamp < keys[key].stored[i] && keys[key].stored[i] <= floor) {
            keys[key].stored[i] = 0;
        }
    }
}

bool sim_has_forked(uint32_t key) {
    return keys[key].apart != 0 || keys[key].forgotten;
}

bool sim_may_be_unknown(uint32_t key, uint64_t stamp) {
    if (stamp <= keys[key].apart) {
        return true;
    }
    /* A later write that is still under way does not bring the lost one back. */
    if (keys[key].lost_after < stamp && stamp <= keys[key].lost_through) {
        return true;
    }
    return sim.forgets && greatest_stored(key) < stamp && stamp <= keys[key].went_back;
}
