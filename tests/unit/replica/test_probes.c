/* What the probes of a starting node answer, and for how long it waits for other nodes. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdlib.h>

#include <cmocka.h>

#include "core/replica/probes.h"

#define START_NS OC_NS_PER_S

static const struct oc_replica_status caught_up = {.ready = true};

/* Three members at factor 3, of which the first `up` are up. The others are doubted. */
static void set_up_members(struct oc_layout *l, uint32_t up) {
    for (uint32_t i = 0; i < l->count; i++) {
        l->members[i] =
            (struct oc_layout_member){.role = OC_ROLE_FULL, .up = i < up, .voter = true};
    }
    l->steady = up == l->count;
    l->doubts = !l->steady;
    l->refusal = up < 2 ? "no majority" : NULL;
}

static int make_layout(void **state) {
    struct oc_layout *l = calloc(1, sizeof *l + 3 * sizeof l->members[0]);

    if (l == NULL) {
        return 1;
    }
    l->count = l->factor = l->next_factor = 3;
    set_up_members(l, 3);
    *state = l;
    return 0;
}

static int free_layout(void **state) {
    free(*state);
    return 0;
}

static void a_complete_cluster_is_ready_at_once(void **state) {
    struct oc_probes p = {0};

    oc_probes_update(&p, *state, &caught_up, 3, START_NS);
    assert_true(p.ready);
    assert_null(p.failures[OC_PROBE_RESTART]);
}

static void a_member_that_is_down_without_doubt_causes_no_wait(void **state) {
    struct oc_layout *l = *state;
    struct oc_probes p = {0};

    set_up_members(l, 2);
    l->doubts = false;
    oc_probes_update(&p, l, &caught_up, 2, START_NS);
    assert_null(p.failures[OC_PROBE_READY]);
    assert_string_equal(p.failures[OC_PROBE_RESTART], "a member is down or lacks copies");
}

static void the_wait_for_a_doubted_member_ends_when_it_is_up(void **state) {
    struct oc_probes p = {0};

    set_up_members(*state, 2);
    oc_probes_update(&p, *state, &caught_up, 2, START_NS);
    assert_null(p.failures[OC_PROBE_TRAFFIC]);
    assert_string_equal(p.failures[OC_PROBE_READY], "receiving copies");
    set_up_members(*state, 3);
    oc_probes_update(&p, *state, &caught_up, 3, START_NS + 1);
    assert_null(p.failures[OC_PROBE_READY]);
}

static void the_wait_for_a_doubted_member_counts_from_the_majority(void **state) {
    uint64_t majority_ns = START_NS + 2 * OC_PEERS_WAIT_NS;
    struct oc_probes p = {0};

    set_up_members(*state, 1);
    oc_probes_update(&p, *state, &caught_up, 1, START_NS);
    assert_string_equal(p.failures[OC_PROBE_TRAFFIC], "no majority");
    set_up_members(*state, 2);
    oc_probes_update(&p, *state, &caught_up, 2, majority_ns);
    oc_probes_update(&p, *state, &caught_up, 2, majority_ns + OC_PEERS_WAIT_NS - 1);
    assert_non_null(p.failures[OC_PROBE_READY]);
    oc_probes_update(&p, *state, &caught_up, 2, majority_ns + OC_PEERS_WAIT_NS);
    assert_null(p.failures[OC_PROBE_READY]);
}

static void the_wait_for_a_node_that_only_gossip_has_found_has_a_limit(void **state) {
    struct oc_probes p = {0};

    oc_probes_update(&p, *state, &caught_up, 4, START_NS);
    oc_probes_update(&p, *state, &caught_up, 4, START_NS + OC_PEERS_WAIT_NS - 1);
    assert_false(p.ready);
    oc_probes_update(&p, *state, &caught_up, 4, START_NS + OC_PEERS_WAIT_NS);
    assert_true(p.ready);
}

static void a_later_refill_keeps_it_ready_unless_it_was_passed_over(void **state) {
    struct oc_replica_status refilling = {.ready = true, .refilling = true};
    struct oc_replica_status aside = {.ready = true, .aside = true};
    struct oc_probes p = {0};

    oc_probes_update(&p, *state, &caught_up, 3, START_NS);
    oc_probes_update(&p, *state, &refilling, 3, START_NS + 1);
    assert_null(p.failures[OC_PROBE_READY]);
    oc_probes_update(&p, *state, &aside, 3, START_NS + 2);
    oc_probes_update(&p, *state, &refilling, 3, START_NS + 3);
    assert_string_equal(p.failures[OC_PROBE_READY], "receiving copies");
}

#define TEST(name) cmocka_unit_test_setup_teardown(name, make_layout, free_layout)

int main(void) {
    const struct CMUnitTest tests[] = {
        TEST(a_complete_cluster_is_ready_at_once),
        TEST(a_member_that_is_down_without_doubt_causes_no_wait),
        TEST(the_wait_for_a_doubted_member_ends_when_it_is_up),
        TEST(the_wait_for_a_doubted_member_counts_from_the_majority),
        TEST(the_wait_for_a_node_that_only_gossip_has_found_has_a_limit),
        TEST(a_later_refill_keeps_it_ready_unless_it_was_passed_over),
    };

    return cmocka_run_group_tests(tests, NULL, NULL);
}
