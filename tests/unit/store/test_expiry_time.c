/* Expiry under a wall clock that steps back, while the store runs or between two starts. */
#include <stdio.h>
#include <string.h>

#include "core/seglog/hlc.h"
#include "rig.h"
#include "store/objects/store.h"

#define DAY_NS (86400 * OC_NS_PER_S)

static uint8_t boot;

static void boot_id(void *ctx, uint8_t ret[16]) {
    (void)ctx;
    memset(ret, boot, 16);
}

static void with_boot_id(struct oc_disk *disk) {
    disk->boot_id = boot_id;
}

static void init(struct rig *r) {
    rig_init(r);
    r->change = with_boot_id;
    boot = 1;
}

static uint32_t expiry_s(struct rig *r, const char *key) {
    struct oc_object obj;

    assert_int_equal(oc_objects_find(r->s, oc_span_str(key), &obj), 0);
    return obj.expires_at_s;
}

static void test_many_steps_back_keep_the_time_that_values_have_left(void **state) {
    char key[16];
    struct rig r;

    (void)state;
    init(&r);
    rig_open(&r);
    for (uint32_t i = 0; i < 3 * OC_STEPS_MAX; i++) {
        (void)snprintf(key, sizeof key, "k%u", i);
        assert_int_equal(rig_put_ttl(&r, key, i, 10, oc_objects_time_s(r.s) + 100000), 0);
        r.wall_ns -= 3 * OC_NS_PER_S;
        oc_objects_tick(r.s);
        rig_pass_ms(&r, 60000);
    }
    rig_reopen(&r, false);
    for (uint32_t i = 0; i < 3 * OC_STEPS_MAX; i++) {
        uint32_t steps = 3 * OC_STEPS_MAX - i, exact_s = 100000 - 60 * steps;

        (void)snprintf(key, sizeof key, "k%u", i);
        /* Merged steps cost a value at most as much again as those after its write. */
        assert_in_range(expiry_s(&r, key) - oc_objects_time_s(r.s), exact_s - 3 * steps, exact_s);
    }
    rig_done(&r);
}

static void test_a_corrected_clock_revives_nothing_and_is_followed(void **state) {
    struct rig r;

    (void)state;
    for (int running = 0; running < 2; running++) {
        init(&r);
        rig_open(&r);
        uint32_t now_s = oc_objects_time_s(r.s);

        assert_int_equal(rig_put(&r, "plain", 1, 10), 0);
        assert_int_equal(rig_put_ttl(&r, "expired", 2, 10, now_s + 100), 0);
        r.wall_ns += DAY_NS;
        oc_objects_tick(r.s);
        rig_expect_missing(&r, "expired");
        assert_int_equal(rig_put_ttl(&r, "late", 3, 10, oc_objects_time_s(r.s) + 5), 0);
        assert_int_equal(oc_vclock_persist(&r.s->log), 0);
        r.wall_ns -= DAY_NS;
        if (running) {
            oc_objects_tick(r.s);
        } else {
            rig_reopen(&r, true);
        }
        assert_int_equal(rig_stats(&r).clock_corrections, 1);
        assert_int_equal(rig_put_ttl(&r, "right", 4, 10, now_s + 50), 0);
        for (int start = 0; start < 3; start++) {
            assert_int_equal(oc_objects_time_s(r.s), now_s);
            rig_expect(&r, "plain", 1, 10);
            rig_expect(&r, "right", 4, 10);
            rig_expect_missing(&r, "expired");
            assert_int_equal(expiry_s(&r, "late"), now_s + 5);
            assert_int_equal(expiry_s(&r, "right"), now_s + 50);
            rig_reopen(&r, start == 1);
        }
        rig_pass_ms(&r, 5000);
        rig_expect_missing(&r, "late");
        rig_done(&r);
    }
}

static void test_a_crash_and_a_clock_far_behind_revive_no_expired_value(void **state) {
    struct rig r;

    (void)state;
    init(&r);
    rig_open(&r);
    uint32_t now_s = oc_objects_time_s(r.s);

    assert_int_equal(rig_put_ttl(&r, "short", 1, 10, now_s + 10), 0);
    assert_int_equal(rig_put_ttl(&r, "long", 2, 10, now_s + 1000), 0);
    rig_pass_ms(&r, 20000);
    rig_expect_missing(&r, "short");
    r.wall_ns -= 60 * OC_NS_PER_S;
    for (int start = 0; start < 2; start++) {
        rig_reopen(&r, false);
        rig_expect_missing(&r, "short");
        assert_in_range(expiry_s(&r, "long") - oc_objects_time_s(r.s), 980, 1000);
    }
    r.wall_ns += 60 * OC_NS_PER_S;
    assert_in_range(expiry_s(&r, "long") - oc_objects_time_s(r.s), 980 - 60, 980);
    rig_done(&r);
}

