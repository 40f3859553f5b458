/* Stamps, markers, admission, scans, and what a start reports of lost writes. */
#include <pthread.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "rig.h"

#define LARGE (OC_INLINE_MAX + 100)
#define AHEAD (UINT64_C(1) << 62) /* greater than any sequence number */
#define K     OC_SPAN_LIT("k")

static struct rig rig;
static struct rig *const r = &rig;
static uint8_t boot;
static bool syncs_fail;

static void boot_id(void *ctx, uint8_t ret[16]) {
    (void)ctx;
    memset(ret, boot + 1, 16);
}

static int sync_file(struct oc_file *f, struct oc_error *err) {
    return syncs_fail ? OC_E_UNAVAILABLE : r->disk->sync(f, err);
}

static void change(struct oc_disk *disk) {
    disk->boot_id = boot_id;
    disk->sync = sync_file;
}

static int setup(void **state) {
    (void)state;
    rig_init(r);
    r->change = change;
    r->cfg.memory_bytes = 8u << 20;
    syncs_fail = false;
    return 0;
}

static int teardown(void **state) {
    (void)state;
    rig_done(r);
    return 0;
}

/* Whether it was admitted. A value's bytes are those of its stamp. */
static bool admits(struct oc_write w, size_t len) {
    assert_int_equal(rig_write(r, &w, w.stamp, len), 0);
    assert_true(w.version == (w.superseded ? 0 : w.stamp) && (w.seq == 0) == w.superseded);
    return !w.superseded;
}

static bool put(const char *key, uint64_t stamp, size_t len) {
    return admits((struct oc_write){.key = oc_span_str(key), .stamp = stamp}, len);
}

static bool mark(const char *key, uint64_t stamp, enum oc_object_kind kind) {
    return admits((struct oc_write){.key = oc_span_str(key), .stamp = stamp, .kind = kind}, 0);
}

static struct oc_object peek(const char *key) {
    struct oc_object obj;

    assert_int_equal(oc_objects_peek(r->s, oc_span_str(key), &obj), 0);
    return obj;
}

static bool is_there(const char *key) {
    struct oc_object obj;

    return oc_objects_peek(r->s, oc_span_str(key), &obj) == 0;
}

static void pass_s(unsigned seconds) {
    for (unsigned i = 0; i < seconds; i++) {
        rig_pass_ms(r, 1000);
        oc_objects_tick(r->s);
    }
}

static void remove_checkpoint(void) {
    char path[512];

    rig_path(r, "checkpoint", path);
    assert_int_equal(unlink(path), 0);
}

static void test_picked_stamps(void **state) {
    struct oc_write w = {.key = K};

    (void)state;
    rig_open(r);
    assert_int_equal(oc_objects_newest_stamp(r->s), 0);
    assert_int_equal(rig_write(r, &w, 1, 10), 0);
    assert_true(w.version == w.seq && w.seq == oc_objects_newest_version(r->s));
    rig_reopen(r, false);
    assert_true(oc_objects_newest_stamp(r->s) == w.version);
    assert_true(put("other", AHEAD, 10));
    assert_int_equal(rig_delete(r, "other"), 0);
    rig_reopen(r, true);
    assert_int_equal(rig_write(r, &w, 2, 10), 0);
    assert_true(w.version == AHEAD + 1 && w.seq < AHEAD && peek("k").seq == w.seq);
    rig_expect(r, "k", 2, 10);
    assert_true(put("other", UINT64_MAX, 10));
    assert_int_equal(rig_write(r, &w, 3, 10), OC_E_RANGE);
}

