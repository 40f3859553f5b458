/* Reclaiming while the device refuses a part of what it is asked for: on the real disk, small
 * segments, a clock of the test's own. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "rig.h"

#define STEPS_MAX 4000u
#define VALUE_LEN 12000u
#define REFUSED   80u /* keys whose copies are refused; they fill the first segment */
#define KEYS      400u

static const char refused_name[] = "refused";
static struct rig *refusing;
static unsigned refusals;

static void key_of(size_t i, char ret[32]) {
    (void)snprintf(ret, 32, "%s-%05zu", i < REFUSED ? refused_name : "moved", i);
}

static bool is_deleted(size_t i) {
    return i < REFUSED ? i % 8 != 0 : i % 2 != 0;
}

static int refuse_write(struct oc_file *f, const struct iovec *iov, int count, uint64_t offset,
                        struct oc_error *err) {
    for (int i = 0; i < count; i++) {
        if (memmem(iov[i].iov_base, iov[i].iov_len, refused_name, strlen(refused_name)) != NULL) {
            refusals++;
            return OC_E_UNAVAILABLE;
        }
    }
    return refusing->disk->pwritev(f, iov, count, offset, err);
}

static void put_and_delete(struct rig *r) {
    char key[32];

    for (size_t i = 0; i < KEYS; i++) {
        key_of(i, key);
        assert_int_equal(rig_put(r, key, i, VALUE_LEN), 0);
    }
    for (size_t i = 0; i < KEYS; i++) {
        key_of(i, key);
        if (is_deleted(i)) {
            assert_int_equal(rig_delete(r, key), 0);
        }
    }
}

static uint64_t reclaim_all(struct rig *r) {
    struct oc_objects_stats st;

    for (unsigned round = 0; round < 3; round++) {
        unsigned n = 0;

        for (unsigned i = 0; i < 24; i++) { /* what is there becomes old enough */
            rig_pass_ms(r, 1100);
            assert_int_equal(rig_put(r, "settle", i, 8), 0);
            oc_objects_tick(r->s);
        }
        while (n < STEPS_MAX && oc_objects_reclaim(r->s)) {
            n++;
        }
        assert_true(n < STEPS_MAX);
    }
    assert_true(oc_objects_verify(r->s));
    oc_objects_stats(r->s, &st);
    return st.reclaimed_segments;
}

static void expect_all(struct rig *r) {
    char key[32];

    for (size_t i = 0; i < KEYS; i++) {
        key_of(i, key);
        if (is_deleted(i)) {
            rig_expect_missing(r, key);
        } else {
            rig_expect(r, key, i, VALUE_LEN);
        }
    }
}

/* The device takes no copy of some records: their segment stays, with all that is in it, and others
 * are reclaimed. Later it goes, too. */
static void test_copies_that_cannot_be_written(void **state) {
    struct rig r;

    (void)state;
    rig_init(&r);
    r.cfg.reclaim = true;
    r.cfg.policy = OC_EVICT_FIFO;
    r.cfg.sync = OC_SYNC_INTERVAL;
    r.cfg.sync_interval_ms = 500;
    refusing = &r;
    rig_open(&r);
    put_and_delete(&r);
    r.cfg.fragmentation_threshold = 0.2;
    rig_reopen(&r, false);
    r.changed.pwritev = refuse_write;
    uint64_t others = reclaim_all(&r);
    assert_true(refusals > 0);
    assert_true(others >= 3);
    expect_all(&r);
    r.changed.pwritev = r.disk->pwritev;
    assert_true(reclaim_all(&r) > others);
    expect_all(&r);
    rig_reopen(&r, false);
    expect_all(&r);
    rig_done(&r);
}

static uint32_t stubborn_up_to; /* moved segments up to this id cannot be synced */

static int refuse_sync(struct oc_file *f, struct oc_error *err) {
    uint8_t bytes[OC_SEG_HEADER_BYTES];
    struct oc_seg_header h;
    int64_t n = refusing->disk->pread(f, bytes, sizeof bytes, 0, false, NULL);

    if (n == (int64_t)sizeof bytes &&
        oc_seg_header_decode(oc_span(bytes, sizeof bytes), &h, NULL) == 0 &&
        (h.flags & OC_SEG_MOVED) != 0 && h.segment <= stubborn_up_to) {
        refusals++;
        return OC_E_UNAVAILABLE;
    }
    return refusing->disk->sync(f, err);
}

/* What an earlier process moved cannot be made durable: what may hold its sources stays, and what
 * was written since is reclaimed. */
