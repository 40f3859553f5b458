/* What compaction moves, and what it leaves alone (8.4): on the real
 * disk, small segments, a clock of the test's own. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "rig.h"
#include "store/objects/store.h" /* where a record is, and counters to be made wrong */

#define MIB       (UINT64_C(1) << 20)
#define LEN       20000u
#define LIFE_S    100000u /* far behind what the steps below take */
#define STEPS_MAX 4000u

static const char *key_of(size_t i) {
    static char key[32];

    (void)snprintf(key, sizeof key, "move-%05zu", i);
    return key;
}

static void init(struct rig *r) {
    rig_init(r);
    r->cfg.reclaim = true;
    r->cfg.policy = OC_EVICT_FIFO;
    r->cfg.fragmentation_threshold = 0.5;
    r->cfg.sync = OC_SYNC_INTERVAL;
    r->cfg.sync_interval_ms = 500;
}

static void put_all(struct rig *r, size_t from, size_t to, uint32_t expires_at_s) {
    for (size_t i = from; i < to; i++) {
        assert_int_equal(rig_put_ttl(r, key_of(i), i, LEN, expires_at_s), 0);
    }
}

/* What is there becomes old enough to be taken. */
static void settle(struct rig *r) {
    for (unsigned i = 0; i < 24; i++) {
        rig_pass_ms(r, 1100);
        if (i % 8 == 0) {
            assert_int_equal(rig_put(r, "settle", i, 8), 0);
        }
        oc_objects_tick(r->s);
    }
}

static void reclaim_all(struct rig *r) {
    for (unsigned round = 0; round < 3; round++) {
        unsigned n = 0;

        settle(r);
        while (n < STEPS_MAX && oc_objects_reclaim(r->s)) {
            n++;
        }
        assert_true(n < STEPS_MAX);
    }
}

static struct oc_entry entry_of(struct rig *r, const char *key) {
    struct oc_span k = oc_span_str(key);
    struct oc_entry e;

    assert_true(oc_index_find(oc_shard_of(r->s, k)->index, k, &e));
    return e;
}

static void segment_path(const struct rig *r, uint32_t id, char ret[512]) {
    char name[64];

    (void)snprintf(name, sizeof name, "seg/%016x.seg", id);
    rig_path(r, name, ret);
}

static bool is_there(const struct rig *r, uint32_t segment) {
    char path[512];

    segment_path(r, segment, path);
    return access(path, F_OK) == 0;
}

static ino_t inode_of_value(struct rig *r, const char *key) {
    struct oc_entry e = entry_of(r, key);
    char name[OC_PATH_BYTES], path[512];
    struct stat st;

    assert_int_not_equal(e.flags & OC_ENTRY_FILE, 0);
    oc_file_path(name, OC_KIND_VALUE, oc_entry_file(&e));
    rig_path(r, name, path);
    assert_int_equal(stat(path, &st), 0);
    return st.st_ino;
}

/* Of segments with much garbage and with little only the first are moved: with the values' expiry,
 * and without rewriting a value that has a file of its own. */
