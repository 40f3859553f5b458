/* What a start makes of what it finds: torn tails, flipped bits, checkpoints good and bad,
 * directories that are not ours. */
#include <errno.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/stat.h>
#include <unistd.h>

#include "rig.h"

#define KEYS 40

static void key_of(size_t i, char ret[32]) {
    (void)snprintf(ret, 32, "recovery-%03zu", i);
}

static size_t len_of(size_t i) {
    return i % 7 == 0 ? 5000 : i * 13 % 300;
}

static void put_keys(struct rig *r, size_t from, size_t to) {
    char key[32];

    for (size_t i = from; i < to; i++) {
        key_of(i, key);
        assert_int_equal(rig_put(r, key, i + 1, len_of(i)), 0);
    }
}

static size_t count_present(struct rig *r, size_t from, size_t to) {
    size_t present = 0;
    char key[32];

    for (size_t i = from; i < to; i++) {
        key_of(i, key);
        present += (size_t)rig_has(r, key, i + 1, len_of(i));
    }
    return present;
}

/* The bytes of a file, to put it back as it was. */
struct copy {
    char path[512];
    uint8_t *bytes;
    size_t len;
};

static void copy_of(struct copy *c, const char *path) {
    (void)snprintf(c->path, sizeof c->path, "%s", path);
    c->len = (size_t)rig_file_size(path);
    c->bytes = malloc(c->len + 1);
    assert_non_null(c->bytes);
    FILE *f = fopen(path, "rb");
    assert_non_null(f);
    assert_int_equal(fread(c->bytes, 1, c->len, f), c->len);
    (void)fclose(f);
}

static void put_back(struct copy *c) {
    rig_write_file(c->path, c->bytes, c->len);
}

static void drop_newer_segments(struct rig *r, size_t keep) {
    char path[512];

    while (rig_nth_file(r, "seg", keep, path)) {
        assert_int_equal(unlink(path), 0);
    }
}

static void test_torn_tail(void **state) {
    struct copy c;
    struct rig r;
    char path[512];

    (void)state;
    rig_init(&r);
    r.cfg.keep_outdated = true; /* to see what the damage itself costs */
    rig_open(&r);
    put_keys(&r, 0, KEYS);
    rig_close(&r, false);
    assert_true(rig_nth_file(&r, "seg", 0, path));
    copy_of(&c, path);
    /* The last record, key 39, has 32 + 12 + 207 bytes and padding: 256. */
    static const size_t cuts[] = {1, 5, 6, 49, 200, 255, 256, 257, 300, 700};
    for (size_t k = 0; k < sizeof cuts / sizeof cuts[0]; k++) {
        rig_truncate(path, c.len - cuts[k]);
        rig_open(&r);
        size_t lost = KEYS - count_present(&r, 0, KEYS);
        /* Padding is not data: up to 5 bytes of it may be missing. But then the record does not end
         * where it should, and counts as torn. */
        size_t want = cuts[k] <= 256 ? 1 : cuts[k] == 257 || cuts[k] == 300 ? 2 : 0;
        if (want != 0) {
            assert_int_equal(lost, want);
        } else {
            assert_in_range(lost, 2, 5);
        }
        /* What is written now is found by the next start, behind the tear. */
        assert_int_equal(rig_put(&r, "behind", 77, 1000), 0);
        rig_reopen(&r, false);
        rig_expect(&r, "behind", 77, 1000);
        assert_int_equal(KEYS - count_present(&r, 0, KEYS), lost);
        rig_close(&r, false);
        drop_newer_segments(&r, 1);
        put_back(&c);
    }
    free(c.bytes);
    rig_done(&r);
}

