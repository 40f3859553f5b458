/* What the HTTP front end reads and writes, without a socket: the JSON of a put at every cut, list
 * pages in pieces of any size, queries, media types. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>

#include <cmocka.h>

#include "core/codec/cache_pb.h"
#include "object/http/http_api.h"

/* ---- JSON ---- */

struct taken {
    size_t len;
    uint8_t bytes[8192];
};

static int take(void *user, struct oc_span piece) {
    struct taken *t = user;

    assert_true(piece.len <= sizeof t->bytes - t->len);
    memcpy(t->bytes + t->len, piece.p, piece.len);
    t->len += piece.len;
    return 0;
}

static int read_json(struct oc_http_json *j, struct taken *t, const char *text, size_t cut) {
    size_t len = strlen(text);

    t->len = 0;
    oc_http_json_init(j, take, t);
    int r = oc_http_json_feed(j, oc_span(text, cut));
    r = r == 0 ? oc_http_json_feed(j, oc_span(text + cut, len - cut)) : r;
    return r == 0 ? oc_http_json_end(j) : r;
}

static void test_json_values(void **state) {
    static const struct {
        const char *text, *value;
        int64_t ttl;
    } cases[] = {
        {"", "", 0},
        {"{}", "", 0},
        {"{\"data\":\"aGVsbG8=\"}", "hello", 0},
        {"{\"data\":\"aGVsbG8\",\"ttlSeconds\":\"-12\"}", "hello", -12},
        {"{\"ttl_seconds\":0.12e4,\"data\":\"aGVs\\r\\nbG8=\"} x", "hello", 1200},
        {"{\"ttl_seconds\":9223372036854775807}", "", INT64_MAX},
        {"{\"ttl_seconds\":-9223372036854775808}", "", INT64_MIN},
        {"{\"ttl_seconds\":1000e-3}", "", 1},
        {"{\"ttl_seconds\":0e999999999999}", "", 0},
        {"{\"ttl_seconds\":922337203685477580.7e1}", "", INT64_MAX},
        {"{\"x\":{\"data\":1,\"y\":[[],{}]},\"data\":\"\\u0061GVsbG8=\"}", "hello", 0},
        {"{\"x\":\"\\ud83d\\ude00\xf0\x9f\x98\x80\",\"data\":\"YQ==\"}", "a", 0},
        {"{\"data\":\"YR==\"}", "a", 0}, /* stray bits, as others have it */
    };
    static struct oc_http_json j;
    static struct taken t;

    (void)state;
    for (size_t i = 0; i < OC_ARRAY_LEN(cases); i++) {
        for (size_t cut = 0; cut <= strlen(cases[i].text); cut++) {
            if (read_json(&j, &t, cases[i].text, cut) != 0) {
                fail_msg("case %zu, cut %zu: %s", i, cut, j.err.msg);
            }
            assert_int_equal(t.len, strlen(cases[i].value));
            assert_memory_equal(t.bytes, cases[i].value, t.len);
            assert_true(j.ttl_seconds == cases[i].ttl);
        }
    }
}

static void test_json_errors(void **state) {
    static const struct {
        const char *text, *error;
    } cases[] = {
        {"{", "unexpected end of JSON input"},
        {"{\"data\":\"aGV", "unexpected end of JSON input"},
        {"x", "syntax error: unexpected character 'x'"},
        {"\x01", "syntax error: unexpected byte 0x01"},
        {"[]", "syntax error: unexpected character '['"},
        {"{\"data\":\"\",\"data\":\"\"}", "duplicate field \"data\""},
        {"{\"ttlSeconds\":1,\"ttl_seconds\":null}", "duplicate field \"ttl_seconds\""},
        {"{\"ttlSeconds\":9223372036854775808}",
         "invalid value for int64 field ttlSeconds: 9223372036854775808"},
        {"{\"ttlSeconds\":1.5}", "invalid value for int64 field ttlSeconds: 1.5"},
        {"{\"ttlSeconds\":1e19}", "invalid value for int64 field ttlSeconds: 1e19"},
        {"{\"ttlSeconds\":\"x\"}", "invalid value for int64 field ttlSeconds"},
        {"{\"data\":\"a\"}", "invalid value for bytes field data"},
        {"{\"key\":7}", "invalid value for string field key"},
        {"{\"x\":\"\xc3\"}", "invalid UTF-8 in string"},
        {"{\"x\":\"\xf4\x90\x80\x80\"}", "invalid UTF-8 in string"},
        {"{\"x\":\"\\ud800x\"}", "invalid escape code in string: half of a surrogate pair"},
        {"{\"x\":\"\t\"}", "invalid character in string: control characters are escaped"},
    };
    static struct oc_http_json j;
    static struct taken t;

    (void)state;
    for (size_t i = 0; i < OC_ARRAY_LEN(cases); i++) {
        for (size_t cut = 0; cut <= strlen(cases[i].text); cut++) {
            assert_int_equal(read_json(&j, &t, cases[i].text, cut), OC_E_INVALID);
            assert_string_equal(j.err.msg, cases[i].error);
        }
    }
}

