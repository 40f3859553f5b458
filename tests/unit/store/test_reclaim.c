/* Reclaiming space on the real disk: rows E4 to E8, T5, T6, F13 and 8.4.
 * Small segments, few keys and a clock of the test's own, so that each
 * step is known. */
#include <ftw.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/rng.h"
#include "rig.h"

#define MIB       (UINT64_C(1) << 20)
#define STEPS_MAX 4000

static void key_of(const char *what, size_t i, char ret[32]) {
    (void)snprintf(ret, 32, "%s-%05zu", what, i);
}

/* A store that compacts whatever has a fifth of garbage, with space enough for all. */
static void init(struct rig *r) {
    rig_init(r);
    r->cfg.reclaim = true;
    r->cfg.policy = OC_EVICT_FIFO;
    r->cfg.fragmentation_threshold = 0.2;
    r->cfg.sync = OC_SYNC_INTERVAL;
    r->cfg.sync_interval_ms = 500;
}

/* What is behind now becomes old enough to be taken: synced, and marked as that by a later record
 * that is synced itself. Enough ticks also for the sweep to go round. */
static void settle(struct rig *r) {
    for (unsigned i = 0; i < 24; i++) {
        rig_pass_ms(r, 1100);
        if (i % 8 == 0) {
            assert_int_not_equal(rig_put(r, "settle", i, 8), OC_E_UNAVAILABLE);
        }
        oc_objects_tick(r->s);
    }
}

/* A start finds records of what has expired, too: the sweep removes those. */
static void sweep(struct rig *r) {
    for (unsigned i = 0; i < 12; i++) {
        rig_pass_ms(r, 1100);
        oc_objects_tick(r->s);
    }
}

/* All that can be done now, with what the background thread does in between. */
static void reclaim_all(struct rig *r) {
    for (unsigned round = 0; round < 3; round++) {
        unsigned n = 0;

        settle(r);
        while (n < STEPS_MAX && oc_objects_reclaim(r->s)) {
            n++;
        }
        assert_true(n < STEPS_MAX);
    }
    assert_true(oc_objects_verify(r->s));
}

/* Waits for space as the service does. */
static int put_waiting(struct rig *r, const char *key, uint64_t id, size_t len, uint32_t expiry) {
    int rc = OC_AGAIN;

    for (unsigned i = 0; i < 200 && rc == OC_AGAIN; i++) {
        rc = rig_put_ttl(r, key, id, len, expiry);
        for (unsigned n = 0; rc == OC_AGAIN && n < 20 && oc_objects_reclaim(r->s); n++) {
        }
        if (rc == OC_AGAIN) {
            rig_pass_ms(r, 200);
            oc_objects_tick(r->s);
        }
    }
    return rc;
}

static void put_many(struct rig *r, const char *what, size_t from, size_t to, uint64_t id,
                     size_t len, uint32_t expiry) {
    char key[32];

    for (size_t i = from; i < to; i++) {
        key_of(what, i, key);
        assert_int_equal(put_waiting(r, key, id + i, len, expiry), 0);
        if (i % 20 == 0) {
            rig_pass_ms(r, 200);
            oc_objects_tick(r->s);
            assert_true(rig_stats(r).physical_bytes <= rig_stats(r).cap_bytes);
        }
    }
}

/* ---- 8.4 ---- */

/* Small, middle and large values; a part of each deleted and overwritten; what is left is moved
 * whole, and what is gone stays gone, also after a start that replays everything. */
