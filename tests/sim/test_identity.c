/* Who a node takes itself and its cluster to be: reused addresses, restarts without seeds, clock
 * steps, copied and failing disks, silent nodes among Go nodes. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <cmocka.h>

#include "sim_cluster.h"

#undef stop /* a macro of cmocka 2 */

static struct oc_membership *node(uint32_t i) {
    return sim_cluster.nodes[i].m;
}

static void start(uint32_t i, const char *seeds) {
    (void)snprintf(sim_cluster.seeds, sizeof sim_cluster.seeds, "%s", seeds);
    sim_node_start(i);
}

static uint32_t routed(uint32_t i) {
    return node(i)->snapshot == NULL ? 0 : node(i)->snapshot->routed_count;
}

static bool active(uint32_t i) {
    return sim_runs(i) && node(i)->life.phase == OC_LIFE_ACTIVE;
}

static const struct oc_ring_node *entry(uint32_t at, uint32_t who) {
    char name[16];

    return oc_ring_find(&node(at)->ring, sim_name(who, name));
}

/* Node 0 has no seeds, and is the seed of the others. */
static void cluster(uint32_t hosts, uint32_t started, uint64_t seed) {
    sim_cluster_init(hosts, seed);
    sim_cluster.heartbeat_ms = 1000;
    sim_world.datagrams = seed % 2 == 0;
    for (uint32_t i = 0; i < started; i++) {
        start(i, i == 0 ? "" : "node00:7000");
    }
    sim_world_run(40000);
    for (uint32_t i = 0; i < started; i++) {
        assert_int_equal(routed(i), started);
    }
}

static void stop(uint32_t i, bool gracefully) {
    if (gracefully) {
        sim_node_leave(i);
        sim_world_run(8000);
    }
    sim_node_kill(i, false);
}

static void never_alone(uint32_t i) {
    assert_false(active(i) && routed(i) == 1);
}

/* ---- strangers ---- */

/* The stranger even has the dead node's name. */
static void test_reused_address_joins_no_clusters(void **state) {
    static const uint64_t pauses_ms[] = {0, 15000, 100000};

    (void)state;
    for (uint64_t c = 0; c < 6; c++) {
        cluster(5, 3, c);
        start(3, "");
        start(4, "node03:7000");
        sim_node_kill(2, false);
        sim_world_run(pauses_ms[c / 2]);
        sim_node_new_disk(&sim_cluster.nodes[2]);
        start(2, "node03:7000");
        sim_world_run(200000);
        assert_true(oc_swim_stats(sim_swim(2))->foreign > 0);
        assert_true(entry(0, 3) == NULL && entry(2, 0) == NULL);
        assert_true(routed(0) == 2 && routed(1) == 2 && routed(2) == 3 && routed(3) == 3);
        sim_cluster_done();
    }
}

/* Whether that node is alone or not; the dead one was a seed. */
static void test_seed_address_taken_by_another_node(void **state) {
    (void)state;
    for (uint64_t company = 0; company < 2; company++) {
        cluster(4, 3, company);
        start(3, "");
        sim_node_kill(0, false);
        sim_node_new_disk(&sim_cluster.nodes[0]);
        sim_cluster.nodes[0].name = "stranger";
        start(0, company ? "node03:7000" : "");
        sim_world_run(4000000); /* longer than the dead are remembered */
        assert_true(routed(1) == 2 && routed(0) == 1 + company);
        sim_cluster_done();
    }
}

/* ---- restarts ---- */

/* Peers would take the tombstone of its last run for newer than its entry. */
static void test_restart_with_a_slower_clock_outdates_the_tombstone(void **state) {
    (void)state;
    cluster(3, 3, 0);
    sim_node_leave(1);
    while (sim_runs(1)) {
        sim_world_run(10);
    }
    sim_world.hosts[1].skew_ns -= (int64_t)(9 * OC_NS_PER_S);
    sim_world.hosts[1].group = 1; /* so that nobody tells it of the tombstone */
    start(1, "node00:7000");
    while (entry(1, 1) == NULL) {
        sim_world_run(10);
    }
    assert_int_equal(entry(0, 1)->state, OC_RING_LEFT);
    assert_int_equal(entry(1, 1)->timestamp_s, entry(0, 1)->timestamp_s + 1);
    sim_cluster_done();
}

static void test_first_node_finds_its_cluster_again(void **state) {
    (void)state;
    for (uint64_t c = 0; c < 4; c++) {
        cluster(3, 3, c);
        sim_cluster.step = never_alone;
        stop(0, c >= 2);
        start(0, "");
        sim_world_run(8000);
        assert_true(active(0) && routed(0) == 3 && routed(1) == 3);
        sim_cluster_done();
    }
}

