/* Slow streams of overwrites: how many of them wait for a replace mark, and what a power loss then
 * drops. A power loss is a start under another boot id. */
#include <stdio.h>
#include <string.h>

#include "rig.h"
#include "store/objects/store.h"

static uint8_t boot;

static void boot_id(void *ctx, uint8_t ret[16]) {
    (void)ctx;
    memset(ret, boot, 16);
}

static void with_boot_id(struct oc_disk *disk) {
    disk->boot_id = boot_id;
}

static void put(struct rig *r, const char *prefix, unsigned i) {
    char key[32];

    (void)snprintf(key, sizeof key, "%s%u", prefix, i);
    assert_int_equal(rig_put(r, key, r->wall_ns, 10), 0);
}

/* How many updates of the marks the put has waited for. */
static uint64_t waits_of_put(struct rig *r, const char *prefix, unsigned i) {
    uint64_t updates = rig_stats(r).mark_updates;

    put(r, prefix, i);
    return rig_stats(r).mark_updates - updates;
}

/* With 1,000 synced values, "old0" and so on. */
static void open_for_a_stream(struct rig *r, enum oc_sync_mode sync) {
    rig_init(r);
    r->change = with_boot_id;
    r->cfg.sync = sync;
    boot = 1;
    rig_open(r);
    for (unsigned i = 0; i < 1000; i++) {
        put(r, "old", i);
    }
    rig_reopen(r, true);
}

/* The disk loses nothing. */
static struct oc_objects_stats reboot(struct rig *r) {
    rig_close(r, false);
    boot++;
    rig_open(r);
    return rig_stats(r);
}

static void tick_for_ms(struct rig *r, unsigned ms) {
    for (unsigned i = 0; i < ms / 100; i++) {
        rig_pass_ms(r, 100);
        oc_objects_tick(r->s);
    }
}

static void test_a_slow_stream_of_different_keys_stops_waiting(void **state) {
    struct rig r;

    (void)state;
    for (int interval = 0; interval < 2; interval++) {
        uint64_t waits = 0;

        open_for_a_stream(&r, interval ? OC_SYNC_INTERVAL : OC_SYNC_NONE);
        for (unsigned i = 0; i < OC_MARKS_KEYS + 1 + 100; i++) {
            tick_for_ms(&r, 700);
            waits += waits_of_put(&r, "old", i);
        }
        assert_int_equal(waits, OC_MARKS_KEYS + 1);
        assert_int_equal(reboot(&r).keys, 0);
        rig_done(&r);
    }
}

/* Without periodic syncs, a write stays unsynced for up to 45 s. */
static void test_occasional_overwrites_beside_hot_counters_cost_few_values(void **state) {
    struct rig r;

    (void)state;
    open_for_a_stream(&r, OC_SYNC_NONE);
    for (unsigned second = 0; second < 600; second++) {
        tick_for_ms(&r, 1000);
        for (unsigned i = 0; i < 20; i++) {
            put(&r, "old", i);
        }
        if (second % 10 == 9) {
            put(&r, "old", 100 + second);
            put(&r, "old", 101 + second);
        }
    }
    assert_in_range(reboot(&r).keys, 1000 - OC_MARKS_KEYS, 980);
    rig_done(&r);
}

/* The keys are never close, but they overflow the table before each sync. */
static void test_an_overflow_outlasts_the_quiet_second_after_a_sync(void **state) {
    uint64_t waits = 0;
    struct rig r;

    (void)state;
    open_for_a_stream(&r, OC_SYNC_NONE);
    for (unsigned i = 0; i < 400; i++) {
        tick_for_ms(&r, 1200);
        waits += waits_of_put(&r, "old", i);
    }
    assert_in_range(waits, OC_MARKS_KEYS + 1, OC_MARKS_KEYS + 1 + 480 / 45 + 1);
    rig_done(&r);
}