/* The crash comes before the tick has seen the value expire, and after an earlier step or none. */
static void test_a_crash_and_a_clock_a_little_behind_revive_no_expired_value(void **state) {
    static const uint32_t behind_s[] = {0, 3, 5, 10, 25, 40};
    struct rig r;

    (void)state;
    for (size_t i = 0; i < 4 * OC_ARRAY_LEN(behind_s); i++) {
        uint32_t error_s = behind_s[i / 4];

        init(&r);
        r.wall_ns -= r.wall_ns % OC_NS_PER_S;
        rig_open(&r);
        uint32_t now_s = oc_objects_time_s(r.s);

        assert_int_equal(rig_put_ttl(&r, "short", 1, 10, now_s + 25), 0);
        assert_int_equal(rig_put_ttl(&r, "long", 2, 10, now_s + 1025), 0);
        if (i % 2 == 1) {
            r.wall_ns -= 7 * OC_NS_PER_S;
        }
        for (int ticks = 0; ticks < 250; ticks++) {
            oc_objects_tick(r.s);
            rig_pass_ms(&r, 100);
        }
        rig_expect_missing(&r, "short");
        rig_close(&r, false);
        r.wall_ns -= error_s * OC_NS_PER_S;
        boot = i % 4 < 2 ? 1 : 2;
        rig_open(&r);
        rig_expect_missing(&r, "short");
        /* CLOCK is up to a second old. */
        assert_in_range(expiry_s(&r, "long") - oc_objects_time_s(r.s), 1000, 1001);
        assert_int_equal(rig_put_ttl(&r, "later", 3, 10, oc_objects_time_s(r.s) + 1), 0);
        rig_reopen(&r, false);
        rig_expect_missing(&r, "short");
        rig_expect(&r, "later", 3, 10);
        r.wall_ns += error_s * OC_NS_PER_S; /* the correction costs the error, once */
        assert_in_range(expiry_s(&r, "long") - oc_objects_time_s(r.s), 1000 - error_s, 1001);
        rig_done(&r);
    }
}

static void test_values_in_doubt_count_as_dropped_and_not_as_expired(void **state) {
    struct rig r;

    (void)state;
    init(&r);
    rig_open(&r);
    uint32_t now_s = oc_objects_time_s(r.s);

    assert_int_equal(rig_put_ttl(&r, "short", 1, 10, now_s + 10), 0);
    assert_int_equal(rig_put_ttl(&r, "large", 2, OC_INLINE_MAX + 1, now_s + 10), 0);
    assert_int_equal(rig_put_ttl(&r, "long", 3, 10, now_s + 1000), 0);
    r.wall_ns -= 60 * OC_NS_PER_S;
    rig_reopen(&r, false);
    struct oc_objects_stats st = rig_stats(&r);

    assert_int_equal(st.keys, 1);
    assert_int_equal(st.maybe_expired, 2);
    assert_int_equal(st.expired, 0);
    assert_int_equal(st.outdated, 0);
    rig_done(&r);
}

/* After a crash, and after a step back, versions are ahead of the time. */
static void test_a_clean_stop_leaves_no_value_in_doubt(void **state) {
    struct rig r;

    (void)state;
    for (int crashed = 0; crashed < 2; crashed++) {
        init(&r);
        r.wall_ns -= r.wall_ns % OC_NS_PER_S;
        rig_open(&r);
        assert_int_equal(rig_put_ttl(&r, "a", 1, 10, oc_objects_time_s(r.s) + 20), 0);
        if (crashed) {
            rig_reopen(&r, false);
        } else {
            r.wall_ns -= 100 * OC_NS_PER_S;
        }
        oc_objects_tick(r.s);
        rig_pass_ms(&r, 5000);
        rig_close(&r, true);
        r.wall_ns -= 60 * OC_NS_PER_S;
        rig_open(&r);
        assert_int_equal(expiry_s(&r, "a") - oc_objects_time_s(r.s), 15);
        rig_done(&r);
    }
}

