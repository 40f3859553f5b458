/* core/route/acceptance: single cases, and whole clusters whose token files change. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "base/check.h"
#include "base/mem.h"
#include "core/route/acceptance.h"

/* ---- a peer without a stance ---- */

static void step(struct oc_acceptance *a, enum oc_acceptance_event event, uint64_t version,
                 uint64_t now_ns) {
    struct oc_acceptance_call call = {.event = event, .version = version, .sent_ns = now_ns};

    oc_acceptance_step(a, &call, now_ns);
}

static void test_only_a_node_with_changed_tokens_yields(void **state) {
    static const struct {
        uint64_t version;
        enum oc_acceptance_event event;
        bool yields;
    } steps[] = {
        {3, OC_ACCEPTANCE_REJECTED, false}, /* a new peer */
        {3, OC_ACCEPTANCE_GREETED, false},
        {3, OC_ACCEPTANCE_REJECTED, false}, /* the peer has changed */
        {4, OC_ACCEPTANCE_SILENT, false},
        {4, OC_ACCEPTANCE_REJECTED, true},
        {4, OC_ACCEPTANCE_SILENT, true},
        {4, OC_ACCEPTANCE_LOST, false},
        {4, OC_ACCEPTANCE_REJECTED, true}, /* it was only cut off */
        {4, OC_ACCEPTANCE_STARTING, false},
        {4, OC_ACCEPTANCE_REJECTED, false}, /* it restarts with the old file */
        {5, OC_ACCEPTANCE_REJECTED, true},
        {5, OC_ACCEPTANCE_ACCEPTED, false},
        {5, OC_ACCEPTANCE_REJECTED, true}, /* before the first hello */
        {5, OC_ACCEPTANCE_GREETED, false},
        {5, OC_ACCEPTANCE_REJECTED, false},
    };
    struct oc_acceptance a = {0};

    (void)state;
    for (size_t i = 0; i < OC_ARRAY_LEN(steps); i++) {
        step(&a, steps[i].event, steps[i].version, 0);
        assert_int_equal(a.yields, steps[i].yields);
    }
}

static void test_a_refused_connection_excuses_only_a_restart(void **state) {
    const uint64_t back_ns = 3600 * OC_NS_PER_S, late_ns = back_ns + OC_ACCEPTANCE_RESTART_NS;
    struct oc_acceptance a = {0};

    (void)state;
    step(&a, OC_ACCEPTANCE_GREETED, 1, 0);
    step(&a, OC_ACCEPTANCE_REFUSED, 2, 0);
    step(&a, OC_ACCEPTANCE_REJECTED, 2, back_ns);
    step(&a, OC_ACCEPTANCE_REJECTED, 2, late_ns - 1);
    assert_false(a.yields);

    struct oc_acceptance restarted = a;
    step(&restarted, OC_ACCEPTANCE_STARTING, 2, late_ns - 1);
    step(&restarted, OC_ACCEPTANCE_REJECTED, 2, late_ns);
    assert_false(restarted.yields);

    step(&a, OC_ACCEPTANCE_REJECTED, 2, late_ns);
    assert_true(a.yields);
    /* As after a restart with an old gossip key. */
    step(&a, OC_ACCEPTANCE_REJECTED_UNHEARD, 2, late_ns);
    assert_false(a.yields);
    step(&restarted, OC_ACCEPTANCE_REJECTED_UNHEARD, 3, late_ns);
    assert_true(restarted.yields);
}

/* ---- a model of a cluster ---- */

#define NODES_MAX     5u
#define LEASE_NS      (4 * OC_NS_PER_S)
#define ROUND_NS      (LEASE_NS / 4) /* every node calls every other once */
#define SETTLE_ROUNDS 12u            /* a suspension, a claim and its confirmation */

enum { OLD = 1, NEW = 2, OTHER = 4 };
struct file {
    unsigned first, tokens;
};

enum absence { PRESENT, STUCK, PAUSED, CUT_OFF };
enum verdict { ALIVE, DEAD_BY_SILENCE, DEAD_BY_REJECTION };

