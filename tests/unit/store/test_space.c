/* Behaviour at the cap: honest errors, reads go on, deletions make room. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "rig.h"

#define MIB (UINT64_C(1) << 20)

static void key_of(size_t i, char ret[32]) {
    (void)snprintf(ret, 32, "space-%zu", i);
}

static uint64_t physical(struct rig *r) {
    struct oc_objects_stats st;

    oc_objects_stats(r->s, &st);
    return st.physical_bytes;
}

static void tick_a_while(struct rig *r) {
    for (int i = 0; i < 4; i++) {
        rig_pass_ms(r, 11000);
        oc_objects_tick(r->s);
    }
}

/* Small objects fill the segments that the cap allows. */
static void test_segments_up_to_the_cap(void **state) {
    struct rig r;
    char key[32];
    size_t n = 0;
    int rc = 0;

    (void)state;
    rig_init(&r);
    r.cfg.max_disk_bytes = 8 * MIB;
    rig_open(&r);
    while (n < 100000 && rc == 0) {
        key_of(n, key);
        rc = rig_put(&r, key, n, 20000);
        n += rc == 0;
        if (n % 50 == 0) {
            oc_objects_tick(r.s);
        }
    }
    assert_int_equal(rc, OC_E_EXHAUSTED);
    assert_true(physical(&r) <= 8 * MIB);
    /* Most of the cap holds data: 400 records are 7.6 MiB. */
    assert_in_range(n, 330, 420);
    /* Refused again and again, and nothing of it shows. */
    for (int i = 0; i < 5; i++) {
        assert_int_equal(rig_put(&r, "late", 1, 20000), OC_E_EXHAUSTED);
    }
    rig_expect_missing(&r, "late");
    assert_int_equal(rig_put(&r, "large", 1, 300000), OC_E_EXHAUSTED);
    for (size_t i = 0; i < n; i++) {
        key_of(i, key);
        rig_expect(&r, key, i, 20000);
    }
    /* Deletions have a share of the segment of their own. */
    for (size_t i = 0; i < 100; i++) {
        key_of(i, key);
        assert_int_equal(rig_delete(&r, key), 0);
    }
    rig_reopen(&r, false);
    for (size_t i = 0; i < n; i++) {
        key_of(i, key);
        if (i < 100) {
            rig_expect_missing(&r, key);
        } else {
            rig_expect(&r, key, i, 20000);
        }
    }
    rig_done(&r);
}

/* Value files fill it; deleting them makes room again. */
static void test_value_files_come_and_go(void **state) {
    struct rig r;
    char key[32];
    size_t n = 0;
    int rc = 0;

    (void)state;
    rig_init(&r);
    r.cfg.max_disk_bytes = 20 * MIB;
    rig_open(&r);
    while (n < 100 && rc == 0) {
        key_of(n, key);
        rc = rig_put(&r, key, n, 2 * MIB);
        n += rc == 0;
    }
    assert_int_equal(rc, OC_E_EXHAUSTED);
    assert_in_range(n, 7, 9);
    assert_int_equal(rig_count_values(&r), n); /* the one that failed left nothing */
    assert_true(physical(&r) <= 20 * MIB);
    for (size_t i = 0; i < n; i++) {
        key_of(i, key);
        rig_expect(&r, key, i, 2 * MIB);
        if (i % 2 == 0) {
            assert_int_equal(rig_delete(&r, key), 0);
        }
    }
    tick_a_while(&r);
    assert_int_equal(rig_count_values(&r), n / 2);
    assert_int_equal(rig_put(&r, "again", 77, 2 * MIB), 0);
    rig_expect(&r, "again", 77, 2 * MIB);
    uint64_t before = physical(&r);
    rig_reopen(&r, true);
    /* The new process counts what it finds; the checkpoint is new, the open segment was trimmed. */
    assert_true(physical(&r) <= before + MIB && physical(&r) + 2 * MIB >= before);
    for (int i = 0; i < 30; i++) { /* overwriting needs room for one more only */
        assert_int_equal(rig_put(&r, "again", 100 + (uint64_t)i, 2 * MIB), 0);
        tick_a_while(&r);
    }
    rig_expect(&r, "again", 129, 2 * MIB);
    rig_done(&r);
}

/* What is overwritten is emptied and used again under another name: no more files than there are
 * values, and a few; readers of the old value keep their file, and bytes of the one never pass for
 * those of the other. */