static void test_8_4_mixed_sizes(void **state) {
    static const size_t sizes[] = {0, 100, 5000, 70000, OC_INLINE_MAX, OC_INLINE_MAX + 1, 600000};
    enum { COUNT = 140, SIZES = sizeof sizes / sizeof sizes[0] };
    struct rig r;
    char key[32];

    (void)state;
    init(&r);
    rig_open(&r);
    for (size_t i = 0; i < COUNT; i++) {
        key_of("mix", i, key);
        assert_int_equal(rig_put(&r, key, i, sizes[i % SIZES]), 0);
    }
    for (size_t i = 0; i < COUNT; i++) {
        key_of("mix", i, key);
        if (i % 3 == 0) {
            assert_int_equal(rig_delete(&r, key), 0);
        } else if (i % 3 == 1) {
            assert_int_equal(rig_put(&r, key, 1000 + i, sizes[(i + 3) % SIZES]), 0);
        }
    }
    reclaim_all(&r);
    struct oc_objects_stats st = rig_stats(&r);
    assert_true(st.compactions > 0 && st.moved_records > 0);
    assert_int_equal(st.evicted, 0);
    for (int start = 0; start < 2; start++) {
        for (size_t i = 0; i < COUNT; i++) {
            key_of("mix", i, key);
            if (i % 3 == 0) {
                rig_expect_missing(&r, key);
            } else if (i % 3 == 1) {
                rig_expect(&r, key, 1000 + i, sizes[(i + 3) % SIZES]);
            } else {
                rig_expect(&r, key, i, sizes[i % SIZES]);
            }
        }
        char path[512];
        rig_path(&r, "checkpoint", path);
        rig_close(&r, false);
        rig_write_file(path, "none", 4); /* what is wrong with it costs a full replay */
        rig_pass_ms(&r, 5);
        rig_open(&r);
    }
    rig_done(&r);
}

/* Between two steps of a pass a value is overwritten, one deleted, one expires: a copy made before
 * beats none of it. The pass is cut in the middle by a start. */
static void test_8_4_changes_and_restart_in_the_middle(void **state) {
    enum { COUNT = 400 };
    struct rig r;
    char key[32];

    (void)state;
    init(&r);
    rig_open(&r);
    uint32_t expiry = oc_objects_time_s(r.s) + 200;
    for (size_t i = 0; i < COUNT; i++) {
        key_of("mid", i, key);
        assert_int_equal(rig_put_ttl(&r, key, i, 10000, i % 8 == 2 ? expiry : 0), 0);
    }
    for (size_t i = 0; i < COUNT; i += 2) {
        key_of("mid", i, key);
        if (i % 8 != 2) {
            assert_int_equal(rig_delete(&r, key), 0);
        }
    }
    settle(&r);
    size_t changed = 0;
    for (unsigned n = 0; n < STEPS_MAX && oc_objects_reclaim(r.s); n++) {
        for (unsigned k = 0; k < 8 && changed < COUNT; k++, changed++) {
            key_of("mid", changed, key);
            if (changed % 8 == 1) {
                assert_int_equal(rig_put(&r, key, 5000 + changed, 9000), 0);
            } else if (changed % 8 == 3) {
                assert_int_equal(rig_delete(&r, key), 0);
            }
        }
        if (n == 3 || n == 9) {
            assert_true(rig_stats(&r).walked_bytes > 0);
            rig_reopen(&r, n == 9);
            settle(&r);
        }
    }
    rig_pass_ms(&r, 300000);
    reclaim_all(&r);
    for (int start = 0; start < 2; start++) {
        for (size_t i = 0; i < COUNT; i++) {
            key_of("mid", i, key);
            if (i % 2 == 0 || (i % 8 == 3 && i < changed)) {
                rig_expect_missing(&r, key);
            } else if (i % 8 == 1 && i < changed) {
                rig_expect(&r, key, 5000 + i, 9000);
            } else {
                rig_expect(&r, key, i, 10000);
            }
        }
        rig_reopen(&r, start == 1);
    }
    rig_done(&r);
}

/* A record of a source is damaged: that one is lost, its neighbours are moved. */
static void test_8_4_a_corrupt_record_costs_itself(void **state) {
    enum { COUNT = 80 };
    struct rig r;
    char key[32], path[512];
    size_t lost = 0;

    (void)state;
    init(&r);
    rig_open(&r);
    for (size_t i = 0; i < COUNT; i++) {
        key_of("bad", i, key);
        assert_int_equal(rig_put(&r, key, i, 12000), 0);
    }
    for (size_t i = 40; i < COUNT; i += 2) {
        key_of("bad", i, key);
        assert_int_equal(rig_delete(&r, key), 0);
    }
    put_many(&r, "rest", 0, 100, 0, 12000, 0);
    assert_true(rig_nth_file(&r, "seg", 0, path));
    rig_flip(path, 30 * 12000, 1);
    reclaim_all(&r);
    for (size_t i = 0; i < COUNT; i++) {
        key_of("bad", i, key);
        if (i >= 40 && i % 2 == 0) {
            rig_expect_missing(&r, key);
        } else {
            lost += rig_has(&r, key, i, 12000) == 0;
        }
    }
    assert_int_equal(lost, 1);
    assert_true(rig_stats(&r).reclaimed_segments > 0);
    rig_done(&r);
}

