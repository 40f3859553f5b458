/* What the store evicts, and how much it holds, under each of its limits: one order for small and
 * large values, small disks, and the memory of the index. */
#include <stdio.h>

#include "core/seglog/hlc.h"
#include "rig.h"

#define KIB   UINT64_C(1024)
#define MIB   (1024 * KIB)
#define SMALL 16000u
#define LARGE 300000u /* a value file */

static struct rig rig;

/* No test here loses power, and real syncs would take most of the time. */
static int skip_sync(struct oc_file *f, struct oc_error *err) {
    (void)f;
    (void)err;
    return 0;
}

static int skip_sync_dir(void *ctx, const char *path, struct oc_error *err) {
    (void)ctx;
    (void)path;
    (void)err;
    return 0;
}

static void without_syncs(struct oc_disk *disk) {
    disk->sync = skip_sync;
    disk->begin_sync = NULL;
    disk->sync_dir = skip_sync_dir;
}

static int setup(void **state) {
    (void)state;
    rig_init(&rig);
    rig.change = without_syncs;
    rig.cfg.reclaim = true;
    rig.cfg.segment_bytes = 0;
    rig.cfg.max_disk_bytes = 16 * MIB;
    return 0;
}

static int teardown(void **state) {
    (void)state;
    rig_done(&rig);
    return 0;
}

static void start_again(void) {
    rig_done(&rig);
    assert_int_equal(setup(NULL), 0);
}

static const char *key_of(const char *prefix, size_t i) {
    static char key[40];

    (void)snprintf(key, sizeof key, "%.20s/%07zu", prefix, i);
    return key;
}

static void background(void) {
    oc_objects_tick(rig.s);
    for (unsigned i = 0; oc_objects_reclaim(rig.s); i++) {
        assert_true(i < 10000);
    }
}

/* Puts values of `len` until they add up to `bytes`, and returns how many. */
static size_t fill(const char *prefix, uint64_t bytes, size_t len) {
    for (size_t i = 0; i < bytes / len; i++) {
        assert_int_equal(rig_put_waiting(&rig, key_of(prefix, i), i, len), 0);
        if (oc_objects_reclaim_wanted(rig.s)) {
            background();
        }
    }
    return bytes / len;
}

static void read_all(const char *prefix, size_t count, size_t len) {
    for (size_t i = 0; i < count; i++) {
        rig_expect(&rig, key_of(prefix, i), i, len);
    }
}

static int count_key(void *arg, struct oc_span key, const struct oc_object *obj) {
    (void)key;
    (void)obj;
    ++*(size_t *)arg;
    return 0;
}

/* A list does not count as a read. */
static size_t count(const char *prefix) {
    size_t n = 0;
    bool more;

    assert_int_equal(
        oc_objects_list(rig.s, oc_span_str(prefix), OC_SPAN_EMPTY, 1000000, count_key, &n, &more),
        0);
    return n;
}

/* ---- one order ---- */

static const size_t sizes[2] = {SMALL, LARGE};

/* Values that were read stay while unread ones are left, whichever kind each is, whether they are
 * older or newer, and although they fill whole segments. */
static void test_unread_values_go_first(void **state) {
    (void)state;
    for (unsigned i = 0; i < 16; i++) {
        size_t hot_len = sizes[i & 1], cold_len = sizes[i >> 1 & 1];
        bool hot_is_older = (i & 4) != 0, restart = hot_is_older == (hot_len == cold_len);

        start_again();
        rig.cfg.policy = (i & 8) != 0 ? OC_EVICT_S3FIFO : OC_EVICT_LRU;
        rig_open(&rig);
        size_t hot = hot_is_older ? fill("hot", 4 * MIB, hot_len) : 0;
        size_t cold = fill("cold", 7 * MIB, cold_len);
        hot = hot_is_older ? hot : fill("hot", 4 * MIB, hot_len);
        read_all("hot", hot, hot_len);
        read_all("hot", hot, hot_len); /* s3fifo asks for two reads */
        size_t added = fill("new-a", 4 * MIB, LARGE);
        if (restart) {
            rig_reopen(&rig, true);
        }
        added += fill("new-b", 3 * MIB, SMALL);
        assert_int_equal(count("hot"), hot);
        assert_int_equal(count("new"), added);
        assert_true(count("cold") < cold * 2 / 3);
        assert_true(oc_objects_verify(rig.s));
    }
}

/* Values that were kept once do not stay for ever when only the other kind is written. */
static void test_kept_values_age(void **state) {
    (void)state;
    for (unsigned i = 0; i < 2; i++) {
        start_again();
        rig_open(&rig);
        size_t once = fill("once", 6 * MIB, sizes[i]);
        read_all("once", once, sizes[i]);
        (void)fill("other", 32 * MIB, sizes[1 - i]);
        assert_in_range(count("once") * sizes[i], 0, MIB); /* two open segments */
    }
}

