/* What a full store copies, reads and syncs to make room. */
#include <errno.h>
#include <stdio.h>
#include <string.h>

#include "base/minmax.h"
#include "rig.h"
#include "store/objects/store.h"

#define MIB      (UINT64_C(1) << 20)
#define CAP      (32 * MIB) /* its segments have 1 MiB */
#define FILL     (26 * MIB) /* just before eviction starts */
#define LISTED   20000u     /* footers list values of this size */
#define SCANNED  500u       /* and not of this one */
#define FILE_LEN 270000u

static struct rig rig;

/* Stands for the rest of the machine, so that its writes decide no test. */
static struct machine {
    uint64_t dirty_bytes;
    unsigned syncfs_calls;
    int syncfs_error; /* reported once */
} machine;

uint64_t fake_meminfo(const char *key) __asm__("__wrap_oc_meminfo");
uint64_t fake_meminfo(const char *key) {
    return strcmp(key, "Dirty:") == 0 ? machine.dirty_bytes >> 10 : 0;
}

int fake_syncfs(int fd) __asm__("__wrap_syncfs");
int fake_syncfs(int fd) {
    (void)fd;
    machine.syncfs_calls++;
    errno = machine.syncfs_error;
    machine.syncfs_error = 0;
    return errno == 0 ? 0 : -1;
}

static int skip_sync(struct oc_file *f, struct oc_error *err) {
    (void)f;
    (void)err;
    return 0;
}

static int setup(void **state) {
    (void)state;
    machine = (struct machine){0};
    rig_init(&rig);
    rig.cfg.reclaim = true;
    rig.cfg.max_disk_bytes = CAP;
    rig.sync = skip_sync;
    return 0;
}

static int teardown(void **state) {
    (void)state;
    rig_done(&rig);
    return 0;
}

static const char *key_of(size_t i) {
    static char key[32];

    (void)snprintf(key, sizeof key, "%08zu", i);
    return key;
}

static struct oc_disk_counts disk_counts(void) {
    struct oc_disk_counts counts;

    oc_disk_posix_counts(rig.disk, &counts);
    return counts;
}

/* Reclaim runs only while a put waits. Returns the most bytes that it read for one. */
static uint64_t put_range(size_t first, size_t end, size_t len) {
    uint64_t most = 0;

    for (size_t i = first; i < end; i++) {
        uint64_t before = disk_counts().bytes_read;

        assert_int_equal(rig_put_waiting(&rig, key_of(i), i, len), 0);
        uint64_t read = disk_counts().bytes_read - before;
        most = read > most ? read : most;
    }
    return most;
}

/* Counts as a read of every `step`th key. Returns how many are missing. */
static size_t touch(size_t end, size_t step) {
    struct oc_object obj;
    size_t missing = 0;

    for (size_t i = 0; i < end; i += step) {
        if (oc_objects_find(rig.s, oc_span_str(key_of(i)), &obj) != 0) {
            missing++;
        }
    }
    return missing;
}

static size_t fill(uint64_t bytes, size_t len) {
    size_t count = bytes / oc_rec_total(8, len);

    rig_open(&rig);
    assert_int_equal(put_range(0, count, len), 0);
    return count;
}

static void test_a_run_of_read_values_stays_without_copies(void **state) {
    static const struct {
        enum oc_evict_policy policy;
        size_t len;
    } rows[] = {{OC_EVICT_LRU, LISTED}, {OC_EVICT_LRU, SCANNED}, {OC_EVICT_S3FIFO, LISTED}};

    for (size_t i = 0; i < OC_ARRAY_LEN(rows); i++) {
        (void)setup(state);
        rig.cfg.policy = rows[i].policy;
        size_t count = fill(FILL, rows[i].len);

        assert_int_equal(touch(count / 2, 1) + touch(count / 2, 1), 0);
        (void)put_range(count, count + count / 3, rows[i].len);
        assert_true(rig_stats(&rig).evicted > 0);
        assert_in_range(rig_stats(&rig).kept_bytes, 0, MIB); /* the segment where the run ends */
        assert_int_equal(touch(count / 2, 1), 0);
        (void)teardown(state);
    }
}

static void test_requeued_values_outlast_a_restart_and_then_age(void **state) {
    size_t count = fill(FILL, LISTED);

    (void)state;
    assert_int_equal(touch(count / 3, 1), 0);
    (void)put_range(count, count * 5 / 4, LISTED);
    assert_true(rig_stats(&rig).evicted > 0);
    rig_reopen(&rig, true);
    (void)put_range(count * 5 / 4, count * 3 / 2, LISTED);
    assert_int_equal(touch(count / 3, 1), 0);
    (void)put_range(count * 3 / 2, count * 4, LISTED);
    assert_int_equal(touch(count / 3, 1), count / 3);
}

