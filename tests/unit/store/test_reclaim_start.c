/* What a start may take for granted after a process that was reclaiming: on the real disk, small
 * segments, a clock of the test's own. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "rig.h"

#define MIB       (UINT64_C(1) << 20)
#define VALUE_LEN 12000u
#define KEYS      720u
#define STEPS_MAX 4000u

static void key_of(size_t i, char ret[32]) {
    (void)snprintf(ret, 32, "key-%05zu", i);
}

/* So full that the oldest segment has to be dropped, and no checkpoint but at a clean end. */
static void init(struct rig *r) {
    rig_init(r);
    r->cfg.reclaim = true;
    r->cfg.policy = OC_EVICT_FIFO;
    r->cfg.max_disk_bytes = 12 * MIB;
    r->cfg.checkpoint_bytes = UINT64_C(1) << 40;
    r->cfg.no_compaction = true;
}

static void put_all(struct rig *r) {
    char key[32];

    for (size_t i = 0; i < KEYS; i++) {
        key_of(i, key);
        assert_int_equal(rig_put(r, key, i, VALUE_LEN), 0);
    }
}

/* Up to where entries are gone and their segment is not. */
static void evict_half_way(struct rig *r) {
    for (unsigned n = 0; n < STEPS_MAX && rig_stats(r).evicted == 0; n++) {
        (void)oc_objects_reclaim(r->s);
        rig_pass_ms(r, 200);
    }
    assert_true(rig_stats(r).evicted > 0);
    assert_int_equal(rig_stats(r).reclaimed_segments, 0);
}

/* Deletes what is gone, as anyone may; how many that were. */
static size_t delete_missing(struct rig *r, bool gone[KEYS]) {
    struct oc_object obj;
    size_t count = 0;
    char key[32];

    for (size_t i = 0; i < KEYS; i++) {
        key_of(i, key);
        gone[i] = oc_objects_find(r->s, oc_span_str(key), &obj) == OC_E_NOT_FOUND;
        if (gone[i]) {
            assert_int_equal(rig_delete(r, key), 0);
            count++;
        }
    }
    return count;
}

/* A start that replays every record there is. */
static void reopen_without_checkpoint(struct rig *r) {
    char path[512];

    rig_close(r, false);
    rig_path(r, "checkpoint", path);
    rig_write_file(path, "none", 4);
    rig_pass_ms(r, 5);
    rig_open(r);
}

static void expect_deleted(struct rig *r, const bool gone[KEYS]) {
    char key[32];

    for (size_t i = 0; i < KEYS; i++) {
        key_of(i, key);
        if (gone[i]) {
            rig_expect_missing(r, key);
        } else {
            rig_expect(r, key, i, VALUE_LEN);
        }
    }
}

/* A checkpoint that was written in the middle of an eviction knows nothing of keys whose records
 * are there; so a deletion of one would be answered without a tombstone, and a start without the
 * checkpoint would bring it back. */
static void test_checkpoint_in_the_middle_of_an_eviction(void **state) {
    bool gone[KEYS];
    struct rig r;

    (void)state;
    init(&r);
    rig_open(&r);
    put_all(&r);
    evict_half_way(&r);
    rig_reopen(&r, true);
    assert_true(delete_missing(&r, gone) > 0);
    reopen_without_checkpoint(&r);
    expect_deleted(&r, gone);
    rig_done(&r);
}

/* The same where the tick writes the checkpoint. */
static void test_tick_in_the_middle_of_an_eviction(void **state) {
    bool gone[KEYS];
    struct rig r;

    (void)state;
    init(&r);
    r.cfg.checkpoint_bytes = MIB;
    rig_open(&r);
    put_all(&r);
    evict_half_way(&r);
    uint64_t checkpoints = rig_stats(&r).checkpoints;
    rig_pass_ms(&r, 120000);
    oc_objects_tick(r.s);
    assert_true(rig_stats(&r).checkpoints > checkpoints);
    rig_reopen(&r, false);
    assert_true(delete_missing(&r, gone) > 0);
    reopen_without_checkpoint(&r);
    expect_deleted(&r, gone);
    rig_done(&r);
}