/* A process that died between copy and unlinking leaves each record twice. When the copy goes
 * first, here because it is unreadable, the source must not bring a key back that was deleted
 * afterwards. */
static void test_8_4_a_lost_copy_hides_its_source(void **state) {
    enum { COUNT = 720, DEAD_FROM = 300, COPIED_MAX = 200 };
    struct rig r;
    char key[32], path[512];

    (void)state;
    init(&r);
    r.cfg.segment_bytes = 8 * MIB; /* more than one step walks */
    r.cfg.checkpoint_bytes = UINT64_C(1) << 40;
    rig_open(&r);
    put_many(&r, "twin", 0, COUNT, 0, 12000, 0);
    for (size_t i = DEAD_FROM; i < COUNT; i += 2) {
        key_of("twin", i, key);
        assert_int_equal(rig_delete(&r, key), 0);
    }
    settle(&r);
    assert_true(oc_objects_reclaim(r.s));
    assert_true(rig_stats(&r).moved_records > 80);
    assert_int_equal(rig_stats(&r).reclaimed_segments, 0);
    rig_close(&r, false);
    assert_true(rig_nth_file(&r, "seg", rig_count_files(&r, "seg") - 1, path));
    rig_flip(path, OC_SEG_HEADER_BYTES + 6000, 1); /* in the copy of the first record */
    rig_open(&r);
    /* Now there is less in the segment of the copies than in any other. */
    for (size_t i = 1; i < COPIED_MAX; i++) {
        key_of("twin", i, key);
        assert_int_equal(rig_delete(&r, key), 0);
    }
    settle(&r);
    for (unsigned n = 0; n < STEPS_MAX && rig_stats(&r).reclaimed_segments == 0; n++) {
        assert_true(oc_objects_reclaim(r.s));
    }
    assert_int_not_equal(access(path, F_OK), 0);
    key_of("twin", 0, key);
    rig_expect_missing(&r, key);
    assert_int_equal(rig_delete(&r, key), 0);
    rig_reopen(&r, false);
    rig_expect_missing(&r, key);
    key_of("twin", COPIED_MAX, key);
    rig_expect(&r, key, COPIED_MAX, 12000);
    rig_done(&r);
}

/* A segment without anything live goes at once. */
static void test_8_4_dead_segments_are_removed(void **state) {
    struct rig r;

    (void)state;
    init(&r);
    r.cfg.no_compaction = true;
    rig_open(&r);
    put_many(&r, "dead", 0, 200, 0, 20000, 0);
    uint64_t segments = rig_stats(&r).segments;
    reclaim_all(&r);
    assert_int_equal(rig_stats(&r).reclaimed_segments, 0); /* all of it lives */
    put_many(&r, "dead", 0, 200, 1000, 20000, 0);
    reclaim_all(&r);
    struct oc_objects_stats st = rig_stats(&r);
    assert_true(st.reclaimed_segments >= segments - 1);
    assert_int_equal(st.moved_records, 0);
    assert_int_equal(st.evicted, 0);
    for (size_t i = 0; i < 200; i++) {
        char key[32];

        key_of("dead", i, key);
        rig_expect(&r, key, 1000 + i, 20000);
    }
    rig_done(&r);
}