static void test_a_put_waits_for_a_long_scan_but_not_of_everything(void **state) {
    (void)state;
    rig.cfg.policy = OC_EVICT_S3FIFO; /* LRU doubles the allowance for the newest quarter */
    rig.cfg.max_disk_bytes = 300 * MIB;
    rig.cfg.segment_bytes = 2 * MIB;
    size_t count = fill(285 * MIB, SCANNED);

    assert_int_equal(touch(count, 1) + touch(count, 1), 0);
    for (size_t i = count; rig_stats(&rig).evicted == 0 && i < 2 * count; i++) {
        (void)put_range(i, i + 1, SCANNED);
    }
    assert_in_range(disk_counts().bytes_read, 512 * MIB, 550 * MIB); /* two passes over 256 MiB */
    assert_int_equal(touch(count * 250 / 285, 1), 0);
}

/* The read segments pin the tombstones, and each that is copied frees nothing. */
static void test_copies_that_gain_nothing_are_limited(void **state) {
    static char key[1500];
    uint64_t most = 0;

    (void)state;
    rig.cfg.max_disk_bytes = 5 * CAP;
    size_t count = fill(90 * MIB, LISTED);
    assert_int_equal(touch(count, 1), 0);
    for (size_t i = 0; i < 70 * MIB / sizeof key; i++) {
        uint64_t before = oc_n_get(&rig.s->reclaim.moved_bytes);

        (void)snprintf(key, sizeof key, "%01499zu", i);
        assert_int_equal(rig_put_waiting(&rig, key, i, 1), 0);
        assert_int_equal(rig_delete(&rig, key), 0);
        most = oc_max(most, oc_n_get(&rig.s->reclaim.moved_bytes) - before);
    }
    assert_in_range(most, 32 * MIB, 36 * MIB); /* the allowance, and then room for the put */
    assert_int_equal(touch(count, 1), 0);
}

static void test_nothing_is_evicted_while_dropped_files_cover_the_shortage(void **state) {
    enum { PUTS = 40 };

    (void)state;
    rig_open(&rig);
    for (size_t i = 0; !oc_reclaim_disk_short(rig.s); i++) {
        assert_int_equal(rig_put(&rig, key_of(i), i, FILE_LEN), 0);
    }
    assert_int_equal(rig_delete(&rig, key_of(0)), 0);
    for (size_t i = 1; i <= PUTS; i++) {
        while (oc_objects_reclaim(rig.s)) {
        }
        assert_int_equal(rig_put(&rig, key_of(i), i, FILE_LEN), 0);
    }
    assert_int_equal(rig_stats(&rig).evicted, 0);
}

static void test_eviction_reads_only_what_it_keeps(void **state) {
    (void)state;
    rig_open(&rig);
    for (size_t i = 0; i < 2000; i++) {
        (void)put_range(i, i + 1, i % 25 == 1 ? FILE_LEN : LISTED);
        assert_int_equal(touch(i < 500 ? i : 500, 10), 0);
    }
    struct oc_objects_stats st = rig_stats(&rig);

    assert_true(st.kept_bytes > 0 && st.evicted_files > 0);
    assert_in_range(disk_counts().bytes_read, st.kept_bytes, st.kept_bytes + st.evicted_bytes / 10);
    for (size_t i = 0; i < 500; i += 10) {
        rig_expect(&rig, key_of(i), i, LISTED);
    }
}

static void test_a_damaged_record_that_the_footer_lists_is_dropped(void **state) {
    size_t count = fill(FILL, LISTED);
    uint64_t total = oc_rec_total(8, LISTED);
    struct oc_object first;
    char path[512];

    (void)state;
    assert_int_equal(touch(3, 1), 0);
    assert_int_equal(oc_objects_peek(rig.s, oc_span_str(key_of(0)), &first), 0);
    assert_true(rig_nth_file(&rig, "seg", 0, path));
    rig_flip(path, first.offset * UINT64_C(8), 1); /* a header */
    rig_flip(path, total + total / 2, 1);          /* the next value */
    (void)put_range(count, count * 5 / 4, LISTED);
    assert_int_equal(touch(2, 1), 2);
    rig_expect(&rig, key_of(2), 2, LISTED);
}