struct node {
    struct file file;
    uint64_t version;
    enum absence absence;
    bool healing;   /* it was cut off, and has not called its peers since */
    bool protected; /* it must not stop */
    struct oc_suspension suspension;
    struct oc_acceptance peers[NODES_MAX];
    /* What its replication machine makes of each peer. It serves without the leases of the dead. */
    enum verdict verdicts[NODES_MAX];
    /* A node of 0.6.0 has only these, and shows no stance. */
    bool earlier;
    uint64_t agreed[NODES_MAX];
    bool yields[NODES_MAX];
};

struct cluster {
    unsigned count;
    bool backwards; /* the order of the calls */
    enum oc_acceptance_event silence;
    uint64_t now_ns;
    struct node nodes[NODES_MAX];
};

static bool agree(const struct node *a, const struct node *b) {
    return (a->file.tokens & b->file.tokens) != 0;
}

static bool is_reachable(const struct node *n) {
    return n->absence == PRESENT || n->absence == STUCK;
}

static bool is_stopped(const struct node *n) {
    if (!n->earlier) {
        return oc_suspension_is_on(&n->suspension);
    }
    for (unsigned i = 0; i < NODES_MAX; i++) {
        if (n->yields[i]) {
            return true;
        }
    }
    return false;
}

static void decide(const struct cluster *c, struct node *n) {
    struct oc_tally t = {.now_ns = c->now_ns,
                         .lease_ns = LEASE_NS,
                         .min_stop_ns = LEASE_NS,
                         .version = n->version,
                         .members = c->count};

    if (n->earlier) {
        return;
    }
    for (unsigned i = 0; i < c->count; i++) {
        oc_tally_add(&t, &n->suspension, &n->peers[i]);
    }
    oc_suspension_step(&n->suspension, &t);
    if (n->protected && is_stopped(n)) {
        fail_msg("a node of the majority has stopped, among %u nodes", c->count);
    }
}

/* The stale read: each serves, and takes the other for dead. */
static void check_pair(const struct cluster *c, unsigned i, unsigned j) {
    const struct node *a = &c->nodes[i];
    const struct node *b = &c->nodes[j];
    /* 0.6.0 learns only with its next call that a paused peer is back. */
    enum verdict least = a->earlier || b->earlier ? DEAD_BY_REJECTION : DEAD_BY_SILENCE;

    if (!is_reachable(a) || !is_reachable(b) || a->healing || b->healing) {
        return; /* a pause, or the limit for partitions */
    }
    if (!agree(a, b) && !is_stopped(a) && !is_stopped(b) && a->verdicts[j] >= least &&
        b->verdicts[i] >= least) {
        fail_msg("nodes %u and %u of %u both serve", i, j, c->count);
    }
}

static struct oc_acceptance_call answer(const struct cluster *c, const struct node *from,
                                        const struct node *to) {
    struct oc_acceptance_call call = {
        .event = c->silence, .is_member = true, .version = from->version, .sent_ns = c->now_ns};

    if (!is_reachable(from) || !is_reachable(to)) {
        return call;
    }
    if (!agree(from, to)) {
        call.event = OC_ACCEPTANCE_REJECTED;
    } else if (is_stopped(from) || is_stopped(to)) {
        call.event = OC_ACCEPTANCE_ACCEPTED;
    } else {
        call.event = OC_ACCEPTANCE_GREETED;
    }
    if (!to->earlier) {
        call.stance = to->suspension.stance;
        call.backs = (from->file.tokens & to->file.first) != 0;
    }
    return call;
}

static void call_peer(struct cluster *c, unsigned i, unsigned j) {
    struct node *n = &c->nodes[i];

    c->now_ns++;
    struct oc_acceptance_call call = answer(c, n, &c->nodes[j]);

    if (!n->earlier) {
        oc_acceptance_step(&n->peers[j], &call, c->now_ns);
    } else if (call.event != OC_ACCEPTANCE_SILENT) {
        n->agreed[j] = call.event == OC_ACCEPTANCE_GREETED ? n->version : n->agreed[j];
        n->yields[j] = call.event == OC_ACCEPTANCE_REJECTED && n->version != n->agreed[j];
    }
    if (n->suspension.contested || oc_acceptance_is_contested(&n->peers[j])) {
        decide(c, n);
    }
    if (!is_stopped(n) && !n->suspension.undecided) {
        if (call.event == OC_ACCEPTANCE_GREETED) {
            n->verdicts[j] = ALIVE;
        } else if (call.event == OC_ACCEPTANCE_REJECTED) {
            n->verdicts[j] = DEAD_BY_REJECTION;
        } else {
            n->verdicts[j] = DEAD_BY_SILENCE;
        }
    }
    check_pair(c, i, j);
}