static void test_8_4_only_eligible_segments_are_moved(void **state) {
    enum { COUNT = 400, SPARSE = 200, SEGMENTS = 16 };
    uint32_t segment[COUNT];
    int garbage[SEGMENTS] = {0}; /* dead records less living ones */
    struct rig r;

    (void)state;
    init(&r);
    rig_open(&r);
    assert_int_equal(rig_put(&r, "large", 1, 600000), 0); /* its commit record will be moved */
    ino_t inode = inode_of_value(&r, "large");
    put_all(&r, 0, SPARSE, oc_objects_time_s(r.s) + LIFE_S);
    put_all(&r, SPARSE, COUNT, 0);
    for (size_t i = 0; i < COUNT; i++) {
        segment[i] = entry_of(&r, key_of(i)).segment;
        assert_true(segment[i] < SEGMENTS);
    }
    for (size_t i = 0; i < COUNT; i++) {
        bool dead = i < SPARSE ? i % 4 != 0 : i % 10 == 0;

        garbage[segment[i]] += dead ? 1 : -1;
        if (dead) {
            assert_int_equal(rig_delete(&r, key_of(i)), 0);
        }
    }
    reclaim_all(&r);
    assert_true(oc_objects_verify(r.s));
    size_t moved = 1; /* of "large" */
    for (size_t i = 0; i < COUNT; i++) {
        bool eligible = garbage[segment[i]] > 0;

        assert_int_equal(is_there(&r, segment[i]), !eligible);
        if (i < SPARSE ? i % 4 == 0 : i % 10 != 0) {
            rig_expect(&r, key_of(i), i, LEN);
            assert_int_equal(entry_of(&r, key_of(i)).segment != segment[i], eligible);
            moved += eligible;
        }
    }
    assert_int_equal(rig_stats(&r).moved_records - rig_stats(&r).carried_tombstones, moved);
    assert_int_equal(inode_of_value(&r, "large"), inode);
    rig_expect(&r, "large", 1, 600000);
    rig_pass_ms(&r, LIFE_S * UINT64_C(1000));
    for (int start = 0; start < 2; start++) {
        for (size_t i = 0; i < SPARSE; i++) {
            rig_expect_missing(&r, key_of(i));
        }
        rig_expect(&r, key_of(COUNT - 1), COUNT - 1, LEN);
        rig_reopen(&r, false);
    }
    rig_done(&r);
}

/* Between copy and unlinking the time of some values is over. */
static void test_8_4_expiry_between_copy_and_unlinking(void **state) {
    enum { COUNT = 720 };
    struct rig r;

    (void)state;
    init(&r);
    r.cfg.segment_bytes = 16 * MIB; /* more than one step walks */
    rig_open(&r);
    uint32_t expiry = oc_objects_time_s(r.s) + LIFE_S;
    for (size_t i = 0; i < COUNT; i++) {
        assert_int_equal(rig_put_ttl(&r, key_of(i), i, LEN, i % 8 == 0 ? expiry : 0), 0);
    }
    put_all(&r, COUNT, 2 * COUNT, 0);
    for (size_t i = 0; i < COUNT; i++) {
        if (i % 4 != 0) {
            assert_int_equal(rig_delete(&r, key_of(i)), 0);
        }
    }
    settle(&r);
    assert_true(oc_objects_reclaim(r.s));
    assert_true(rig_stats(&r).moved_records > 10);
    assert_int_equal(rig_stats(&r).reclaimed_segments, 0);
    rig_pass_ms(&r, LIFE_S * UINT64_C(1000));
    reclaim_all(&r);
    assert_true(oc_objects_verify(r.s));
    assert_true(rig_stats(&r).reclaimed_segments > 0);
    assert_int_equal(rig_stats(&r).expired, COUNT / 8);
    for (int start = 0; start < 2; start++) {
        for (size_t i = 0; i < COUNT; i++) {
            if (i % 8 == 4) {
                rig_expect(&r, key_of(i), i, LEN);
            } else {
                rig_expect_missing(&r, key_of(i));
            }
        }
        rig_reopen(&r, false);
    }
    rig_done(&r);
}

/* A source was cut off: what is behind the cut is lost, the rest is moved. */
static void test_8_4_a_truncated_source(void **state) {
    enum { COUNT = 200 };
    struct oc_entry was[COUNT];
    struct rig r;
    char path[512];
    size_t lost = 0;

    (void)state;
    init(&r);
    r.cfg.fragmentation_threshold = 0.2;
    rig_open(&r);
    put_all(&r, 0, COUNT, 0);
    for (size_t i = 0; i < COUNT; i++) {
        was[i] = entry_of(&r, key_of(i));
    }
    rig_close(&r, true);
    segment_path(&r, was[0].segment, path);
    rig_truncate(path, MIB / 2);
    rig_open(&r);
    for (size_t i = 0; i < COUNT; i++) {
        if (i % 4 != 0) {
            assert_int_equal(rig_delete(&r, key_of(i)), 0);
        }
    }
    reclaim_all(&r);
    assert_false(is_there(&r, was[0].segment));
    for (size_t i = 0; i < COUNT; i += 4) {
        bool cut = was[i].segment == was[0].segment &&
                   was[i].offset * UINT64_C(8) + oc_rec_total(10, LEN) > MIB / 2;

        assert_int_equal(rig_has(&r, key_of(i), i, LEN), !cut);
        lost += cut;
    }
    assert_true(lost > 5);
    rig_done(&r);
}

