/* The choice of a reclaim action, on a store of 100 segments of 1000 bytes. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "core/evict/gain.h"

#define COUNT 95u
#define BYTES UINT64_C(1000)

static struct oc_gain_segment segments[COUNT];
static struct oc_gain_event events[OC_GAIN_EVENTS(COUNT)];
static struct oc_gain_store store;

/* Segment i has the versions above 10 (i + 1). */
static void fill(size_t from, uint64_t value_bytes, uint64_t tombstone_bytes) {
    for (size_t i = from; i < COUNT; i++) {
        segments[i] =
            (struct oc_gain_segment){.base = 10 * (i + 1),
                                     .newest_tombstone = tombstone_bytes > 0 ? 10 * (i + 2) : 0,
                                     .record_bytes = BYTES,
                                     .value_bytes = value_bytes,
                                     .tombstone_bytes = tombstone_bytes};
    }
}

static int setup(void **state) {
    (void)state;
    fill(0, BYTES, 0);
    store = (struct oc_gain_store){.segments = segments,
                                   .count = COUNT,
                                   .scratch = events,
                                   .pressure = OC_GAIN_FULL,
                                   .background_yield = 0.5,
                                   .limit_bytes = 100 * BYTES,
                                   .segment_bytes = BYTES,
                                   .copy_room_bytes = BYTES,
                                   .checkpoint.base = UINT64_MAX};
    return 0;
}

static struct oc_gain_choice expect(enum oc_gain_action action) {
    store.live_bytes = 0;
    for (size_t i = 0; i < COUNT; i++) {
        store.live_bytes += segments[i].value_bytes;
    }
    struct oc_gain_choice choice = oc_gain_choose(&store);

    assert_int_equal(choice.action, action);
    return choice;
}

static void test_a_full_cache_copies_only_for_a_good_yield(void **state) {
    (void)state;
    segments[7].value_bytes = 800;
    expect(OC_GAIN_EVICT);
    segments[9].value_bytes = 550;
    assert_int_equal(expect(OC_GAIN_COMPACT).segment, 9);
    store.copy_room_bytes = 549;
    expect(OC_GAIN_EVICT);
}

static void test_values_that_fit_are_copied_for_a_poor_one(void **state) {
    (void)state;
    fill(0, 780, 0); /* 74 % of the limit */
    expect(OC_GAIN_COMPACT);
    store.checkpoint.next_bytes = BYTES;
    expect(OC_GAIN_EVICT);
}

static void test_a_dead_segment_is_worth_a_sync_only_under_pressure(void **state) {
    (void)state;
    fill(94, 0, 0);
    assert_int_equal(expect(OC_GAIN_REMOVE).segment, 94);
    segments[94].state = OC_GAIN_UNSYNCED;
    assert_int_equal(expect(OC_GAIN_COMPACT).segment, 94);
    store.pressure = OC_GAIN_ROOM;
    expect(OC_GAIN_NOTHING);
}

static void test_a_release_begins_with_the_lowest_base_if_the_series_pays(void **state) {
    (void)state;
    fill(85, 0, BYTES);
    expect(OC_GAIN_EVICT);
    fill(50, 0, BYTES);
    segments[3].base = 1;
    assert_int_equal(expect(OC_GAIN_COMPACT).segment, 3);
    store.pressure = OC_GAIN_ROOM;
    assert_int_equal(expect(OC_GAIN_COMPACT).segment, 3);
    segments[20].state = OC_GAIN_BLOCKED;
    expect(OC_GAIN_NOTHING);
}

static void test_a_pinning_checkpoint_is_renewed_or_else_removed(void **state) {
    (void)state;
    fill(0, 0, BYTES);
    store.checkpoint.base = 5;
    expect(OC_GAIN_REMOVE_CHECKPOINT);
    store.checkpoint.renewable = true;
    assert_true(expect(OC_GAIN_WAIT).renew_checkpoint);
    store.pressure = OC_GAIN_ROOM;
    assert_true(expect(OC_GAIN_NOTHING).renew_checkpoint);
}

static void test_expired_values_and_dead_files_go_before_values_that_fit(void **state) {
    (void)state;
    store.expired_bytes = 10 * BYTES;
    expect(OC_GAIN_EVICT);
    store.expired_bytes = 25 * BYTES;
    store.checkpoint.next_bytes = 20 * BYTES; /* all of it may be of expired keys */
    expect(OC_GAIN_EXPIRE);
    store.dead_file_bytes = BYTES;
    expect(OC_GAIN_REMOVE_FILES);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup(test_a_full_cache_copies_only_for_a_good_yield, setup),
        cmocka_unit_test_setup(test_values_that_fit_are_copied_for_a_poor_one, setup),
        cmocka_unit_test_setup(test_a_dead_segment_is_worth_a_sync_only_under_pressure, setup),
        cmocka_unit_test_setup(test_a_release_begins_with_the_lowest_base_if_the_series_pays,
                               setup),
        cmocka_unit_test_setup(test_a_pinning_checkpoint_is_renewed_or_else_removed, setup),
        cmocka_unit_test_setup(test_expired_values_and_dead_files_go_before_values_that_fit, setup),
    };

    return cmocka_run_group_tests(tests, NULL, NULL);
}