/* What the background reads in a second is bounded, by the clock. */
static void test_8_4_the_rate_is_bounded(void **state) {
    enum { RATE = 1 << 20 };
    struct rig r;
    char key[32];

    (void)state;
    init(&r);
    r.cfg.compaction_bytes_per_second = RATE;
    rig_open(&r);
    put_many(&r, "rate", 0, 600, 0, 20000, 0);
    for (size_t i = 0; i < 600; i += 2) {
        key_of("rate", i, key);
        assert_int_equal(rig_delete(&r, key), 0);
    }
    settle(&r);
    uint64_t begun = rig_stats(&r).walked_bytes;
    for (unsigned second = 1; second <= 6; second++) {
        for (unsigned k = 0; k < 10; k++) {
            for (unsigned n = 0; n < STEPS_MAX && oc_objects_reclaim(r.s); n++) {
            }
            rig_pass_ms(&r, 100);
            oc_objects_tick(r.s);
        }
        /* What may be saved up, and one slice (here at most a segment) that was begun with a
         * little left. */
        assert_true(rig_stats(&r).walked_bytes - begun <= (second + 2) * (uint64_t)RATE);
    }
    assert_true(rig_stats(&r).walked_bytes - begun >= 3 * (uint64_t)RATE); /* and it is used */
    rig_done(&r);
}

/* ---- eviction ---- */

/* E4: what has expired goes before what lives, which is older here: nobody reclaimed anything when
 * space gets short. */
static void test_E4_expired_first(void **state) {
    struct rig r;
    char key[32];

    (void)state;
    init(&r);
    r.cfg.max_disk_bytes = 16 * MIB;
    rig_open(&r);
    put_many(&r, "live", 0, 150, 0, 20000, 0);
    put_many(&r, "short", 0, 300, 0, 20000, oc_objects_time_s(r.s) + 30);
    uint64_t evicted = rig_stats(&r).evicted;
    assert_int_equal(evicted, 0);
    rig_pass_ms(&r, 40000);
    put_many(&r, "more", 0, 400, 0, 20000, 0); /* 17 MB with the others, 11 of them live */
    assert_true(rig_stats(&r).reclaimed_segments > 0);
    assert_int_equal(rig_stats(&r).evicted, 0);
    assert_int_equal(rig_stats(&r).expired, 300);
    for (size_t i = 0; i < 150; i++) {
        key_of("live", i, key);
        rig_expect(&r, key, i, 20000);
    }
    rig_done(&r);
}

/* E5, F13: evicting, expiring and deleting what is being read: the reader finishes; the space is
 * there afterwards. */
static void test_E5_F13_readers_finish(void **state) {
    enum { LEN = 3 * OC_CHUNK_BYTES, READERS = 3 };
    static const char *const names[READERS] = {"evicted", "expired", "deleted"};
    struct oc_reader *readers[READERS];
    uint8_t *bytes = malloc(LEN), *chunk = malloc(OC_CHUNK_HEADER_BYTES + OC_CHUNK_BYTES);
    struct rig r;

    (void)state;
    assert_true(bytes != NULL && chunk != NULL);
    init(&r);
    r.cfg.max_disk_bytes = 16 * MIB;
    rig_open(&r);
    uint32_t expiry = oc_objects_time_s(r.s) + 5;
    for (size_t i = 0; i < READERS; i++) {
        struct oc_object obj;
        struct oc_span piece;

        assert_int_equal(rig_put_ttl(&r, names[i], i, LEN, i == 1 ? expiry : 0), 0);
        assert_int_equal(oc_objects_find(r.s, oc_span_str(names[i]), &obj), 0);
        assert_int_equal(oc_reader_open(r.s, oc_span_str(names[i]), &obj, &readers[i], NULL), 0);
        assert_int_equal(oc_reader_chunk(readers[i], 0, chunk, false, &piece), 0);
    }
    uint64_t before = rig_stats(&r).physical_bytes;
    assert_int_equal(rig_delete(&r, names[2]), 0);
    rig_pass_ms(&r, 6000);
    settle(&r);
    assert_true(rig_stats(&r).physical_bytes + 2 * LEN <= before);
    put_many(&r, "fill", 0, 60, 100, 700000, 0);
    reclaim_all(&r);
    assert_true(rig_stats(&r).evicted_files > 0);
    for (size_t i = 0; i < READERS; i++) {
        rig_expect_missing(&r, names[i]);
        value_fill(i, bytes, LEN);
        for (uint64_t at = 0; at < LEN; at += OC_CHUNK_BYTES) {
            struct oc_span piece;

            assert_int_equal(oc_reader_chunk(readers[i], at, chunk, false, &piece), 0);
            assert_int_equal(piece.len, OC_CHUNK_BYTES);
            assert_memory_equal(piece.p, bytes + at, piece.len);
        }
        oc_reader_close(readers[i]);
    }
    settle(&r);
    assert_int_equal(rig_count_values(&r), rig_stats(&r).value_files);
    assert_true(rig_stats(&r).physical_bytes <= 16 * MIB);
    free(bytes);
    free(chunk);
    rig_done(&r);
}