static void test_admission(void **state) {
    struct oc_write w = {.key = K, .stamp = 30, .expires_at_s = 1};

    (void)state;
    rig_open(r);
    assert_true(mark("k", 10, OC_OBJECT_MISSING));
    assert_false(mark("k", 10, OC_OBJECT_MISSING));
    assert_false(put("k", 9, 10));
    assert_true(put("k", 10, 10));
    uint64_t appended = rig_stats(r).appended_bytes;
    assert_false(put("k", 10, 10));
    assert_false(put("k", 9, LARGE));
    assert_false(mark("k", 10, OC_OBJECT_MISSING));
    assert_false(mark("k", 10, OC_OBJECT_DELETED));
    assert_int_equal(rig_stats(r).appended_bytes, appended);
    assert_int_equal(rig_count_values(r), 0);
    rig_expect(r, "k", 10, 10);

    oc_objects_set_floor(r->s, peek("k").seq, false);
    assert_false(put("k", 9, 10));
    assert_false(mark("k", 10, OC_OBJECT_MISSING));
    assert_true(put("k", 10, 10));
    assert_true(mark("k", 20, OC_OBJECT_DELETED));
    assert_false(put("k", 20, 10));

    assert_true(admits(w, 10)); /* expired */
    assert_false(put("k", 30, 10));
    assert_true(put("k", 31, 10));
    w = (struct oc_write){.key = K, .stamp = 5, .ignore_through = peek("k").seq - 1};
    assert_false(admits(w, 10));
    w.ignore_through++;
    assert_true(admits(w, 10));
    rig_reopen(r, false);
    rig_expect(r, "k", 5, 10);
}

static void test_an_unreadable_value_is_repaired_by_its_own_stamp(void **state) {
    char path[512];

    (void)state;
    r->cfg.memory_bytes = 0;
    rig_open(r);
    assert_true(put("k", 10, 100));
    assert_true(rig_nth_file(r, "seg", 0, path));
    rig_flip(path, peek("k").offset * UINT64_C(8) + OC_REC_HEADER_BYTES, 1); /* in the stamp */
    assert_false(rig_has(r, "k", 10, 100));
    assert_false(put("k", 9, 100));
    assert_true(put("k", 10, 100));
    rig_expect(r, "k", 10, 100);
}

static void test_invalid_writes(void **state) {
    struct oc_write marker = {.key = K, .kind = OC_OBJECT_DELETED};
    struct oc_write deletion = {.key = K, .is_delete = true, .stamp = 1};

    (void)state;
    rig_open(r);
    assert_int_equal(rig_write(r, &marker, 1, 1), OC_E_INVALID);
    assert_int_equal(rig_write(r, &marker, 1, LARGE), OC_E_INVALID);
    assert_int_equal(rig_write(r, &deletion, 0, 0), OC_E_INVALID);
}

static void append(struct oc_batch *b, struct oc_write *w, size_t count) {
    oc_batch_init(b);
    for (size_t i = 0; i < count; i++) {
        oc_batch_add(b, &w[i]);
    }
    oc_objects_append(r->s, b);
}

static void test_writes_in_flight(void **state) {
    struct oc_write a[] = {{.key = K, .stamp = 20},
                           {.key = K, .stamp = 10},
                           {.key = K, .stamp = 30},
                           {.key = K, .stamp = 30}};
    struct oc_write early = {.key = K, .stamp = 25}, late = early;
    struct oc_batch first, second, third;

    (void)state;
    rig_open(r);
    append(&first, a, OC_ARRAY_LEN(a));
    append(&second, &early, 1);
    append(&third, &late, 1);
    assert_int_equal(oc_objects_publish(r->s, &second), 1);
    assert_true(early.result == OC_AGAIN && !early.superseded);
    assert_int_equal(oc_objects_publish(r->s, &first), 0);
    assert_true(!a[0].superseded && a[1].superseded && !a[2].superseded && a[3].superseded);
    assert_int_equal(oc_objects_publish(r->s, &third), 0);
    assert_true(late.superseded && peek("k").seq == a[2].seq);
}

static void test_a_failed_write_supersedes_nothing(void **state) {
    struct oc_write w[] = {{.key = K, .stamp = 20}, {.key = K, .stamp = 10}};
    struct oc_batch b;

    (void)state;
    r->cfg.sync = OC_SYNC_ALWAYS;
    rig_open(r);
    syncs_fail = true;
    append(&b, w, 2);
    assert_int_equal(oc_objects_publish(r->s, &b), 2);
    assert_true(w[0].result == OC_E_UNAVAILABLE && w[0].version == 0 && w[0].seq == 0);
    assert_true(w[1].result == OC_AGAIN && !w[1].superseded);
}

enum { RACERS = 4, RACES = 3000 };