static void test_value_files_are_used_again(void **state) {
    const size_t len = MIB;
    uint8_t *chunk = malloc(OC_CHUNK_HEADER_BYTES + OC_CHUNK_BYTES), *want = malloc(len);
    struct oc_reader *reader = NULL;
    struct oc_object obj;
    struct oc_span piece;
    struct oc_objects_stats st;
    struct rig r;
    size_t files = 0;

    (void)state;
    assert_true(chunk != NULL && want != NULL);
    value_fill(500, want, len);
    rig_init(&r);
    rig_open(&r);
    assert_int_equal(rig_put(&r, "k", 500, len), 0);
    assert_int_equal(oc_objects_find(r.s, oc_span_str("k"), &obj), 0);
    assert_int_equal(oc_reader_open(r.s, oc_span_str("k"), &obj, &reader, NULL), 0);
    for (int i = 0; i < 8; i++) {
        assert_int_equal(rig_put(&r, "k", 501 + (uint64_t)i, len), 0);
        tick_a_while(&r);
        rig_expect(&r, "k", 501 + (uint64_t)i, len);
    }
    /* The first one had a reader and was unlinked; the second is in use or empty, as is a third. */
    for (unsigned i = 0; i < 256; i++) {
        char sub[16];

        (void)snprintf(sub, sizeof sub, "val/%02x", i);
        files += rig_count_files(&r, sub);
    }
    assert_in_range(files, 2, 3);
    oc_objects_stats(r.s, &st);
    assert_int_equal(st.value_files, 1);
    assert_int_equal(st.corrupt_records, 0);
    for (uint64_t at = 0; at < len; at += piece.len) {
        assert_int_equal(oc_reader_chunk(reader, at, chunk, false, &piece), 0);
        assert_memory_equal(piece.p, want + at, piece.len);
    }
    oc_reader_close(reader);
    rig_reopen(&r, false);
    rig_expect(&r, "k", 508, len);
    rig_reopen(&r, true);
    rig_expect(&r, "k", 508, len);
    rig_done(&r);
    free(chunk);
    free(want);
}

/* A client that goes away in the middle of its put. */
static void cancel_upload(struct rig *r) {
    static const uint8_t bytes[1000];
    struct oc_upload *u = NULL;

    assert_int_equal(oc_upload_begin(r->s, &u, NULL), 0);
    assert_int_equal(oc_upload_write(u, bytes, sizeof bytes, NULL), 0);
    oc_upload_free(u);
}

/* Where versions are ahead of the wall clock, uploads that were cancelled give out more ids of
 * files than versions are given. After a clean end they are not given again all the same, or a new
 * value would take the file of another one. */
static void test_ids_of_value_files_never_repeat(void **state) {
    const size_t len = 300000;
    struct rig r;
    char key[32];

    (void)state;
    rig_init(&r);
    rig_open(&r);
    rig_reopen(&r, false); /* versions go on at the ceiling, a minute ahead */
    for (int i = 0; i < 40; i++) {
        cancel_upload(&r);
    }
    assert_int_equal(rig_put(&r, "k", 1, len), 0);
    rig_reopen(&r, true);
    cancel_upload(&r); /* leaves a file that is used again */
    for (size_t i = 0; i < 60; i++) {
        key_of(i, key);
        assert_int_equal(rig_put(&r, key, 100 + i, len), 0);
        cancel_upload(&r);
    }
    rig_expect(&r, "k", 1, len);
    for (size_t i = 0; i < 60; i++) {
        key_of(i, key);
        rig_expect(&r, key, 100 + i, len);
    }
    rig_done(&r);
}

/* Full of value files, and the log full too: deletions are taken as long as the segment has room
 * for them, and what they free lets everything go on. */
/* In a replicated cluster a delete stores a marker. */
static void test_markers_use_the_space_of_deletes(void **state) {
    struct rig r;
    struct oc_write marker = {.key = oc_span_str("small"), .kind = OC_OBJECT_DELETED};
    struct oc_batch batch;
    size_t puts = 0;

    (void)state;
    rig_init(&r);
    r.cfg.max_disk_bytes = 4 * MIB;
    rig_open(&r);
    for (size_t len = 4000; len > 0; len /= 4000) {
        while (puts < 100000 && rig_put(&r, "small", puts, len - 1) == 0) {
            puts++;
        }
    }
    assert_in_range(puts, 1, 99999);
    oc_batch_init(&batch);
    oc_batch_add(&batch, &marker);
    (void)oc_objects_commit(r.s, &batch);
    assert_int_equal(marker.result, 0);
    rig_done(&r);
}