static void test_node_with_a_dead_seed_finds_the_others(void **state) {
    (void)state;
    cluster(3, 3, 1);
    stop(0, true);
    stop(1, true);
    start(1, "node00:7000");
    sim_world_run(12000);
    assert_true(active(1) && routed(1) == 2);
    sim_cluster_done();
}

static void test_first_node_with_a_new_disk_is_claimed(void **state) {
    (void)state;
    cluster(3, 3, 1);
    sim_node_kill(0, false);
    sim_node_new_disk(&sim_cluster.nodes[0]);
    start(0, "");
    sim_world_run(70000);
    assert_true(routed(0) == 3 && routed(1) == 3);
    sim_cluster_done();
}

static void test_renamed_first_node_is_claimed(void **state) {
    (void)state;
    for (uint64_t seed = 0; seed < 2; seed++) {
        cluster(3, 3, seed);
        sim_cluster.step = never_alone;
        stop(0, true);
        sim_cluster.nodes[0].name = "renamed";
        start(0, "");
        sim_world_run(70000);
        assert_true(active(0) && routed(0) == 3 && routed(1) == 3);
        sim_cluster_done();
    }
}

/* Two of five are no cluster. They wait for the default -join-timeout of 30 s. */
static void test_minority_waits_for_the_timeout(void **state) {
    (void)state;
    for (uint64_t heals = 0; heals < 2; heals++) {
        cluster(5, 5, heals);
        for (uint32_t i = 0; i < 2; i++) {
            sim_node_kill(i, false);
            sim_world.hosts[i].group = 1;
        }
        start(0, "");
        start(1, "node00:7000");
        sim_world_run(20000);
        sim_world.hosts[0].group = sim_world.hosts[1].group = heals ? 0 : 1;
        assert_false(active(0) || active(1));
        assert_int_equal(entry(0, 0)->state, OC_RING_JOINING);
        sim_world_run(20000);
        assert_true(active(0) && active(1));
        assert_int_equal(node(0)->join.state, heals ? OC_JOIN_DONE : OC_JOIN_TIMED_OUT);
        assert_int_equal(routed(0), heals ? 5 : 2);
        sim_cluster_done();
    }
}

static unsigned heard_of_earlier_run;

static void owns_nothing_while_loading(uint32_t i) {
    if (!sim_runs(i) || sim_cluster.nodes[i].loaded || node(i)->snapshot == NULL) {
        return;
    }
    const struct oc_ring_snapshot *s = node(i)->snapshot;

    if (s->self != OC_RING_NOBODY) {
        heard_of_earlier_run += entry(i, i)->state == OC_RING_ACTIVE;
        assert_false(s->members[s->self].routed);
    }
}

/* After a crash the others still gossip its ACTIVE entry. That may arrive before it registers. */
static void test_entry_of_an_earlier_run_makes_no_owner(void **state) {
    (void)state;
    for (uint64_t seed = 0; seed < 40; seed++) {
        cluster(5, 4, seed);
        sim_world.max_delay_ns = 50 * OC_NS_PER_MS;
        start(4, "node00:7000");
        for (unsigned ms = 0; !active(4); ms += 10) {
            assert_true(ms < 60000);
            sim_world_run(10);
        }
        sim_cluster.load_ms = 10000;
        sim_cluster.step = owns_nothing_while_loading;
        sim_world_run(seed * 25);
        sim_node_kill(4, false);
        start(4, "node00:7000");
        sim_world_run(15000);
        assert_true(active(4) && routed(4) == 5);
        sim_cluster_done();
    }
    assert_true(heard_of_earlier_run > 0);
}

/* ---- clocks ---- */

static void set_clock(uint32_t i, int64_t skew_s) {
    sim_world.hosts[i].skew_ns = skew_s * (int64_t)OC_NS_PER_S;
}

static void all_route_to_all(uint32_t i) {
    assert_int_equal(routed(i), sim_cluster.count);
}

static const int64_t steps_s[] = {45, -45, 90, -90, 4000, -4000, -1600000000};