static void test_a_new_value_outlives_older_ones(void **state) {
    (void)state;
    for (unsigned i = 0; i < 4; i++) {
        bool all_read = (i & 2) != 0;

        start_again();
        rig.cfg.policy = all_read ? OC_EVICT_LRU : OC_EVICT_FIFO;
        rig_open(&rig);
        size_t old = fill("old", 11 * MIB, sizes[i & 1]);
        for (unsigned times = 0; all_read && times < 3; times++) {
            read_all("old", old, sizes[i & 1]);
        }
        for (size_t k = 0; k < 6; k++) {
            assert_int_equal(rig_put_waiting(&rig, key_of("large", k), k, 2 * MIB), 0);
            assert_int_equal(rig_put_waiting(&rig, key_of("small", k), k, SMALL), 0);
            background();
            assert_int_equal(count(key_of("large", k)), 1);
            assert_int_equal(count(key_of("small", k)), 1);
        }
    }
}

/* The segments are not synced yet, so only the file could go at once. */
static void test_a_new_file_outlives_unsynced_segments(void **state) {
    (void)state;
    rig.cfg.segment_bytes = MIB;
    rig_open(&rig);
    (void)fill("old", 9 * MIB, SMALL);
    assert_int_equal(fill("new", 3 * MIB, 3 * MIB), 1);
    assert_true(rig_stats(&rig).evicted > 0);
    assert_int_equal(count("new"), 1);
}

static void test_an_overwritten_kept_file_is_evicted_in_the_end(void **state) {
    (void)state;
    for (unsigned crash = 0; crash < 2; crash++) {
        start_again();
        rig_open(&rig);
        read_all("file", fill("file", LARGE, LARGE), LARGE);
        (void)fill("a", 16 * MIB, LARGE);
        assert_int_equal(count("file"), 1);
        (void)fill("file", LARGE, LARGE);
        if (crash) {
            rig_reopen(&rig, false);
        }
        (void)fill("b", 34 * MIB, LARGE);
        assert_int_equal(count("file"), 0);
    }
}

/* ---- small disks ---- */

static void test_a_small_cap_is_mostly_used(void **state) {
    static const struct {
        uint64_t cap, segment;
        size_t len;
        unsigned percent;
    } rows[] = {
        {10000000, 0, 4000, 75},       {10000000, 0, 200000, 75}, {10000000, 0, LARGE, 75},
        {2 * MIB, 0, 4000, 70},        {MIB, 0, 4000, 70},        {MIB, 0, OC_INLINE_MAX, 25},
        {8 * MIB, 64 * MIB, 4000, 30},
    };

    (void)state;
    for (size_t i = 0; i < sizeof rows / sizeof rows[0]; i++) {
        start_again();
        rig.cfg.max_disk_bytes = rows[i].cap;
        rig.cfg.segment_bytes = rows[i].segment;
        rig_open(&rig);
        size_t last = fill("v", 2 * rows[i].cap, rows[i].len) - 1;
        assert_in_range(count("v") * rows[i].len * 100 / rows[i].cap, rows[i].percent, 100);
        assert_true(rig_stats(&rig).physical_bytes <= rows[i].cap);
        rig_expect(&rig, key_of("v", last), last, rows[i].len);
    }
}

static void test_a_cap_below_the_last_segment(void **state) {
    (void)state;
    rig.cfg.max_disk_bytes = 1024 * MIB;
    rig.cfg.segment_bytes = 8 * MIB;
    rig_open(&rig);
    (void)fill("old", 4 * MIB, SMALL);
    rig_close(&rig, true);
    rig.cfg.max_disk_bytes = 2 * MIB;
    rig.cfg.segment_bytes = 0;
    rig_open(&rig);
    assert_int_equal(fill("new", SMALL, SMALL), 1);
    assert_true(rig_stats(&rig).physical_bytes <= 2 * MIB);
}

/* ---- the index ---- */

#define KEYS_PER_MIB 13800u /* of 10 bytes, at 76 each */

static void open_with_index(uint64_t index_bytes) {
    rig.cfg.max_disk_bytes = 1024 * MIB;
    rig.cfg.segment_bytes = 64 * MIB;
    rig.cfg.index_bytes = index_bytes;
    rig.cfg.shards = 4;
    rig_open(&rig);
}

