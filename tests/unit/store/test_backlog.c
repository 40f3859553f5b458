/* Work that piles up on a large disk: files to unlink, data to sync, tombstones to prune. */
#include <stdio.h>
#include <string.h>

#include "rig.h"
#include "store/objects/store.h"

#define MIB   (UINT64_C(1) << 20)
#define LARGE (OC_INLINE_MAX + 8u)
#define MANY  70000u /* 18 GB of such values */

static struct rig rig;
static struct {
    unsigned unlinks, unlink_ms;
    int unlink_result;
    uint64_t free_bytes;
    uint8_t boot;
} host;

/* A value file that does not exist counts as removed, so that a backlog needs no real files. */
static int count_unlink(void *ctx, const char *path, struct oc_error *err) {
    int rc = rig.disk->unlink(ctx, path, err);

    if (strncmp(path, "val/", 4) != 0) {
        return rc;
    }
    host.unlinks++;
    rig_pass_ms(&rig, host.unlink_ms);
    return host.unlink_result;
}

static int report_space(void *ctx, struct oc_disk_space *ret, struct oc_error *err) {
    (void)ctx;
    (void)err;
    *ret = (struct oc_disk_space){.total_bytes = UINT64_C(4) << 40, .free_bytes = host.free_bytes};
    return 0;
}

static void report_boot(void *ctx, uint8_t ret[16]) {
    (void)ctx;
    memset(ret, host.boot, 16);
}

static void use_host(struct oc_disk *disk) {
    disk->unlink = count_unlink;
    disk->space = report_space;
    disk->boot_id = report_boot;
}

static int set_up(void **state) {
    (void)state;
    memset(&host, 0, sizeof host);
    host.free_bytes = UINT64_C(4) << 40;
    host.boot = 1;
    rig_init(&rig);
    rig.cfg.max_disk_bytes = 0;
    rig.cfg.reclaim = true;
    rig.change = use_host;
    return 0;
}

static int tear_down(void **state) {
    (void)state;
    rig_done(&rig);
    return 0;
}

static const char *key_of(unsigned i) {
    static char key[16];

    (void)snprintf(key, sizeof key, "key%u", i); /* fits */
    return key;
}

/* Leaves the store as the deletion of so many large values does. */
static void queue_files(unsigned count) {
    struct oc_seglog *log = &rig.s->log;

    for (unsigned id = 1; id <= count; id++) {
        oc_n_add(&log->n.value_files, 1);
        oc_space_force(&log->space, oc_space_round(oc_valfile_bytes(LARGE)));
        oc_valfile_doom(log, id, LARGE);
    }
}

static void tick_after(uint64_t ms) {
    rig_pass_ms(&rig, ms);
    oc_objects_tick(rig.s);
}

static void run_background(void) {
    for (unsigned i = 0; i < 6; i++) {
        tick_after(10000);
        while (oc_objects_reclaim(rig.s)) {
        }
    }
}

/* ---- unlinking ---- */

static void test_a_write_unlinks_nothing(void **state) {
    (void)state;
    rig_open(&rig);
    queue_files(MANY);
    assert_int_equal(rig_put(&rig, "small", 1, 10), 0);
    assert_int_equal(rig_delete(&rig, "small"), 0);
    assert_int_equal(host.unlinks, 0);
}

static void test_every_file_of_a_backlog_goes(void **state) {
    (void)state;
    rig_open(&rig);
    assert_int_equal(rig_put(&rig, "deleted", 1, LARGE), 0);
    assert_int_equal(rig_put_ttl(&rig, "expired", 2, LARGE, oc_objects_time_s(rig.s) + 1), 0);
    queue_files(MANY);
    assert_int_equal(rig_delete(&rig, "deleted"), 0);
    assert_int_equal(rig_stats(&rig).unlink_queue, MANY + 1);
    assert_int_equal(rig_stats(&rig).unlink_queue_bytes,
                     (MANY + 1) * (uint64_t)(OC_INLINE_MAX + 4096));
    run_background();
    assert_int_equal(rig_stats(&rig).value_files, 0);
    assert_int_equal(rig_stats(&rig).unlink_queue_bytes, 0);
    assert_in_range(rig_stats(&rig).physical_bytes, 0, 3 * MIB);
    assert_int_equal(rig_count_values(&rig), 0);
}