static void test_copies_that_cannot_be_synced(void **state) {
    struct oc_objects_stats st;
    struct rig r;
    char path[512];

    (void)state;
    rig_init(&r);
    r.cfg.reclaim = true;
    r.cfg.policy = OC_EVICT_FIFO;
    r.cfg.sync = OC_SYNC_INTERVAL;
    r.cfg.sync_interval_ms = 500;
    r.cfg.fragmentation_threshold = 0.2;
    refusing = &r;
    refusals = stubborn_up_to = 0;
    rig_open(&r);
    put_and_delete(&r);
    assert_true(reclaim_all(&r) > 0);
    oc_objects_stats(r.s, &st);
    assert_true(st.moved_segments > 0);
    rig_close(&r, false);
    assert_true(rig_nth_file(&r, "seg", rig_count_files(&r, "seg") - 1, path));
    stubborn_up_to = (uint32_t)strtoul(strrchr(path, '/') + 1, NULL, 16);
    r.sync = refuse_sync;
    rig_open(&r);
    put_and_delete(&r);
    uint64_t others = reclaim_all(&r);
    assert_true(refusals > 0);
    assert_true(others >= 3);
    expect_all(&r);
    stubborn_up_to = 0;
    assert_true(reclaim_all(&r) > others);
    expect_all(&r);
    rig_reopen(&r, false);
    expect_all(&r);
    rig_done(&r);
}

static int refuse_rename(void *ctx, const char *from, const char *to, struct oc_error *err) {
    return strcmp(from, "seg/moved.new") == 0 ? OC_E_UNAVAILABLE
                                              : refusing->disk->rename(ctx, from, to, err);
}

static int refuse_unlink(void *ctx, const char *path, struct oc_error *err) {
    return strcmp(path, "seg/moved.new") == 0 ? OC_E_UNAVAILABLE
                                              : refusing->disk->unlink(ctx, path, err);
}

/* A segment to move to that gets no name, and cannot be removed either, holds no space. */
static void test_half_made_segment(void **state) {
    struct rig r;
    char path[512];

    (void)state;
    rig_init(&r);
    r.cfg.reclaim = true;
    r.cfg.policy = OC_EVICT_FIFO;
    r.cfg.sync = OC_SYNC_INTERVAL;
    r.cfg.fragmentation_threshold = 0.2;
    refusing = &r;
    rig_open(&r);
    r.changed.rename = refuse_rename;
    r.changed.unlink = refuse_unlink;
    put_and_delete(&r);
    (void)reclaim_all(&r);
    rig_path(&r, "seg/moved.new", path);
    assert_int_equal(rig_file_size(path), 0);
    expect_all(&r);
    rig_done(&r);
}

static bool syncs_fail; /* of the first segment */

static int fail_syncs(struct oc_file *f, struct oc_error *err) {
    uint8_t bytes[OC_SEG_HEADER_BYTES];
    struct oc_seg_header h;

    if (syncs_fail &&
        refusing->disk->pread(f, bytes, sizeof bytes, 0, false, NULL) == (int64_t)sizeof bytes &&
        oc_seg_header_decode(oc_span(bytes, sizeof bytes), &h, NULL) == 0 && h.segment == 1) {
        return OC_E_UNAVAILABLE;
    }
    return refusing->disk->sync(f, err);
}

/* A footer would let reclaim remove the next segment, whose header voids the failed write. */
static void test_no_footer_until_a_failed_write_is_durably_erased(void **state) {
    struct rig r;
    char path[512];

    (void)state;
    rig_init(&r);
    r.cfg.sync = OC_SYNC_ALWAYS;
    r.sync = fail_syncs;
    refusing = &r;
    rig_open(&r);
    assert_int_equal(rig_put(&r, "before", 1, VALUE_LEN), 0);
    syncs_fail = true;
    assert_int_not_equal(rig_put(&r, "failed", 2, VALUE_LEN), 0);
    for (uint64_t i = 0; i < 4; i++) { /* a mark then tells the next start that it is durable */
        assert_int_equal(rig_put(&r, "after", i, VALUE_LEN), 0);
        rig_pass_ms(&r, 1100);
        oc_objects_tick(r.s);
    }
    assert_true(rig_nth_file(&r, "seg", 0, path));
    uint64_t truncated = rig_file_size(path);
    assert_in_range(truncated, VALUE_LEN, 2 * VALUE_LEN);
    rig_reopen(&r, false);
    oc_objects_tick(r.s);
    assert_int_equal(rig_file_size(path), truncated);
    assert_true(rig_stats(&r).sync_failures > 0);
    rig_expect(&r, "before", 1, VALUE_LEN);
    rig_expect_missing(&r, "failed");
    rig_done(&r);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_copies_that_cannot_be_written),
        cmocka_unit_test(test_copies_that_cannot_be_synced),
        cmocka_unit_test(test_no_footer_until_a_failed_write_is_durably_erased),
        cmocka_unit_test(test_half_made_segment),
    };

    return cmocka_run_group_tests(tests, NULL, NULL);
}