/* Returns how often a commit failed, or returned before its stamp or a greater one was readable. */
static void *race(void *arg) {
    uint64_t *faults = arg;

    for (uint64_t stamp = 1; stamp <= RACES; stamp++) {
        struct oc_write w = {.key = K, .stamp = stamp};
        struct oc_object obj;
        struct oc_batch b;

        oc_batch_init(&b);
        oc_batch_add(&b, &w);
        *faults += oc_objects_commit(r->s, &b) != 0 || oc_objects_find(r->s, K, &obj) != 0 ||
                   obj.version < stamp;
    }
    return NULL;
}

static void test_racing_commits_write_each_stamp_once(void **state) {
    pthread_t threads[RACERS];
    uint64_t faults[RACERS] = {0};

    (void)state;
    rig_open(r);
    for (unsigned i = 0; i < RACERS; i++) {
        assert_int_equal(pthread_create(&threads[i], NULL, race, &faults[i]), 0);
    }
    for (unsigned i = 0; i < RACERS; i++) {
        assert_int_equal(pthread_join(threads[i], NULL), 0);
    }
    for (unsigned i = 0; i < RACERS; i++) {
        assert_int_equal(faults[i], 0);
    }
    assert_int_equal(rig_stats(r).appended_records, RACES);
}

static void test_conditional_deletions(void **state) {
    struct oc_write w = {.key = K, .is_delete = true};

    (void)state;
    rig_open(r);
    assert_true(put("k", 10, 10));
    w.only_version = peek("k").seq;
    assert_int_equal(rig_write(r, &w, 0, 0), OC_E_PRECONDITION);
    w.only_version = 10;
    assert_int_equal(rig_write(r, &w, 0, 0), 0);
    assert_true(mark("k", 10, OC_OBJECT_DELETED));
    w = (struct oc_write){.key = K, .is_delete = true, .only_seq = 10};
    assert_int_equal(rig_write(r, &w, 0, 0), OC_E_PRECONDITION);
    w.only_seq = peek("k").seq;
    assert_int_equal(rig_write(r, &w, 0, 0), 0);
    assert_false(is_there("k"));
}

static void test_a_condition_waits_for_a_write_in_flight_that_changes_its_answer(void **state) {
    struct oc_write plain = {.key = K}, gone = {.key = K, .is_delete = true};
    struct oc_write w[] = {{.key = K, .condition = OC_WRITE_IF_ABSENT},
                           {.key = K, .condition = OC_WRITE_IF_PRESENT},
                           {.key = K, .condition = OC_WRITE_IF_VERSION, .if_version = 1}};
    struct oc_batch first, second;

    (void)state;
    rig_open(r);
    for (int deleting = 0; deleting < 2; deleting++) {
        append(&first, deleting ? &gone : &plain, 1);
        append(&second, w, 3);
        assert_int_equal(oc_objects_publish(r->s, &second), 3);
        assert_true(w[0].result == OC_AGAIN && w[0].contended);
        assert_true(w[1].result == OC_AGAIN && w[1].contended);
        assert_int_equal(w[2].result, OC_E_PRECONDITION);
        assert_int_equal(oc_objects_publish(r->s, &first), 0);
    }
    append(&first, w, 2); /* the same within one batch */
    assert_int_equal(oc_objects_publish(r->s, &first), 1);
    assert_true(w[0].result == 0 && w[1].contended);
}

static void test_a_hidden_value_is_absent_and_is_deleted_all_the_same(void **state) {
    struct oc_write w = {.key = K, .condition = OC_WRITE_IF_VERSION, .if_version = 10};

    (void)state;
    rig_open(r);
    assert_true(put("k", 10, 10));
    w.ignore_through = peek("k").seq;
    assert_int_equal(rig_write(r, &w, 1, 10), OC_E_PRECONDITION);
    oc_objects_set_floor(r->s, peek("k").seq, false);
    w = (struct oc_write){.key = K, .is_delete = true, .condition = OC_WRITE_IF_PRESENT};
    assert_int_equal(rig_write(r, &w, 0, 0), 0);
    assert_true(w.was_absent);
    oc_objects_set_floor(r->s, 0, false);
    assert_false(is_there("k"));
}

static struct oc_write same_file(void) {
    return (struct oc_write){.key = K,
                             .upload = oc_upload_same(r->s),
                             .condition = OC_WRITE_IF_VERSION,
                             .if_version = peek("k").version};
}