static void test_a_backlog_delays_no_interval_sync(void **state) {
    (void)state;
    rig.cfg.sync = OC_SYNC_INTERVAL;
    host.unlink_ms = 5; /* so that a slice has four files */
    rig_open(&rig);
    queue_files(MANY);
    tick_after(0);
    for (unsigned slices = 1; slices < 4; slices++) {
        assert_int_equal(rig_put(&rig, "small", slices, 10), 0);
        tick_after(1000);
        assert_int_equal(oc_seglog_unsynced_bytes(&rig.s->log), 0);
        assert_int_equal(host.unlinks, 4 * slices);
        assert_int_equal(rig_stats(&rig).unlink_queue, MANY - 4 * slices);
        assert_true(oc_objects_reclaim(rig.s));
    }
}

static void test_a_stop_leaves_the_backlog_to_the_next_start(void **state) {
    (void)state;
    rig_open(&rig);
    for (unsigned i = 0; i < 10; i++) {
        assert_int_equal(rig_put(&rig, key_of(i), i, LARGE), 0);
    }
    rig_reopen(&rig, true); /* its own files would be emptied for reuse instead */
    for (unsigned i = 0; i < 10; i++) {
        assert_int_equal(rig_delete(&rig, key_of(i)), 0);
    }
    host.unlink_ms = 100;
    rig_reopen(&rig, true);
    assert_int_equal(rig_count_values(&rig), 7); /* a stop unlinks for 250 ms */
    run_background();
    assert_int_equal(rig_count_values(&rig), 0);
    assert_int_equal(rig_stats(&rig).keys, 0);
}

static void test_a_backlog_on_a_full_disk_evicts_nothing(void **state) {
    (void)state;
    rig.cfg.max_disk_bytes = 1024 * MIB;
    host.unlink_ms = 5;
    rig_open(&rig);
    assert_int_equal(rig_put(&rig, "old", 1, LARGE), 0);
    queue_files(4030); /* all the rest */
    assert_int_equal(rig_put(&rig, "new", 2, LARGE), OC_AGAIN);
    assert_int_equal(rig_put_waiting(&rig, "new", 2, LARGE), 0);
    assert_in_range(host.unlinks, 1, 100);
    run_background();
    assert_int_equal(rig_stats(&rig).value_files, 2);
    rig_expect(&rig, "old", 1, LARGE);
}

static void test_a_full_index_does_not_wait_for_a_backlog(void **state) {
    (void)state;
    rig.cfg.index_bytes = 64 << 10;
    host.unlink_ms = 20;
    rig_open(&rig);
    queue_files(MANY);
    for (unsigned i = 0; i < 1000; i++) {
        assert_int_equal(rig_put_waiting(&rig, key_of(i), i, 10), 0);
    }
    assert_true(rig_stats(&rig).evicted > 0);
    assert_in_range(host.unlinks, 1, 1000);
}

static void test_files_that_cannot_be_removed_are_reported(void **state) {
    (void)state;
    host.unlink_result = OC_E_UNAVAILABLE;
    rig_open(&rig);
    queue_files(3);
    run_background();
    assert_int_equal(rig_stats(&rig).leaked_files, 3);
}

static int64_t fail_reads(struct oc_file *file, void *dst, size_t len, uint64_t offset, bool nowait,
                          struct oc_error *err) {
    if (offset > 0) {
        return OC_E_UNAVAILABLE;
    }
    return rig.disk->pread(file, dst, len, offset, nowait, err);
}

static void use_failing_host(struct oc_disk *disk) {
    use_host(disk);
    disk->pread = fail_reads;
}

static void test_files_that_a_start_with_read_errors_keeps_are_reported(void **state) {
    (void)state;
    rig_open(&rig);
    assert_int_equal(rig_put(&rig, "large", 1, LARGE), 0);
    rig.change = use_failing_host;
    rig_reopen(&rig, false);
    assert_int_equal(rig_count_values(&rig), 1);
    assert_int_equal(rig_stats(&rig).leaked_files, 1);
}

/* ---- syncing ---- */

static uint64_t bytes_read_after_host_crash(void) {
    struct oc_load_progress progress;

    host.boot++;
    rig_reopen(&rig, false);
    oc_objects_load_progress(rig.s, &progress);
    return progress.bytes_done;
}