static unsigned in_order(const struct cluster *c, unsigned at) {
    return c->backwards ? c->count - 1 - at : at;
}

/* Returns whether all is at rest. */
static bool run_round(struct cluster *c) {
    bool at_rest = true;

    c->now_ns += ROUND_NS;
    for (unsigned at = 0; at < c->count; at++) {
        unsigned i = in_order(c, at);
        struct node *n = &c->nodes[i];

        if (n->absence == PAUSED) {
            continue;
        }
        decide(c, n);
        for (unsigned peer = 0; peer < c->count; peer++) {
            if (in_order(c, peer) != i) {
                call_peer(c, i, in_order(c, peer));
            }
        }
        n->healing = false;
        at_rest = at_rest && !is_stopped(n) && !n->suspension.contested;
    }
    return at_rest;
}

static void run_rounds(struct cluster *c, unsigned count) {
    for (unsigned i = 0; i < count; i++) {
        (void)run_round(c); /* time must pass in any case */
    }
}

static void settle(struct cluster *c) {
    if (!run_round(c)) {
        run_rounds(c, SETTLE_ROUNDS);
    }
    for (unsigned i = 0; i < c->count; i++) {
        for (unsigned j = 0; j < i; j++) {
            const struct node *a = &c->nodes[i];
            const struct node *b = &c->nodes[j];

            if (is_reachable(a) && is_reachable(b) && !agree(a, b)) {
                assert_true(is_stopped(a) || is_stopped(b));
            }
        }
    }
}

/* `earlier` has a bit for each node that runs 0.6.0. */
static struct cluster cluster_of(unsigned count, unsigned earlier) {
    struct cluster c = {
        .count = count, .silence = OC_ACCEPTANCE_SILENT, .now_ns = OC_ACCEPTANCE_NOTICE_NS};

    for (unsigned i = 0; i < count; i++) {
        c.nodes[i] = (struct node){.file = {OLD, OLD},
                                   .version = 1,
                                   .earlier = (earlier >> i & 1) != 0,
                                   .suspension.stance = OC_STANCE_SERVING};
    }
    settle(&c);
    return c;
}

/* As oc_credentials.version: an appended token is no change. */
static void give_file(struct node *n, struct file file) {
    if (file.first != n->file.first || (n->file.tokens & ~file.tokens) != 0) {
        n->version++;
    }
    n->file = file;
}

/* Returns false after the last permutation. */
static bool next_order(unsigned *order, unsigned count) {
    unsigned i = count - 1;
    unsigned j = count - 1;

    while (i > 0 && order[i - 1] > order[i]) {
        i--;
    }
    if (i == 0) {
        return false;
    }
    while (order[j] < order[i - 1]) {
        j--;
    }
    unsigned moved = order[i - 1];

    order[i - 1] = order[j];
    order[j] = moved;
    for (j = count - 1; i < j; i++, j--) {
        moved = order[i];
        order[i] = order[j];
        order[j] = moved;
    }
    return true;
}

/* ---- every rotation ---- */

/* Each file reaches all nodes, in `order`, before the next one. Node 0 is the one that is away. */
struct rotation {
    const struct file *files;
    unsigned file_count;
    bool is_gradual; /* each file shares a token with the one before */
    bool mixed;      /* some node runs 0.6.0 */
    unsigned order[NODES_MAX];
};

static bool is_in_majority(const struct cluster *c, const struct node *n) {
    unsigned agreeing = 0;

    for (unsigned i = 0; i < c->count; i++) {
        if (is_reachable(&c->nodes[i]) && agree(n, &c->nodes[i])) {
            agreeing++;
        }
    }
    return is_reachable(n) && 2 * agreeing > c->count;
}