static void test_clock_steps_change_no_routes(void **state) {
    (void)state;
    for (size_t c = 0; c < OC_ARRAY_LEN(steps_s); c++) {
        for (uint32_t stepped = 1; stepped <= 3; stepped++) {
            cluster(3, 3, c);
            sim_cluster.step = all_route_to_all;
            for (uint32_t i = 0; i < stepped; i++) {
                set_clock(i, steps_s[c]);
            }
            sim_world_run(5000);
            assert_in_range(steps_s[c] - node(0)->stats.clock_offset_s + 2, 0, 4);
            sim_world_run(100000);
            for (uint32_t i = 0; i < stepped; i++) {
                set_clock(i, 0);
            }
            sim_world_run(100000);
            sim_cluster_done();
        }
    }
}

static void test_cluster_time_follows_a_step_of_all_clocks(void **state) {
    (void)state;
    for (int64_t step_s = -90; step_s <= 90; step_s += 180) {
        cluster(3, 3, 1);
        sim_cluster.step = all_route_to_all;
        for (uint32_t i = 0; i < 3; i++) {
            set_clock(i, step_s);
        }
        sim_world_run(1000000); /* at a tenth of a second each second */
        assert_int_equal(node(0)->stats.clock_offset_s, 0);
        sim_cluster_done();
    }
}

static void test_node_that_starts_with_a_wrong_clock_takes_the_clusters(void **state) {
    (void)state;
    for (size_t c = 0; c < OC_ARRAY_LEN(steps_s); c++) {
        for (uint32_t others = 1; others <= 2; others++) {
            cluster(others + 1, others, c);
            set_clock(others, steps_s[c]);
            start(others, "node00:7000");
            for (uint32_t ms = 0; ms < 20000; ms += 100) {
                never_alone(others);
                sim_world_run(100);
            }
            sim_cluster.step = all_route_to_all;
            sim_world_run(100000);
            assert_int_equal(node(0)->stats.clock_offset_s, 0);
            assert_in_range(steps_s[c] - node(others)->stats.clock_offset_s + 6, 0, 12);
            sim_cluster_done();
        }
    }
}

/* Its monotonic clock stood still too, so the step of its system clock is right. */
static void test_suspended_machine_catches_up(void **state) {
    (void)state;
    for (uint32_t count = 2; count <= 3; count++) {
        cluster(count, count, count);
        sim_cluster.nodes[1].newest = 7;
        sim_node_pause(1, 300000);
        sim_world_run(299999);
        sim_host_set_back(&sim_world.hosts[1], 300 * OC_NS_PER_S);
        sim_world_run(70000);
        assert_true(routed(0) == count && routed(1) == count);
        assert_int_equal(node(1)->stats.clock_offset_s, 0);
        assert_int_equal(sim_cluster.nodes[1].stale_to, 7);
        sim_cluster_done();
    }
}

/* ---- disks ---- */

static struct oc_disk *disk_of(uint32_t i) {
    return (struct oc_disk *)(uintptr_t)sim_disk_table(sim_cluster.nodes[i].disk);
}

/* Node 3 gets node 2's files and an id that sorts first. An earlier release had no identity. */
static void copy_disk(bool with_identity) {
    const struct oc_membership *from = node(2);
    const struct oc_identity id = {.node = from->life.cfg.id};

    assert_int_equal(oc_tokens_save(disk_of(3), from->life.tokens, from->life.token_count, NULL),
                     0);
    assert_int_equal(oc_presence_save(disk_of(3), &from->away.file, NULL), 0);
    assert_int_equal(with_identity ? oc_identity_save(disk_of(3), &id, NULL) : 0, 0);
    sim_cluster.nodes[3].name = "copy";
    sim_cluster.nodes[3].newest = 50;
}

static void test_copy_of_a_running_node_gets_its_own_tokens(void **state) {
    (void)state;
    for (uint64_t c = 0; c < 3; c++) {
        cluster(4, 3, c);
        uint32_t token = node(2)->life.tokens[0];

        copy_disk(c > 0);
        sim_world.hosts[3].group = c == 2; /* it cannot ask anybody */
        start(3, "node00:7000");
        sim_world_run(40000);
        sim_world.hosts[3].group = 0;
        sim_world_run(70000);
        assert_int_equal(routed(0), 4);
        assert_int_equal(entry(0, 2)->tokens[0], token);
        assert_int_equal(node(0)->ring.stats.conflicts, 0);
        assert_int_equal(node(3)->life.token_count, sim_cluster.tokens);
        assert_int_equal(sim_cluster.nodes[3].discard_to, 50);

        sim_cluster.nodes[3].newest = 60;
        sim_node_kill(3, true);
        start(3, "node00:7000");
        assert_int_equal(sim_cluster.nodes[3].discard_to, 50);
        sim_cluster_done();
    }
}