/* E6: the oldest segments hold superseded records of keys whose newest value is young. Dropping
 * them evicts none of those; nor does an older value return after a start that replays everything.
 */
static void test_E6_superseded_records_evict_nothing(void **state) {
    struct rig r;
    char key[32], path[512];

    (void)state;
    init(&r);
    r.cfg.max_disk_bytes = 12 * MIB;
    r.cfg.checkpoint_bytes = UINT64_C(1) << 40;
    rig_open(&r);
    put_many(&r, "twice", 0, 100, 0, 20000, 0);
    put_many(&r, "other", 0, 300, 0, 20000, 0);
    put_many(&r, "twice", 0, 100, 1000, 20000, 0);
    put_many(&r, "third", 0, 120, 0, 20000, 0);
    size_t there = 0;
    for (size_t i = 0; i < 100; i++) {
        key_of("twice", i, key);
        there += (size_t)rig_has(&r, key, 1000 + i, 20000);
    }
    assert_int_equal(there, 100); /* "other" is older, and went */
    assert_true(rig_stats(&r).evicted > 0);
    put_many(&r, "fourth", 0, 400, 0, 20000, 0);
    rig_path(&r, "checkpoint", path);
    rig_close(&r, false);
    rig_write_file(path, "none", 4);
    rig_pass_ms(&r, 5);
    rig_open(&r);
    for (size_t i = 0; i < 100; i++) {
        key_of("twice", i, key);
        (void)rig_has(&r, key, 1000 + i, 20000); /* fails on the older value */
    }
    rig_done(&r);
}

static uint64_t disk_bytes;

static int add_file(const char *path, const struct stat *st, int kind, struct FTW *at) {
    (void)at;
    if (kind == FTW_F && (strstr(path, "/seg/") != NULL || strstr(path, "/val/") != NULL ||
                          strstr(path, "/checkpoint") != NULL)) {
        disk_bytes += (uint64_t)st->st_blocks * 512;
    }
    return 0;
}

/* What is counted is what the files take, but for what a file system adds of its own. */
static void expect_exact(struct rig *r) {
    uint64_t counted = rig_stats(r).physical_bytes, slack = MIB / 8;

    disk_bytes = 0;
    assert_int_equal(nftw(r->dir, add_file, 16, FTW_PHYS), 0);
    assert_in_range(disk_bytes, counted - slack, counted + slack);
}

/* E7: live bytes and physical bytes are exact after overwrites, deletions, expiry, evictions, a
 * crash and a clean end. */