/* After any event. `returning` is the node that has been unreachable until now, or NULL. */
static void follow(struct cluster *c, const struct rotation *r, const struct node *returning) {
    bool in_majority[NODES_MAX] = {false};

    for (unsigned i = 0; i < c->count; i++) {
        struct node *n = &c->nodes[i];

        /* In a gradual rotation, the node that has missed files can only be node 0. */
        in_majority[i] = !r->mixed && is_in_majority(c, n) && !(r->is_gradual && i == 0);
        n->protected = in_majority[i] && !is_stopped(n) && n != returning &&
                       c->now_ns >= n->suspension.returned_ns + OC_ACCEPTANCE_NOTICE_NS;
    }
    settle(c);
    for (unsigned i = 0; i < c->count; i++) {
        assert_false(in_majority[i] && is_stopped(&c->nodes[i]));
    }
}

static void arrive(struct cluster *c, const struct rotation *r, unsigned arrival) {
    struct node *n = &c->nodes[r->order[arrival % c->count]];

    if (n->absence == PRESENT) {
        give_file(n, r->files[arrival / c->count]);
        follow(c, r, NULL);
    }
}

/* Node 0 returns before this arrival. At the very end it gets the last file in any case. */
static void return_and_finish(struct cluster c, const struct rotation *r, unsigned arrival,
                              bool catches_up) {
    struct node *away = &c.nodes[0];

    away->healing = away->absence == CUT_OFF;
    for (unsigned i = 0; away->absence == PAUSED && i < c.count; i++) {
        away->verdicts[i] = ALIVE; /* after a pause, the machine calls even the dead first */
    }
    away->absence = PRESENT;
    for (unsigned missed = 0; catches_up && missed < arrival; missed++) {
        if (r->order[missed % c.count] == 0) {
            give_file(away, r->files[missed / c.count]);
        }
    }
    follow(&c, r, away);
    for (; arrival < r->file_count * c.count; arrival++) {
        arrive(&c, r, arrival);
    }
    give_file(away, r->files[r->file_count - 1]);
    follow(&c, r, NULL);
    for (unsigned i = 0; i < c.count; i++) {
        assert_false(is_stopped(&c.nodes[i]));
    }
}

/* Returns the number of histories. */
static unsigned leave_and_finish(struct cluster c, const struct rotation *r, unsigned arrival,
                                 enum absence absence, enum oc_acceptance_event silence) {
    unsigned histories = 0;

    c.nodes[0].absence = absence;
    c.silence = silence;
    for (unsigned i = 0; i < c.count; i++) {
        c.nodes[i].protected = false; /* it may have needed that node for its majority */
    }
    run_rounds(&c, SETTLE_ROUNDS);
    for (;; arrival++) {
        return_and_finish(c, r, arrival, false);
        return_and_finish(c, r, arrival, true);
        histories += 2;
        if (arrival == r->file_count * c.count) {
            return histories;
        }
        arrive(&c, r, arrival);
    }
}

static unsigned try_every_absence(struct cluster c, const struct rotation *r) {
    unsigned histories = 0;

    for (unsigned arrival = 0; arrival < r->file_count * c.count; arrival++) {
        histories += leave_and_finish(c, r, arrival, STUCK, OC_ACCEPTANCE_SILENT);
        for (enum absence absence = PAUSED; absence <= CUT_OFF; absence++) {
            histories += leave_and_finish(c, r, arrival, absence, OC_ACCEPTANCE_SILENT);
            histories += leave_and_finish(c, r, arrival, absence, OC_ACCEPTANCE_LOST);
        }
        arrive(&c, r, arrival);
    }
    return histories;
}

static void try_every_order(struct rotation r, unsigned count, unsigned earlier) {
    unsigned arrivals = r.file_count * count;
    unsigned orders = 0;
    unsigned all_orders = 1;

    r.mixed = earlier != 0;
    for (unsigned i = 0; i < count; i++) {
        r.order[i] = i;
        all_orders *= i + 1;
    }
    do {
        struct cluster c = cluster_of(count, earlier);

        c.backwards = orders++ % 2 == 1;
        /* Five kinds of absence and two of return, for each pair of a start and an end. */
        assert_int_equal(try_every_absence(c, &r), 10 * (arrivals * (arrivals + 3) / 2));
    } while (next_order(r.order, count));
    assert_int_equal(orders, all_orders);
}