/* With either slot of CLOCK damaged, or with none. */
static void test_a_crash_after_a_clean_stop_revives_no_expired_value(void **state) {
    char path[512];
    struct rig r;

    (void)state;
    for (uint64_t slot = 0; slot < 3; slot++) {
        init(&r);
        r.cfg.sync = OC_SYNC_ALWAYS; /* CLOCK then says "safe" also while the store runs */
        rig_open(&r);
        rig_reopen(&r, false);
        assert_int_equal(rig_put_ttl(&r, "short", 1, 10, oc_objects_time_s(r.s) + 10), 0);
        rig_reopen(&r, true);
        rig_pass_ms(&r, 20000);
        rig_expect_missing(&r, "short");
        rig_close(&r, false);
        rig_path(&r, "CLOCK", path);
        if (slot < 2) {
            rig_flip(path, oc_clock_slot_offset(slot), 1);
        }
        r.wall_ns -= 60 * OC_NS_PER_S;
        rig_open(&r);
        rig_expect_missing(&r, "short");
        rig_done(&r);
    }
}

static struct rig *synced_rig;
static bool syncs_fail;

static int failing_sync(struct oc_file *f, struct oc_error *err) {
    return syncs_fail ? OC_E_UNAVAILABLE : synced_rig->disk->sync(f, err);
}

static unsigned syncs_left;

static int count_sync(struct oc_file *f, struct oc_error *err) {
    if (syncs_left == 0) {
        return OC_E_UNAVAILABLE;
    }
    syncs_left--;
    return synced_rig->disk->sync(f, err);
}

/* Each start with the clock behind fails at a later sync, and all that it has not synced is lost.
 */
static void test_a_start_that_fails_revives_no_expired_value(void **state) {
    char name[OC_PATH_BYTES], path[512];
    struct rig r;

    (void)state;
    for (unsigned syncs = 0; syncs < 10; syncs++) {
        init(&r);
        rig_open(&r);
        assert_int_equal(rig_put_ttl(&r, "short", 1, 10, oc_objects_time_s(r.s) + 10), 0);
        rig_pass_ms(&r, 20000);
        rig_close(&r, false);
        r.wall_ns -= 60 * OC_NS_PER_S;
        synced_rig = &r;
        r.sync = count_sync;
        syncs_left = syncs;
        if (rig_try_open(&r, NULL) == 0) {
            struct oc_log_pos durable = r.s->log.durable, end = oc_seglog_end_pos(&r.s->log);

            rig_expect_missing(&r, "short");
            rig_close(&r, false);
            oc_file_path(name, OC_KIND_SEGMENT, end.segment);
            rig_path(&r, name, path);
            rig_truncate(path, end.segment == durable.segment ? durable.offset : 0);
        }
        boot++;
        syncs_left = 100;
        rig_open(&r);
        rig_expect_missing(&r, "short");
        rig_done(&r);
    }
}

static void test_a_start_syncs_its_deletions_together(void **state) {
    struct rig r;
    char key[32];

    (void)state;
    init(&r);
    rig_open(&r);
    for (unsigned i = 0; i < 40 * OC_RECLAIM_DROPS_MAX; i++) {
        (void)snprintf(key, sizeof key, "%u", i);
        assert_int_equal(rig_put_ttl(&r, key, 1, 1, oc_objects_time_s(r.s) + 10), 0);
    }
    r.wall_ns -= 60 * OC_NS_PER_S;
    r.cfg.sync = OC_SYNC_ALWAYS;
    r.sync = count_sync;
    synced_rig = &r;
    syncs_left = 1000;
    rig_reopen(&r, false);
    assert_int_equal(rig_stats(&r).keys, 0);
    assert_in_range(1000 - syncs_left, 1, 30);
    rig_done(&r);
}