/* ---- list pages ---- */

static void nothing(struct oc_ref *ref) {
    (void)ref;
}

/* The message cut into slices of `cut` bytes, its text made in pieces of `cap`. */
static void check_page(struct oc_span message, bool entries, size_t cut, size_t cap,
                       const char *expected) {
    struct oc_slice slices[600];
    struct oc_ref ref;
    struct oc_svc_page *page;
    static uint8_t text[1 << 17];
    size_t count = 0, n, len = 0;

    oc_ref_init(&ref, nothing);
    for (size_t at = 0; at < message.len; at += cut) {
        assert_true(count < OC_ARRAY_LEN(slices));
        slices[count++] = (struct oc_slice){message.p + at,
                                            message.len - at < cut ? message.len - at : cut, &ref};
    }
    assert_int_equal(oc_svc_page_new(slices, count, entries, &page), 0);
    assert_int_equal(oc_svc_page_len(page), strlen(expected));
    while ((n = oc_svc_page_next(page, text + len, cap)) > 0) {
        assert_true(n <= cap);
        len += n;
    }
    assert_int_equal(len, strlen(expected));
    assert_memory_equal(text, expected, len);
    oc_svc_page_free(page);
    assert_int_equal(atomic_load(&ref.refs), 1);
}

static void test_page_of_keys(void **state) {
    uint8_t m[256];
    size_t n = 0;

    (void)state;
    check_page(OC_SPAN_EMPTY, false, 1, 4096,
               "{\"keys\":[],\"continuationToken\":\"\",\"hasMore\":false}");
    n += oc_cache_list_key_encode(m + n, sizeof m - n, OC_SPAN_LIT("a"));
    n += oc_cache_list_key_encode(m + n, sizeof m - n, OC_SPAN_LIT("b\"\\\n\x01\x7f\xc3\xbc"));
    size_t keys = n;
    n += oc_cache_list_tail_encode(m + n, sizeof m - n, OC_SPAN_LIT("t\"k"), true);
    for (size_t cut = 1; cut <= n; cut++) {
        check_page(oc_span(m, n), false, cut, 4096,
                   "{\"keys\":[\"a\",\"b\\\"\\\\\\n\\u0001\x7f\xc3\xbc\"],"
                   "\"continuationToken\":\"t\\\"k\",\"hasMore\":true}");
        check_page(oc_span(m, keys), false, cut, 4096,
                   "{\"keys\":[\"a\",\"b\\\"\\\\\\n\\u0001\x7f\xc3\xbc\"],"
                   "\"continuationToken\":\"\",\"hasMore\":false}");
    }
}

static void test_page_of_entries(void **state) {
    const struct oc_cache_key_value kv[] = {
        {.key = OC_SPAN_LIT("e")}, /* every member but the key has its default */
        {.key = OC_SPAN_LIT("v"), .value = OC_SPAN_LIT("hello"), .value_length = 5},
        {.key = OC_SPAN_LIT("o"), .value_length = 1048577, .value_omitted = true},
    };
    uint8_t m[256];
    size_t n = 0;

    (void)state;
    for (size_t i = 0; i < OC_ARRAY_LEN(kv); i++) {
        n += oc_cache_list_entry_encode(m + n, sizeof m - n, &kv[i]);
    }
    n += oc_cache_list_tail_encode(m + n, sizeof m - n, OC_SPAN_LIT("o"), true);
    for (size_t cut = 1; cut <= n; cut++) {
        check_page(
            oc_span(m, n), true, cut, 4096,
            "{\"entries\":["
            "{\"key\":\"e\",\"value\":\"\",\"valueLength\":\"0\",\"valueOmitted\":false},"
            "{\"key\":\"v\",\"value\":\"aGVsbG8=\",\"valueLength\":\"5\",\"valueOmitted\":false},"
            "{\"key\":\"o\",\"value\":\"\",\"valueLength\":\"1048577\",\"valueOmitted\":true}],"
            "\"continuationToken\":\"o\",\"hasMore\":true}");
    }
}

