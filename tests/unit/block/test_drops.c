/* etcd's record of drops, with each write applied to the copy of its keys. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "base/clock.h"
#include "core/kv/drops/record.h"

#define LATER_NS (60 * OC_NS_PER_S)

static struct oc_kv_drop_keys keys;
static struct oc_kv_drop_record record;
static struct oc_kv_epochs ours;

static void note(const struct oc_etcd_kv *kv) {
    bool changed;

    assert_true(oc_kv_drop_keys_note(&keys, kv, &changed));
}

static int set_up(void **state) {
    (void)state;
    oc_kv_drop_keys_init(&keys, "c");
    oc_kv_drop_record_init(&record, 30);
    note(&(struct oc_etcd_kv){.key = oc_span_str(keys.key), .value = OC_SPAN_LIT("complete\n")});
    oc_kv_drop_record_observe(&record, &keys, true, 0);
    return 0;
}

static int tear_down(void **state) {
    (void)state;
    oc_kv_drop_keys_done(&keys);
    oc_kv_drop_record_done(&record);
    oc_kv_epochs_done(&ours);
    return 0;
}

/* Returns the bytes that it leaves in etcd. */
static size_t write_once(uint64_t now_ns) {
    struct oc_etcd_request request = {0};
    size_t bytes = 0;

    assert_true(oc_kv_drop_record_is_behind(&record, &ours, now_ns));
    oc_kv_drop_record_encode(&record, &keys, &ours, now_ns, &keys.write);
    oc_kv_drop_keys_build_write(&keys, &request);
    for (size_t i = 0; i < request.put_count; i++) {
        note(&request.puts[i]);
        bytes += request.puts[i].key.len + request.puts[i].value.len;
    }
    oc_kv_drop_record_observe(&record, &keys, true, now_ns);
    return bytes;
}

static struct oc_kv_digest name_of(uint32_t number) {
    struct oc_kv_digest name = {{0}};

    oc_store32(name.bytes, __builtin_bswap32(number));
    return name;
}

static void drop(uint32_t number) {
    static uint64_t epoch;
    const struct oc_kv_digest name = name_of(number);

    assert_true(oc_kv_epochs_raise(&ours, &name, epoch += 2));
}

static void assert_a_new_reader_knows_all(void) {
    OC_CLEANUP(oc_kv_drop_record_done) struct oc_kv_drop_record reader;

    oc_kv_drop_record_init(&reader, 30);
    oc_kv_drop_record_observe(&reader, &keys, true, 0);
    assert_true(reader.was_complete);
    assert_false(oc_kv_drop_record_is_behind(&reader, &ours, 0));
    assert_int_equal(reader.head.floor, ours.floor);
}

static void a_drop_leaves_at_most_2_kib_and_parts_are_used_again(void **state) {
    (void)state;
    for (uint32_t i = 0; i < 1500; i++) {
        drop(i % 1100);
        assert_in_range(write_once(0), 1, 2048);
    }
    assert_int_equal(ours.floor, 0);
    assert_in_range(keys.part_count, 1, 1101);
    assert_a_new_reader_knows_all();

    size_t parts = keys.part_count;
    assert_true(oc_kv_epochs_raise(&ours, NULL, oc_kv_epochs_get(&ours, NULL)));
    assert_in_range(write_once(0), 1, 2048);
    assert_false(record.is_split);
    for (uint32_t i = 0; i < 100; i++) {
        drop(5000 + i);
        assert_in_range(write_once(0), 1, 2048);
    }
    assert_int_equal(keys.part_count, parts);
    assert_a_new_reader_knows_all();
}

static void a_full_table_refuses_names_and_is_partial_until_all_is_written(void **state) {
    struct oc_kv_digest name = name_of(0);
    uint32_t count = 0;

    (void)state;
    for (; oc_kv_epochs_have_room(&ours, &name); name = name_of(++count)) {
        drop(count);
    }
    assert_int_equal(count, OC_KV_DROPPED_NAMES_MAX);
    assert_true(oc_kv_epochs_have_room(&ours, NULL) && ours.floor == 0);
    for (unsigned i = 0; i < 4; i++) {
        assert_in_range(write_once(0), 1, 1 << 20);
        assert_int_equal(record.state, OC_KV_DROPS_PARTIAL);
    }
    write_once(LATER_NS);
    assert_a_new_reader_knows_all();
}

static void a_damaged_part_makes_the_record_partial_until_it_is_replaced(void **state) {
    (void)state;
    for (uint32_t i = 0; i < 40; i++) {
        drop(i);
        write_once(0);
    }
    note(&(struct oc_etcd_kv){.key = OC_SPAN_LIT("/orbitkv/v1/c/invalidations/2"),
                              .value = OC_SPAN_LIT("junk")});
    oc_kv_drop_record_observe(&record, &keys, true, 0);
    assert_int_equal(record.state, OC_KV_DROPS_PARTIAL);
    write_once(LATER_NS);
    assert_a_new_reader_knows_all();
}

#define TEST(fn) cmocka_unit_test_setup_teardown(fn, set_up, tear_down)

int main(void) {
    const struct CMUnitTest tests[] = {
        TEST(a_drop_leaves_at_most_2_kib_and_parts_are_used_again),
        TEST(a_full_table_refuses_names_and_is_partial_until_all_is_written),
        TEST(a_damaged_part_makes_the_record_partial_until_it_is_replaced),
    };

    return cmocka_run_group_tests(tests, NULL, NULL);
}