static void test_E7_accounting(void **state) {
    struct rig r;
    char key[32];

    (void)state;
    for (int policy = 0; policy < OC_EVICT_POLICIES; policy++) {
        init(&r);
        r.cfg.policy = (enum oc_evict_policy)policy;
        r.cfg.max_disk_bytes = 14 * MIB;
        rig_open(&r);
        for (unsigned round = 0; round < 4; round++) {
            uint32_t expiry = oc_objects_time_s(r.s) + 8;

            put_many(&r, "a", 0, 150, round * 1000, 15000 + round, 0);
            put_many(&r, "b", 0, 12, round * 1000, 400000, 0);
            put_many(&r, "c", 0, 100, round * 1000, 9000, expiry);
            for (size_t i = round; i < 150; i += 3) {
                key_of("a", i, key);
                assert_int_equal(rig_delete(&r, key), 0);
            }
            reclaim_all(&r);
            expect_exact(&r);
            uint64_t live = rig_stats(&r).live_record_bytes, keys = rig_stats(&r).keys;
            rig_reopen(&r, round % 2 == 0);
            assert_true(oc_objects_verify(r.s));
            sweep(&r);
            assert_true(oc_objects_verify(r.s));
            struct oc_objects_stats st = rig_stats(&r);
            assert_int_equal(st.keys, keys);
            assert_int_equal(st.live_record_bytes, live);
            assert_true(st.physical_bytes <= 14 * MIB && st.live_bytes <= st.physical_bytes);
            expect_exact(&r);
        }
        rig_done(&r);
    }
}

/* E8: without a cap, with all of the volume free, nothing is evicted and nothing is short. */
static void test_E8_no_cap_no_eviction(void **state) {
    struct rig r;

    (void)state;
    init(&r);
    r.cfg.max_disk_bytes = 0;
    rig_open(&r);
    if (rig_stats(&r).cap_bytes > 256 * MIB) { /* what the volume under the test leaves */
        put_many(&r, "free", 0, 100, 0, 20000, 0);
        r.cfg.max_disk_bytes = rig_stats(&r).cap_bytes;
        reclaim_all(&r);
        assert_int_equal(rig_stats(&r).evicted, 0);
    }
    rig_done(&r);
}

/* T5: the bytes of what has expired come back, T6: and what was put again before the sweep stays.
 */
static void test_T5_T6_expired_bytes_come_back(void **state) {
    struct rig r;
    char key[32];

    (void)state;
    init(&r);
    rig_open(&r);
    uint32_t expiry = oc_objects_time_s(r.s) + 100;
    put_many(&r, "ttl", 0, 300, 0, 20000, expiry);
    put_many(&r, "big", 0, 5, 0, 600000, expiry);
    uint64_t before = rig_stats(&r).physical_bytes;
    rig_pass_ms(&r, 101000);
    for (size_t i = 0; i < 10; i++) {
        key_of("ttl", i, key);
        assert_int_equal(rig_put(&r, key, 900 + i, 1000), 0);
    }
    reclaim_all(&r);
    struct oc_objects_stats st = rig_stats(&r);
    assert_int_equal(st.keys, 11); /* with that of settle */
    assert_int_equal(st.evicted, 0);
    assert_true(st.physical_bytes < before / 2);
    assert_int_equal(rig_count_values(&r), st.value_files);
    for (int start = 0; start < 2; start++) {
        for (size_t i = 0; i < 10; i++) {
            key_of("ttl", i, key);
            rig_expect(&r, key, 900 + i, 1000);
        }
        rig_reopen(&r, false);
        sweep(&r);
        assert_int_equal(rig_stats(&r).keys, 11);
    }
    rig_done(&r);
}

/* ---- too little space, and nobody but reclaim to help ---- */

/* Puts into a store of a few segments, with no tick and no sync but those of reclaim: each goes in
 * after a bounded number of steps and none is refused, for what is there is garbage or evictable.
 * Returns how many tombstones were copied. */
static uint64_t squeeze(enum oc_evict_policy policy, uint64_t cap_mib, size_t keys) {
    struct rig r;
    struct oc_rng rng;
    char key[32];

    init(&r);
    r.cfg.policy = policy;
    r.cfg.sync = OC_SYNC_NONE;
    r.cfg.segment_bytes = MIB;
    r.cfg.max_disk_bytes = cap_mib * MIB;
    rig_open(&r);
    oc_rng_init(&rng, cap_mib + keys);
    for (size_t i = 0; i < 600; i++) {
        bool large = oc_rng_below(&rng, 40) == 0;
        size_t len = large ? 400000 : 1 + oc_rng_below(&rng, 240000);
        int rc;

        key_of("squeeze", oc_rng_below(&rng, keys), key);
        rc = rig_put(&r, key, i, len);
        for (unsigned n = 0; rc == OC_AGAIN && n < 200; n++) {
            assert_true(oc_objects_reclaim_wanted(r.s));
            (void)oc_objects_reclaim(r.s);
            rc = rig_put(&r, key, i, len);
        }
        assert_int_equal(rc, 0);
        rig_expect(&r, key, i, len);
        assert_true(rig_stats(&r).physical_bytes <= rig_stats(&r).cap_bytes);
    }
    assert_true(rig_stats(&r).reclaimed_segments > 0);
    assert_true(oc_objects_verify(r.s));
    uint64_t carried = rig_stats(&r).carried_tombstones;
    rig_done(&r);
    return carried;
}

