/* After lost writes a start drops the values that those may have replaced, and no others. A power
 * loss is a start under another boot id, with the log cut back to a size that the test has noted.
 */
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "core/seglog/hlc.h"
#include "rig.h"
#include "store/objects/store.h"

#define LARGE  600000u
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

static void last_segment(struct rig *r, char path[512]) {
    char name[OC_PATH_BYTES];

    oc_file_path(name, OC_KIND_SEGMENT, oc_seglog_end_pos(&r->s->log).segment);
    rig_path(r, name, path);
}

/* Returns the synced size of the last segment. */
static uint64_t sync_and_rest(struct rig *r) {
    assert_int_equal(oc_seglog_sync(&r->s->log, NULL), 0);
    oc_objects_tick(r->s);
    rig_pass_ms(r, 1000);
    oc_objects_tick(r->s);
    return oc_seglog_end_pos(&r->s->log).offset;
}

static void lose_writes(struct rig *r, uint64_t synced, bool reboot) {
    char path[512];

    last_segment(r, path);
    rig_close(r, false);
    rig_truncate(path, synced);
    boot += reboot;
    rig_open(r);
}

static void test_only_a_lost_overwrite_or_delete_drops_values(void **state) {
    static const struct {
        const char *key;
        bool deletes, reboot, keep, dropped;
    } cases[] = {
        {"new", false, true, false, false},   {"a", false, true, false, true},
        {"a", true, true, false, true},       {"a", false, false, false, true},
        {"absent", true, true, false, false}, {"a", false, true, true, false},
    };
    struct rig r;

    (void)state;
    for (size_t i = 0; i < OC_ARRAY_LEN(cases); i++) {
        init(&r);
        r.cfg.keep_outdated = cases[i].keep;
        rig_open(&r);
        assert_int_equal(rig_put(&r, "a", 1, 10), 0);
        assert_int_equal(rig_put(&r, "a", 2, 10), 0);
        assert_int_equal(rig_put(&r, "large", 3, LARGE), 0);
        uint64_t synced = sync_and_rest(&r), marks = oc_objects_marks(r.s);

        assert_int_equal(
            cases[i].deletes ? rig_delete(&r, cases[i].key) : rig_put(&r, cases[i].key, 4, 10), 0);
        lose_writes(&r, synced, cases[i].reboot);
        assert_int_equal(rig_stats(&r).outdated, cases[i].dropped ? 2 : 0);
        assert_int_equal(oc_objects_marks(r.s), marks + cases[i].dropped);
        assert_true(oc_objects_lost_writes(r.s));
        assert_int_equal(rig_put(&r, "later", 5, 10), 0);
        for (int start = 0; start < 3; start++) {
            assert_int_equal(rig_has(&r, "a", 2, 10), !cases[i].dropped);
            assert_int_equal(rig_has(&r, "large", 3, LARGE), !cases[i].dropped);
            rig_expect(&r, "later", 5, 10);
            rig_reopen(&r, start == 1);
        }
        rig_done(&r);
    }
}

/* The next segment's header has reached the disk, and the records in front of it have not. */
static void test_new_keys_that_are_lost_as_a_segment_ends_drop_nothing(void **state) {
    char path[512], key[16];
    struct rig r;

    (void)state;
    init(&r);
    r.cfg.segment_bytes = 1 << 20;
    rig_open(&r);
    assert_int_equal(rig_put(&r, "a", 1, 10), 0);
    uint64_t synced = sync_and_rest(&r), segment = oc_seglog_end_pos(&r.s->log).segment;

    last_segment(&r, path);
    for (unsigned i = 0; oc_seglog_end_pos(&r.s->log).segment == segment; i++) {
        (void)snprintf(key, sizeof key, "k%u", i);
        assert_int_equal(rig_put(&r, key, i, 100000), 0);
    }
    rig_close(&r, false);
    rig_truncate(path, synced);
    boot++;
    rig_open(&r);
    rig_expect(&r, "a", 1, 10);
    assert_int_equal(rig_stats(&r).keys, 1);
    rig_done(&r);
}