static void test_directory_of_a_stopped_node(void **state) {
    (void)state;
    for (uint64_t c = 0; c < 4; c++) {
        bool outdated = c >= 2;

        cluster(4, 3, c);
        uint32_t token = node(2)->life.tokens[0];

        copy_disk(true);
        sim_world_run(outdated ? 100000 : 0);
        stop(2, c % 2 == 0);
        sim_world_run(70000);
        start(3, "node00:7000");
        sim_world_run(20000);
        assert_int_equal(routed(0), 3);
        assert_int_equal(node(3)->life.tokens[0] == token, !outdated);
        assert_int_equal(sim_cluster.nodes[3].discard_to, outdated ? 50 : 0);
        sim_cluster_done();
    }
}

/* Both became ACTIVE with the same tokens, each on its side of a partition. */
static void test_loser_of_a_conflict_draws_new_tokens(void **state) {
    (void)state;
    cluster(4, 3, 1);
    copy_disk(false);
    sim_world.hosts[3].group = 1;
    start(3, "node00:7000");
    sim_world_run(40000);
    sim_world.hosts[3].group = 0;
    sim_world_run(100000);
    assert_true(node(0)->ring.stats.conflicts > 0);
    assert_int_equal(node(0)->snapshot->slot_count, 4 * sim_cluster.tokens);
    sim_cluster_done();
}

static void test_node_that_cannot_write_gives_up_its_keys(void **state) {
    (void)state;
    cluster(2, 2, 1);
    sim_cluster.nodes[1].newest = 9;
    atomic_store(&node(1)->unwritable, true);
    sim_world_run(3000);
    assert_true(!active(1) && routed(0) == 1 && routed(1) == 1);

    atomic_store(&node(0)->unwritable, true); /* the last one still serves reads */
    sim_world_run(100000);
    assert_true(active(0) && !active(1));

    atomic_store(&node(1)->unwritable, false);
    sim_world_run(10000);
    assert_true(!active(0) && active(1));
    assert_int_equal(sim_cluster.nodes[1].stale_to, 9);
    sim_cluster_done();
}

/* ---- Go nodes ---- */

static void test_silent_node_is_left_where_go_needs_that(void **state) {
    (void)state;
    for (uint64_t c = 0; c < 3; c++) {
        cluster(4, 3, c);
        node(0)->cfg.options.epoch_compat = c == 1;
        sim_cluster.nodes[3].plain = c == 2;
        start(3, "node00:7000");
        sim_world_run(20000);
        uint64_t epoch = oc_ring_epoch_compat(&node(3)->ring);

        sim_node_kill(2, false);
        sim_world_run(66000);
        assert_int_equal(entry(3, 2)->state, c == 0 ? OC_RING_ACTIVE : OC_RING_LEFT);
        assert_int_equal(oc_ring_epoch_compat(&node(3)->ring) == epoch, c == 0);
        start(2, "node00:7000");
        sim_world_run(20000);
        assert_int_equal(routed(3), 4);
        sim_cluster_done();
    }
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_reused_address_joins_no_clusters),
        cmocka_unit_test(test_seed_address_taken_by_another_node),
        cmocka_unit_test(test_restart_with_a_slower_clock_outdates_the_tombstone),
        cmocka_unit_test(test_first_node_finds_its_cluster_again),
        cmocka_unit_test(test_node_with_a_dead_seed_finds_the_others),
        cmocka_unit_test(test_first_node_with_a_new_disk_is_claimed),
        cmocka_unit_test(test_renamed_first_node_is_claimed),
        cmocka_unit_test(test_minority_waits_for_the_timeout),
        cmocka_unit_test(test_entry_of_an_earlier_run_makes_no_owner),
        cmocka_unit_test(test_clock_steps_change_no_routes),
        cmocka_unit_test(test_cluster_time_follows_a_step_of_all_clocks),
        cmocka_unit_test(test_node_that_starts_with_a_wrong_clock_takes_the_clusters),
        cmocka_unit_test(test_suspended_machine_catches_up),
        cmocka_unit_test(test_copy_of_a_running_node_gets_its_own_tokens),
        cmocka_unit_test(test_directory_of_a_stopped_node),
        cmocka_unit_test(test_loser_of_a_conflict_draws_new_tokens),
        cmocka_unit_test(test_node_that_cannot_write_gives_up_its_keys),
        cmocka_unit_test(test_silent_node_is_left_where_go_needs_that),
    };

    return cmocka_run_group_tests(tests, NULL, NULL);
}