static void test_full_log_and_full_disk(void **state) {
    struct rig r;
    char key[32];
    size_t files = 0, smalls = 0, deleted = 0;

    (void)state;
    rig_init(&r);
    r.cfg.max_disk_bytes = 4 * MIB;
    rig_open(&r);
    while (files < 50 && rig_put(&r, (key_of(files, key), key), files, 300000) == 0) {
        files++;
    }
    while (smalls < 10000 && rig_put(&r, "small", smalls, 3000) == 0) {
        smalls++;
    }
    assert_true(files >= 8 && smalls > 0 && smalls < 10000);
    while (deleted < files && rig_delete(&r, (key_of(deleted, key), key)) == 0) {
        deleted++;
    }
    assert_int_equal(deleted, files);
    tick_a_while(&r);
    assert_int_equal(rig_count_values(&r), 0);
    assert_int_equal(rig_put(&r, "again", 1, 300000), 0);
    rig_expect(&r, "again", 1, 300000);
    assert_int_equal(rig_put(&r, "small", 1, 3000), 0);
    rig_reopen(&r, false);
    rig_expect(&r, "again", 1, 300000);
    rig_expect(&r, "small", 1, 3000);
    rig_done(&r);
}

/* Several writes in one batch: those that fit are there, the others say why. */
static void test_a_batch_that_half_fits(void **state) {
    static uint8_t bytes[200000];
    struct oc_write w[12];
    char keys[12][32];
    struct oc_batch b;
    struct rig r;
    size_t ok = 0;

    (void)state;
    rig_init(&r);
    r.cfg.max_disk_bytes = 3 * MIB / 2;
    rig_open(&r);
    value_fill(3, bytes, sizeof bytes);
    oc_batch_init(&b);
    for (size_t i = 0; i < 12; i++) {
        key_of(i, keys[i]);
        w[i] = (struct oc_write){.key = oc_span_str(keys[i]),
                                 .value = {.p = bytes, .len = sizeof bytes}};
        oc_batch_add(&b, &w[i]);
    }
    size_t failed = oc_objects_commit(r.s, &b);
    for (size_t i = 0; i < 12; i++) {
        assert_true(w[i].result == 0 || w[i].result == OC_E_EXHAUSTED);
        ok += w[i].result == 0;
    }
    assert_int_equal(ok + failed, 12);
    assert_int_equal(ok, 5); /* of 200 KB in 1 MiB */
    for (int round = 0; round < 2; round++) {
        for (size_t i = 0; i < 12; i++) {
            if (w[i].result == 0) {
                rig_expect(&r, keys[i], 3, sizeof bytes);
            } else {
                rig_expect_missing(&r, keys[i]);
            }
        }
        rig_reopen(&r, false);
    }
    rig_done(&r);
}

/* A cap of 0 follows the free space of the volume, less a reserve. */
static void test_cap_from_free_space(void **state) {
    struct oc_objects_stats st;
    struct oc_disk_space v;
    struct rig r;

    (void)state;
    rig_init(&r);
    r.cfg.max_disk_bytes = 0;
    rig_open(&r);
    assert_int_equal(rig_put(&r, "k", 1, 10), 0);
    tick_a_while(&r);
    oc_objects_stats(r.s, &st);
    assert_int_equal(r.disk->space(r.disk->ctx, &v, NULL), 0);
    assert_true(st.cap_bytes > 0);
    assert_true(st.cap_bytes <= v.free_bytes + 64 * MIB);
    rig_done(&r);
}

/* A segment is a 256th of the cap, so that what is open and what is kept free costs little of it.
 */
static void test_segments_of_a_small_cap(void **state) {
    static const struct {
        uint64_t cap, segment;
    } rows[] = {{64 * MIB, MIB}, {1024 * MIB, 4 * MIB}, {UINT64_C(8) * 1024 * MIB, 32 * MIB}};
    struct rig r;

    (void)state;
    for (size_t i = 0; i < sizeof rows / sizeof rows[0]; i++) {
        rig_init(&r);
        r.cfg.segment_bytes = 0;
        r.cfg.max_disk_bytes = rows[i].cap;
        rig_open(&r);
        struct oc_objects_stats st;

        oc_objects_stats(r.s, &st);
        if (st.cap_bytes == rows[i].cap) { /* the volume under the test has as much */
            uint64_t before = st.physical_bytes;

            assert_int_equal(rig_put(&r, "one", 1, 100), 0);
            assert_int_equal(physical(&r) - before, rows[i].segment);
        }
        rig_done(&r);
    }
}

/* A value file that a power loss left shorter than its record says counts by its record, as it is
 * given back: or the bytes that others take would pass the cap. */