/* The oldest segment is read all the time, and obliges the store to keep every later tombstone. */
static void test_a_segment_that_holds_back_tombstones_is_copied(void **state) {
    enum { HOT = 60 };
    static char key[1500];
    struct oc_object before, after;

    (void)state;
    rig.cfg.no_compaction = true;
    size_t count = fill(FILL, LISTED);
    assert_int_equal(oc_objects_peek(rig.s, oc_span_str(key_of(0)), &before), 0);
    for (size_t i = count; i < 4 * count; i++) {
        assert_int_equal(touch(HOT, 1), 0);
        (void)snprintf(key, sizeof key, "%01499zu", i);
        assert_int_equal(rig_put_waiting(&rig, key, i, 1), 0);
        assert_int_equal(rig_delete(&rig, key), 0);
        (void)put_range(i, i + 1, LISTED);
    }
    assert_int_equal(oc_objects_peek(rig.s, oc_span_str(key_of(0)), &after), 0);
    assert_int_not_equal(after.segment, before.segment);
}

static void open_with_syncfs(void) {
    rig.sync = NULL;
    rig_open(&rig);
    if (rig.disk->sync_tree(rig.disk->ctx, "val", SIZE_MAX, NULL) == OC_E_UNIMPLEMENTED) {
        skip(); /* it needs ext4 or XFS, and Linux 5.17 */
    }
    machine.syncfs_calls = 0;
}

static int sync_eight_files(void) {
    (void)put_range(0, 8, FILE_LEN);
    return oc_seglog_sync(&rig.s->log, NULL);
}

static void test_syncfs_is_not_trusted_after_a_failure(void **state) {
    (void)state;
    open_with_syncfs();
    machine.syncfs_error = EIO;
    assert_int_not_equal(sync_eight_files(), 0);
    assert_int_equal(oc_seglog_sync(&rig.s->log, NULL), 0);
    uint64_t before = disk_counts().syncs;
    assert_int_equal(sync_eight_files(), 0);
    assert_int_equal(machine.syncfs_calls, 1);
    assert_true(disk_counts().syncs - before >= 16);
}

static void test_syncfs_is_avoided_while_others_write(void **state) {
    (void)state;
    open_with_syncfs();
    machine.dirty_bytes = 100 * MIB;
    assert_int_equal(sync_eight_files(), 0);
    assert_int_equal(machine.syncfs_calls, 0);
    machine.dirty_bytes = 65 * MIB; /* 2 MiB of them are ours */
    assert_int_equal(sync_eight_files(), 0);
    assert_int_equal(machine.syncfs_calls, 1);
}

static void test_syncfs_is_avoided_with_a_sync_interval(void **state) {
    (void)state;
    rig.cfg.sync = OC_SYNC_INTERVAL;
    open_with_syncfs();
    assert_int_equal(sync_eight_files(), 0);
    assert_int_equal(machine.syncfs_calls, 0);
}

static void test_large_puts_share_their_syncs(void **state) {
    enum { FULL = 500, PUTS = 160 };
    uint64_t before = 0;

    (void)state;
    rig.cfg.max_disk_bytes = 128 * MIB;
    open_with_syncfs();
    for (size_t i = 0; i < FULL + PUTS; i++) {
        before = i == FULL ? disk_counts().syncs : before;
        assert_int_equal(rig_put(&rig, key_of(i), i, FILE_LEN), 0); /* the room is there */
        oc_objects_tick(rig.s);
        while (oc_objects_reclaim(rig.s)) {
        }
    }
    /* Four for each batch of 16 files. */
    assert_in_range(disk_counts().syncs - before, 1, PUTS / 3);
}

int main(void) {
#define WITH(t) cmocka_unit_test_setup_teardown(t, setup, teardown)
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_a_run_of_read_values_stays_without_copies),
        WITH(test_requeued_values_outlast_a_restart_and_then_age),
        WITH(test_a_put_waits_for_a_long_scan_but_not_of_everything),
        WITH(test_copies_that_gain_nothing_are_limited),
        WITH(test_nothing_is_evicted_while_dropped_files_cover_the_shortage),
        WITH(test_syncfs_is_not_trusted_after_a_failure),
        WITH(test_syncfs_is_avoided_while_others_write),
        WITH(test_syncfs_is_avoided_with_a_sync_interval),
        WITH(test_eviction_reads_only_what_it_keeps),
        WITH(test_a_damaged_record_that_the_footer_lists_is_dropped),
        WITH(test_a_segment_that_holds_back_tombstones_is_copied),
        WITH(test_large_puts_share_their_syncs),
    };

    return cmocka_run_group_tests(tests, NULL, NULL);
}