static void test_the_index_evicts_by_policy(void **state) {
    (void)state;
    for (unsigned policy = 0; policy < OC_EVICT_POLICIES; policy++) {
        start_again();
        rig.cfg.policy = (enum oc_evict_policy)policy;
        open_with_index(MIB / 2);
        size_t hot = fill("h", 8 * UINT64_C(300), 8);
        for (size_t i = 0; i < KEYS_PER_MIB; i++) {
            assert_int_equal(rig_put_waiting(&rig, key_of("kk", i), i, 8), 0);
            if (i % 1000 == 0 && policy != OC_EVICT_FIFO) {
                read_all("h", hot, 8);
            }
        }
        assert_in_range(rig_stats(&rig).keys, KEYS_PER_MIB / 2 * 8 / 10, KEYS_PER_MIB / 2 + 10);
        assert_int_equal(count("h"), policy == OC_EVICT_FIFO ? 0 : hot);
        assert_true(oc_objects_verify(rig.s));
    }
}

static void test_a_full_index_loads_whole_after_a_crash(void **state) {
    (void)state;
    open_with_index(MIB / 2);
    for (size_t i = 0; i < KEYS_PER_MIB; i++) {
        assert_int_equal(rig_put_waiting(&rig, key_of("kk", i), i, 8), 0);
        if (i > KEYS_PER_MIB / 3) { /* these fill the log, but not the index */
            assert_int_equal(rig_delete(&rig, key_of("kk", i)), 0);
        }
        if (i % 200 == 0) {
            background();
        }
    }
    rig_reopen(&rig, false);
    assert_int_equal(count("kk"), KEYS_PER_MIB / 3 + 1);
}

/* What a load left out stays out, also with more memory: its deletion left no tombstone. */
static void test_a_load_keeps_the_newest_keys_that_fit(void **state) {
    (void)state;
    for (unsigned clean = 0; clean < 2; clean++) {
        start_again();
        open_with_index(0);
        (void)fill("file", LARGE, LARGE);
        size_t all = fill("kk", 8 * (uint64_t)KEYS_PER_MIB, 8);
        rig_close(&rig, clean);
        open_with_index(MIB / 4);
        size_t kept = count("kk");
        assert_in_range(kept, KEYS_PER_MIB / 4, KEYS_PER_MIB / 4 * 3 / 2 + 10);
        for (size_t i = all - kept; i < all; i++) {
            rig_expect(&rig, key_of("kk", i), i, 8);
        }
        assert_int_equal(rig_stats(&rig).evicted, all + 1 - kept);
        assert_true(oc_objects_verify(rig.s));
        assert_int_equal(rig_delete(&rig, key_of("kk", 0)), 0);
        rig_close(&rig, false);
        open_with_index(0);
        rig_expect_missing(&rig, key_of("kk", 0));
        assert_int_equal(rig_stats(&rig).keys, kept);

        /* All keys are in one segment, of which eviction takes only what it must. */
        rig_close(&rig, true);
        open_with_index(MIB / 4);
        background();
        assert_in_range(count("kk"), KEYS_PER_MIB / 4 * 8 / 10, KEYS_PER_MIB / 4);
        rig_expect(&rig, key_of("kk", all - 1), all - 1, 8);
    }
}

/* ---- the clock ---- */

static void test_crashes_do_not_add_up_in_versions(void **state) {
    uint64_t last = 0;

    (void)state;
    rig_open(&rig);
    for (size_t i = 0; i < 10; i++) {
        rig_reopen(&rig, false);
        assert_int_equal(rig_put(&rig, "k", i, 8), 0);
        assert_true(oc_objects_newest_version(rig.s) > last);
        last = oc_objects_newest_version(rig.s);
        rig_pass_ms(&rig, 10);
    }
    assert_true(last <= oc_hlc_at(rig.wall_ns + OC_HLC_AHEAD_S * OC_NS_PER_S));
}

int main(void) {
#define WITH(t) cmocka_unit_test_setup_teardown(t, setup, teardown)
    const struct CMUnitTest tests[] = {
        WITH(test_unread_values_go_first),
        WITH(test_kept_values_age),
        WITH(test_a_new_value_outlives_older_ones),
        WITH(test_a_new_file_outlives_unsynced_segments),
        WITH(test_an_overwritten_kept_file_is_evicted_in_the_end),
        WITH(test_a_small_cap_is_mostly_used),
        WITH(test_a_cap_below_the_last_segment),
        WITH(test_the_index_evicts_by_policy),
        WITH(test_a_full_index_loads_whole_after_a_crash),
        WITH(test_a_load_keeps_the_newest_keys_that_fit),
        WITH(test_crashes_do_not_add_up_in_versions),
    };

    return cmocka_run_group_tests(tests, NULL, NULL);
}