static void test_a_torn_record_of_a_step_costs_no_more_than_the_step(void **state) {
    char path[512];
    struct rig r;

    (void)state;
    for (int earlier_steps = 0; earlier_steps < 2; earlier_steps++) {
        init(&r);
        r.wall_ns -= r.wall_ns % OC_NS_PER_S;
        synced_rig = &r;
        r.sync = failing_sync;
        rig_open(&r);
        assert_int_equal(rig_put_ttl(&r, "old", 1, 10, oc_objects_time_s(r.s) + 1000), 0);
        if (earlier_steps > 0) {
            r.wall_ns -= 100 * OC_NS_PER_S;
            oc_objects_tick(r.s);
        }
        assert_int_equal(rig_put_ttl(&r, "new", 2, 10, oc_objects_time_s(r.s) + 1000), 0);
        r.wall_ns -= 5 * OC_NS_PER_S;
        syncs_fail = true; /* so only one slot is written */
        oc_time_correct(&r.s->log);
        uint64_t slot = oc_clock_slot_offset(r.s->log.clock_sequence + 1);

        rig_close(&r, false);
        syncs_fail = false;
        rig_path(&r, "CLOCK", path);
        rig_flip(path, slot + 512, 1); /* its second sector has the steps */
        rig_open(&r);
        assert_in_range(expiry_s(&r, "old") - oc_objects_time_s(r.s), 995, 1000);
        assert_in_range(expiry_s(&r, "new") - oc_objects_time_s(r.s), 995, 1000);
        rig_done(&r);
    }
}

static void test_the_time_is_saved_only_while_values_expire(void **state) {
    struct rig r;

    (void)state;
    init(&r);
    rig_open(&r);
    uint32_t now_s = oc_objects_time_s(r.s);

    assert_int_equal(rig_put_ttl(&r, "a", 1, 10, now_s + 10), 0);
    assert_int_equal(rig_put_ttl(&r, "same slot as 5", 1, 10, now_s + 5 + OC_EXPIRY_SLOTS), 0);
    assert_int_equal(rig_put_ttl(&r, "same slot as 15", 1, 10, now_s + 15 + OC_EXPIRY_SLOTS), 0);
    uint64_t writes = r.s->log.clock_sequence;

    for (int ticks = 0; ticks < 200; ticks++) {
        oc_objects_tick(r.s);
        rig_pass_ms(&r, 100);
    }
    assert_int_equal(r.s->log.clock_sequence - writes, 2); /* at 9 and at 10 s */
    rig_done(&r);
}

static void test_a_small_step_back_is_made_up_for_within_a_minute(void **state) {
    struct rig r;

    (void)state;
    init(&r);
    rig_open(&r);
    uint64_t last_ms = oc_objects_time_ms(r.s);

    assert_int_equal(rig_put_ttl(&r, "a", 1, 10, oc_objects_time_s(r.s) + 100), 0);
    r.wall_ns -= 490 * OC_NS_PER_MS;
    for (int i = 0; i < 60; i++) {
        oc_objects_tick(r.s);
        rig_pass_ms(&r, 1000);
        assert_true(oc_objects_time_ms(r.s) >= last_ms + 990);
        last_ms = oc_objects_time_ms(r.s);
    }
    assert_int_equal(last_ms, r.wall_ns / OC_NS_PER_MS);
    rig_expect(&r, "a", 1, 10);
    rig_done(&r);
}

static void tick_for_ms(struct rig *r, unsigned ms) {
    for (unsigned i = 0; i < ms / 200; i++) {
        oc_objects_tick(r->s);
        rig_pass_ms(r, 200);
    }
}

/* The clock is 2 s behind, or ahead, and then right again. */
static void test_a_clock_that_wobbles_costs_a_ttl_its_error_once(void **state) {
    struct rig r;

    (void)state;
    for (int64_t error_s = -2; error_s <= 2; error_s += 4) {
        init(&r);
        r.wall_ns -= r.wall_ns % OC_NS_PER_S;
        rig_open(&r);
        uint32_t at_s = oc_objects_time_s(r.s) + 1000;

        assert_int_equal(rig_put_ttl(&r, "a", 1, 10, at_s), 0);
        for (int i = 0; i < 16; i++) {
            r.wall_ns += (uint64_t)error_s * OC_NS_PER_S;
            tick_for_ms(&r, 1200);
            assert_int_equal(rig_put_ttl(&r, "short", 2, 10, oc_objects_time_s(r.s) + 1), 0);
            rig_pass_ms(&r, 1100);
            rig_expect_missing(&r, "short");
            r.wall_ns -= (uint64_t)error_s * OC_NS_PER_S;
            rig_expect_missing(&r, "short");
            tick_for_ms(&r, 800);
            rig_expect_missing(&r, "short");
        }
        assert_int_equal(expiry_s(&r, "a"), error_s < 0 ? at_s - 2 : at_s);
        assert_in_range(oc_objects_time_ms(r.s) - r.wall_ns / OC_NS_PER_MS, 0, 2000);
        rig_done(&r);
    }
}