/* One flipped byte costs one key, and never shows other bytes. */
static void test_flipped_bytes_in_a_segment(void **state) {
    struct copy c;
    struct rig r;
    char path[512];
    size_t losses = 0, rounds = 0;

    (void)state;
    rig_init(&r);
    r.cfg.keep_outdated = true; /* to see what the damage itself costs */
    rig_open(&r);
    put_keys(&r, 0, KEYS);
    rig_close(&r, false);
    assert_true(rig_nth_file(&r, "seg", 0, path));
    copy_of(&c, path);
    for (size_t at = OC_SEG_HEADER_BYTES; at < c.len; at += 397) {
        rig_flip(path, at, (uint8_t)(1u << at % 8));
        rig_open(&r);
        size_t lost = KEYS - count_present(&r, 0, KEYS);
        assert_in_range(lost, 0, 1);
        losses += lost;
        rounds++;
        rig_close(&r, false);
        drop_newer_segments(&r, 1);
        put_back(&c);
    }
    /* Only padding may be hit without a loss, and that is less than a twentieth of these bytes. */
    assert_true(losses * 10 > rounds * 9);
    /* A damaged header hides the whole segment; nothing else. */
    rig_flip(path, 20, 4);
    rig_open(&r);
    assert_int_equal(count_present(&r, 0, KEYS), 0);
    put_keys(&r, 0, KEYS);
    rig_reopen(&r, false);
    assert_int_equal(count_present(&r, 0, KEYS), KEYS);
    free(c.bytes);
    rig_done(&r);
}

/* A value that was damaged while the store runs: a miss that is counted, and the deletion of such a
 * key is still written down. */
static void test_8_5_metadata_lost_entry(void **state) {
    struct oc_objects_stats st;
    struct rig r;
    char path[512];

    (void)state;
    rig_init(&r);
    rig_open(&r);
    assert_int_equal(rig_put(&r, "k", 1, 1000), 0);
    assert_int_equal(rig_put(&r, "k", 2, 1000), 0);
    assert_true(rig_nth_file(&r, "seg", 0, path));
    rig_flip(path, rig_file_size(path) - 500, 1);
    assert_int_equal(rig_has(&r, "k", 2, 1000), 0);
    rig_expect_missing(&r, "k");
    oc_objects_stats(r.s, &st);
    assert_int_equal(st.lost_entries, 1);
    assert_true(st.corrupt_records >= 1);
    rig_reopen(&r, false);
    assert_int_equal(rig_has(&r, "k", 2, 1000), 0); /* not the older value either */
    assert_int_equal(rig_delete(&r, "k"), 0);
    rig_reopen(&r, true);
    rig_expect_missing(&r, "k");
    rig_done(&r);
}

static uint8_t boot;
static struct oc_disk real_disk;

static void boot_of_now(void *ctx, uint8_t ret[16]) {
    (void)ctx;
    memset(ret, boot, 16);
}

static int open_no_checkpoint(void *ctx, const char *path, unsigned flags, struct oc_file **ret,
                              struct oc_error *err) {
    return strcmp(path, "checkpoint.new") == 0 ? OC_E_EXHAUSTED
                                               : real_disk.open(ctx, path, flags, ret, err);
}

static void without_checkpoints(struct oc_disk *disk) {
    real_disk = *disk;
    disk->boot_id = boot_of_now;
    disk->open = open_no_checkpoint;
}

/* The last record of a log that was durable, damaged while the power was off, is no torn end: the
 * value before it must not come back, although no MARK and no checkpoint tells of it. */
static void test_damaged_last_record(void **state) {
    (void)state;
    for (int clean = 0; clean < 2; clean++) {
        struct rig r;
        char path[512];

        rig_init(&r);
        r.cfg.sync = clean ? OC_SYNC_NONE : OC_SYNC_ALWAYS;
        r.change = without_checkpoints;
        rig_open(&r);
        assert_int_equal(rig_put(&r, "k", 1, 1000), 0);
        assert_int_equal(rig_put(&r, "k", 2, 1000), 0);
        if (!clean) {
            rig_pass_ms(&r, 5000);
            oc_objects_tick(r.s);
        }
        rig_close(&r, clean);
        assert_true(rig_nth_file(&r, "seg", 0, path));
        rig_flip(path, OC_SEG_HEADER_BYTES + 1500, 1);
        boot++;
        rig_open(&r);
        assert_int_equal(rig_has(&r, "k", 2, 1000), 0);
        rig_done(&r);
    }
}

/* CLOCK as a release left it that did not write down there how far the log is durable. */
static void test_older_clock(void **state) {
    struct oc_objects_stats st;
    struct rig r;
    char path[512];

    (void)state;
    rig_init(&r);
    r.change = without_checkpoints;
    rig_open(&r);
    put_keys(&r, 0, KEYS);
    rig_close(&r, true);
    rig_path(&r, "CLOCK", path);
    rig_truncate(path, 4096 + 96);
    rig_flip(path, 96, 1);
    boot++;
    rig_open(&r);
    assert_int_equal(count_present(&r, 0, KEYS), KEYS);
    oc_objects_stats(r.s, &st);
    assert_int_equal(st.cut_bytes + st.corrupt_records, 0);
    rig_done(&r);
}