static void test_a_start_verifies_only_recent_writes(void **state) {
    (void)state;
    rig_open(&rig);
    assert_int_equal(rig_put(&rig, "old", 1, 4 * MIB), 0);
    for (unsigned second = 0; second < 200; second++) {
        assert_int_equal(rig_stats(&rig).syncs, second <= 45 ? 0 : 1);
        tick_after(1000);
    }
    assert_int_equal(rig_put(&rig, "new", 2, MIB), 0);
    assert_in_range(bytes_read_after_host_crash(), MIB, 2 * MIB);
    rig_expect(&rig, "old", 1, 4 * MIB);
    rig_expect(&rig, "new", 2, MIB);
}

/* A finished upload that counts as so many bytes. */
static void finish_file(uint64_t bytes) {
    struct oc_valfile file = {.log = &rig.s->log, .id = 1, .charged = bytes};

    assert_int_equal(oc_valfile_finish(&file, false, NULL), 0);
}

static void test_unsynced_bytes_and_files_have_limits(void **state) {
    (void)state;
    rig_open(&rig);
    finish_file(1023 * MIB);
    tick_after(100);
    assert_int_equal(rig_stats(&rig).syncs, 0);
    finish_file(MIB);
    tick_after(100);
    assert_int_equal(rig_stats(&rig).syncs, 1);
    /* Writers that outrun the tick sync by themselves. */
    finish_file(4095 * MIB);
    assert_int_equal(rig_stats(&rig).syncs, 1);
    finish_file(MIB);
    assert_int_equal(rig_stats(&rig).syncs, 2);
    for (unsigned i = 0; i <= OC_UNSYNCED_VALUES_MAX; i++) {
        finish_file(LARGE);
    }
    assert_int_equal(rig_stats(&rig).syncs, 3);
}

static void test_puts_that_outrun_the_tick_wait_for_its_sync(void **state) {
    (void)state;
    rig_open(&rig);
    rig.s->log.unsynced_bytes = 4096 * MIB - 1;
    assert_int_equal(rig_put(&rig, "last", 1, 10), 0);
    assert_int_equal(rig_put(&rig, "waits", 2, 10), OC_AGAIN);
    assert_int_equal(rig_delete(&rig, "last"), 0);
    tick_after(100);
    assert_int_equal(rig_put(&rig, "waits", 2, 10), 0);
    rig_expect(&rig, "waits", 2, 10);
}

static struct oc_now skip_two_minutes(void *ctx) {
    rig_pass_ms(ctx, 120000);
    return (struct oc_now){.mono_ns = rig.mono_ns, .wall_ns = rig.wall_ns};
}

static void test_an_upload_behind_a_slow_sync_raises_no_suspicion(void **state) {
    (void)state;
    rig_open(&rig);
    rig.s->log.syncing = true; /* as by another thread */
    rig.clock.now = skip_two_minutes;
    finish_file(4096 * MIB);
    assert_int_equal(oc_seglog_unsynced_bytes(&rig.s->log), 4096 * MIB);
    assert_false(oc_seglog_suspects(&rig.s->log));
}

/* ---- others ---- */

static void test_a_restart_on_a_full_volume_keeps_the_segment_size(void **state) {
    const uint64_t reserve = 2048 * MIB;
    char path[512];

    (void)state;
    rig.cfg.segment_bytes = 0;
    host.free_bytes = reserve + 4096 * MIB;
    rig_open(&rig);
    assert_int_equal(rig.s->log.segment_bytes, 16 * MIB);
    rig_close(&rig, true);
    char name[OC_PATH_BYTES];

    oc_file_path(name, OC_KIND_VALUE, 1);
    rig_path(&rig, name, path);
    rig_write_file(path, "", 0);
    rig_truncate(path, 4000 * MIB); /* sparse */
    host.free_bytes -= 4000 * MIB;
    rig_open(&rig);
    assert_int_equal(rig.s->log.segment_bytes, 16 * MIB);
}