/* An idle node ticks seldom, so only a reader may see the clock while it is right. */
static void test_a_wobble_between_two_ticks_counts_too(void **state) {
    struct rig r;

    (void)state;
    init(&r);
    r.wall_ns -= r.wall_ns % OC_NS_PER_S;
    rig_open(&r);
    uint32_t at_s = oc_objects_time_s(r.s) + 1000;

    assert_int_equal(rig_put_ttl(&r, "a", 1, 10, at_s), 0);
    for (int i = 0; i < 100; i++) {
        r.wall_ns -= 2 * OC_NS_PER_S;
        oc_objects_tick(r.s);
        rig_pass_ms(&r, 1000);
        r.wall_ns += 2 * OC_NS_PER_S;
        assert_int_equal(expiry_s(&r, "a"), at_s - 2);
    }
    rig_done(&r);
}

static void wobble_and_step_back(struct rig *r, uint64_t step_s) {
    r->wall_ns += OC_NS_PER_S;
    oc_objects_tick(r->s);
    r->wall_ns -= (1 + step_s) * OC_NS_PER_S;
}

static void test_a_clock_that_wobbles_is_followed_after_a_minute(void **state) {
    struct rig r;

    (void)state;
    init(&r);
    rig_open(&r);
    wobble_and_step_back(&r, 50);
    tick_for_ms(&r, 60000);
    assert_int_equal(rig_stats(&r).clock_corrections, 0);
    tick_for_ms(&r, 1000);
    assert_int_equal(oc_objects_time_ms(r.s), r.wall_ns / OC_NS_PER_MS);
    wobble_and_step_back(&r, 61); /* that is no wobble */
    oc_objects_tick(r.s);
    assert_int_equal(oc_objects_time_ms(r.s), r.wall_ns / OC_NS_PER_MS);
    rig_done(&r);
}

/* The value expires after the last tick. */
static void test_a_crash_while_the_clock_wobbles_revives_no_expired_value(void **state) {
    struct rig r;

    (void)state;
    for (unsigned held_s = 5; held_s < 60; held_s += 10) {
        init(&r);
        r.wall_ns -= r.wall_ns % OC_NS_PER_S;
        rig_open(&r);
        tick_for_ms(&r, 25000);
        wobble_and_step_back(&r, 55);
        assert_int_equal(rig_put_ttl(&r, "a", 1, 10, oc_objects_time_s(r.s) + held_s), 0);
        tick_for_ms(&r, 1000 * held_s);
        rig_pass_ms(&r, 1000);
        rig_expect_missing(&r, "a");
        rig_reopen(&r, false);
        rig_expect_missing(&r, "a");
        rig_done(&r);
    }
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_many_steps_back_keep_the_time_that_values_have_left),
        cmocka_unit_test(test_a_corrected_clock_revives_nothing_and_is_followed),
        cmocka_unit_test(test_a_crash_and_a_clock_far_behind_revive_no_expired_value),
        cmocka_unit_test(test_a_start_syncs_its_deletions_together),
        cmocka_unit_test(test_a_crash_and_a_clock_a_little_behind_revive_no_expired_value),
        cmocka_unit_test(test_values_in_doubt_count_as_dropped_and_not_as_expired),
        cmocka_unit_test(test_a_clean_stop_leaves_no_value_in_doubt),
        cmocka_unit_test(test_a_crash_after_a_clean_stop_revives_no_expired_value),
        cmocka_unit_test(test_a_start_that_fails_revives_no_expired_value),
        cmocka_unit_test(test_a_torn_record_of_a_step_costs_no_more_than_the_step),
        cmocka_unit_test(test_the_time_is_saved_only_while_values_expire),
        cmocka_unit_test(test_a_small_step_back_is_made_up_for_within_a_minute),
        cmocka_unit_test(test_a_clock_that_wobbles_costs_a_ttl_its_error_once),
        cmocka_unit_test(test_a_wobble_between_two_ticks_counts_too),
        cmocka_unit_test(test_a_clock_that_wobbles_is_followed_after_a_minute),
        cmocka_unit_test(test_a_crash_while_the_clock_wobbles_revives_no_expired_value),
    };

    return cmocka_run_group_tests(tests, NULL, NULL);
}