/* Another node's entry may have fields that this one does not know. */
static void test_page_of_newer_entries(void **state) {
    static const uint8_t m[] = {
        0x0a, 25,                             /* an entry */
        0x0a, 1,  'n',                        /* its key */
        0x2a, 2,  'x',  'y',                  /* 5: bytes */
        0x30, 7,                              /* 6: a varint */
        0x39, 1,  2,    3,   4,   5, 6, 7, 8, /* 7: 64 bits */
        0x45, 1,  2,    3,   4,               /* 8: 32 bits */
        0x18, 9,                              /* its value's length */
        0x0a, 3,  0x0a, 1,   'o',
    };

    (void)state;
    for (size_t cut = 1; cut <= sizeof m; cut++) {
        check_page(oc_span(m, sizeof m), true, cut, 4096,
                   "{\"entries\":["
                   "{\"key\":\"n\",\"value\":\"\",\"valueLength\":\"9\",\"valueOmitted\":false},"
                   "{\"key\":\"o\",\"value\":\"\",\"valueLength\":\"0\",\"valueOmitted\":false}],"
                   "\"continuationToken\":\"\",\"hasMore\":false}");
    }
}

static size_t put_text(char *at, const char *text) {
    size_t n = strlen(text);

    memcpy(at, text, n + 1);
    return n;
}

/* Longer than one piece, so that keys and values are cut at the pieces' ends. */
static void test_page_in_pieces(void **state) {
    static uint8_t key[5000], value[9001], m[20000];
    static char expected[1 << 16];
    struct oc_cache_key_value kv = {.key = oc_span(key, sizeof key),
                                    .value = oc_span(value, sizeof value),
                                    .value_length = sizeof value};
    char *at = expected;

    (void)state;
    memset(key, 1, sizeof key);
    size_t n = oc_cache_list_entry_encode(m, sizeof m, &kv);
    at += put_text(at, "{\"entries\":[{\"key\":\"");
    for (size_t i = 0; i < sizeof key; i++) {
        at += put_text(at, "\\u0001");
    }
    at += put_text(at, "\",\"value\":\"");
    for (size_t i = 0; i < sizeof value / 3; i++) {
        at += put_text(at, "AAAA");
    }
    at += put_text(at, "AA==\",\"valueLength\":\"9001\",\"valueOmitted\":false}],"
                       "\"continuationToken\":\"\",\"hasMore\":false}");
    for (size_t cap = 4096; cap < 4110; cap++) {
        check_page(oc_span(m, n), true, 100, cap, expected);
    }
}

/* ---- queries and types ---- */

static void test_query(void **state) {
    struct oc_http_param p[] = {{"start_key", "startKey", OC_HTTP_STRING, false, 0, OC_SPAN_EMPTY},
                                {"limit", "limit", OC_HTTP_INT32, false, 0, OC_SPAN_EMPTY}};
    uint8_t room[100];
    struct oc_error err;

    (void)state;
    assert_int_equal(
        oc_http_query_read(OC_SPAN_LIT("x=1&start%4Bey=a+b%2b&&limit=-0x10&x=2"), p, 2, room, &err),
        0);
    assert_true(oc_span_equal(p[0].text, OC_SPAN_LIT("a b+")));
    assert_int_equal(p[1].number, -16);
    static const char *const bad[] = {
        "limit=1&limit=1",        "limit=",       "limit", "limit=2147483648",
        "startKey=a&start_key=a", "startKey=%ff", "x=%",   "a;b"};
    for (size_t i = 0; i < OC_ARRAY_LEN(bad); i++) {
        p[0].set = p[1].set = false;
        assert_int_equal(oc_http_query_read(oc_span_str(bad[i]), p, 2, room, &err), OC_E_INVALID);
    }
}

static void test_types(void **state) {
    (void)state;
    assert_true(oc_http_is_type(OC_SPAN_LIT(" Application/JSON ;x"), "application/json"));
    assert_false(oc_http_is_type(OC_SPAN_LIT("application/jsonx"), "application/json"));
    assert_false(oc_http_is_type(OC_SPAN_EMPTY, "application/json"));
    assert_true(oc_http_accepts(OC_SPAN_LIT("a/b, application/json;q=0.001"), "application/json"));
    assert_false(oc_http_accepts(OC_SPAN_LIT("application/json; q=0.000"), "application/json"));
    assert_false(oc_http_accepts(OC_SPAN_LIT("*/*"), "application/json"));
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_json_values),
        cmocka_unit_test(test_json_errors),
        cmocka_unit_test(test_page_of_keys),
        cmocka_unit_test(test_page_of_entries),
        cmocka_unit_test(test_page_of_newer_entries),
        cmocka_unit_test(test_page_in_pieces),
        cmocka_unit_test(test_query),
        cmocka_unit_test(test_types),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
