/* Ranges and conditions of HTTP requests, and what each means for a value. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>

#include <cmocka.h>

#include "base/check.h"
#include "object/op/want.h"

#define TAG7 "\"0000000000000007\""
#define TAG8 "\"0000000000000008\""

static struct oc_span text(const char *s) {
    return s == NULL ? OC_SPAN_EMPTY : oc_span_str(s);
}

/* Every object here has version 7. */
static void test_plan_F8(void **state) {
    static const struct {
        const char *range, *if_range, *none;
        uint64_t len;
        int status;
        uint64_t begin, end;
    } cases[] = {
        {NULL, NULL, NULL, 10, 200, 0, 10},
        {NULL, NULL, NULL, 0, 200, 0, 0},
        {"bytes=0-0", NULL, NULL, 10, 206, 0, 1}, /* what GetRequest cannot say */
        {"bytes=0-", NULL, NULL, 10, 206, 0, 10},
        {"bytes=3-5", NULL, NULL, 10, 206, 3, 6},
        {"Bytes=3-5", NULL, NULL, 10, 206, 3, 6},
        {"bytes= 3-5 ", NULL, NULL, 10, 206, 3, 6},
        {"bytes=9-", NULL, NULL, 10, 206, 9, 10},
        {"bytes=3-99", NULL, NULL, 10, 206, 3, 10},
        {"bytes=3-18446744073709551615", NULL, NULL, 10, 206, 3, 10},
        {"bytes=3-99999999999999999999999", NULL, NULL, 10, 206, 3, 10},
        {"bytes=10-", NULL, NULL, 10, 416, 0, 0},
        {"bytes=10-12", NULL, NULL, 10, 416, 0, 0},
        {"bytes=18446744073709551615-", NULL, NULL, 10, 416, 0, 0},
        {"bytes=99999999999999999999999-", NULL, NULL, 10, 416, 0, 0},
        {"bytes=-3", NULL, NULL, 10, 206, 7, 10},
        {"bytes=-10", NULL, NULL, 10, 206, 0, 10},
        {"bytes=-11", NULL, NULL, 10, 206, 0, 10},
        {"bytes=-99999999999999999999999", NULL, NULL, 10, 206, 0, 10},
        {"bytes=-0", NULL, NULL, 10, 416, 0, 0},
        {"bytes=0-0", NULL, NULL, 0, 416, 0, 0},
        {"bytes=-1", NULL, NULL, 0, 416, 0, 0},
        /* several ranges, or nothing that is one: the whole value */
        {"bytes=0-1,3-4", NULL, NULL, 10, 200, 0, 10},
        {"bytes=5-3", NULL, NULL, 10, 200, 0, 10},
        {"bytes=-", NULL, NULL, 10, 200, 0, 10},
        {"bytes=", NULL, NULL, 10, 200, 0, 10},
        {"bytes=a-b", NULL, NULL, 10, 200, 0, 10},
        {"bytes=1-2x", NULL, NULL, 10, 200, 0, 10},
        {"bytes=1", NULL, NULL, 10, 200, 0, 10},
        {"bytes=--1", NULL, NULL, 10, 200, 0, 10},
        {"items=0-1", NULL, NULL, 10, 200, 0, 10},
        {"bytes", NULL, NULL, 10, 200, 0, 10},
        /* If-Range: the range only for this version */
        {"bytes=3-5", TAG7, NULL, 10, 206, 3, 6},
        {"bytes=3-5", TAG8, NULL, 10, 200, 0, 10},
        {"bytes=3-5", "W/" TAG7, NULL, 10, 200, 0, 10},
        {"bytes=3-5", "Wed, 21 Oct 2015 07:28:00 GMT", NULL, 10, 200, 0, 10},
        {"bytes=99-", TAG8, NULL, 10, 200, 0, 10},
        /* If-None-Match */
        {NULL, NULL, TAG7, 10, 304, 0, 0},
        {NULL, NULL, "W/" TAG7, 10, 304, 0, 0},
        {NULL, NULL, "*", 10, 304, 0, 0},
        {NULL, NULL, TAG8, 10, 200, 0, 10},
        {NULL, NULL, TAG8 ", " TAG7, 10, 304, 0, 0},
        {NULL, NULL, "\"other\"," TAG7, 10, 304, 0, 0},
        {NULL, NULL, ",,, ," TAG7 ",", 10, 304, 0, 0},
        {NULL, NULL, "0000000000000007", 10, 200, 0, 10},
        {NULL, NULL, "\"000000000000000g\"", 10, 200, 0, 10},
        {"bytes=3-5", NULL, TAG7, 10, 304, 0, 0}, /* comes before the range */
        {"bytes=3-5", NULL, TAG8, 10, 206, 3, 6},
    };

    (void)state;
    for (size_t i = 0; i < OC_ARRAY_LEN(cases); i++) {
        struct oc_svc_want want = {.kind = OC_SVC_WANT_WHOLE};
        uint64_t begin = 77, end = 77;

        oc_svc_want_fields(&want, text(cases[i].range), text(cases[i].if_range),
                           text(cases[i].none));
        int status = oc_svc_want_plan(&want, 7, cases[i].len, &begin, &end);
        if (status != cases[i].status || begin != cases[i].begin || end != cases[i].end) {
            fail_msg("case %zu: got %d [%llu, %llu)", i, status, (unsigned long long)begin,
                     (unsigned long long)end);
        }
    }
}

