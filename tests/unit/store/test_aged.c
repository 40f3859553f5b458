/* Directories in states that take long to reach: after a power loss in a compaction, without any
 * room, and at the end of the short segment ids. */
#include <fcntl.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "rig.h"
#include "store/objects/store.h"

#define MIB  (UINT64_C(1) << 20)
#define LEN  20000u
#define KEYS 200u

static struct rig rig;

static int skip_sync(struct oc_file *f, struct oc_error *err) {
    (void)f;
    (void)err;
    return 0;
}

static int setup(void **state) {
    (void)state;
    rig_init(&rig);
    rig.cfg.reclaim = true;
    rig.cfg.sync = OC_SYNC_ALWAYS;
    rig.cfg.fragmentation_threshold = 0.4;
    rig.cfg.max_disk_bytes = 64 * MIB;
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

static void put_range(size_t first, size_t end) {
    for (size_t i = first; i < end; i++) {
        assert_int_equal(rig_put_waiting(&rig, key_of(i), i, LEN), 0);
    }
}

static void expect_every(size_t step, size_t end) {
    for (size_t i = 0; i < end; i += step) {
        rig_expect(&rig, key_of(i), i, LEN);
    }
    assert_int_equal(rig_stats(&rig).corrupt_records, 0);
    assert_false(oc_objects_lost_writes(rig.s));
}

static void segment_path(uint64_t id, char ret[512]) {
    char name[OC_PATH_BYTES];

    oc_file_path(name, OC_KIND_SEGMENT, id);
    rig_path(&rig, name, ret);
}

/* ---- power losses ---- */

static void other_boot_id(void *ctx, uint8_t ret[16]) {
    (void)ctx;
    memset(ret, 7, 16);
}

static void reboot(struct oc_disk *disk) {
    disk->boot_id = other_boot_id;
}

/* Ends the process after the first segment was copied, and before it is unlinked. Returns where the
 * copies end in the file at `path`. */
static uint64_t die_in_a_compaction(bool with_footer, char path[512]) {
    rig_open(&rig);
    put_range(0, KEYS);
    for (size_t i = 1; i < KEYS; i += 2) {
        assert_int_equal(rig_delete(&rig, key_of(i)), 0);
    }
    oc_objects_tick(rig.s);
    assert_true(oc_objects_reclaim(rig.s));
    const struct oc_segment *seg = rig.s->log.moving[OC_STREAM_YOUNG].seg;
    uint64_t end = seg->end;

    segment_path(seg->id, path);
    assert_int_equal(oc_reclaim_settle(rig.s), 0);
    if (with_footer) {
        assert_true(oc_reclaim_close_streams(rig.s));
    }
    rig_close(&rig, false);
    rig.change = reboot;
    return end;
}

static void zero(const char *path, uint64_t offset, size_t len) {
    static const uint8_t zeros[4096];
    int fd = open(path, O_WRONLY | O_CLOEXEC);

    assert_true(len <= sizeof zeros);
    assert_int_equal(pwrite(fd, zeros, len, (off_t)offset), len);
    assert_int_equal(close(fd), 0);
}

static void expect_no_damage_at_two_starts(void) {
    rig_open(&rig);
    expect_every(2, KEYS);
    oc_objects_tick(rig.s); /* writes missing footers */
    rig_reopen(&rig, false);
    expect_every(2, KEYS);
}

#define SECOND_COPY (OC_SEG_HEADER_BYTES + oc_rec_total(8, LEN))

static void test_an_unwritten_footer_is_no_damage(void **state) {
    char path[512];
    uint64_t end = die_in_a_compaction(true, path);

    (void)state;
    zero(path, end, rig_file_size(path) - end);
    expect_no_damage_at_two_starts();
}

static void test_torn_copies_yield_to_their_sources(void **state) {
    char path[512];
    uint64_t end = die_in_a_compaction(false, path);

    (void)state;
    zero(path, 4096, 4096); /* within the first value */
    zero(path, SECOND_COPY, 512);
    rig_truncate(path, end - 5000);
    expect_no_damage_at_two_starts();
}

static void test_a_flipped_bit_among_the_last_copies_is_damage(void **state) {
    char path[512];

    (void)state;
    (void)die_in_a_compaction(false, path);
    zero(path, SECOND_COPY + 40, 4096); /* as a value may have */
    rig_flip(path, SECOND_COPY + 9, 1);
    rig_open(&rig);
    assert_int_equal(rig_stats(&rig).corrupt_records, 1);
    assert_true(oc_objects_lost_writes(rig.s));
}

static void test_a_flipped_bit_in_the_last_copy_or_in_the_header_is_damage(void **state) {
    char path[512];

    for (unsigned in_header = 0; in_header < 2; in_header++) {
        uint64_t end = die_in_a_compaction(false, path);

        rig_flip(path, in_header == 1 ? 20 : end - oc_rec_total(8, LEN) + 9, 1);
        rig_open(&rig);
        assert_true(oc_objects_lost_writes(rig.s));
        (void)teardown(state);
        (void)setup(state);
    }
}

static void test_a_short_moved_segment_is_damage_if_it_has_a_successor(void **state) {
    char path[512];
    uint64_t end = die_in_a_compaction(true, path);

    (void)state;
    rig.change = NULL;
    rig_open(&rig);
    for (unsigned i = 0; i < 100 && oc_objects_reclaim(rig.s); i++) {
    }
    assert_true(rig_stats(&rig).moved_segments > 1);
    rig_truncate(path, end - 5000);
    rig.change = reboot;
    rig_reopen(&rig, false);
    assert_int_equal(rig_stats(&rig).corrupt_records, 1);
}

/* ---- no room ---- */

static void test_larger_segments_of_an_earlier_process_are_compacted(void **state) {
    size_t count = 96 * MIB / LEN;

    (void)state;
    rig.cfg.max_disk_bytes = 1024 * MIB;
    rig.cfg.segment_bytes = 16 * MIB;
    rig_open(&rig);
    put_range(0, count);
    for (size_t i = 0; i < count; i++) {
        if (i % 5 >= 3) {
            assert_int_equal(rig_delete(&rig, key_of(i)), 0);
        }
    }
    rig.cfg.max_disk_bytes = 128 * MIB;
    rig.cfg.fragmentation_threshold = 0.5;
    rig_reopen(&rig, true);
    (void)oc_objects_reclaim(rig.s);
    put_range(count, count + 30 * MIB / LEN);
    assert_int_equal(rig_stats(&rig).evicted, 0);
}

static void test_a_start_counts_only_expired_values_as_due(void **state) {
    (void)state;
    rig_open(&rig);
    assert_int_equal(rig_put_ttl(&rig, key_of(0), 0, LEN, oc_objects_time_s(rig.s) + 5), 0);
    assert_int_equal(rig_put_ttl(&rig, key_of(1), 1, LEN, oc_objects_time_s(rig.s) + 500), 0);
    rig_pass_ms(&rig, 60000);
    rig_reopen(&rig, true);
    assert_int_equal(oc_sweep_due_bytes(rig.s), oc_rec_total(8, LEN));
}

static void test_a_disk_full_of_tombstones_that_the_checkpoint_pins_takes_writes(void **state) {
    static char key[1000];
    int rc = 0;

    (void)state;
    rig.cfg.reclaim = false; /* so nothing is kept back */
    rig.cfg.max_disk_bytes = 8 * MIB;
    rig_open(&rig);
    put_range(0, 1);
    rig_reopen(&rig, true);
    atomic_store(&rig.s->log.suspect, true); /* every delete writes a tombstone */
    for (size_t i = 0; rc == 0; i++) {
        (void)snprintf(key, sizeof key, "%0999zu", i);
        rc = rig_delete(&rig, key);
    }
    assert_int_equal(rc, OC_E_EXHAUSTED);
    rig.cfg.reclaim = true;
    rig_reopen(&rig, false);
    put_range(0, KEYS / 2);
    rig_reopen(&rig, false);
    expect_every(1, KEYS / 2);
}

static void test_a_put_waits_for_the_space_of_an_upload(void **state) {
    static const uint8_t chunk[OC_CHUNK_BYTES];
    struct oc_upload *uploads[2];
    int rc = 0;

    (void)state;
    rig.cfg.max_disk_bytes = 8 * MIB;
    rig_open(&rig);
    assert_int_equal(oc_upload_begin(rig.s, &uploads[0], NULL), 0);
    assert_int_equal(oc_upload_begin(rig.s, &uploads[1], NULL), 0);
    for (unsigned i = 0; rc == 0; i++) {
        rc = oc_upload_write(uploads[i < 12 ? 0 : 1], chunk, sizeof chunk, NULL);
    }
    assert_int_equal(rig_put_waiting(&rig, "small", 1, LEN), OC_AGAIN);
    assert_int_equal(oc_upload_write(uploads[1], chunk, sizeof chunk, NULL), OC_AGAIN);
    /* Now each would wait for the other. */
    assert_int_equal(oc_upload_write(uploads[0], chunk, sizeof chunk, NULL), OC_E_EXHAUSTED);
    oc_upload_free(uploads[0]);
    assert_int_equal(rig_put(&rig, "small", 1, LEN), 0);
    oc_upload_free(uploads[1]);
}

/* ---- segment ids ---- */

/* An empty file, like one that was prepared for the log, decides the next id. */
static void skip_to_id(uint64_t id) {
    char path[512];

    rig_close(&rig, true);
    segment_path(id, path);
    rig_write_file(path, "", 0);
    rig_open(&rig);
}

static void test_values_outlive_several_wraps_of_the_ids(void **state) {
    (void)state;
    rig_open(&rig);
    put_range(0, KEYS);
    for (size_t round = 1; round <= 6; round++) {
        skip_to_id(round * (OC_ID_SPAN / 4 * 3) - 3);
        put_range(round * KEYS, (round + 1) * KEYS);
        for (unsigned i = 0; i < 1000 && oc_objects_reclaim(rig.s); i++) {
        }
        assert_in_range(oc_segments_span(&rig.s->log), 1, 100);
        rig_reopen(&rig, false);
        expect_every(1, (round + 1) * KEYS);
    }
}

static void test_the_first_segments_make_way_for_their_short_ids(void **state) {
    (void)state;
    rig_open(&rig);
    put_range(0, KEYS);
    skip_to_id(OC_ID_SPAN - 5);
    for (size_t round = 1; round <= 3; round++) {
        put_range(round * KEYS, (round + 1) * KEYS);
        rig_reopen(&rig, round == 2);
        expect_every(1, (round + 1) * KEYS);
    }
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup_teardown(test_an_unwritten_footer_is_no_damage, setup, teardown),
        cmocka_unit_test_setup_teardown(test_torn_copies_yield_to_their_sources, setup, teardown),
        cmocka_unit_test_setup_teardown(test_a_flipped_bit_among_the_last_copies_is_damage, setup,
                                        teardown),
        cmocka_unit_test_setup_teardown(
            test_a_flipped_bit_in_the_last_copy_or_in_the_header_is_damage, setup, teardown),
        cmocka_unit_test_setup_teardown(test_a_short_moved_segment_is_damage_if_it_has_a_successor,
                                        setup, teardown),
        cmocka_unit_test_setup_teardown(test_larger_segments_of_an_earlier_process_are_compacted,
                                        setup, teardown),
        cmocka_unit_test_setup_teardown(test_a_start_counts_only_expired_values_as_due, setup,
                                        teardown),
        cmocka_unit_test_setup_teardown(
            test_a_disk_full_of_tombstones_that_the_checkpoint_pins_takes_writes, setup, teardown),
        cmocka_unit_test_setup_teardown(test_a_put_waits_for_the_space_of_an_upload, setup,
                                        teardown),
        cmocka_unit_test_setup_teardown(test_values_outlive_several_wraps_of_the_ids, setup,
                                        teardown),
        cmocka_unit_test_setup_teardown(test_the_first_segments_make_way_for_their_short_ids, setup,
                                        teardown),
    };

    return cmocka_run_group_tests(tests, NULL, NULL);
}