static void test_a_file_that_is_taken_over_outlives_the_old_expiry(void **state) {
    struct oc_write w = {.key = K};
    struct oc_batch b;

    (void)state;
    rig_open(r);
    w.expires_at_s = oc_objects_time_s(r->s) + 2;
    assert_int_equal(rig_write(r, &w, 1, LARGE), 0);
    w = same_file();
    append(&b, &w, 1);
    pass_s(70);
    assert_int_equal(oc_objects_publish(r->s, &b), 0);
    oc_upload_free(w.upload);
    pass_s(70);
    for (int clean = 0; clean < 2; clean++) {
        rig_expect(r, "k", 1, LARGE);
        assert_true(rig_stats(r).value_files == 1 && oc_objects_verify(r->s));
        rig_reopen(r, clean);
    }
    rig_expect(r, "k", 1, LARGE);
}

static void test_a_file_that_is_taken_over_and_replaced_goes_once(void **state) {
    struct oc_write w;
    struct oc_batch b;

    (void)state;
    rig_open(r);
    assert_true(put("k", 10, LARGE));
    w = same_file();
    append(&b, &w, 1);
    assert_true(put("k", AHEAD, 10));
    assert_int_equal(oc_objects_publish(r->s, &b), 0);
    oc_upload_free(w.upload);
    assert_int_equal(rig_stats(r).unlink_queue, 1);
    w = same_file(); /* this value has no file */
    append(&b, &w, 1);
    assert_true(oc_objects_publish(r->s, &b) == 1 && w.result == OC_E_PRECONDITION);
    oc_upload_free(w.upload);
    rig_expect(r, "k", AHEAD, 10);
}

static int count_listed(void *arg, struct oc_span key, const struct oc_object *obj) {
    (void)key;
    *(uint64_t *)arg += obj->version;
    return 0;
}

static void expect_entries(void) {
    static uint8_t dst[OC_HOT_COPY_MAX];
    struct oc_object obj;
    struct oc_hot hot;
    uint64_t stamps = 0;
    bool more;

    assert_true(peek("deleted").kind == OC_OBJECT_DELETED && peek("deleted").version == 3);
    assert_true(peek("missing").kind == OC_OBJECT_MISSING && peek("missing").version == AHEAD);
    assert_int_equal(oc_objects_find(r->s, OC_SPAN_LIT("missing"), &obj), OC_E_NOT_FOUND);
    assert_int_equal(oc_objects_find_hot(r->s, OC_SPAN_LIT("deleted"), dst, &obj, &hot),
                     OC_E_NOT_FOUND);
    rig_expect(r, "small", 10, 100);
    rig_expect(r, "large", 200, LARGE);
    assert_int_equal(oc_objects_find_hot(r->s, OC_SPAN_LIT("small"), dst, &obj, &hot), 0);
    assert_true(hot.there && obj.version == 10 && obj.seq == peek("small").seq);
    assert_int_equal(
        oc_objects_list(r->s, OC_SPAN_EMPTY, OC_SPAN_EMPTY, 9, count_listed, &stamps, &more), 0);
    assert_int_equal(stamps, 210);
    assert_true(rig_stats(r).keys == 2 && rig_stats(r).markers == 2);
    assert_true(oc_objects_newest_stamp(r->s) == AHEAD && oc_objects_verify(r->s));
}

static void write_garbage(void) {
    for (unsigned i = 0; i < 30; i++) {
        assert_true(put("garbage", i + 1, 100000));
    }
    assert_int_equal(rig_delete(r, "garbage"), 0);
    pass_s(1);
}

static void test_stamps_and_markers_survive(void **state) {
    (void)state;
    r->cfg.reclaim = true;
    r->cfg.sync = OC_SYNC_INTERVAL; /* only what is durable is compacted */
    rig_open(r);
    assert_true(put("deleted", 2, 100) && mark("deleted", 3, OC_OBJECT_DELETED));
    assert_true(mark("missing", AHEAD, OC_OBJECT_MISSING));
    assert_true(put("small", 10, 100) && put("large", 200, LARGE));
    expect_entries();
    write_garbage();
    rig_reopen(r, false); /* from footers */
    expect_entries();
    write_garbage();
    for (unsigned i = 0; i < 100 && rig_stats(r).moved_records < 4; i++) {
        (void)oc_objects_reclaim(r->s);
        pass_s(1);
    }
    assert_true(rig_stats(r).moved_records >= 4);
    expect_entries();
    rig_reopen(r, true); /* from the checkpoint */
    expect_entries();
    rig_close(r, true);
    remove_checkpoint();
    rig_open(r); /* from the moved segment */
    expect_entries();
}

