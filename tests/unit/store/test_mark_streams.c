/* Streams of overwrites: how long they wait for replace marks, and what a power loss then drops. A
 * power loss is a start under another boot id. */
#include <stdio.h>
#include <string.h>

#include "base/minmax.h"
#include "base/rng.h"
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

static struct rig *timed_rig;
static unsigned sync_ms;

static int timed_sync(struct oc_file *f, struct oc_error *err) {
    rig_pass_ms(timed_rig, sync_ms);
    return timed_rig->disk->sync(f, err);
}

static struct {
    uint64_t ended_ns[4096];
    unsigned count;
} waits;

/* Checks the budget for the last ten seconds. Returns for how many syncs the put has waited. */
static uint64_t waits_of_put(struct rig *r, const char *prefix, unsigned i) {
    uint64_t began_ns = r->mono_ns, recent = 0;

    put(r, prefix, i);
    if (r->mono_ns == began_ns) {
        return 0;
    }
    assert_int_equal(r->mono_ns - began_ns, sync_ms * OC_NS_PER_MS);
    assert_true(waits.count < OC_ARRAY_LEN(waits.ended_ns));
    waits.ended_ns[waits.count++] = r->mono_ns;
    for (unsigned at = 0; at < waits.count; at++) {
        if (waits.ended_ns[at] + 10 * OC_NS_PER_S >= r->mono_ns) {
            recent++;
        }
    }
    assert_in_range(recent, 1, oc_max(2, 100 / sync_ms));
    return 1;
}

/* With 1,000 synced values, "old0" and so on. */
static void open_with_syncs_of(struct rig *r, enum oc_sync_mode sync, unsigned ms) {
    rig_init(r);
    r->change = with_boot_id;
    r->sync = timed_sync;
    r->cfg.sync = sync;
    timed_rig = r;
    sync_ms = ms;
    waits.count = 0;
    boot = 1;
    rig_open(r);
    for (unsigned i = 0; i < 1000; i++) {
        put(r, "old", i);
    }
    rig_reopen(r, true);
}