static void test_a_torn_write_of_the_clock_file_drops_nothing(void **state) {
    const uint64_t torn_at = 170, slot_bytes = 368; /* behind the time, and in the run slot */
    char path[512];
    struct rig r;

    (void)state;
    for (uint64_t slot = 0; slot < 2; slot++) {
        init(&r);
        r.cfg.sync = OC_SYNC_ALWAYS;
        rig_open(&r);
        assert_int_equal(rig_put(&r, "a", 1, 10), 0);
        for (int start = 0; start < 3; start++) { /* each writes a slot */
            rig_reopen(&r, false);
        }
        rig_close(&r, false);
        rig_path(&r, "CLOCK", path);
        for (uint64_t at = torn_at; at < slot_bytes; at++) {
            rig_flip(path, slot * OC_CLOCK_STRIDE + at, 1);
        }
        boot++;
        rig_open(&r);
        rig_expect(&r, "a", 1, 10);
        rig_done(&r);
    }
}

static void test_a_stream_of_overwrites_sets_the_mark_once(void **state) {
    struct rig r;

    (void)state;
    init(&r);
    r.cfg.sync = OC_SYNC_INTERVAL;
    rig_open(&r);
    for (uint64_t i = 0; i < 50; i++) {
        assert_int_equal(rig_put(&r, "a", i, 10), 0);
        rig_pass_ms(&r, 200);
        oc_objects_tick(r.s);
    }
    assert_int_equal(oc_objects_marks(r.s), 1);
    rig_done(&r);
}

static void open_full(struct rig *r, size_t len) {
    char key[16];

    init(r);
    r->cfg.reclaim = true;
    r->cfg.policy = OC_EVICT_FIFO;
    r->cfg.max_disk_bytes = 16 << 20;
    rig_open(r);
    for (unsigned i = 0; i < (40 << 20) / len; i++) {
        (void)snprintf(key, sizeof key, "k%u", i);
        assert_int_equal(rig_put_waiting(r, key, i, len), 0);
    }
}

static void test_a_full_store_of_new_keys_keeps_its_values(void **state) {
    static const size_t lens[] = {4000, LARGE};
    struct rig r;

    (void)state;
    for (size_t i = 0; i < OC_ARRAY_LEN(lens); i++) {
        open_full(&r, lens[i]);
        struct oc_objects_stats before = rig_stats(&r);

        assert_true(before.evicted > 0);
        lose_writes(&r, oc_seglog_end_pos(&r.s->log).offset, true);
        assert_true(rig_stats(&r).keys >= before.keys);
        rig_done(&r);
    }
}

/* Until its eviction is durable, a key that the index lacks is no new key. */
static void test_a_write_of_a_key_that_was_just_evicted_sets_the_mark(void **state) {
    struct rig r;

    (void)state;
    for (int deletes = 0; deletes < 2; deletes++) {
        init(&r);
        r.cfg.reclaim = true;
        rig_open(&r);
        assert_int_equal(rig_put(&r, "a", 1, LARGE), 0);
        uint64_t synced = sync_and_rest(&r);

        oc_reclaim_look_at_writes(r.s);
        assert_int_equal(oc_reclaim_files(r.s, OC_FILES_YOUNG, UINT64_MAX, UINT64_MAX, 1),
                         OC_FILES_PROGRESS);
        assert_int_equal(rig_put(&r, "new", 2, 10), 0);
        assert_int_equal(rig_stats(&r).evicted, 1);
        assert_int_equal(oc_objects_marks(r.s), 0);
        assert_int_equal(deletes ? rig_delete(&r, "a") : rig_put(&r, "a", 3, 10), 0);
        lose_writes(&r, synced, true);
        rig_expect_missing(&r, "a");
        rig_done(&r);
    }
}