/* Type lengths of 1 and 2 share their byte in the index with the two markers. */
static const struct {
    const char *key;
    uint8_t type_len;
    size_t stored;
} typed[] = {{"a", 1, 1}, {"b", 2, 100}, {"c", 255, 20000}, {"d", 255, LARGE}};
#define TYPED_EXPIRY_S 4000000000u
static const uint16_t details[] = {1, 0, OC_EXPIRY_DEFAULT, 999};

static void put_typed(void) {
    for (size_t i = 0; i < OC_ARRAY_LEN(typed); i++) {
        struct oc_write w = {.key = oc_span_str(typed[i].key),
                             .type_len = typed[i].type_len,
                             .expires_at_s = TYPED_EXPIRY_S,
                             .expiry_detail = details[i]};

        assert_int_equal(rig_write(r, &w, 7, typed[i].stored), 0);
    }
}

static void expect_types(void) {
    static uint8_t stored[LARGE], dst[OC_REC_TOTAL_MAX];

    for (size_t i = 0; i < OC_ARRAY_LEN(typed); i++) {
        struct oc_span key = oc_span_str(typed[i].key), first;
        struct oc_object obj;
        struct oc_reader *reader;

        value_fill(7, stored, typed[i].stored);
        assert_int_equal(oc_objects_find(r->s, key, &obj), 0);
        assert_int_equal(obj.expires_at_s, TYPED_EXPIRY_S);
        assert_int_equal(obj.expiry_detail, details[i]);
        assert_int_equal(obj.len, typed[i].stored - typed[i].type_len);
        if (oc_object_is_small(&obj)) {
            assert_int_equal(oc_objects_read(r->s, key, &obj, dst, false, &first), 0);
            assert_int_equal(first.len, obj.len);
        } else {
            assert_int_equal(oc_reader_open(r->s, key, &obj, &reader, NULL), 0);
            assert_int_equal(oc_reader_chunk(reader, 0, dst, false, &first), 0);
            oc_reader_close(reader);
        }
        assert_true(
            oc_span_equal(oc_object_type(&obj, first.p), oc_span(stored, typed[i].type_len)));
        assert_true(oc_span_equal(first, oc_span(stored + typed[i].type_len, first.len)));
    }
    assert_true(rig_stats(r).markers == 0 && oc_objects_verify(r->s));
}

static void test_types_and_expiry_details_survive(void **state) {
    (void)state;
    r->cfg.reclaim = true;
    r->cfg.sync = OC_SYNC_INTERVAL;
    rig_open(r);
    assert_int_equal(rig_write(r, &(struct oc_write){.key = K, .type_len = 4}, 7, 3), OC_E_INVALID);
    put_typed();
    expect_types();
    rig_reopen(r, false); /* by a scan */
    expect_types();
    put_typed(); /* into a segment that will be compacted */
    write_garbage();
    rig_reopen(r, false); /* from footers */
    expect_types();
    write_garbage();
    for (unsigned i = 0; i < 100 && rig_stats(r).moved_records < 3; i++) {
        (void)oc_objects_reclaim(r->s);
        pass_s(1);
    }
    assert_true(rig_stats(r).moved_records >= 3);
    expect_types();
    rig_reopen(r, true); /* from the checkpoint */
    expect_types();
    rig_close(r, true);
    remove_checkpoint();
    rig_open(r); /* from the moved segment */
    expect_types();
}