/* Between two syncs, each burst replaces only unsynced values. */
static void test_a_job_that_rewrites_its_keys_fills_the_table_once(void **state) {
    struct rig r;

    (void)state;
    for (unsigned pause_ms = 3000; pause_ms <= 7000; pause_ms += 2000) {
        open_for_a_stream(&r, OC_SYNC_NONE);
        for (unsigned burst = 0; burst < 240000 / pause_ms; burst++) {
            uint64_t waits = 0;

            tick_for_ms(&r, pause_ms);
            for (unsigned i = 0; i < 50; i++) {
                waits += waits_of_put(&r, "old", i);
            }
            assert_in_range(waits, 0, burst == 0 ? OC_MARKS_KEYS + 1 : 1);
        }
        rig_done(&r);
    }
}

static void test_a_slow_stream_over_unsynced_values_stops_waiting_and_costs_few(void **state) {
    uint64_t waits = 0;
    struct rig r;

    (void)state;
    open_for_a_stream(&r, OC_SYNC_INTERVAL);
    for (unsigned i = 0; i < 200; i++) {
        tick_for_ms(&r, 700);
        waits += waits_of_put(&r, "new", i);
        waits += waits_of_put(&r, "new", i);
    }
    assert_int_equal(waits, OC_MARKS_KEYS + 1);
    assert_int_equal(waits_of_put(&r, "old", 0), 1);
    /* The values of two intervals and of one sync: 21 s. */
    assert_in_range(reboot(&r).outdated, 2, 1 + 21000 / 700);
    rig_expect_missing(&r, "new199");
    rig_done(&r);
}

/* Each mark is given up before the next write, so a mark for all values would save no wait. */
static void test_overwrites_that_are_synced_one_by_one_never_mark_all(void **state) {
    struct rig r;

    (void)state;
    open_for_a_stream(&r, OC_SYNC_INTERVAL);
    for (unsigned i = 0; i < 100; i++) {
        tick_for_ms(&r, 2000);
        assert_int_equal(waits_of_put(&r, "old", i), 1);
    }
    assert_int_equal(reboot(&r).keys, 999);
    rig_done(&r);
}

static void test_hot_keys_that_pause_wait_once_and_never_mark_all(void **state) {
    struct rig r;

    (void)state;
    open_for_a_stream(&r, OC_SYNC_INTERVAL);
    for (unsigned round = 0; round < 20; round++) {
        uint64_t waits = 0;

        tick_for_ms(&r, 3000);
        for (unsigned i = 0; i < 20; i++) {
            waits += waits_of_put(&r, "old", i);
        }
        assert_int_equal(waits, round == 0 ? 20 : 1);
    }
    assert_int_equal(reboot(&r).keys, 980);
    rig_done(&r);
}

/* The counters take turns, so each is unused for more than an interval. */
static void test_slow_counters_do_not_keep_the_mark_of_a_stream(void **state) {
    struct rig r;

    (void)state;
    for (int interval = 0; interval < 2; interval++) {
        open_for_a_stream(&r, interval ? OC_SYNC_INTERVAL : OC_SYNC_NONE);
        for (unsigned i = 0; i < 400; i++) {
            tick_for_ms(&r, 900);
            (void)waits_of_put(&r, "old", i < 100 ? 100 + i : i % 25);
        }
        assert_in_range(reboot(&r).keys, 1000 - 25, 999);
        rig_done(&r);
    }
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_a_slow_stream_of_different_keys_stops_waiting),
        cmocka_unit_test(test_occasional_overwrites_beside_hot_counters_cost_few_values),
        cmocka_unit_test(test_an_overflow_outlasts_the_quiet_second_after_a_sync),
        cmocka_unit_test(test_a_job_that_rewrites_its_keys_fills_the_table_once),
        cmocka_unit_test(test_a_slow_stream_over_unsynced_values_stops_waiting_and_costs_few),
        cmocka_unit_test(test_overwrites_that_are_synced_one_by_one_never_mark_all),
        cmocka_unit_test(test_hot_keys_that_pause_wait_once_and_never_mark_all),
        cmocka_unit_test(test_slow_counters_do_not_keep_the_mark_of_a_stream),
    };

    return cmocka_run_group_tests(tests, NULL, NULL);
}
