/* The values in etcd. The texts here are the stored format, which other versions must read. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdio.h>

#include <cmocka.h>

#include "base/check.h"
#include "core/kv/member/record.h"

static const char record[] =
    "{\"version\":3,\"features\":5,\"node_id\":\"cache-a\",\"epoch\":3,\"key_sha256\":"
    "\"fedc2233445566778899aabbccddeeff00112233445566778899aabbccddeeff\",\"owner\":{\"endpoint\":"
    "\"10.0.0.1:50055\",\"incarnation\":\"01ab00000000000000000000000000ff\"}}";

static void test_member_round_trip(void **state) {
    struct oc_kv_member member;
    struct oc_kv_value value;

    (void)state;
    assert_int_equal(oc_kv_member_decode(oc_span_str(record), &member), 0);
    assert_string_equal(member.node_id, "cache-a");
    assert_string_equal(member.endpoint, "10.0.0.1:50055");
    assert_memory_equal(member.incarnation.bytes, ((uint8_t[16]){1, 0xab, [15] = 0xff}), 16);
    assert_int_equal(member.epoch, 3);
    assert_int_equal(member.features, 5);
    oc_kv_member_encode(&member, &value);
    assert_string_equal(value.text, record);

    member.features = UINT64_MAX;
    oc_kv_member_encode(&member, &value);
    assert_int_equal(oc_kv_member_decode(oc_kv_value_span(&value), &member), 0);
    assert_true(member.features == UINT64_MAX);
}

static void test_member_variants(void **state) {
    static const struct {
        const char *from, *to;
        int code;
    } cases[] = {
        {"\"features\":5,", "", 0},
        {"\"epoch\"", "\"zone\":{\"x\":[1.5]},\"epoch\"", 0},
        {"\"endpoint\"", "\"nics\":null,\"endpoint\"", 0},
        {"10.0.0.1", "[fd00::1]", 0},
        {"\"version\":3", "\"version\":4", OC_E_UNIMPLEMENTED},
        {"\"version\":3", "\"version\":1,\"max_version\":2", OC_E_UNIMPLEMENTED},
        {"\"version\":3", "\"version\":3,\"max_version\":4", 0},
        {"\"version\":3,", "", OC_E_INVALID},
        {"key_sha256", "key", OC_E_INVALID},
        {"fedc", "fed", OC_E_INVALID},
        {"fedc", "FEDC", OC_E_INVALID},
        {"\"epoch\":3", "\"epoch\":0", OC_E_INVALID},
        {"\"epoch\":3", "\"epoch\":\"3\"", OC_E_INVALID},
        {"\"epoch\":3", "\"epoch\":3,\"epoch\":4", OC_E_INVALID},
        {"cache-a", "cache/a", OC_E_INVALID},
        {"cache-a", "cache\\u0000a", OC_E_INVALID},
        {"10.0.0.1", "0.0.0.0", OC_E_INVALID},
        {"10.0.0.1", "[::]", OC_E_INVALID},
        {"10.0.0.1", "localhost", OC_E_INVALID},
        {"50055", "0", OC_E_INVALID},
        {"50055", "65536", OC_E_INVALID},
        {"50055", "0x50", OC_E_INVALID},
        {"01ab", "01a", OC_E_INVALID},
        {"01ab", "01ag", OC_E_INVALID},
        {"01ab00000000000000000000000000ff", "00000000000000000000000000000000", OC_E_INVALID},
        {"}}", "}} x", OC_E_INVALID},
    };
    struct oc_kv_member member;
    char text[OC_KV_VALUE_MAX + 2];

    (void)state;
    for (size_t i = 0; i < OC_ARRAY_LEN(cases); i++) {
        const char *at = strstr(record, cases[i].from);

        (void)snprintf(text, sizeof text, "%.*s%s%s", (int)(at - record), record, cases[i].to,
                       at + strlen(cases[i].from));
        if (oc_kv_member_decode(oc_span_str(text), &member) != cases[i].code) {
            fail_msg("wrong result for %s", text);
        }
    }
    (void)snprintf(text, sizeof text, "%-*s", (int)OC_KV_VALUE_MAX + 1, record);
    assert_int_equal(oc_kv_member_decode(oc_span(text, OC_KV_VALUE_MAX), &member), 0);
    assert_int_equal(oc_kv_member_decode(oc_span_str(text), &member), OC_E_INVALID);
}

static void test_placement(void **state) {
    static const char *const nodes[] = {"a", "b"};
    static const struct {
        const char *text;
        bool matches;
    } cases[] = {
        {"{\"version\":1,\"features\":8,\"weights\":[],\"nodes\":[\"b\",\"a\"]}", true},
        {"{\"version\":2,\"nodes\":[\"a\",\"b\"]}", false},
        {"{\"version\":1,\"nodes\":[\"a\"]}", false},
        {"{\"version\":1,\"nodes\":[\"a\",\"a\"]}", false},
        {"{\"version\":1,\"nodes\":[\"a\",\"b\",\"c\"]}", false},
        {"{\"version\":1,\"nodes\":[\"a\",2]}", false},
        {"{\"version\":1}", false},
        {"", false},
    };

    struct oc_kv_placement_record known = {0}, found;

    (void)state;
    assert_int_equal(oc_kv_hosts_init(&known.current, nodes, 2, 1, NULL), 0);
    for (size_t i = 0; i < OC_ARRAY_LEN(cases); i++) {
        assert_int_equal(oc_kv_placement_decode(oc_span_str(cases[i].text), "c", &found) &&
                             oc_kv_placement_follows(&known, &found),
                         cases[i].matches);
    }
}

static void test_largest_placement(void **state) {
    char names[OC_KV_HOSTS_MAX][OC_KV_NODE_ID_MAX + 1] = {""};
    const char *nodes[OC_KV_HOSTS_MAX];
    struct oc_kv_placement_record stored = {.generation = OC_KV_EPOCH_MAX - 1}, found;
    struct oc_kv_value value;

    (void)state;
    for (size_t i = 0; i < OC_ARRAY_LEN(nodes); i++) {
        nodes[i] = memset(names[i], 'a' + (int)i, OC_KV_NODE_ID_MAX);
    }
    assert_int_equal(oc_kv_hosts_init(&stored.current, nodes, OC_KV_HOSTS_MAX, 16, NULL), 0);
    stored.next = stored.current;
    stored.next.since = stored.generation;
    stored.current.since = stored.generation - 1;
    oc_kv_placement_encode(&stored, "c", &value);
    assert_true(oc_kv_placement_decode(oc_kv_value_span(&value), "c", &found));
    assert_true(found.generation == stored.generation && oc_kv_placement_follows(&stored, &found));
}

static struct oc_kv_hosts hosts_of(const char *a, const char *b, unsigned replicas) {
    struct oc_kv_hosts hosts;

    assert_int_equal(oc_kv_hosts_init(&hosts, (const char *[]){a, b}, 2, replicas, NULL), 0);
    return hosts;
}

static void test_an_edited_or_copied_placement_is_rejected(void **state) {
    struct oc_kv_placement_record stored = {.generation = 2, .current = hosts_of("x", "y", 2)},
                                  found;
    struct oc_kv_value value;

    (void)state;
    oc_kv_placement_encode(&stored, "c", &value);
    assert_true(oc_kv_placement_decode(oc_kv_value_span(&value), "c", &found));
    assert_false(oc_kv_placement_decode(oc_kv_value_span(&value), "other", &found));
    *strchr(value.text, 'y') = 'z';
    assert_false(oc_kv_placement_decode(oc_kv_value_span(&value), "c", &found));
}

static void add_member(struct oc_kv_member_view *view, char name) {
    const struct oc_kv_member member = {.node_id = {name}, .incarnation = {{(uint8_t)name}}};

    assert_int_equal(oc_kv_member_view_add(view, &member), 0);
}

static void test_the_steps_of_a_change(void **state) {
    const struct oc_kv_hosts ab = hosts_of("a", "b", 1), bc = hosts_of("c", "b", 2);
    struct oc_kv_placement_record first = {.current = ab}, second, third;
    struct oc_kv_member_view view;

    (void)state;
    oc_kv_member_view_init(&view, 1);
    add_member(&view, 'b');
    assert_int_equal(oc_kv_placement_begin(&first, &ab, &view, &second, NULL), OC_E_EXISTS);
    assert_int_equal(oc_kv_placement_begin(&first, &bc, &view, &second, NULL), OC_E_PRECONDITION);
    add_member(&view, 'c');
    assert_int_equal(oc_kv_placement_begin(&first, &bc, &view, &second, NULL), 0);
    assert_true(oc_kv_hosts_equal(&second.current, &ab) && second.next.replicas == 2);
    assert_int_equal(oc_kv_placement_begin(&second, &bc, &view, &third, NULL), OC_E_EXISTS);

    oc_kv_placement_finish(&second, &third);
    assert_true(oc_kv_hosts_equal(&third.current, &second.next) && third.next.count == 0);
    assert_true(oc_kv_placement_follows(&first, &third));
    assert_false(oc_kv_placement_follows(&third, &second));

    assert_int_equal(oc_kv_placement_begin(&second, &ab, &view, &third, NULL), 0); /* cancels */
    assert_true(third.generation == 2 && third.next.count == 0);
    oc_kv_member_view_clear(&view);
}

static void test_epoch(void **state) {
    uint64_t epoch;

    (void)state;
    assert_true(oc_kv_epoch_decode(OC_SPAN_LIT("9223372036854775806"), &epoch));
    assert_true(epoch == OC_KV_EPOCH_MAX - 1);
    assert_false(oc_kv_epoch_decode(OC_SPAN_LIT("9223372036854775807"), &epoch));
    assert_false(oc_kv_epoch_decode(OC_SPAN_LIT("-1"), &epoch));
    assert_false(oc_kv_epoch_decode(OC_SPAN_EMPTY, &epoch));
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_member_round_trip),
        cmocka_unit_test(test_member_variants),
        cmocka_unit_test(test_placement),
        cmocka_unit_test(test_largest_placement),
        cmocka_unit_test(test_an_edited_or_copied_placement_is_rejected),
        cmocka_unit_test(test_the_steps_of_a_change),
        cmocka_unit_test(test_epoch),
    };

    return cmocka_run_group_tests(tests, NULL, NULL);
}