static void test_E1_reclaim_needs_no_other_thread(void **state) {
    static const enum oc_evict_policy policies[] = {OC_EVICT_FIFO, OC_EVICT_LRU, OC_EVICT_S3FIFO};

    (void)state;
    for (size_t i = 0; i < sizeof policies / sizeof policies[0]; i++) {
        uint64_t carried = squeeze(policies[i], 8, 24); /* little of it lives: garbage */
        carried += squeeze(policies[i], 8, 5000);       /* all of it lives: evictions */
        carried += squeeze(policies[i], 16, 5000);
        assert_true(carried > 0);
    }
}

/* Value files fill the cap, and the one that is to go next is being overwritten: a put is not
 * refused for that, whether there are others that can go or not. */
static void race(enum oc_evict_policy policy, size_t len) {
    struct oc_write w = {.key = oc_span("race-00000", 10),
                         .value = {.p = (const uint8_t *)"new", .len = 3}};
    struct oc_batch b;
    struct rig r;
    uint8_t *bytes;
    size_t got;
    char key[32];
    int rc = 0;

    init(&r);
    r.cfg.policy = policy;
    r.cfg.max_disk_bytes = 48 * MIB;
    rig_open(&r);
    for (size_t i = 0; rc == 0; i++) {
        key_of("race", i, key);
        rc = rig_put(&r, key, i, len);
    }
    assert_int_equal(rc, OC_AGAIN);
    oc_batch_init(&b);
    oc_batch_add(&b, &w);
    oc_objects_append(r.s, &b);
    for (unsigned n = 0; n < STEPS_MAX && rc == OC_AGAIN; n++) {
        if (!oc_objects_reclaim(r.s)) {
            rc = rig_put(&r, key, 1, len);
            break;
        }
    }
    assert_true(rc == 0 || rc == OC_AGAIN);
    assert_int_equal(oc_objects_publish(r.s, &b), 0);
    assert_int_equal(put_waiting(&r, key, 1, len, 0), 0);
    rig_expect(&r, key, 1, len);
    assert_int_equal(rig_get(&r, "race-00000", &bytes, &got), 0);
    assert_int_equal(got, 3);
    assert_memory_equal(bytes, "new", 3);
    free(bytes);
    rig_done(&r);
}

static void test_E9_a_write_under_way_refuses_no_other(void **state) {
    static const enum oc_evict_policy policies[] = {OC_EVICT_FIFO, OC_EVICT_LRU, OC_EVICT_S3FIFO};

    (void)state;
    for (size_t i = 0; i < sizeof policies / sizeof policies[0]; i++) {
        race(policies[i], 2 * MIB);
        race(policies[i], 30 * MIB);
    }
}

/* Whenever reclaim comes: what was put last, and nobody had the time to read, is not what goes,
 * however much the others are read. */
static void test_E9_the_newest_is_not_the_first_to_go(void **state) {
    static const enum oc_evict_policy policies[] = {OC_EVICT_FIFO, OC_EVICT_LRU, OC_EVICT_S3FIFO};
    struct oc_object obj;
    struct rig r;
    char key[32];

    (void)state;
    for (size_t p = 0; p < sizeof policies / sizeof policies[0]; p++) {
        init(&r);
        r.cfg.policy = policies[p];
        r.cfg.max_disk_bytes = 48 * MIB;
        rig_open(&r);
        for (size_t i = 0; i < 60; i++) {
            key_of("newest", i, key);
            assert_int_equal(put_waiting(&r, key, i, 2 * MIB, 0), 0);
            for (unsigned n = 0; n < STEPS_MAX && oc_objects_reclaim(r.s); n++) {
            }
            rig_expect(&r, key, i, 2 * MIB);
            for (size_t k = i < 12 ? 0 : i - 12; k <= i; k++) {
                key_of("newest", k, key);
                (void)oc_objects_find(r.s, oc_span(key, strlen(key)), &obj);
            }
        }
        rig_done(&r);
    }
}