static unsigned syncs_to_fail;
static bool reads_damaged;

static int failing_sync(struct oc_file *f, struct oc_error *err) {
    if (syncs_to_fail > 0) {
        syncs_to_fail--;
        return OC_E_UNAVAILABLE;
    }
    return real_disk.sync(f, err);
}

static int64_t damaging_pread(struct oc_file *f, void *dst, size_t len, uint64_t offset,
                              bool nowait, struct oc_error *err) {
    int64_t n = real_disk.pread(f, dst, len, offset, nowait, err);

    if (reads_damaged && n > 3000) {
        ((uint8_t *)dst)[2000] ^= 1;
    }
    return n;
}

static void with_failures(struct oc_disk *disk) {
    real_disk = *disk;
    disk->sync = failing_sync;
    disk->pread = damaging_pread;
}

/* What a failed sync left in doubt is written once more, but never what was read with a fault: that
 * would put the fault in the place of good bytes. */
static void test_rewrite_verifies(void **state) {
    (void)state;
    for (int large = 0; large < 2;
         large++) { /* a value file, which is synced first, or a segment */
        struct oc_objects_stats st;
        struct rig r;

        rig_init(&r);
        r.cfg.sync = OC_SYNC_INTERVAL;
        r.change = with_failures;
        rig_open(&r);
        put_keys(&r, 0, KEYS);
        if (large) {
            assert_int_equal(rig_put(&r, "large", 3, 1 << 20), 0);
        }
        syncs_to_fail = 1;
        for (int i = 0; i < 2; i++) {
            rig_pass_ms(&r, 1100);
            oc_objects_tick(r.s);
            reads_damaged = i == 0;
        }
        oc_objects_stats(r.s, &st);
        assert_int_equal(st.sync_failures, 1);
        assert_int_equal(st.syncs, 1);
        assert_int_equal(st.corrupt_records, 1);
        rig_reopen(&r, false);
        assert_int_equal(count_present(&r, 0, KEYS), KEYS);
        if (large) {
            rig_expect(&r, "large", 3, 1 << 20);
        }
        rig_done(&r);
    }
}

static void test_8_5_missing_or_damaged_value_file(void **state) {
    struct rig r;
    char path[512], sub[16];

    (void)state;
    rig_init(&r);
    rig_open(&r);
    assert_int_equal(rig_put(&r, "large", 3, 1 << 20), 0);
    bool found = false;
    for (unsigned i = 0; i < 256 && !found; i++) {
        (void)snprintf(sub, sizeof sub, "val/%02x", i);
        found = rig_nth_file(&r, sub, 0, path);
    }
    assert_true(found);
    rig_flip(path, 600000, 8);
    assert_int_equal(rig_has(&r, "large", 3, 1 << 20), 0);
    rig_expect_missing(&r, "large");
    assert_int_equal(rig_put(&r, "large", 4, 1 << 20), 0);
    rig_expect(&r, "large", 4, 1 << 20);
    rig_close(&r, false);
    /* And one that is gone. */
    found = false;
    for (unsigned i = 0; i < 256; i++) {
        (void)snprintf(sub, sizeof sub, "val/%02x", i);
        while (rig_nth_file(&r, sub, 0, path)) {
            assert_int_equal(unlink(path), 0);
        }
    }
    rig_open(&r);
    assert_int_equal(rig_has(&r, "large", 4, 1 << 20), 0);
    rig_done(&r);
}

/* ---- checkpoints ---- */

static void grow(struct rig *r, size_t bytes) {
    for (size_t n = 0; n < bytes; n += 100000) {
        assert_int_equal(rig_put(r, "filler", n, 100000), 0);
    }
}