static struct rig *failing; /* the rig whose disk refuses */

static int unlink_no_segment(void *ctx, const char *path, struct oc_error *err) {
    if (strncmp(path, "seg/", 4) == 0) {
        return oc_error_set(err, OC_E_UNAVAILABLE, "'%s' cannot be removed", path);
    }
    return failing->disk->unlink(ctx, path, err);
}

/* Is a deletion of what nobody ever put written down? */
static bool writes_tombstones(struct rig *r) {
    uint64_t appended = rig_stats(r).appended_bytes;

    assert_int_equal(rig_delete(r, "never there"), 0);
    return rig_stats(r).appended_bytes != appended;
}

/* The segment cannot be removed, so that the checkpoint has to say that it lacks what is in it. */
static void leave_in_doubt(struct rig *r) {
    init(r);
    r->unlink = unlink_no_segment;
    failing = r;
    rig_open(r);
    put_all(r);
    evict_half_way(r);
    rig_close(r, true);
    r->unlink = NULL;
    rig_open(r);
    assert_true(writes_tombstones(r));
}

static void test_checkpoint_that_lacks_keys_says_so(void **state) {
    bool gone[KEYS];
    struct rig r;

    (void)state;
    leave_in_doubt(&r);
    assert_true(delete_missing(&r, gone) > 0);
    rig_reopen(&r, true); /* a checkpoint of a process that only heard of it */
    assert_true(writes_tombstones(&r));
    reopen_without_checkpoint(&r);
    expect_deleted(&r, gone);
    rig_done(&r);
}

/* Until no segment is left that it can mean. */
static void test_doubt_ends_with_its_segments(void **state) {
    struct rig r;
    char key[32];

    (void)state;
    leave_in_doubt(&r);
    for (size_t i = 0; i < 4 * KEYS; i++) {
        key_of(i % KEYS, key);
        int rc = rig_put(&r, key, i, VALUE_LEN);

        for (unsigned n = 0; rc == OC_AGAIN && n < STEPS_MAX; n++) {
            (void)oc_objects_reclaim(r.s);
            rc = rig_put(&r, key, i, VALUE_LEN);
        }
        assert_int_equal(rc, 0);
    }
    rig_reopen(&r, true);
    assert_false(writes_tombstones(&r));
    rig_done(&r);
}

/* An eviction may need a tombstone, and that a segment to be in. The process died with so little
 * left that no whole one can be had: a smaller one does. */
static void test_a_start_without_space_for_a_segment(void **state) {
    struct oc_object obj;
    struct rig r;

    (void)state;
    init(&r);
    rig_open(&r);
    put_all(&r);
    rig_reopen(&r, false);
    r.cfg.max_disk_bytes = rig_stats(&r).physical_bytes + 100000;
    rig_reopen(&r, false);
    assert_int_equal(rig_put(&r, "new", 7, 8), OC_AGAIN);
    assert_int_equal(oc_objects_find(r.s, OC_SPAN_LIT("key-00700"), &obj), 0);
    struct oc_write w = {
        .key = OC_SPAN_LIT("key-00700"), .is_delete = true, .only_version = obj.version};
    struct oc_batch b;
    oc_batch_init(&b);
    oc_batch_add(&b, &w);
    (void)oc_objects_commit(r.s, &b);
    assert_int_equal(w.result, 0);
    assert_true(rig_stats(&r).physical_bytes <= rig_stats(&r).cap_bytes);
    assert_int_equal(rig_put_waiting(&r, "new", 7, VALUE_LEN), 0);
    rig_expect(&r, "new", 7, VALUE_LEN);
    rig_expect_missing(&r, "key-00700");
    rig_done(&r);
}