static void test_more_tags_than_are_kept(void **state) {
    struct oc_svc_want want = {.kind = OC_SVC_WANT_WHOLE};
    char field[64 * 20 + 1] = "";
    uint64_t begin, end;

    (void)state;
    for (int i = 0; i < 63; i++) {
        memcpy(field + strlen(field), TAG8 ",", sizeof TAG8 ",");
    }
    memcpy(field + strlen(field), TAG7, sizeof TAG7);
    oc_svc_want_fields(&want, OC_SPAN_EMPTY, OC_SPAN_EMPTY, oc_span_str(field));
    assert_int_equal(want.nones, OC_SVC_WANT_TAGS);
    assert_int_equal(oc_svc_want_plan(&want, 7, 10, &begin, &end), 200);
    assert_int_equal(oc_svc_want_plan(&want, 8, 10, &begin, &end), 304);
}

static int plan_since(const char *date, uint64_t put_s, uint64_t now_s) {
    struct oc_svc_want want = {.kind = OC_SVC_WANT_WHOLE};
    uint64_t begin, end;

    oc_svc_want_preconditions(&want, OC_SPAN_EMPTY, oc_span_str(date), now_s);
    return oc_svc_want_plan(&want, (put_s * 1000000 + 999999) << 8, 10, &begin, &end);
}

static void test_if_unmodified_since(void **state) {
    /* The examples of RFC 9110, 5.6.7, which are unix time 784111777. */
    static const char *const dates[] = {"Sun, 06 Nov 1994 08:49:37 GMT",
                                        "Sunday, 06-Nov-94 08:49:37 GMT",
                                        "Sun Nov  6 08:49:37 1994"};
    static const char *const invalid[] = {
        "yesterday", "Sun, 06 Nox 1994 08:49:37 GMT", "Sun, 06 Nov 1994 28:49:37 GMT",
        "Sun, 06 Nov 1994 08:49:37 GMT, Sun, 06 Nov 1994 08:49:37 GMT"};
    const uint64_t at_s = 784111777, now_s = 1800000000;

    (void)state;
    for (size_t i = 0; i < OC_ARRAY_LEN(dates); i++) {
        assert_int_equal(plan_since(dates[i], at_s, now_s), 200);
        assert_int_equal(plan_since(dates[i], at_s + 1, now_s), 412);
        assert_int_equal(plan_since(dates[i], at_s + 60, at_s), 200); /* ahead of the clock */
    }
    for (size_t i = 0; i < OC_ARRAY_LEN(invalid); i++) {
        assert_int_equal(plan_since(invalid[i], at_s + 1, now_s), 200);
    }
}

static void test_head_reads_nothing(void **state) {
    struct oc_svc_want want = {.kind = OC_SVC_WANT_WHOLE, .head = true};
    uint64_t begin, end;

    (void)state;
    oc_svc_want_fields(&want, oc_span_str("bytes=3-5"), OC_SPAN_EMPTY, OC_SPAN_EMPTY);
    assert_int_equal(oc_svc_want_plan(&want, 7, 10, &begin, &end), 200); /* a range is for GET */
    assert_int_equal(end - begin, 10);
    oc_svc_want_range(&want, 7, 10, &begin, &end);
    assert_int_equal(begin, end);
}

static void test_tag(void **state) {
    char tag[OC_SVC_TAG_BYTES + 1];

    (void)state;
    oc_svc_tag_write(tag, 0xfedcba9876543210);
    assert_string_equal(tag, "\"fedcba9876543210\"");
    oc_svc_tag_write(tag, 7);
    assert_string_equal(tag, TAG7);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_plan_F8),
        cmocka_unit_test(test_more_tags_than_are_kept),
        cmocka_unit_test(test_if_unmodified_since),
        cmocka_unit_test(test_head_reads_nothing),
        cmocka_unit_test(test_tag),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