static void test_quiet_reads_and_writes(void **state) {
    static uint8_t dst[OC_HOT_COPY_MAX];
    struct oc_object obj;
    struct oc_span value;
    struct oc_hot hot;

    (void)state;
    rig_open(r);
    assert_true(put("k", 1, 100));
    assert_int_equal(rig_stats(r).memory_values, 1);
    assert_true(admits((struct oc_write){.key = K, .stamp = 2, .quiet = true}, 100));
    obj = peek("k");
    assert_int_equal(oc_objects_read(r->s, K, &obj, dst, false, &value), 0);
    assert_int_equal(rig_stats(r).memory_values, 0);
    assert_int_equal(peek("k").reads, 0);
    rig_expect(r, "k", 2, 100);
    assert_int_equal(peek("k").reads, 1);
    for (unsigned i = 2; i < 5; i++) {
        assert_int_equal(oc_objects_find_hot(r->s, K, dst, &obj, &hot), 0);
        assert_true(hot.there);
        assert_int_equal(peek("k").reads, i < 3 ? i : 3);
    }
}

static void put_expiring(const char *key, uint64_t stamp, enum oc_object_kind kind,
                         uint32_t ttl_s) {
    assert_true(admits((struct oc_write){.key = oc_span_str(key),
                                         .stamp = stamp,
                                         .kind = kind,
                                         .expires_at_s = oc_objects_time_s(r->s) + ttl_s},
                       0));
}

static void test_guard_after_expiry(void **state) {
    (void)state;
    r->cfg.stamped = true;
    rig_open(r);
    assert_true(put("overwritten", 1, 0)); /* so that it leaves with a tombstone */
    put_expiring("overwritten", 10, OC_OBJECT_VALUE, 1);
    put_expiring("marker", 10, OC_OBJECT_DELETED, 1);
    put_expiring("equal", 10, OC_OBJECT_VALUE, 1);
    put_expiring("old", 10, OC_OBJECT_VALUE, 65);
    assert_true(put("deleted", 10, 0));
    assert_int_equal(rig_delete(r, "deleted"), 0);
    assert_true(put("deleted", 9, 0));
    pass_s(55);
    assert_int_equal(rig_stats(r).expired, 3);
    assert_false(put("overwritten", 9, 0));
    assert_false(put("marker", 9, 0));
    assert_true(put("equal", 10, 0));
    pass_s(15);
    assert_int_equal(rig_stats(r).expired, 4);
    assert_true(put("marker", 9, 0));
    assert_true(put("old", 9, 0));
}

static void test_guard_after_eviction(void **state) {
    char key[16];

    (void)state;
    r->cfg.stamped = r->cfg.reclaim = true;
    r->cfg.max_disk_bytes = 8u << 20;
    rig_open(r);
    assert_true(put("small", 10, 1000) && put("large", 10, LARGE) &&
                mark("marker", 10, OC_OBJECT_DELETED));
    for (unsigned i = 0; i < 150; i++) {
        (void)snprintf(key, sizeof key, "filler%u", i);
        assert_int_equal(rig_put_waiting(r, key, i, 100000), 0);
    }
    assert_false(is_there("small") || is_there("marker") || is_there("large"));
    assert_false(put("small", 9, 1) || put("marker", 9, 1) || put("large", 9, 1));
}

enum { SCANNED = 1500 };

/* Counts the visit, and changes the index around the cursor. */
static void visit(void *arg, struct oc_span key, const struct oc_object *obj) {
    unsigned *visits = arg;
    char other[32];

    assert_true(oc_span_starts_with(key, OC_SPAN_LIT("b/")) && obj->quiet && obj->reads == 0);
    visits[0]++;
    if (obj->version <= SCANNED) {
        visits[obj->version]++;
        (void)snprintf(other, sizeof other, "b/%u+", visits[0] % 100);
        assert_int_equal(visits[0] % 3 == 0 ? rig_delete(r, other) : rig_put(r, other, 1, 1), 0);
    }
}

static void test_scan(void **state) {
    static unsigned visits[SCANNED + 1];
    char key[32], prefix[] = "b/";
    unsigned calls = 0;

    (void)state;
    rig_open(r);
    for (unsigned i = 0; i < 3 * SCANNED; i++) {
        (void)snprintf(key, sizeof key, "%c/%u", "abc"[i % 3], i / 3);
        assert_true(mark(key, i / 3 + 1, (enum oc_object_kind)(i / 3 % 3)));
    }
    assert_true(admits(
        (struct oc_write){.key = OC_SPAN_LIT("b/expired"), .stamp = 1, .expires_at_s = 1}, 0));
    struct oc_scan *scan = oc_scan_new(r->s, oc_span_str(prefix), false);
    prefix[0] = 'c';
    for (bool more = true; more; calls++) {
        unsigned before = visits[0];

        more = oc_scan_next(scan, 10, visit, visits);
        assert_true(visits[0] - before <= 10);
    }
    oc_scan_free(scan);
    assert_true(calls < 2 * SCANNED / 10); /* the other prefixes were not walked */
    for (unsigned i = 1; i <= SCANNED; i++) {
        assert_int_equal(visits[i], 1);
    }
    assert_int_equal(peek("b/0").reads, 0);
}