static void test_a_shortened_value_file(void **state) {
    struct rig r;
    char path[512];
    bool found = false;

    (void)state;
    rig_init(&r);
    rig_open(&r);
    assert_int_equal(rig_put(&r, "other", 1, 100), 0);
    assert_int_equal(rig_put(&r, "k", 2, 2 * MIB), 0);
    rig_close(&r, true);
    for (unsigned i = 0; i < 256 && !found; i++) {
        char sub[16];

        (void)snprintf(sub, sizeof sub, "val/%02x", i);
        found = rig_nth_file(&r, sub, 0, path);
    }
    assert_true(found);
    rig_truncate(path, 0);
    rig_open(&r);
    uint64_t with = physical(&r);
    assert_int_equal(rig_delete(&r, "k"), 0);
    tick_a_while(&r);
    assert_int_equal(rig_count_values(&r), 0);
    rig_expect(&r, "other", 1, 100);
    /* Not more came back than was counted: less what the tombstone's segment may reserve. */
    assert_true(with >= 2 * MIB && physical(&r) <= with);
    assert_true(physical(&r) + 2 * MIB + 16384 >= with);
    rig_done(&r);
}

static void test_a_retry_waits_for_the_space_of_a_refused_upload(void **state) {
    static const uint8_t chunk[OC_CHUNK_BYTES];
    struct oc_upload *refused, *retry;
    char key[16];
    struct rig r;
    int rc;

    (void)state;
    rig_init(&r);
    r.cfg.reclaim = true;
    r.cfg.max_disk_bytes = 64u << 20;
    rig_open(&r);
    for (unsigned i = 0; i < 70; i++) {
        (void)snprintf(key, sizeof key, "k%u", i);
        assert_int_equal(rig_put_waiting(&r, key, i, 1u << 20), 0);
    }
    assert_int_equal(oc_upload_begin(r.s, &refused, NULL), 0);
    oc_upload_expect(refused, 0);
    do {
        rig_pass_ms(&r, 100);
        oc_objects_tick(r.s);
        while (oc_objects_reclaim(r.s)) {
        }
        rc = oc_upload_write(refused, chunk, sizeof chunk, NULL);
    } while (rc == 0);
    assert_int_equal(rc, OC_E_RANGE);
    assert_int_equal(oc_upload_begin(r.s, &retry, NULL), 0);
    oc_upload_expect(retry, 0);
    assert_int_equal(oc_upload_write(retry, chunk, sizeof chunk, NULL), OC_AGAIN);
    oc_upload_free(refused);
    assert_int_equal(oc_upload_write(retry, chunk, sizeof chunk, NULL), 0);
    oc_upload_free(retry);
    rig_done(&r);
}

/* As on a node that has given a third of its keys to a joiner, and then takes a handover. */
static void test_the_room_includes_garbage_that_goes_before_any_value(void **state) {
    const size_t len = 8000, cap = 64 << 20, first = cap / 4 * 3 / len;
    size_t next = 0;
    char key[32];
    struct rig r;

    (void)state;
    rig_init(&r);
    r.cfg.reclaim = true;
    r.cfg.max_disk_bytes = cap;
    rig_open(&r);
    for (; next < first; next++) {
        key_of(next, key);
        assert_int_equal(rig_put_waiting(&r, key, next, len), 0);
    }
    for (size_t i = 0; i < first; i += 3) {
        key_of(i, key);
        assert_int_equal(rig_delete(&r, key), 0);
    }
    for (; oc_objects_room(r.s) > len; next++) {
        key_of(next, key);
        assert_int_equal(rig_put_waiting(&r, key, next, len), 0);
        oc_objects_tick(r.s);
        (void)oc_objects_reclaim(r.s); /* it may have nothing to do */
    }
    assert_int_equal(rig_stats(&r).evicted, 0);
    assert_in_range(rig_stats(&r).keys, first, cap / len);
    rig_done(&r);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_segments_up_to_the_cap),
        cmocka_unit_test(test_value_files_come_and_go),
        cmocka_unit_test(test_value_files_are_used_again),
        cmocka_unit_test(test_ids_of_value_files_never_repeat),
        cmocka_unit_test(test_markers_use_the_space_of_deletes),
        cmocka_unit_test(test_full_log_and_full_disk),
        cmocka_unit_test(test_a_batch_that_half_fits),
        cmocka_unit_test(test_cap_from_free_space),
        cmocka_unit_test(test_segments_of_a_small_cap),
        cmocka_unit_test(test_a_shortened_value_file),
        cmocka_unit_test(test_the_room_includes_garbage_that_goes_before_any_value),
        cmocka_unit_test(test_a_retry_waits_for_the_space_of_a_refused_upload),
    };

    return cmocka_run_group_tests(tests, NULL, NULL);
}