static void test_more_tombstones_than_a_shard_lists_are_pruned(void **state) {
    struct oc_write slow = {.key = OC_SPAN_LIT("key9999")};
    struct oc_batch batch;

    (void)state;
    rig.cfg.shards = 1;
    rig_open(&rig);
    for (unsigned i = 0; i < 10000; i++) {
        assert_int_equal(rig_put(&rig, key_of(i), i, 1), 0);
    }
    oc_batch_init(&batch);
    oc_batch_add(&batch, &slow);
    oc_objects_append(rig.s, &batch);
    for (unsigned i = 0; i < 10000; i++) {
        assert_int_equal(rig_delete(&rig, key_of(i)), 0);
    }
    tick_after(100);
    assert_int_equal(rig_stats(&rig).tombstones, 10000);
    assert_int_equal(oc_objects_publish(rig.s, &batch), 0);
    tick_after(100);
    assert_int_equal(rig_stats(&rig).tombstones, 0);
    assert_int_equal(rig_stats(&rig).keys, 0);
}

/* They exceed a tick's sweep and a batch of drops, and both seconds have the same slot. */
static void test_a_mass_expiry_removes_all_that_is_due_and_nothing_else(void **state) {
    (void)state;
    rig_open(&rig);
    uint32_t due_s = oc_objects_time_s(rig.s) + 10;

    for (unsigned i = 0; i < MANY + 300; i++) {
        uint32_t expires_s = i < MANY ? due_s : due_s + OC_EXPIRY_SLOTS;

        assert_int_equal(rig_put_ttl(&rig, key_of(i), i, 1, expires_s), 0);
    }
    run_background();
    assert_int_equal(rig_stats(&rig).keys, 300);
    rig_pass_ms(&rig, OC_EXPIRY_SLOTS * UINT64_C(1000));
    run_background();
    assert_int_equal(rig_stats(&rig).keys, 0);
}

static void test_a_compaction_moves_more_values_than_wait_for_one_sync(void **state) {
    const unsigned count = OC_RECLAIM_MOVES_MAX + 1000;

    (void)state;
    rig.cfg.segment_bytes = 8 * MIB;
    rig.cfg.fragmentation_threshold = 0.5;
    rig.cfg.sync = OC_SYNC_INTERVAL;
    rig_open(&rig);
    for (unsigned i = 0; i < count; i++) {
        assert_int_equal(rig_put(&rig, key_of(i), i, 1), 0);
    }
    for (unsigned i = 0; i < 40; i++) {
        assert_int_equal(rig_put(&rig, "overwritten", i, OC_INLINE_MAX), 0);
    }
    for (unsigned i = 0; i < 3; i++) { /* a later record marks the segment as synced */
        assert_int_equal(rig_put(&rig, "later", i, 1), 0);
        run_background();
    }
    assert_true(rig_stats(&rig).compactions > 0);
    rig_reopen(&rig, false);
    for (unsigned i = 0; i < count; i++) {
        rig_expect(&rig, key_of(i), i, 1);
    }
}

#define TEST(fn) cmocka_unit_test_setup_teardown(fn, set_up, tear_down)

int main(void) {
    const struct CMUnitTest tests[] = {
        TEST(test_a_write_unlinks_nothing),
        TEST(test_every_file_of_a_backlog_goes),
        TEST(test_a_backlog_delays_no_interval_sync),
        TEST(test_a_stop_leaves_the_backlog_to_the_next_start),
        TEST(test_a_backlog_on_a_full_disk_evicts_nothing),
        TEST(test_a_full_index_does_not_wait_for_a_backlog),
        TEST(test_files_that_cannot_be_removed_are_reported),
        TEST(test_files_that_a_start_with_read_errors_keeps_are_reported),
        TEST(test_a_start_verifies_only_recent_writes),
        TEST(test_unsynced_bytes_and_files_have_limits),
        TEST(test_puts_that_outrun_the_tick_wait_for_its_sync),
        TEST(test_an_upload_behind_a_slow_sync_raises_no_suspicion),
        TEST(test_a_restart_on_a_full_volume_keeps_the_segment_size),
        TEST(test_more_tombstones_than_a_shard_lists_are_pruned),
        TEST(test_a_mass_expiry_removes_all_that_is_due_and_nothing_else),
        TEST(test_a_compaction_moves_more_values_than_wait_for_one_sync),
    };

    return cmocka_run_group_tests(tests, NULL, NULL);
}
