/* After lost writes a start drops the values that those may have replaced, and no others. A power
 * loss is a start under another boot id, with the log cut back to a size that the test has noted.
 */
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "core/seglog/hlc.h"
#include "rig.h"
#include "store/objects/store.h"

#define LARGE 600000u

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

/* Until the marks are given up. Returns the synced size of the last segment. */
static uint64_t sync_and_rest(struct rig *r) {
    assert_int_equal(oc_seglog_sync(&r->s->log, NULL), 0);
    for (int intervals = 0; intervals < 2; intervals++) {
        oc_objects_tick(r->s);
        rig_pass_ms(r, 10000);
    }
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

static void test_only_a_lost_overwrite_or_delete_drops_its_value(void **state) {
    static const struct {
        const char *key;
        bool deletes, reboot, keep, all;
        unsigned dropped;
    } cases[] = {
        {"new", false, true, false, false, 0},   {"a", false, true, false, false, 1},
        {"a", true, true, false, false, 1},      {"a", false, false, false, false, 1},
        {"absent", true, true, false, false, 0}, {"a", false, true, true, false, 0},
        {"a", false, true, false, true, 2},
    };
    struct rig r;

    (void)state;
    for (size_t i = 0; i < OC_ARRAY_LEN(cases); i++) {
        init(&r);
        r.cfg.keep_outdated = cases[i].keep;
        r.cfg.marks_all = cases[i].all;
        rig_open(&r);
        assert_int_equal(rig_put(&r, "a", 1, 10), 0);
        assert_int_equal(rig_put(&r, "a", 2, 10), 0);
        assert_int_equal(rig_put(&r, "large", 3, LARGE), 0);
        uint64_t synced = sync_and_rest(&r), updates = rig_stats(&r).mark_updates;

        assert_int_equal(
            cases[i].deletes ? rig_delete(&r, cases[i].key) : rig_put(&r, cases[i].key, 4, 10), 0);
        assert_int_equal(rig_stats(&r).mark_updates, updates + (cases[i].dropped > 0));
        lose_writes(&r, synced, cases[i].reboot);
        assert_int_equal(rig_stats(&r).outdated, cases[i].dropped);
        assert_true(oc_objects_lost_writes(r.s));
        assert_int_equal(rig_put(&r, "later", 5, 10), 0);
        for (int start = 0; start < 3; start++) {
            assert_int_equal(rig_has(&r, "a", 2, 10), cases[i].dropped == 0);
            assert_int_equal(rig_has(&r, "large", 3, LARGE), cases[i].dropped < 2);
            rig_expect(&r, "later", 5, 10);
            rig_reopen(&r, start == 1);
        }
        rig_done(&r);
    }
}

/* Keys `prefix`0 and so on. */
static void put_many(struct rig *r, const char *prefix, unsigned count, uint32_t at_s) {
    char key[32];

    for (unsigned i = 0; i < count; i++) {
        (void)snprintf(key, sizeof key, "%s%u", prefix, i);
        assert_int_equal(rig_put_ttl(r, key, r->wall_ns, 10, at_s), 0);
    }
}

/* The disk loses nothing. */
static struct oc_objects_stats reboot(struct rig *r) {
    lose_writes(r, oc_seglog_end_pos(&r->s->log).offset, true);
    return rig_stats(r);
}

static void open_with_old_values(struct rig *r) {
    init(r);
    rig_open(r);
    put_many(r, "old", 1000, 0);
    (void)sync_and_rest(r);
}

static void test_a_few_keys_have_their_own_marks_and_more_mark_all(void **state) {
    struct rig r;

    (void)state;
    for (unsigned more = 0; more < 2; more++) {
        open_with_old_values(&r);
        for (int round = 0; round < 3; round++) {
            put_many(&r, "old", OC_MARKS_KEYS + more * 500, 0);
        }
        assert_int_equal(rig_stats(&r).mark_updates, OC_MARKS_KEYS + more);
        assert_int_equal(reboot(&r).keys, more ? 0 : 1000 - OC_MARKS_KEYS);
        rig_done(&r);
    }
}

static void test_hot_keys_do_not_keep_the_mark_of_a_burst(void **state) {
    struct rig r;

    (void)state;
    open_with_old_values(&r);
    put_many(&r, "old", 1000, 0);
    uint64_t updates = rig_stats(&r).mark_updates;

    for (int i = 0; i < 2 * 70; i++) { /* a sync after 45 s, and two intervals */
        put_many(&r, "old", 20, 0);
        rig_pass_ms(&r, 500);
        oc_objects_tick(r.s);
    }
    assert_int_equal(rig_stats(&r).mark_updates, updates + 1);
    assert_int_equal(reboot(&r).keys, 980);
    rig_done(&r);
}

static void test_overwrites_of_unsynced_values_cost_no_older_one(void **state) {
    struct rig r;

    (void)state;
    open_with_old_values(&r);
    put_many(&r, "new", 600, 0);
    uint64_t first_writes = oc_seglog_end_pos(&r.s->log).offset;

    put_many(&r, "new", 600, 0);
    put_many(&r, "old", 1, 0);
    lose_writes(&r, first_writes, true);
    for (int start = 0; start < 2; start++) {
        assert_int_equal(rig_stats(&r).keys, 999);
        rig_expect_missing(&r, "new599");
        rig_expect_missing(&r, "old0");
        rig_reopen(&r, false);
    }
    rig_done(&r);
}

static void test_refills_revive_no_expired_value_under_a_clock_that_is_behind(void **state) {
    struct rig r;

    (void)state;
    open_with_old_values(&r);
    put_many(&r, "lasting", 10, oc_objects_time_s(r.s) + 600);
    for (uint32_t i = 0; i < 2; i++) { /* the second ones expire after the mark was written */
        put_many(&r, i == 0 ? "a" : "b", 100, oc_objects_time_s(r.s) + 22 + 5 * i);
    }
    uint64_t synced = sync_and_rest(&r);

    for (uint32_t i = 0; i < 2; i++) {
        rig_pass_ms(&r, 4000);
        put_many(&r, i == 0 ? "a" : "b", 100, 0);
    }
    assert_int_equal(rig_stats(&r).mark_updates, 1);
    r.wall_ns -= 4 * OC_NS_PER_S; /* to the time in CLOCK, so the start cannot tell */
    lose_writes(&r, synced, true);
    rig_expect_missing(&r, "a0");
    rig_expect_missing(&r, "b0");
    assert_int_equal(rig_stats(&r).keys - 1010, 100); /* the first ones, which are expired */
    rig_done(&r);
}

/* From its second value on, a key leaves a tombstone when it expires. */
static void test_refills_of_swept_keys_put_no_value_in_doubt(void **state) {
    struct rig r;

    (void)state;
    open_with_old_values(&r);
    for (int round = 0; round < 2; round++) {
        put_many(&r, "page", 100, oc_objects_time_s(r.s) + 2);
    }
    (void)sync_and_rest(&r);
    for (int round = 0; round < 3; round++) {
        for (int ticks = 0; ticks < 4; ticks++) {
            rig_pass_ms(&r, 1000);
            oc_objects_tick(r.s);
        }
        assert_int_equal(rig_stats(&r).keys, 1000);
        uint64_t updates = rig_stats(&r).mark_updates;

        put_many(&r, "page", 100, oc_objects_time_s(r.s) + 2);
        assert_int_equal(rig_stats(&r).mark_updates, updates);
    }
    assert_int_equal(reboot(&r).keys, 1100);
    rig_done(&r);
}

static struct rig *synced_rig;

static unsigned sync_ms;

static int slow_sync(struct oc_file *f, struct oc_error *err) {
    rig_pass_ms(synced_rig, sync_ms);
    return synced_rig->disk->sync(f, err);
}

static void test_a_disk_that_stays_slow_delays_only_the_first_overwrites(void **state) {
    struct rig r;

    (void)state;
    open_with_old_values(&r);
    synced_rig = &r;
    r.sync = slow_sync;
    sync_ms = 3000;
    rig_reopen(&r, true);
    put_many(&r, "old", 20, 0);
    assert_int_equal(rig_stats(&r).mark_updates, 2); /* one key, and then all */
    for (int second = 0; second < 120; second++) {
        rig_pass_ms(&r, 1000);
        put_many(&r, "old", 1, 0);
        oc_objects_tick(r.s);
        uint64_t wall_ns = r.wall_ns;

        put_many(&r, "old", 20, 0);
        assert_int_equal(r.wall_ns, wall_ns); /* no sync */
    }
    assert_int_equal(reboot(&r).keys, 980);
    rig_done(&r);
}

static unsigned busy_syncs, busy_writers;
static uint64_t tickets[8];

/* Another writer overwrites a key during each of the first syncs. */
static int busy_sync(struct oc_file *f, struct oc_error *err) {
    struct oc_seglog *log = &synced_rig->s->log;

    if (busy_syncs < busy_writers) {
        struct oc_replacement other = {
            .version = oc_n_get(&log->last_written), .from = OC_MARKS_ALL, .key = busy_syncs};

        assert_false(oc_replaced_note(log, other));
        tickets[busy_syncs] = oc_replaced_ticket(log);
    }
    busy_syncs++;
    return slow_sync(f, err);
}

static void open_busy(struct rig *r, unsigned writers) {
    open_with_old_values(r);
    synced_rig = r;
    r->sync = busy_sync;
    sync_ms = busy_writers = 0;
    rig_reopen(r, true);
    busy_syncs = 0;
    busy_writers = writers;
}

static void test_one_slow_sync_widens_the_marks_for_ten_seconds(void **state) {
    struct rig r;

    (void)state;
    open_busy(&r, 1);
    sync_ms = 4000;
    put_many(&r, "old", 1, 0);
    sync_ms = 0;
    assert_int_equal(oc_objects_confirm(r.s, tickets[0]), 0);
    put_many(&r, "old", 20, 0);
    rig_pass_ms(&r, 11000);
    oc_objects_tick(r.s);
    assert_int_equal(reboot(&r).keys, 980);
    rig_done(&r);
}

/* The running sync is for another write's mark, or saves the time. */
static void test_a_write_waits_for_the_running_sync_and_one_more(void **state) {
    struct rig r;

    (void)state;
    for (int saves_time = 0; saves_time < 2; saves_time++) {
        open_busy(&r, 3);
        if (saves_time) {
            assert_int_equal(oc_vclock_persist(&r.s->log), 0);
        } else {
            put_many(&r, "old", 1, 0);
        }
        assert_int_equal(busy_syncs, 1);
        assert_int_equal(oc_objects_confirm(r.s, tickets[0]), 0);
        assert_int_equal(busy_syncs, 2);
        /* Any write of CLOCK serves a ticket, and its holder then does not need clock_mu. */
        assert_int_equal(oc_vclock_persist(&r.s->log), 0);
        pthread_mutex_lock(&r.s->log.clock_mu);
        assert_int_equal(oc_objects_confirm(r.s, tickets[1]), 0);
        oc_vclock_unlock(&r.s->log);
        assert_int_equal(busy_syncs, 3);
        assert_int_equal(oc_objects_confirm(r.s, tickets[2]), 0);
        assert_int_equal(busy_syncs, 4);
        rig_done(&r);
    }
}

static void lose_clock_page(struct rig *r, unsigned page) {
    static const uint8_t zeros[OC_CLOCK_STRIDE];
    char path[512];

    rig_path(r, "CLOCK", path);
    FILE *f = fopen(path, "r+");

    assert_non_null(f);
    assert_int_equal(pwrite(fileno(f), zeros, sizeof zeros, page * OC_CLOCK_STRIDE), sizeof zeros);
    assert_int_equal(fclose(f), 0);
}

/* After one or two marks, with or without a tick, and with or without a reboot. */
static void test_a_mark_outlasts_the_loss_of_any_page_of_the_clock_file(void **state) {
    struct rig r;

    (void)state;
    for (unsigned i = 0; i < 4 * 8; i++) {
        unsigned page = i / 8, keys = 1 + i % 2;

        open_with_old_values(&r);
        uint64_t synced = oc_seglog_end_pos(&r.s->log).offset;

        put_many(&r, "old", keys, 0);
        if ((i & 2) != 0) {
            rig_pass_ms(&r, 100);
            oc_objects_tick(r.s);
        }
        lose_clock_page(&r, page);
        lose_writes(&r, synced, (i & 4) != 0);
        assert_int_equal(rig_stats(&r).keys, 1000 - keys);
        rig_done(&r);
    }
}

static int write_no_copy(struct oc_file *f, const struct iovec *iov, int count, uint64_t offset,
                         struct oc_error *err) {
    if (f == synced_rig->s->log.clock_file && offset >= UINT64_C(2) * OC_CLOCK_STRIDE) {
        return OC_E_EXHAUSTED;
    }
    return synced_rig->disk->pwritev(f, iov, count, offset, err);
}

static void test_without_space_for_a_copy_both_slots_get_the_mark(void **state) {
    struct rig r;

    (void)state;
    for (unsigned page = 0; page < 2; page++) {
        open_busy(&r, 0);
        uint64_t synced = oc_seglog_end_pos(&r.s->log).offset;

        r.changed.pwritev = write_no_copy;
        put_many(&r, "old", 1, 0);
        assert_int_equal(busy_syncs, 2);
        r.changed.pwritev = r.disk->pwritev;
        lose_clock_page(&r, page);
        lose_writes(&r, synced, true);
        assert_int_equal(rig_stats(&r).keys, 999);
        rig_done(&r);
    }
}

/* The copies of the earlier marks are still in the file. */
static void test_marks_count_after_the_loss_of_both_slots(void **state) {
    struct rig r;

    (void)state;
    open_with_old_values(&r);
    put_many(&r, "old", 10, 0);
    rig_close(&r, true);
    lose_clock_page(&r, 0);
    lose_clock_page(&r, 1);
    rig_open(&r);
    assert_int_equal(rig_put(&r, "a", 1, 10), 0);
    uint64_t synced = sync_and_rest(&r);

    assert_int_equal(rig_put(&r, "a", 2, 10), 0);
    lose_clock_page(&r, r.s->log.clock_sequence % 2);
    lose_writes(&r, synced, true);
    rig_expect_missing(&r, "a");
    rig_done(&r);
}

static unsigned syncs_left;

static int count_sync(struct oc_file *f, struct oc_error *err) {
    if (syncs_left == 0) {
        return OC_E_UNAVAILABLE;
    }
    syncs_left--;
    return synced_rig->disk->sync(f, err);
}

static void test_an_event_loop_commits_without_a_sync(void **state) {
    struct oc_write w[] = {{.key = OC_SPAN_LIT("old0"), .is_delete = true},
                           {.key = OC_SPAN_LIT("new"), .expiry_detail = OC_EXPIRY_DEFAULT},
                           {.key = OC_SPAN_LIT("old0"), .is_delete = true},
                           {.key = OC_SPAN_LIT("old0")},
                           {.key = OC_SPAN_LIT("detailed"), .expiry_detail = 1}};
    struct oc_batch b;
    struct rig r;

    (void)state;
    open_with_old_values(&r);
    synced_rig = &r;
    r.sync = count_sync;
    syncs_left = 100;
    rig_reopen(&r, true);
    syncs_left = 100;
    w[1].expires_at_s = w[4].expires_at_s = oc_objects_time_s(r.s) + 100;
    for (size_t i = 0; i < OC_ARRAY_LEN(w); i++) {
        oc_batch_init(&b);
        oc_batch_add(&b, &w[i]);
        assert_int_equal(oc_objects_try_commit(r.s, &b), i != 4); /* that one needs format 3 */
        assert_int_equal(w[i].result, 0);
        assert_int_equal(w[i].unconfirmed, i != 1 && i != 4);
    }
    assert_int_equal(syncs_left, 100);
    syncs_left = 0;
    assert_int_equal(oc_objects_confirm(r.s, w[0].ticket), OC_E_UNAVAILABLE);
    syncs_left = 1;
    assert_int_equal(oc_objects_confirm(r.s, w[0].ticket), 0);
    assert_int_equal(oc_objects_confirm(r.s, w[3].ticket), 0);
    syncs_left = 100;
    rig_done(&r);
}

/* Each start fails at a later sync, and keeps the boot id of the first. */
static void test_a_start_that_fails_leaves_the_marks_to_the_next(void **state) {
    char path[512];
    struct rig r;

    (void)state;
    for (unsigned syncs = 0; syncs < 8; syncs++) {
        open_with_old_values(&r);
        uint64_t synced = oc_seglog_end_pos(&r.s->log).offset;

        put_many(&r, "old", 1, 0);
        last_segment(&r, path);
        rig_close(&r, false);
        rig_truncate(path, synced);
        boot++;
        synced_rig = &r;
        r.sync = count_sync;
        syncs_left = syncs;
        if (rig_try_open(&r, NULL) == 0) {
            rig_close(&r, false);
        }
        syncs_left = 100;
        rig_open(&r);
        rig_expect_missing(&r, "old0");
        rig_done(&r);
    }
}

static void test_after_the_sync_for_a_stop_a_power_loss_costs_nothing(void **state) {
    struct rig r;

    (void)state;
    open_with_old_values(&r);
    put_many(&r, "old", 100, 0);
    oc_objects_begin_stop(r.s);
    assert_true(oc_objects_owes_stop_sync(r.s));
    oc_objects_tick(r.s);
    assert_false(oc_objects_owes_stop_sync(r.s));
    put_many(&r, "old", 2, 0);
    put_many(&r, "new", 1, 0);
    assert_true(oc_seglog_is_durable(&r.s->log, oc_seglog_end_pos(&r.s->log)));
    assert_int_equal(reboot(&r).keys, 1001);
    assert_false(oc_objects_lost_writes(r.s));
    rig_done(&r);
}

static void test_clearing_is_durable_and_spares_later_writes(void **state) {
    struct oc_clearing *c = NULL;
    uint64_t removed = 0;
    struct rig r;

    (void)state;
    open_with_old_values(&r);
    assert_int_equal(rig_put(&r, "large", 1, LARGE), 0);
    assert_int_equal(oc_clearing_begin(r.s, oc_objects_landed_version(r.s), &c), 0);
    assert_int_equal(rig_put(&r, "later", 2, 10), 0);
    while (oc_clearing_next(c, &removed)) {
    }
    oc_clearing_free(c);
    assert_int_equal(removed, 1001);
    assert_int_equal(rig_stats(&r).unlink_queue, 1);
    assert_true(oc_objects_verify(r.s));
    rig_expect_missing(&r, "old1");
    assert_int_equal(reboot(&r).keys, 1);
    rig_expect(&r, "later", 2, 10);
    rig_done(&r);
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
    const uint64_t torn_at = 170, slot_bytes = 504; /* behind the time, and in the run slot */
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
    assert_int_equal(rig_stats(&r).mark_updates, 1);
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
        assert_int_equal(rig_stats(&r).mark_updates, 0);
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
        cmocka_unit_test(test_only_a_lost_overwrite_or_delete_drops_its_value),
        cmocka_unit_test(test_a_few_keys_have_their_own_marks_and_more_mark_all),
        cmocka_unit_test(test_hot_keys_do_not_keep_the_mark_of_a_burst),
        cmocka_unit_test(test_overwrites_of_unsynced_values_cost_no_older_one),
        cmocka_unit_test(test_refills_revive_no_expired_value_under_a_clock_that_is_behind),
        cmocka_unit_test(test_refills_of_swept_keys_put_no_value_in_doubt),
        cmocka_unit_test(test_one_slow_sync_widens_the_marks_for_ten_seconds),
        cmocka_unit_test(test_a_disk_that_stays_slow_delays_only_the_first_overwrites),
        cmocka_unit_test(test_a_write_waits_for_the_running_sync_and_one_more),
        cmocka_unit_test(test_a_mark_outlasts_the_loss_of_any_page_of_the_clock_file),
        cmocka_unit_test(test_without_space_for_a_copy_both_slots_get_the_mark),
        cmocka_unit_test(test_marks_count_after_the_loss_of_both_slots),
        cmocka_unit_test(test_an_event_loop_commits_without_a_sync),
        cmocka_unit_test(test_a_start_that_fails_leaves_the_marks_to_the_next),
        cmocka_unit_test(test_after_the_sync_for_a_stop_a_power_loss_costs_nothing),
        cmocka_unit_test(test_clearing_is_durable_and_spares_later_writes),
        cmocka_unit_test(test_new_keys_that_are_lost_as_a_segment_ends_drop_nothing),
        cmocka_unit_test(test_a_torn_write_of_the_clock_file_drops_nothing),
        cmocka_unit_test(test_a_stream_of_overwrites_sets_the_mark_once),
        cmocka_unit_test(test_a_full_store_of_new_keys_keeps_its_values),
        cmocka_unit_test(test_a_write_of_a_key_that_was_just_evicted_sets_the_mark),
        cmocka_unit_test(test_a_damaged_record_drops_older_values_unless_its_key_is_known),
        cmocka_unit_test(test_departed_keys_are_exact_until_the_table_is_full),
    };

    return cmocka_run_group_tests(tests, NULL, NULL);
}