static void test_checkpoint_and_tail(void **state) {
    struct oc_objects_stats st;
    struct rig r;
    char path[512];

    (void)state;
    rig_init(&r);
    r.cfg.checkpoint_bytes = 2 << 20;
    rig_open(&r);
    put_keys(&r, 0, KEYS / 2);
    assert_int_equal(rig_put(&r, "gone", 1, 10), 0);
    assert_int_equal(rig_put(&r, "large", 9, 700000), 0);
    grow(&r, 3 << 20);
    oc_objects_tick(r.s);
    oc_objects_stats(r.s, &st);
    assert_int_equal(st.checkpoints, 1);
    put_keys(&r, KEYS / 2, KEYS);
    assert_int_equal(rig_delete(&r, "gone"), 0);
    rig_path(&r, "checkpoint.new", path);
    rig_write_file(path, "half a checkpoint", 17);
    rig_reopen(&r, false);
    assert_int_equal(access(path, F_OK), -1);
    oc_objects_stats(r.s, &st);
    /* The tail only: the second half of the keys and the deletion. */
    assert_int_equal(st.recovered_records, KEYS / 2 + 1);
    assert_int_equal(count_present(&r, 0, KEYS), KEYS);
    rig_expect(&r, "large", 9, 700000);
    rig_expect_missing(&r, "gone");
    rig_reopen(&r, true);
    oc_objects_stats(r.s, &st);
    assert_int_equal(st.recovered_records, 0);
    assert_int_equal(count_present(&r, 0, KEYS), KEYS);
    rig_expect(&r, "large", 9, 700000);
    rig_done(&r);
}

static void test_corrupt_checkpoint(void **state) {
    struct copy c;
    struct rig r;
    char path[512];

    (void)state;
    rig_init(&r);
    rig_open(&r);
    put_keys(&r, 0, KEYS);
    assert_int_equal(rig_put(&r, "large", 9, 700000), 0);
    assert_int_equal(rig_put(&r, "gone", 1, 10), 0);
    assert_int_equal(rig_delete(&r, "gone"), 0);
    rig_close(&r, true);
    rig_path(&r, "checkpoint", path);
    copy_of(&c, path);
    for (size_t at = 0; at < c.len + 100; at += 101) {
        if (at < c.len) {
            rig_flip(path, at, (uint8_t)(1u << at % 8));
        } else {
            rig_truncate(path, c.len - 1);
        }
        struct oc_objects_stats st;
        rig_open(&r);
        assert_int_equal(count_present(&r, 0, KEYS), KEYS);
        rig_expect(&r, "large", 9, 700000);
        rig_expect_missing(&r, "gone");
        oc_objects_stats(r.s, &st);
        assert_int_equal(st.keys, KEYS + 1);
        rig_close(&r, false);
        put_back(&c);
    }
    assert_int_equal(unlink(path), 0);
    rig_open(&r);
    assert_int_equal(count_present(&r, 0, KEYS), KEYS);
    rig_expect_missing(&r, "gone");
    free(c.bytes);
    rig_done(&r);
}

/* Another number of shards than the checkpoint was written with, other thread counts. */
static void test_other_shards_and_threads(void **state) {
    struct oc_objects_stats st;
    struct rig r;

    (void)state;
    rig_init(&r);
    rig_open(&r);
    put_keys(&r, 0, KEYS);
    for (unsigned shards = 1; shards <= 256; shards *= 4) {
        r.cfg.shards = shards;
        r.cfg.recovery_threads = shards % 3 + 1;
        rig_reopen(&r, true);
        oc_objects_stats(r.s, &st);
        assert_int_equal(st.keys, KEYS);
        assert_int_equal(count_present(&r, 0, KEYS), KEYS);
        assert_int_equal(rig_put(&r, "one more, so that a checkpoint is due", shards, 3), 0);
        assert_int_equal(rig_delete(&r, "one more, so that a checkpoint is due"), 0);
    }
    rig_done(&r);
}

/* ---- a system that has no more threads (the linker sends the calls here) ---- */

static int threads_left = -1; /* negative: no limit */

int __real_pthread_create(pthread_t *ret, const pthread_attr_t *attr, void *(*fn)(void *),
                          void *arg);
int __wrap_pthread_create(pthread_t *ret, const pthread_attr_t *attr, void *(*fn)(void *),
                          void *arg);
int __wrap_pthread_create(pthread_t *ret, const pthread_attr_t *attr, void *(*fn)(void *),
                          void *arg) {
    if (threads_left == 0) {
        return EAGAIN;
    }
    threads_left -= threads_left > 0;
    return __real_pthread_create(ret, attr, fn, arg);
}