/* A start with a smaller cap than what is there: it comes below it, without growing by more than
 * the segments it moves into, and writes go on at once. `files`: of value files only, whose
 * evictions have nowhere to be written down but in a segment that there is no room for. */
static void shrink(enum oc_evict_policy policy, bool files, bool deletes) {
    size_t len = files ? 700000 : 90000, count = 30 * MIB / len;
    struct rig r;
    char key[32];
    unsigned n = 0;
    int rc = OC_AGAIN;

    rig_init(&r);
    r.cfg.segment_bytes = MIB;
    rig_open(&r);
    for (size_t i = 0; i < count; i++) {
        key_of("shrink", i, key);
        assert_int_equal(rig_put(&r, key, i, len), 0);
    }
    rig_close(&r, false);
    r.cfg.reclaim = true;
    r.cfg.policy = policy;
    r.cfg.max_disk_bytes = 12 * MIB;
    rig_open(&r);
    uint64_t found = rig_stats(&r).physical_bytes, physical = found;
    assert_true(found > 24 * MIB);
    if (deletes) {
        key_of("shrink", 7, key);
        assert_int_equal(rig_delete(&r, key), 0); /* however much too much there is */
        rig_expect_missing(&r, key);
    }
    for (n = 0; n < STEPS_MAX && (rc == OC_AGAIN || physical > r.cfg.max_disk_bytes); n++) {
        (void)oc_objects_reclaim(r.s);
        physical = rig_stats(&r).physical_bytes;
        assert_true(physical <= found + 2 * MIB);
        rc = rc == OC_AGAIN ? rig_put(&r, "first", 1, 40000) : rc;
    }
    assert_int_equal(rc, 0);
    assert_true(rig_stats(&r).physical_bytes <= rig_stats(&r).cap_bytes);
    rig_expect(&r, "first", 1, 40000);
    assert_true(oc_objects_verify(r.s));
    rig_done(&r);
}

static void test_E1_a_start_with_a_smaller_cap(void **state) {
    static const enum oc_evict_policy policies[] = {OC_EVICT_FIFO, OC_EVICT_LRU, OC_EVICT_S3FIFO};

    (void)state;
    for (size_t i = 0; i < sizeof policies / sizeof policies[0]; i++) {
        shrink(policies[i], true, false);
        shrink(policies[i], true, true);
        shrink(policies[i], false, true);
    }
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_8_4_mixed_sizes),
        cmocka_unit_test(test_8_4_changes_and_restart_in_the_middle),
        cmocka_unit_test(test_8_4_a_corrupt_record_costs_itself),
        cmocka_unit_test(test_8_4_a_lost_copy_hides_its_source),
        cmocka_unit_test(test_8_4_dead_segments_are_removed),
        cmocka_unit_test(test_8_4_the_rate_is_bounded),
        cmocka_unit_test(test_E4_expired_first),
        cmocka_unit_test(test_E5_F13_readers_finish),
        cmocka_unit_test(test_E6_superseded_records_evict_nothing),
        cmocka_unit_test(test_E7_accounting),
        cmocka_unit_test(test_E8_no_cap_no_eviction),
        cmocka_unit_test(test_T5_T6_expired_bytes_come_back),
        cmocka_unit_test(test_E1_reclaim_needs_no_other_thread),
        cmocka_unit_test(test_E9_a_write_under_way_refuses_no_other),
        cmocka_unit_test(test_E9_the_newest_is_not_the_first_to_go),
        cmocka_unit_test(test_E1_a_start_with_a_smaller_cap),
    };

    return cmocka_run_group_tests(tests, NULL, NULL);
}