/* Space enough for all, and compaction of what has a fifth of garbage. */
static void init_compacting(struct rig *r) {
    init(r);
    r->cfg.max_disk_bytes = 64 * MIB;
    r->cfg.no_compaction = false;
    r->cfg.fragmentation_threshold = 0.2;
    r->cfg.sync = OC_SYNC_INTERVAL;
}

/* All that can go, with what the background thread does in between. */
static void reclaim_all(struct rig *r) {
    for (unsigned i = 0; i < 40; i++) {
        rig_pass_ms(r, 1100);
        if (i % 8 == 0) {
            assert_int_equal(rig_put(r, "settle", i, 8), 0);
        }
        oc_objects_tick(r->s);
        for (unsigned n = 0; n < STEPS_MAX && oc_objects_reclaim(r->s); n++) {
        }
    }
}

/* Only a segment of which a part does not count bars those behind it. One that a start has not read
 * is not taken for such a one because it ends with a footer. */
static void test_garbage_behind_full_segments(void **state) {
    struct rig r;
    char key[32];

    (void)state;
    init_compacting(&r);
    rig_open(&r);
    put_all(&r);
    for (size_t i = 300; i < 500; i++) {
        key_of(i, key);
        assert_int_equal(rig_put(&r, key, i, VALUE_LEN), 0);
        oc_objects_tick(r.s); /* gives footers */
    }
    rig_reopen(&r, true);
    assert_true(rig_stats(&r).physical_bytes - rig_stats(&r).live_bytes > 2 * MIB);
    reclaim_all(&r);
    assert_true(rig_stats(&r).compactions > 0);
    /* The open segment is charged as a whole. */
    assert_true(rig_stats(&r).physical_bytes - rig_stats(&r).live_bytes < 3 * MIB / 2 + MIB);
    for (size_t i = 0; i < KEYS; i++) {
        key_of(i, key);
        rig_expect(&r, key, i, VALUE_LEN);
    }
    rig_done(&r);
}

/* The process was killed in a sync: what was moved before its checkpoint is in no doubt, and goes
 * like anything else. */
static void test_moved_segments_after_a_kill_in_a_sync(void **state) {
    uint8_t boot_id[16];
    char key[32], path[512];
    struct rig r;

    (void)state;
    init_compacting(&r);
    rig_open(&r);
    put_all(&r);
    for (size_t i = 0; i < KEYS; i += 2) {
        key_of(i, key);
        assert_int_equal(rig_delete(&r, key), 0);
    }
    reclaim_all(&r);
    assert_true(rig_stats(&r).moved_segments > 2);
    r.disk->boot_id(r.disk->ctx, boot_id);
    rig_close(&r, true);
    rig_path(&r, "UNSYNCED", path);
    rig_write_file(path, boot_id, sizeof boot_id);
    rig_open(&r);
    for (size_t i = 1; i < KEYS; i += 2) {
        key_of(i, key);
        rig_expect(&r, key, i, VALUE_LEN);
        assert_int_equal(rig_delete(&r, key), 0);
    }
    reclaim_all(&r);
    assert_true(rig_stats(&r).physical_bytes < 3 * MIB);
    rig_done(&r);
}

/* A volume that others have filled to the last block, until something of ours went. */
static struct oc_disk real;
static bool is_full;

static int open_when_full(void *ctx, const char *path, unsigned flags, struct oc_file **ret,
                          struct oc_error *err) {
    return is_full && (flags & OC_OPEN_CREATE) != 0 && strncmp(path, "seg/", 4) == 0
               ? oc_error_set(err, OC_E_EXHAUSTED, "no space left")
               : real.open(ctx, path, flags, ret, err);
}

static int space_when_full(void *ctx, struct oc_disk_space *ret, struct oc_error *err) {
    int rc = real.space(ctx, ret, err);

    ret->free_bytes = is_full ? 0 : ret->free_bytes;
    return rc;
}

static int unlink_when_full(void *ctx, const char *path, struct oc_error *err) {
    is_full = is_full && strncmp(path, "seg/", 4) != 0;
    return real.unlink(ctx, path, err);
}