/* Whoever has to load with fewer threads than it wanted loads everything all the same, from the
 * checkpoint as from the log, and takes no value file for an orphan. */
static void test_fewer_threads_than_wanted(void **state) {
    struct oc_objects_stats st;
    struct rig r;

    (void)state;
    rig_init(&r);
    r.cfg.recovery_threads = 4;
    rig_open(&r);
    put_keys(&r, 0, KEYS);
    assert_int_equal(rig_put(&r, "large", 77, 600000), 0);
    for (int left = 0; left < 3; left++) {
        for (int clean = 0; clean < 2; clean++) {
            rig_close(&r, clean == 1);
            threads_left = left;
            rig_open(&r);
            threads_left = -1;
            oc_objects_stats(r.s, &st);
            assert_int_equal(st.keys, KEYS + 1);
            assert_int_equal(st.corrupt_records, 0);
            assert_int_equal(count_present(&r, 0, KEYS), KEYS);
            rig_expect(&r, "large", 77, 600000);
            assert_int_equal(rig_put(&r, "one more", (uint64_t)left, 3), 0);
            assert_int_equal(rig_delete(&r, "one more"), 0);
        }
    }
    rig_done(&r);
}

/* Many segments, with footers and without, read by several threads. */
static void test_many_segments(void **state) {
    struct oc_objects_stats st;
    struct rig r;
    char key[32];

    (void)state;
    rig_init(&r);
    r.cfg.checkpoint_bytes = UINT64_C(1) << 40; /* none but at a clean end */
    r.cfg.recovery_threads = 3;
    rig_open(&r);
    for (size_t i = 0; i < 200; i++) {
        key_of(i % 120, key);
        assert_int_equal(rig_put(&r, key, 1000 + i, 50000 + i), 0);
        if (i == 100) {
            oc_objects_tick(r.s);
        }
    }
    for (int round = 0; round < 3; round++) {
        rig_reopen(&r, false);
        oc_objects_stats(r.s, &st);
        assert_int_equal(st.keys, 120);
        assert_int_equal(st.recovered_records, 200);
        for (size_t i = 80; i < 200; i++) {
            key_of(i % 120, key);
            rig_expect(&r, key, 1000 + i, 50000 + i);
        }
        oc_objects_tick(r.s);
    }
    rig_done(&r);
}

/* ---- directories that are not ours ---- */

static void expect_refused(struct rig *r, int code, const char *named) {
    struct oc_error err = {0};

    assert_int_equal(rig_try_open(r, &err), code);
    if (strstr(err.msg, named) == NULL) {
        fail_msg("'%s' does not name %s", err.msg, named);
    }
}

static void test_foreign_directory(void **state) {
    struct rig r;
    char path[512];

    (void)state;
    rig_init(&r);
    rig_path(&r, "holiday.jpg", path);
    rig_write_file(path, "jpeg", 4);
    expect_refused(&r, OC_E_PRECONDITION, "holiday.jpg");
    assert_int_equal(rig_file_size(path), 4);
    assert_int_equal(rig_count_files(&r, ""), 2); /* it and LOCK: nothing was made */
    rig_path(&r, "seg", path);
    assert_int_equal(access(path, F_OK), -1);
    rig_path(&r, "holiday.jpg", path);
    assert_int_equal(unlink(path), 0);
    rig_path(&r, "photos", path);
    assert_int_equal(mkdir(path, 0755), 0);
    expect_refused(&r, OC_E_PRECONDITION, "photos");
    assert_int_equal(rig_count_files(&r, ""), 1);
    rig_path(&r, "seg", path);
    assert_int_equal(access(path, F_OK), -1);
    rig_path(&r, "photos", path);
    assert_int_equal(rmdir(path), 0);
    /* What a file system makes for itself is nobody's. */
    rig_path(&r, "lost+found", path);
    assert_int_equal(mkdir(path, 0755), 0);
    rig_open(&r);
    rig_close(&r, true);
    rig_path(&r, "holiday.jpg", path);
    /* In a directory of ours a stranger is left alone. */
    rig_write_file(path, "jpeg", 4);
    rig_path(&r, "seg/notes.txt", path);
    rig_write_file(path, "text", 4);
    rig_open(&r);
    assert_int_equal(rig_put(&r, "k", 1, 10), 0);
    rig_reopen(&r, true);
    rig_expect(&r, "k", 1, 10);
    assert_int_equal(rig_file_size(path), 4);
    rig_done(&r);
}