static const struct file three_steps[] = {{OLD, OLD | NEW}, {NEW, OLD | NEW}, {NEW, NEW}};
static const struct file one_step[] = {{NEW, NEW}};
static const struct rotation gradual = {.files = three_steps, .file_count = 3, .is_gradual = true};
static const struct rotation at_once = {.files = one_step, .file_count = 1};

static void test_a_rotation_in_three_steps(void **state) {
    (void)state;
    for (unsigned count = 2; count <= NODES_MAX; count++) {
        try_every_order(gradual, count, 0);
    }
}

static void test_a_replacement_at_once(void **state) {
    (void)state;
    for (unsigned count = 2; count <= NODES_MAX; count++) {
        try_every_order(at_once, count, 0);
    }
}

static void test_nodes_of_an_earlier_release_cause_no_stale_read(void **state) {
    (void)state;
    for (unsigned count = 2; count <= NODES_MAX; count++) {
        for (unsigned earlier = 1; earlier < 1u << count; earlier++) {
            /* The orders make all nodes but node 0 alike, so only their number matters. */
            if (((earlier >> 1) & ((earlier >> 1) + 1)) != 0) {
                continue;
            }
            try_every_order(at_once, count, earlier);
            if (count < NODES_MAX) {
                try_every_order(gradual, count, earlier);
            }
        }
    }
}

/* ---- single situations ---- */

/* The files arrive one by one. Returns a bit for each node that has stopped. */
static unsigned stopped_after(struct cluster *c, const struct file *files) {
    unsigned stopped = 0;

    for (unsigned i = 0; i < c->count; i++) {
        give_file(&c->nodes[i], files[i]);
        settle(c);
    }
    for (unsigned i = 0; i < c->count; i++) {
        stopped |= is_stopped(&c->nodes[i]) ? 1u << i : 0;
    }
    return stopped;
}

static void test_who_stops(void **state) {
    const struct file old = {OLD, OLD};
    const struct file new = {NEW, NEW};
    const struct file other = {OTHER, OTHER};
    const struct file new_first = {NEW, OLD | NEW};
    const struct file old_first = {OLD, OLD | NEW};
    const struct {
        unsigned count, earlier;
        struct file files[NODES_MAX];
        unsigned stopped;
    } cases[] = {
        /* Without a majority, those that have changed. */
        {2, 0, {new, old}, 0x1},
        {4, 0, {new, new, old, old}, 0x3},
        /* A node that agrees with both rivals backs the one with its first token. */
        {3, 0, {new_first, new, old}, 0x4},
        {3, 0, {old_first, new, old}, 0x2},
        /* A majority need not have the same first token. */
        {3, 0, {new_first, old, other}, 0x4},
        {3, 0, {other, new_first, old}, 0x1},
        /* A node of 0.6.0 never stops for a majority, and is part of none. */
        {3, 0x4, {new, new, old}, 0x3},
        {3, 0x2, {new, old, old}, 0x1},
    };

    (void)state;
    for (size_t i = 0; i < 2 * OC_ARRAY_LEN(cases); i++) {
        struct cluster c = cluster_of(cases[i / 2].count, cases[i / 2].earlier);

        c.backwards = i % 2 == 1;
        assert_int_equal(stopped_after(&c, cases[i / 2].files), cases[i / 2].stopped);
    }
}

static void test_a_stopped_minority_does_not_stop_the_last_node_of_the_majority(void **state) {
    const struct file files[] = {{NEW, NEW}, {NEW, NEW}, {OLD, OLD}};
    struct cluster c = cluster_of(3, 0);

    (void)state;
    assert_int_equal(stopped_after(&c, files), 0x4);
    c.nodes[0].absence = PAUSED;
    c.nodes[1].protected = true;
    run_rounds(&c, SETTLE_ROUNDS);
    c.nodes[0].absence = PRESENT;
    c.nodes[0].protected = true;
    settle(&c);
    assert_true(is_stopped(&c.nodes[2]));
}