static void with_full_volume(struct oc_disk *disk) {
    real = *disk;
    disk->open = open_when_full;
    disk->space = space_when_full;
    disk->unlink = unlink_when_full;
}

static void test_E9_a_start_on_a_volume_without_a_block(void **state) {
    struct rig r;

    (void)state;
    init(&r);
    r.cfg.max_disk_bytes = 0;
    r.cfg.segment_bytes = MIB;
    r.change = with_full_volume;
    is_full = false;
    rig_open(&r);
    put_all(&r);
    is_full = true;
    rig_reopen(&r, false);
    assert_int_equal(rig_put(&r, "new", 7, VALUE_LEN), OC_AGAIN);
    assert_int_equal(rig_put_waiting(&r, "new", 7, VALUE_LEN), 0);
    assert_false(is_full);
    rig_expect(&r, "new", 7, VALUE_LEN);
    rig_expect(&r, "key-00700", 700, VALUE_LEN);
    rig_done(&r);
}

static void grow(struct rig *r, size_t bytes) {
    for (size_t n = 0; n < bytes; n += 100000) {
        assert_int_equal(rig_put(r, "filler", n, 100000), 0);
    }
}

static uint64_t checkpoints_after_tick(struct rig *r) {
    oc_objects_tick(r->s);
    return rig_stats(r).checkpoints;
}

static void test_a_checkpoint_waits_only_for_a_burst_of_large_values(void **state) {
    struct rig r;

    (void)state;
    rig_init(&r);
    r.cfg.checkpoint_bytes = 256 << 10;
    r.cfg.checkpoint_delay_ms = 30000;
    rig_open(&r);
    for (uint64_t done = 0; done < 2; done++) {
        grow(&r, 1 << 20);
        assert_int_equal(checkpoints_after_tick(&r), done);
        rig_pass_ms(&r, 29999);
        assert_int_equal(checkpoints_after_tick(&r), done);
        rig_pass_ms(&r, 1);
        assert_int_equal(checkpoints_after_tick(&r), done + 1);
    }
    grow(&r, 4 << 20); /* 16 times checkpoint_bytes */
    assert_int_equal(checkpoints_after_tick(&r), 3);
    for (uint64_t i = 0; i < 300; i++) {
        assert_int_equal(rig_put(&r, "small", i, 1000), 0);
    }
    assert_int_equal(checkpoints_after_tick(&r), 4);
    rig_done(&r);
}

static void test_the_next_segment_is_made_without_a_tick(void **state) {
    struct rig r;

    (void)state;
    rig_init(&r);
    rig_open(&r);
    grow(&r, 600000); /* over half of a segment */
    uint64_t used = rig_stats(&r).physical_bytes;

    for (int i = 0; i < 2; i++) {
        oc_objects_prepare(r.s);
        assert_int_equal(rig_stats(&r).physical_bytes, used + r.cfg.segment_bytes);
    }
    grow(&r, 600000);
    assert_int_equal(rig_stats(&r).physical_bytes, used + r.cfg.segment_bytes);
    rig_done(&r);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_a_checkpoint_waits_only_for_a_burst_of_large_values),
        cmocka_unit_test(test_the_next_segment_is_made_without_a_tick),
        cmocka_unit_test(test_moved_segments_after_a_kill_in_a_sync),
        cmocka_unit_test(test_E9_a_start_on_a_volume_without_a_block),
        cmocka_unit_test(test_garbage_behind_full_segments),
        cmocka_unit_test(test_a_start_without_space_for_a_segment),
        cmocka_unit_test(test_checkpoint_in_the_middle_of_an_eviction),
        cmocka_unit_test(test_tick_in_the_middle_of_an_eviction),
        cmocka_unit_test(test_checkpoint_that_lacks_keys_says_so),
        cmocka_unit_test(test_doubt_ends_with_its_segments),
    };

    return cmocka_run_group_tests(tests, NULL, NULL);
}