/* Without FORMAT nobody knows whose the values are: a start must not take them for orphans. */
static void test_values_without_format(void **state) {
    struct rig r;
    char path[512];

    (void)state;
    rig_init(&r);
    rig_open(&r);
    rig_close(&r, true);
    rig_path(&r, "FORMAT", path);
    assert_int_equal(unlink(path), 0);
    rig_path(&r, "CLOCK", path);
    assert_int_equal(unlink(path), 0);
    rig_path(&r, "checkpoint", path);
    (void)unlink(path); /* an empty store may have none */
    rig_path(&r, "val/ab/00000000000000ab.val", path);
    rig_write_file(path, "value", 5);
    expect_refused(&r, OC_E_PRECONDITION, "val/ab/00000000000000ab.val");
    assert_int_equal(rig_file_size(path), 5);
    assert_int_equal(unlink(path), 0);
    rig_open(&r); /* only empty directories are left, as an interrupted creation leaves them */
    rig_done(&r);
}

static void test_newer_format(void **state) {
    struct rig r;
    char path[512];

    (void)state;
    rig_init(&r);
    rig_open(&r);
    assert_int_equal(rig_put(&r, "k", 1, 10), 0);
    rig_close(&r, true);
    rig_path(&r, "FORMAT", path);
    rig_write_file(path, "ocache objects 4\n", 17);
    expect_refused(&r, OC_E_UNIMPLEMENTED, "format 4");
    rig_write_file(path, "ocache objects 17\n", 18);
    expect_refused(&r, OC_E_UNIMPLEMENTED, "format 17");
    assert_int_equal(rig_file_size(path), 18);
    rig_write_file(path, "orbitkv blocks 1\n", 17);
    expect_refused(&r, OC_E_PRECONDITION, "orbitkv blocks 1");
    /* Another digit where the line ends is no damage either. */
    rig_write_file(path, "ocache objects 17", 17);
    expect_refused(&r, OC_E_UNIMPLEMENTED, "format 17");
    rig_done(&r);
}

/* One byte of FORMAT that is not as it should be is put right; two are somebody else's text. */
static void test_8_5_flipped_byte_of_the_format(void **state) {
    struct rig r;
    char path[512];

    (void)state;
    rig_init(&r);
    rig_open(&r);
    assert_int_equal(rig_put(&r, "k", 1, 10), 0);
    rig_close(&r, true);
    rig_path(&r, "FORMAT", path);
    for (size_t i = 0; i < 18; i++) {
        rig_flip(path, i < 17 ? i : 15, i < 17 ? 0xFF : 0x01); /* the last: a 3 for the 2 */
        rig_open(&r);
        rig_expect(&r, "k", 1, 10);
        rig_close(&r, i % 2 == 0);
    }
    rig_open(&r); /* it was written anew */
    rig_close(&r, true);
    rig_flip(path, 3, 0xFF);
    rig_flip(path, 7, 0xFF);
    expect_refused(&r, OC_E_PRECONDITION, "FORMAT");
    rig_done(&r);
}

static struct rig *syncing;
static unsigned syncs_told, syncs_seen;

static bool says_unsynced(const struct rig *r) {
    uint8_t id[16] = {0};
    char path[512];

    rig_path(r, "UNSYNCED", path);
    FILE *f = fopen(path, "rb");
    if (f != NULL) {
        size_t n = fread(id, 1, sizeof id, f);
        assert_true(n == 0 || n == sizeof id);
        assert_int_equal(fclose(f), 0);
    }
    return id[0] != 0 || id[15] != 0;
}

static int sync_and_look(struct oc_file *f, struct oc_error *err) {
    syncs_seen++;
    syncs_told += says_unsynced(syncing);
    return syncing->disk->sync(f, err);
}

/* Who is killed while a sync fails has no time to tell the next process, which then could not know
 * that another sync proves nothing. So it is told before, and taken back behind a good one. */