/* One node of `members`, with an answer from each of `calls`. */
static struct oc_suspension judge(uint32_t members, const struct oc_acceptance_call *calls,
                                  size_t count, uint64_t now_ns, struct oc_suspension s) {
    struct oc_tally t = {.now_ns = now_ns,
                         .lease_ns = LEASE_NS,
                         .min_stop_ns = LEASE_NS,
                         .version = 1,
                         .members = members};

    for (size_t i = 0; i < count; i++) {
        struct oc_acceptance a = {0};

        oc_acceptance_step(&a, &calls[i], now_ns);
        oc_tally_add(&t, &s, &a);
    }
    oc_suspension_step(&s, &t);
    return s;
}

static const struct oc_acceptance_call backer = {OC_ACCEPTANCE_GREETED, OC_STANCE_SERVING, true,
                                                 true, .version = 1};
static const struct oc_acceptance_call rival = {OC_ACCEPTANCE_REJECTED, OC_STANCE_SERVING, false,
                                                true, .version = 1};

static void test_a_backer_counts_for_less_than_a_lease(void **state) {
    const struct oc_acceptance_call calls[] = {backer, rival};
    struct oc_suspension s = {0};
    uint64_t now_ns = 0;

    (void)state;
    while (!oc_suspension_is_on(&s) && now_ns < 2 * LEASE_NS) {
        now_ns += LEASE_NS / 100;
        s = judge(3, calls, 2, now_ns, s);
    }
    assert_in_range(now_ns, LEASE_NS * 98 / 100, LEASE_NS * 102 / 100);
}

static void test_a_silent_member_may_back_the_rival(void **state) {
    (void)state;
    assert_int_equal(judge(3, &rival, 1, 1, (struct oc_suspension){0}).stance, OC_STANCE_STOPPED);
    assert_int_equal(judge(2, &rival, 1, 1, (struct oc_suspension){0}).stance, OC_STANCE_SERVING);
}

/* Of five nodes, two were removed. With one of the other three, they are a majority in their table.
 */
static void test_removed_rivals_count(void **state) {
    struct oc_acceptance_call calls[] = {backer, rival, rival, rival};

    (void)state;
    calls[2].is_member = calls[3].is_member = false;
    assert_int_equal(judge(3, calls, 4, 1, (struct oc_suspension){0}).stance, OC_STANCE_STOPPED);
    calls[2].stance = calls[3].stance = OC_STANCE_STARTING;
    assert_int_equal(judge(3, calls, 4, 1, (struct oc_suspension){0}).stance, OC_STANCE_SERVING);
}

static void test_a_claim_waits_for_a_later_answer_from_the_rival(void **state) {
    struct oc_acceptance_call calls[] = {backer, rival};
    struct oc_suspension s = {.stance = OC_STANCE_STOPPED};

    (void)state;
    calls[1].stance = OC_STANCE_STOPPED;
    s = judge(3, calls, 2, 1, s);
    s = judge(3, calls, 2, 2, s);
    assert_int_equal(s.stance, OC_STANCE_CLAIMING);
    calls[1].sent_ns = 2;
    assert_int_equal(judge(3, calls, 2, 3, s).stance, OC_STANCE_SERVING);
    calls[1].stance = OC_STANCE_CLAIMING;
    assert_int_equal(judge(3, calls, 2, 3, s).stance, OC_STANCE_CLAIMING);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_only_a_node_with_changed_tokens_yields),
        cmocka_unit_test(test_a_refused_connection_excuses_only_a_restart),
        cmocka_unit_test(test_a_rotation_in_three_steps),
        cmocka_unit_test(test_a_replacement_at_once),
        cmocka_unit_test(test_nodes_of_an_earlier_release_cause_no_stale_read),
        cmocka_unit_test(test_who_stops),
        cmocka_unit_test(test_a_stopped_minority_does_not_stop_the_last_node_of_the_majority),
        cmocka_unit_test(test_a_backer_counts_for_less_than_a_lease),
        cmocka_unit_test(test_a_silent_member_may_back_the_rival),
        cmocka_unit_test(test_removed_rivals_count),
        cmocka_unit_test(test_a_claim_waits_for_a_later_answer_from_the_rival),
    };

    return cmocka_run_group_tests_name("acceptance", tests, NULL, NULL);
}