static void test_a_damaged_record_drops_older_values_unless_its_key_is_known(void **state) {
    char path[512];
    struct rig r;

    (void)state;
    for (int checkpoint = 0; checkpoint < 2; checkpoint++) {
        init(&r);
        rig_open(&r);
        assert_int_equal(rig_put(&r, "other", 1, 10), 0);
        assert_int_equal(rig_put(&r, "a", 2, 10), 0);
        uint64_t offset = oc_seglog_end_pos(&r.s->log).offset;

        assert_int_equal(rig_put(&r, "a", 3, 10), 0);
        assert_int_equal(rig_put(&r, "later", 4, 10), 0);
        last_segment(&r, path);
        rig_close(&r, checkpoint);
        rig_flip(path, offset + OC_REC_HEADER_BYTES, 1); /* in its key */
        for (int start = 0; start < 2; start++) {
            rig_open(&r);
            assert_false(rig_has(&r, "a", 3, 10));
            assert_int_equal(rig_has(&r, "other", 1, 10), checkpoint);
            rig_expect(&r, "later", 4, 10);
            rig_close(&r, false);
        }
        rig_done(&r);
    }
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
        r.wall_ns -= DAY_NS;
        if (running) {
            oc_objects_tick(r.s);
        } else {
            rig_reopen(&r, false);
        }
        assert_int_equal(rig_stats(&r).clock_corrections, 1);
        assert_int_equal(rig_put_ttl(&r, "right", 4, 10, now_s + 50), 0);
        for (int start = 0; start < 3; start++) {
            assert_int_equal(oc_objects_time_s(r.s), now_s);
            rig_expect(&r, "plain", 1, 10);
            rig_expect(&r, "right", 4, 10);
            rig_expect_missing(&r, "expired");
            rig_expect_missing(&r, "late");
            rig_reopen(&r, start == 1);
        }
        rig_done(&r);
    }
}

static void test_a_small_step_back_is_made_up_for_within_a_minute(void **state) {
    struct rig r;

    (void)state;
    init(&r);
    rig_open(&r);
    uint64_t last_ms = oc_objects_time_ms(r.s);

    assert_int_equal(rig_put_ttl(&r, "a", 1, 10, oc_objects_time_s(r.s) + 100), 0);
    r.wall_ns -= 4900 * OC_NS_PER_MS;
    for (int i = 0; i < 60; i++) {
        oc_objects_tick(r.s);
        rig_pass_ms(&r, 1000);
        assert_true(oc_objects_time_ms(r.s) >= last_ms + 900);
        last_ms = oc_objects_time_ms(r.s);
    }
    assert_int_equal(last_ms, r.wall_ns / OC_NS_PER_MS);
    rig_expect(&r, "a", 1, 10);
    rig_done(&r);
}

static void test_departed_keys_are_exact_until_the_table_is_full(void **state) {
    const uint64_t odd = UINT64_C(0x9e3779b97f4a7c15), many = OC_DEPARTED_SLOTS_MAX;
    struct oc_departed d = {0};

    (void)state;
    for (uint64_t i = 1; i <= many; i++) { /* 100 at a time */
        oc_departed_add(&d, i * odd, i + 100, i);
    }
    for (uint64_t i = 1; i <= 2 * many; i++) {
        assert_int_equal(oc_departed_has(&d, i * odd, many), i > many - 100 && i <= many);
    }
    for (uint64_t i = 1; i <= many; i++) {
        oc_departed_add(&d, i * odd, 2 * many, many);
    }
    assert_true(oc_departed_has(&d, odd, many) && oc_departed_has(&d, 2, many));
    assert_false(oc_departed_has(&d, odd, 2 * many));
    oc_departed_done(&d);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_only_a_lost_overwrite_or_delete_drops_values),
        cmocka_unit_test(test_new_keys_that_are_lost_as_a_segment_ends_drop_nothing),
        cmocka_unit_test(test_a_torn_write_of_the_clock_file_drops_nothing),
        cmocka_unit_test(test_a_stream_of_overwrites_sets_the_mark_once),
        cmocka_unit_test(test_a_full_store_of_new_keys_keeps_its_values),
        cmocka_unit_test(test_a_write_of_a_key_that_was_just_evicted_sets_the_mark),
        cmocka_unit_test(test_a_damaged_record_drops_older_values_unless_its_key_is_known),
        cmocka_unit_test(test_a_corrected_clock_revives_nothing_and_is_followed),
        cmocka_unit_test(test_a_small_step_back_is_made_up_for_within_a_minute),
        cmocka_unit_test(test_departed_keys_are_exact_until_the_table_is_full),
    };

    return cmocka_run_group_tests(tests, NULL, NULL);
}