static bool lost_after(bool clean, bool reboot) {
    assert_int_equal(rig_put(r, "k", 1, 100), 0);
    rig_close(r, clean);
    boot = (uint8_t)(boot + reboot);
    rig_open(r);
    return oc_objects_lost_writes(r->s);
}

static void test_lost_writes(void **state) {
    char path[512];

    (void)state;
    r->cfg.stamped = true;
    rig_open(r);
    assert_false(oc_objects_lost_writes(r->s));
    assert_false(lost_after(false, false));
    assert_false(lost_after(true, true));
    assert_true(lost_after(false, true));
    assert_true(lost_after(false, false)); /* it may not have been acted on yet */
    assert_true(lost_after(true, false));
    pass_s(40);
    assert_true(lost_after(true, false));
    oc_objects_acknowledge_loss(r->s);
    r->cfg.sync = OC_SYNC_ALWAYS;
    assert_false(lost_after(false, false));
    assert_false(lost_after(false, true));
    assert_false(lost_after(true, false));
    rig_close(r, true);
    rig_path(r, "checkpoint", path);
    rig_flip(path, 80, 1);
    rig_open(r);
    assert_false(oc_objects_lost_writes(r->s));
    rig_close(r, true);
    remove_checkpoint();
    assert_true(rig_nth_file(r, "seg", 0, path));
    rig_flip(path, OC_SEG_HEADER_BYTES + 8, 1);
    rig_open(r);
    assert_true(oc_objects_lost_writes(r->s));
    assert_true(lost_after(false, false));
    oc_objects_acknowledge_loss(r->s);
    assert_false(lost_after(false, false)); /* the same damage */
    assert_false(lost_after(true, false));
    rig_close(r, true);
    remove_checkpoint();
    assert_true(rig_nth_file(r, "seg", 1, path));
    rig_flip(path, 8, 1);
    rig_open(r);
    assert_true(oc_objects_lost_writes(r->s));
    oc_objects_acknowledge_loss(r->s);
    assert_false(lost_after(false, false));
}

static int open_when_full(void *ctx, const char *path, unsigned flags, struct oc_file **ret,
                          struct oc_error *err) {
    return strcmp(path, "FORMAT.new") == 0 ? OC_E_EXHAUSTED
                                           : r->disk->open(ctx, path, flags, ret, err);
}

static void be_full(struct oc_disk *disk) {
    disk->open = open_when_full;
}

static void expect_format(const char *want) {
    char path[512], text[32] = "";

    rig_path(r, "FORMAT", path);
    FILE *f = fopen(path, "r");
    assert_non_null(f);
    assert_int_equal(fread(text, 1, sizeof text, f), 17);
    assert_int_equal(fclose(f), 0);
    assert_string_equal(text, want);
}

static int put_with_detail(uint16_t detail, size_t len) {
    struct oc_write w = {
        .key = K, .expires_at_s = oc_objects_time_s(r->s) + 2, .expiry_detail = detail};

    return rig_write(r, &w, 7, len);
}

static void test_upgrade_on_a_full_volume(void **state) {
    char path[512];

    (void)state;
    rig_open(r);
    rig_close(r, true);
    rig_path(r, "FORMAT", path);
    rig_write_file(path, "ocache objects 1\n", 17);
    r->change = be_full;
    rig_open(r);
    expect_format("ocache objects 2\n");
    assert_int_equal(put_with_detail(1, 10), 0);
    expect_format("ocache objects 3\n");
}

