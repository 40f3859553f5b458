/* The limits of the Redis protocol's parser. tests/e2e/test_resp.py compares the rest with Valkey.
 */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "base/check.h"
#include "core/codec/resp_change.h"

static uint8_t scratch[OC_RESP_SCRATCH_BYTES];

static enum oc_resp_status parse(struct oc_span in, struct oc_resp_frame *ret) {
    return oc_resp_parse(&(struct oc_resp_parser){0}, in, scratch, ret);
}

static void test_framing(void **state) {
    static const struct {
        const char *input;
        enum oc_resp_status status;
    } cases[] = {
        {"*0\r\n", OC_RESP_WHOLE},
        {"*1\r\n$0\r\n\r\n", OC_RESP_WHOLE},
        {"*1048576\r\n", OC_RESP_PARTIAL},
        {"*1048577\r\n", OC_RESP_BAD},
        {"*\r\n", OC_RESP_BAD},
        {"*1\n", OC_RESP_BAD},
        {"*1\rx", OC_RESP_BAD},
        {"*1\r\n:1\r\n", OC_RESP_BAD},
        {"*1\r\n$-1\r\n", OC_RESP_BAD},
        {"*1\r\n$999999999999999999\r\n", OC_RESP_PARTIAL},
        {"*1\r\n$18446744073709551615", OC_RESP_BAD},
        {"*1\r\n$1\r\nab\r\n", OC_RESP_BAD},
        {"get \"a\n", OC_RESP_BAD},
        {"get \"a\"b\n", OC_RESP_BAD},
        {"GET / HTTP/1.1\r\n", OC_RESP_BAD},
        {"PRI * HTTP/2.0\r\n", OC_RESP_BAD},
        {"hOST: x\r\n", OC_RESP_BAD},
    };
    struct oc_resp_frame frame;

    (void)state;
    for (size_t i = 0; i < OC_ARRAY_LEN(cases); i++) {
        if (parse(oc_span_str(cases[i].input), &frame) != cases[i].status) {
            fail_msg("%s", cases[i].input);
        }
    }
}

static void test_the_longest_inline_command_fits_the_scratch(void **state) {
    static uint8_t line[OC_RESP_INLINE_MAX];
    struct oc_resp_frame frame;

    (void)state;
    for (size_t i = 0; i < sizeof line; i++) {
        line[i] = i % 2 == 0 ? 'a' : ' ';
    }
    assert_int_equal(parse(oc_span(line, sizeof line - 1), &frame), OC_RESP_PARTIAL);
    assert_int_equal(parse(oc_span(line, sizeof line), &frame), OC_RESP_BAD);
    line[sizeof line - 1] = '\n';
    assert_int_equal(parse(oc_span(line, sizeof line), &frame), OC_RESP_WHOLE);
    assert_int_equal(frame.args.left, sizeof line / 2);
    while (frame.args.left > 0) {
        assert_true(oc_span_equal(oc_resp_next(&frame.args), OC_SPAN_LIT("a")));
    }
    assert_true(frame.args.p <= scratch + sizeof scratch);
}

static void test_integers(void **state) {
    static const char *const bad[] = {"",
                                      "-",
                                      "+1",
                                      "01",
                                      "-0",
                                      " 1",
                                      "1 ",
                                      "0x1",
                                      "9223372036854775808",
                                      "-9223372036854775809"};
    int64_t n;

    (void)state;
    for (size_t i = 0; i < OC_ARRAY_LEN(bad); i++) {
        assert_false(oc_number_parse_integer(oc_span_str(bad[i]), &n));
    }
    assert_true(oc_number_parse_integer(OC_SPAN_LIT("0"), &n) && n == 0);
    assert_true(oc_number_parse_integer(OC_SPAN_LIT("9223372036854775807"), &n) && n == INT64_MAX);
    assert_true(oc_number_parse_integer(OC_SPAN_LIT("-9223372036854775808"), &n) && n == INT64_MIN);
}