static void test_a_sync_under_way_is_told(void **state) {
    struct rig r;

    (void)state;
    rig_init(&r);
    r.cfg.sync = OC_SYNC_ALWAYS;
    r.sync = sync_and_look;
    syncing = &r;
    rig_open(&r);
    syncs_seen = syncs_told = 0;
    assert_int_equal(rig_put(&r, "k", 1, 100), 0);
    assert_true(syncs_seen > 0);
    assert_int_equal(syncs_told, syncs_seen);
    assert_false(says_unsynced(&r));
    rig_done(&r);
}

static uint64_t blocks_of(const char *path) {
    struct stat st;

    assert_int_equal(stat(path, &st), 0);
    return (uint64_t)st.st_blocks * 512;
}

/* A process that is killed in a write leaves whole pages of it. That is no damage. */
static void test_a_write_cut_by_the_end_of_the_process(void **state) {
    struct oc_objects_stats st;
    char path[512];
    struct rig r;

    (void)state;
    rig_init(&r);
    rig_open(&r);
    assert_int_equal(rig_put(&r, "whole", 1, 5000), 0);
    assert_int_equal(rig_put(&r, "cut", 2, 5000), 0);
    rig_close(&r, false);
    assert_true(rig_nth_file(&r, "seg", 0, path));
    rig_truncate(path, 8192);
    rig_open(&r);
    oc_objects_stats(r.s, &st);
    assert_int_equal(st.corrupt_records, 0);
    rig_expect(&r, "whole", 1, 5000);
    rig_expect_missing(&r, "cut");
    oc_objects_tick(r.s); /* gives it a footer */
    rig_reopen(&r, false);
    oc_objects_stats(r.s, &st);
    assert_int_equal(st.corrupt_records, 0);
    rig_expect(&r, "whole", 1, 5000);
    rig_expect_missing(&r, "cut");
    rig_done(&r);
}

/* What a killed process reserved behind the end of its segment comes back, also when a record in
 * front is damaged. */
static void test_reserved_blocks_come_back(void **state) {
    struct oc_objects_stats st;
    char path[512];

    (void)state;
    for (int damaged = 0; damaged < 2; damaged++) {
        struct rig r;

        rig_init(&r);
        rig_open(&r);
        for (uint64_t i = 0; i < 4; i++) {
            assert_int_equal(rig_put(&r, i == 1 ? "second" : "others", i, 5000), 0);
        }
        rig_close(&r, false);
        assert_true(rig_nth_file(&r, "seg", 0, path));
        if (blocks_of(path) < UINT64_C(1) << 20) {
            rig_done(&r);
            skip(); /* nothing was reserved: this file system cannot */
        }
        if (damaged) {
            rig_flip(path, OC_SEG_HEADER_BYTES + oc_rec_total(6, 5000) + 4, 0xff);
        }
        rig_open(&r);
        oc_objects_tick(r.s);
        oc_objects_stats(r.s, &st);
        assert_int_equal(st.corrupt_records, damaged);
        assert_true(blocks_of(path) <= 32768);
        rig_done(&r);
    }
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_torn_tail),
        cmocka_unit_test(test_flipped_bytes_in_a_segment),
        cmocka_unit_test(test_8_5_metadata_lost_entry),
        cmocka_unit_test(test_damaged_last_record),
        cmocka_unit_test(test_older_clock),
        cmocka_unit_test(test_rewrite_verifies),
        cmocka_unit_test(test_8_5_missing_or_damaged_value_file),
        cmocka_unit_test(test_checkpoint_and_tail),
        cmocka_unit_test(test_a_sync_under_way_is_told),
        cmocka_unit_test(test_a_write_cut_by_the_end_of_the_process),
        cmocka_unit_test(test_reserved_blocks_come_back),
        cmocka_unit_test(test_corrupt_checkpoint),
        cmocka_unit_test(test_other_shards_and_threads),
        cmocka_unit_test(test_fewer_threads_than_wanted),
        cmocka_unit_test(test_many_segments),
        cmocka_unit_test(test_foreign_directory),
        cmocka_unit_test(test_values_without_format),
        cmocka_unit_test(test_newer_format),
        cmocka_unit_test(test_8_5_flipped_byte_of_the_format),
    };

    return cmocka_run_group_tests(tests, NULL, NULL);
}