static void test_only_an_expiry_detail_brings_format_3(void **state) {
    char path[512];

    (void)state;
    rig_open(r);
    assert_int_equal(put_with_detail(0, 10), 0);
    assert_int_equal(put_with_detail(OC_EXPIRY_DEFAULT + 1, 11), OC_E_INVALID);
    syncs_fail = true;
    assert_int_equal(put_with_detail(1, 12), OC_E_UNAVAILABLE);
    syncs_fail = false;
    rig_reopen(r, false);
    rig_expect(r, "k", 7, 10);
    expect_format("ocache objects 2\n");
    assert_int_equal(put_with_detail(1, 13), 0);
    rig_path(r, "FORMAT", path);
    for (unsigned bit = 0; bit < 8; bit++) { /* the first two make a 2 and a 1 of the 3 */
        rig_close(r, false);
        rig_flip(path, 15, (uint8_t)(1u << bit));
        rig_open(r);
        expect_format("ocache objects 3\n");
        rig_expect(r, "k", 7, 13);
    }
}

static void test_a_value_expires_at_its_millisecond(void **state) {
    static uint8_t dst[OC_HOT_COPY_MAX];
    struct oc_object obj;
    struct oc_hot hot;

    (void)state;
    rig_open(r);
    assert_int_equal(put_with_detail(300, 10), 0);
    rig_pass_ms(r, 1699 - oc_objects_time_ms(r->s) % 1000);
    assert_true(is_there("k"));
    assert_int_equal(oc_objects_find_hot(r->s, K, dst, &obj, &hot), 0);
    assert_int_equal(obj.expiry_detail, 300);
    oc_hot_done(&hot);
    rig_pass_ms(r, 1);
    assert_false(is_there("k"));
    assert_int_equal(oc_objects_find_hot(r->s, K, dst, &obj, &hot), OC_E_NOT_FOUND);
    assert_int_equal(
        rig_write(r, &(struct oc_write){.key = K, .condition = OC_WRITE_IF_ABSENT}, 8, 1), 0);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup_teardown(test_picked_stamps, setup, teardown),
        cmocka_unit_test_setup_teardown(test_admission, setup, teardown),
        cmocka_unit_test_setup_teardown(test_an_unreadable_value_is_repaired_by_its_own_stamp,
                                        setup, teardown),
        cmocka_unit_test_setup_teardown(test_invalid_writes, setup, teardown),
        cmocka_unit_test_setup_teardown(test_writes_in_flight, setup, teardown),
        cmocka_unit_test_setup_teardown(test_a_failed_write_supersedes_nothing, setup, teardown),
        cmocka_unit_test_setup_teardown(test_racing_commits_write_each_stamp_once, setup, teardown),
        cmocka_unit_test_setup_teardown(test_conditional_deletions, setup, teardown),
        cmocka_unit_test_setup_teardown(
            test_a_condition_waits_for_a_write_in_flight_that_changes_its_answer, setup, teardown),
        cmocka_unit_test_setup_teardown(test_a_hidden_value_is_absent_and_is_deleted_all_the_same,
                                        setup, teardown),
        cmocka_unit_test_setup_teardown(test_a_file_that_is_taken_over_outlives_the_old_expiry,
                                        setup, teardown),
        cmocka_unit_test_setup_teardown(test_a_file_that_is_taken_over_and_replaced_goes_once,
                                        setup, teardown),
        cmocka_unit_test_setup_teardown(test_stamps_and_markers_survive, setup, teardown),
        cmocka_unit_test_setup_teardown(test_types_and_expiry_details_survive, setup, teardown),
        cmocka_unit_test_setup_teardown(test_quiet_reads_and_writes, setup, teardown),
        cmocka_unit_test_setup_teardown(test_guard_after_expiry, setup, teardown),
        cmocka_unit_test_setup_teardown(test_guard_after_eviction, setup, teardown),
        cmocka_unit_test_setup_teardown(test_scan, setup, teardown),
        cmocka_unit_test_setup_teardown(test_lost_writes, setup, teardown),
        cmocka_unit_test_setup_teardown(test_upgrade_on_a_full_volume, setup, teardown),
        cmocka_unit_test_setup_teardown(test_only_an_expiry_detail_brings_format_3, setup,
                                        teardown),
        cmocka_unit_test_setup_teardown(test_a_value_expires_at_its_millisecond, setup, teardown),
    };

    return cmocka_run_group_tests(tests, NULL, NULL);
}
