/* oc_objects_newest_put, by which replication tells that a directory has gone back in time. */
#include <stdio.h>

#include "rig.h"
#include "store/objects/store.h"

#define KEYS 1200u

static struct rig rig;
static struct rig *const r = &rig;

static int setup(void **state) {
    (void)state;
    rig_init(r);
    return 0;
}

static int teardown(void **state) {
    (void)state;
    rig_done(r);
    return 0;
}

/* Returns its sequence number, or 0 if it was superseded. */
static uint64_t put(const char *key, uint64_t stamp, enum oc_object_kind kind, size_t len) {
    struct oc_write w = {.key = oc_span_str(key), .stamp = stamp, .kind = kind};

    assert_int_equal(rig_write(r, &w, stamp, len), 0);
    return w.seq;
}

static void test_every_put_raises_it_whatever_its_stamp(void **state) {
    (void)state;
    rig_open(r);
    assert_int_equal(oc_objects_newest_put(r->s), 0);
    uint64_t small = put("small", 9, OC_OBJECT_VALUE, 10);

    assert_int_equal(oc_objects_newest_put(r->s), small);
    uint64_t large = put("large", 8, OC_OBJECT_VALUE, OC_INLINE_MAX + 100);

    assert_int_equal(oc_objects_newest_put(r->s), large);
    uint64_t marker = put("marker", 7, OC_OBJECT_MISSING, 0);

    assert_true(0 < small && small < large && large < marker);
    assert_int_equal(put("small", 6, OC_OBJECT_VALUE, 10), 0);
    assert_int_equal(oc_objects_newest_put(r->s), marker);
}

/* A store writes marks, tombstones and checkpoints by itself. They must not hide a restore. */
static void test_restarts_and_deletes_leave_it(void **state) {
    (void)state;
    rig_open(r);
    assert_true(put("first", 9, OC_OBJECT_VALUE, 10) != 0);
    uint64_t last = put("last", 8, OC_OBJECT_VALUE, 10);

    for (unsigned i = 0; i < 4; i++) {
        assert_int_equal(rig_delete(r, "first"), 0);
        rig_pass_ms(r, 10000);
        oc_objects_tick(r->s);
        rig_reopen(r, i == 2);
        assert_int_equal(oc_objects_newest_put(r->s), last);
    }
    assert_true(oc_objects_newest_version(r->s) > last);
}

/* Returns the last put. The tombstones fill a segment, so it is not in the open one. */
static uint64_t put_and_delete(void) {
    char key[1000];
    uint64_t last = 0;

    r->cfg.segment_bytes = 1u << 20;
    rig_open(r);
    for (unsigned i = 0; i < KEYS; i++) {
        (void)snprintf(key, sizeof key, "%0999u", i);
        last = put(key, 1, OC_OBJECT_VALUE, 1);
    }
    for (unsigned i = 0; i < KEYS; i++) {
        (void)snprintf(key, sizeof key, "%0999u", i);
        assert_int_equal(rig_delete(r, key), 0);
    }
    return last;
}

static void test_it_outlasts_a_checkpoint_and_a_crash(void **state) {
    uint64_t last = put_and_delete();

    (void)state;
    assert_int_equal(oc_checkpoint_write(r->s, NULL, NULL), 0);
    rig_reopen(r, false);
    assert_int_equal(oc_objects_newest_put(r->s), last);
}

static void test_it_outlasts_its_segment_and_a_crash(void **state) {
    (void)state;
    r->cfg.reclaim = true;
    uint64_t last = put_and_delete();

    assert_int_equal(oc_seglog_sync(&r->s->log, NULL), 0);
    assert_int_equal(oc_seglog_mark(&r->s->log), 0);
    assert_int_equal(oc_seglog_sync(&r->s->log, NULL), 0);
    /* Less time than until CLOCK is due anyway. */
    for (unsigned step = 0; step < 400; step++) {
        oc_objects_tick(r->s);
        (void)oc_objects_reclaim(r->s); /* it may have more to do after a pause */
        rig_pass_ms(r, 10);
    }
    assert_true(rig_stats(r).reclaimed_segments >= 2);
    rig_reopen(r, false);
    assert_int_equal(oc_objects_newest_put(r->s), last);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup_teardown(test_every_put_raises_it_whatever_its_stamp, setup,
                                        teardown),
        cmocka_unit_test_setup_teardown(test_restarts_and_deletes_leave_it, setup, teardown),
        cmocka_unit_test_setup_teardown(test_it_outlasts_a_checkpoint_and_a_crash, setup, teardown),
        cmocka_unit_test_setup_teardown(test_it_outlasts_its_segment_and_a_crash, setup, teardown),
    };

    return cmocka_run_group_tests(tests, NULL, NULL);
}