/* A recursive matcher would not finish. */
static void test_many_stars(void **state) {
    static uint8_t text[4096], pattern[256];

    (void)state;
    memset(text, 'a', sizeof text);
    for (size_t i = 0; i < sizeof pattern; i++) {
        pattern[i] = i % 2 == 0 ? '*' : 'a';
    }
    assert_true(oc_resp_glob_match(oc_span(pattern, sizeof pattern), oc_span(text, sizeof text)));
    pattern[sizeof pattern - 1] = 'b';
    assert_false(oc_resp_glob_match(oc_span(pattern, sizeof pattern), oc_span(text, sizeof text)));
}

/* The key holds 5 and has a stored expiry at 1001. The time is 1000. */
static void test_a_list_of_changes_makes_one_write(void **state) {
    static const struct {
        const char *commands[2];
        bool is_default, blind;
        enum oc_key_write write;
        struct oc_lifetime lifetime;
    } cases[] = {
        {{"SET k 0 NX EX 9\n", "INCR k\n"}, false, false, OC_KEY_PUT, {OC_LIFETIME_UNTIL, 1001}},
        {{"INCR k\n", "EXPIRE k 9 NX\n"}, false, false, OC_KEY_PUT, {OC_LIFETIME_UNTIL, 1001}},
        {{"INCR k\n", "EXPIRE k 9 NX\n"}, true, false, OC_KEY_PUT, {OC_LIFETIME_FOR, 9000}},
        {{"INCR k\n", "EXPIRE k 9 XX\n"}, true, false, OC_KEY_PUT, {OC_LIFETIME_DEFAULT, 1001}},
        {{"SET k 0 PX 9\n", "EXPIRETIME k\n"}, false, true, OC_KEY_PUT, {OC_LIFETIME_UNTIL, 1009}},
        {{"DEL k\n", "INCR k\n"}, true, false, OC_KEY_PUT, {OC_LIFETIME_DEFAULT, 0}},
        {{"GET k\n", "PERSIST k\n"}, true, false, OC_KEY_SET_TTL, {OC_LIFETIME_NEVER, 0}},
        {{"DELIFEQ k 6\n", "TTL k\n"}, false, false, OC_KEY_UNCHANGED, {OC_LIFETIME_UNTIL, 1001}},
        {{"INCR k\n", "DELIFEQ k 6\n"}, false, false, OC_KEY_DELETE, {OC_LIFETIME_DEFAULT, 0}},
    };

    (void)state;
    for (size_t i = 0; i < OC_ARRAY_LEN(cases); i++) {
        const struct oc_key_state read = {.version = 1,
                                          .value = OC_SPAN_LIT("5"),
                                          .lifetime =
                                              oc_lifetime_stored(1001, cases[i].is_default)};
        struct oc_key_state key = read;
        struct oc_change_needs needs = {0};
        uint8_t room[OC_INTEGER_BYTES];

        for (size_t n = 0; n < OC_ARRAY_LEN(cases[i].commands); n++) {
            struct oc_resp_frame frame;
            struct oc_resp_change asked;

            assert_int_equal(parse(oc_span_str(cases[i].commands[n]), &frame), OC_RESP_WHOLE);
            enum oc_resp_command command = oc_resp_command_find(oc_resp_next(&frame.args));

            assert_int_equal(oc_resp_change_parse(command, frame.args, 1000, &asked, NULL), 0);
            oc_change_needs_add(&needs, &asked.change);
            assert_null(oc_change_apply(&asked.change, &key, 1000, room).error);
        }
        assert_int_equal(needs.blind, cases[i].blind);
        assert_int_equal(oc_change_write(&read, &key), cases[i].write);
        assert_int_equal(key.lifetime.kind, cases[i].lifetime.kind);
        assert_int_equal(key.lifetime.ms, cases[i].lifetime.ms);
    }
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_framing),
        cmocka_unit_test(test_the_longest_inline_command_fits_the_scratch),
        cmocka_unit_test(test_integers),
        cmocka_unit_test(test_many_stars),
        cmocka_unit_test(test_a_list_of_changes_makes_one_write),
    };

    return cmocka_run_group_tests(tests, NULL, NULL);
}