static void open_for_a_stream(struct rig *r, enum oc_sync_mode sync) {
    open_with_syncs_of(r, sync, 2);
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

/* Single overwrites and bursts, of synced and unsynced values, with pauses of up to 3 s. */
static void test_overwrites_stay_within_the_budget(void **state) {
    static const unsigned syncs_ms[] = {2, 10, 45, 100, 1000};
    struct oc_rng rng;
    struct rig r;

    (void)state;
    oc_rng_init(&rng, 1);
    for (size_t i = 0; i < 2 * OC_ARRAY_LEN(syncs_ms); i++) {
        open_with_syncs_of(&r, i % 2 == 0 ? OC_SYNC_NONE : OC_SYNC_INTERVAL, syncs_ms[i / 2]);
        for (unsigned round = 0; round < 40; round++) {
            uint64_t burst = oc_rng_below(&rng, 4) == 0 ? oc_rng_below(&rng, 50) : 1;
            const char *prefix = oc_rng_below(&rng, 2) == 0 ? "old" : "new";

            for (; burst > 0; burst--) {
                (void)waits_of_put(&r, prefix, (unsigned)oc_rng_below(&rng, 60));
            }
            tick_for_ms(&r, (unsigned)oc_rng_below(&rng, 3000));
        }
        assert_true(waits.count >= 2);
        rig_done(&r);
    }
}

static void test_a_slow_stream_of_unsynced_overwrites_stops_waiting(void **state) {
    struct rig r;

    (void)state;
    open_for_a_stream(&r, OC_SYNC_NONE);
    for (unsigned i = 0; i < OC_MARKS_KEYS + 1 + 20; i++) {
        tick_for_ms(&r, 700);
        assert_int_equal(waits_of_put(&r, "old", i), i <= OC_MARKS_KEYS);
    }
    assert_int_equal(reboot(&r).keys, 0);
    rig_done(&r);
}

/* The second wait marks all values. The overwrites after it are acknowledged under that mark. */
static void test_the_marks_narrow_once_the_budget_is_back(void **state) {
    struct rig r;

    (void)state;
    for (unsigned pause_ms = 9000; pause_ms <= 12000; pause_ms += 3000) {
        open_with_syncs_of(&r, OC_SYNC_NONE, 50);
        for (unsigned i = 0; i < 20; i++) {
            assert_int_equal(waits_of_put(&r, "old", i), i < 2);
        }
        tick_for_ms(&r, pause_ms);
        assert_int_equal(reboot(&r).keys, pause_ms < 10000 ? 0 : 980);
        rig_expect_missing(&r, "old19");
        rig_done(&r);
    }
}

static void test_keys_that_are_announced_share_one_wait(void **state) {
    char key[32];
    struct rig r;

    (void)state;
    for (unsigned count = OC_MARKS_KEYS; count <= OC_MARKS_KEYS + 1; count++) {
        open_with_syncs_of(&r, OC_SYNC_NONE, 50);
        assert_true(oc_objects_expect_write(r.s, OC_SPAN_LIT("new")));
        for (unsigned i = 0; i < count; i++) {
            (void)snprintf(key, sizeof key, "old%u", i);
            assert_true(oc_objects_expect_write(r.s, oc_span_str(key)));
        }
        for (unsigned i = 0; i < count; i++) {
            assert_int_equal(waits_of_put(&r, "old", i), i == 0);
        }
        assert_int_equal(reboot(&r).keys, count == OC_MARKS_KEYS ? 1000 - count : 0);
        rig_done(&r);
    }
}

static void test_a_slow_disk_keeps_synced_values_beside_overwrites_of_unsynced_ones(void **state) {
    struct rig r;

    (void)state;
    open_with_syncs_of(&r, OC_SYNC_NONE, 100);
    for (unsigned i = 0; i < 200; i++) {
        (void)waits_of_put(&r, "new", i / 2);
    }
    assert_int_equal(waits.count, 1);
    assert_int_equal(reboot(&r).keys, 1000);
    rig_done(&r);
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

static void test_a_slow_stream_over_unsynced_values_costs_few(void **state) {
    struct rig r;

    (void)state;
    open_for_a_stream(&r, OC_SYNC_INTERVAL);
    for (unsigned i = 0; i < 200; i++) {
        tick_for_ms(&r, 700);
        (void)waits_of_put(&r, "new", i);
        (void)waits_of_put(&r, "new", i);
    }
    assert_int_equal(waits_of_put(&r, "old", 0), 1);
    /* The values of two intervals and of one sync: 21 s. */
    assert_in_range(reboot(&r).outdated, 2, 1 + 21000 / 700);
    rig_expect_missing(&r, "new199");
    rig_done(&r);
}

/* A key keeps its mark until it is synced, which takes up to 45 s, and for up to 20 s. */
static void test_an_overwrite_every_five_seconds_never_marks_all(void **state) {
    struct rig r;

    (void)state;
    for (int interval = 0; interval < 2; interval++) {
        open_for_a_stream(&r, interval ? OC_SYNC_INTERVAL : OC_SYNC_NONE);
        for (unsigned i = 0; i < 50; i++) {
            tick_for_ms(&r, 5000);
            assert_int_equal(waits_of_put(&r, "old", i), 1);
        }
        assert_in_range(reboot(&r).keys, 1000 - (interval ? 4 : 11), 999);
        rig_done(&r);
    }
}

static void test_hot_keys_that_pause_keep_their_marks_and_never_mark_all(void **state) {
    struct rig r;

    (void)state;
    open_for_a_stream(&r, OC_SYNC_INTERVAL);
    for (unsigned round = 0; round < 20; round++) {
        tick_for_ms(&r, 3000);
        for (unsigned i = 0; i < 20; i++) {
            assert_int_equal(waits_of_put(&r, "old", i), round == 0);
        }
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
        cmocka_unit_test(test_overwrites_stay_within_the_budget),
        cmocka_unit_test(test_a_slow_stream_of_unsynced_overwrites_stops_waiting),
        cmocka_unit_test(test_the_marks_narrow_once_the_budget_is_back),
        cmocka_unit_test(test_keys_that_are_announced_share_one_wait),
        cmocka_unit_test(test_a_slow_disk_keeps_synced_values_beside_overwrites_of_unsynced_ones),
        cmocka_unit_test(test_occasional_overwrites_beside_hot_counters_cost_few_values),
        cmocka_unit_test(test_a_slow_stream_over_unsynced_values_costs_few),
        cmocka_unit_test(test_an_overwrite_every_five_seconds_never_marks_all),
        cmocka_unit_test(test_hot_keys_that_pause_keep_their_marks_and_never_mark_all),
        cmocka_unit_test(test_slow_counters_do_not_keep_the_mark_of_a_stream),
    };

    return cmocka_run_group_tests(tests, NULL, NULL);
}