/* A segment of the log takes records until the next one has no room, less a 64th for deletions and
 * marks. The open one is never taken, even when nothing in it lives. */
static void test_8_4_the_open_segment_is_filled_and_stays(void **state) {
    uint64_t total = oc_rec_total(10, LEN);
    uint32_t first, open;
    struct rig r;
    char path[512];
    size_t i = 0;

    (void)state;
    init(&r);
    rig_open(&r);
    do {
        put_all(&r, i, i + 1, 0);
        first = entry_of(&r, key_of(0)).segment;
        open = entry_of(&r, key_of(i)).segment;
        i++;
    } while (open == first);
    segment_path(&r, first, path);
    uint64_t end = OC_SEG_HEADER_BYTES + (i - 1) * total;
    assert_true(end <= MIB && end + total > MIB - MIB / 64);
    for (size_t k = 0; k < i; k++) {
        assert_int_equal(rig_delete(&r, key_of(k)), 0);
    }
    reclaim_all(&r);
    assert_false(is_there(&r, first));
    assert_true(is_there(&r, open));
    put_all(&r, 0, 1, 0);
    assert_int_equal(entry_of(&r, key_of(0)).segment, open);
    rig_reopen(&r, false);
    rig_expect(&r, key_of(0), 0, LEN);
    rig_done(&r);
}

/* A counter says that nothing in a segment lives: what the index names is moved all the same. */
static void test_8_4_a_wrong_counter_costs_nothing(void **state) {
    enum { COUNT = 200 };
    struct rig r;

    (void)state;
    init(&r);
    rig_open(&r);
    put_all(&r, 0, COUNT, 0);
    settle(&r);
    uint32_t segment = entry_of(&r, key_of(0)).segment;
    oc_live_sub(&r.s->log.live, segment, oc_live_bytes(&r.s->log.live, segment));
    for (unsigned n = 0; n < 100 && oc_objects_reclaim(r.s); n++) {
    }
    assert_int_not_equal(entry_of(&r, key_of(0)).segment, segment);
    for (int start = 0; start < 3; start++) {
        for (size_t i = 0; i < COUNT; i++) {
            rig_expect(&r, key_of(i), i, LEN);
        }
        rig_reopen(&r, start == 0);
        assert_true(oc_objects_verify(r.s)); /* a start counts anew */
    }
    rig_done(&r);
}

/* Every other value of a full store expires, and reclaim runs before a tick has swept them. */
static void test_expired_values_are_swept_before_an_eviction(void **state) {
    struct rig r;

    (void)state;
    init(&r);
    r.cfg.max_disk_bytes = 64 * MIB; /* with fewer segments, values that fit may be evicted */
    rig_open(&r);
    uint32_t expiry = oc_objects_time_s(r.s) + 40;

    for (size_t i = 0; oc_reclaim_disk_shortage(r.s) < MIB; i++) {
        put_all(&r, i, i + 1, i % 2 == 0 ? expiry : 0);
        if (i == 1000) {
            settle(&r);
        }
    }
    rig_pass_ms(&r, 20000);
    assert_true(oc_objects_reclaim_wanted(r.s));
    for (unsigned n = 0; n < STEPS_MAX && oc_objects_reclaim(r.s); n++) {
    }
    assert_int_equal(rig_stats(&r).evicted, 0);
    assert_int_not_equal(rig_stats(&r).expired, 0);
    rig_done(&r);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_8_4_only_eligible_segments_are_moved),
        cmocka_unit_test(test_8_4_expiry_between_copy_and_unlinking),
        cmocka_unit_test(test_8_4_a_truncated_source),
        cmocka_unit_test(test_8_4_the_open_segment_is_filled_and_stays),
        cmocka_unit_test(test_8_4_a_wrong_counter_costs_nothing),
        cmocka_unit_test(test_expired_values_are_swept_before_an_eviction),
    };

    return cmocka_run_group_tests(tests, NULL, NULL);
}
