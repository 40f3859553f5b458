/* What the etcd client decides without a server: endpoints, and replies that etcd should not send.
 */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>

#include <cmocka.h>

#include "base/check.h"
#include "etcd/client.h"
#include "etcd/wire.h"

static void test_accepted_endpoints(void **state) {
    static const char *const cases[][2] = {
        {"http://10.0.0.101:2379", "10.0.0.101:2379"},
        {"10.0.0.101:2379", "10.0.0.101:2379"},
        {"http://etcd-0.etcd.svc:2379/", "etcd-0.etcd.svc:2379"},
        {"HTTP://etcd:2379", "etcd:2379"},
        {" http://[::1]:2379 ", "[::1]:2379"},
        {"https:2379", "https:2379"},
        {"HTTPS://etcd:2379/", "etcd:2379"},
    };
    char addr[OC_ETCD_ADDR_MAX];

    (void)state;
    for (size_t i = 0; i < OC_ARRAY_LEN(cases); i++) {
        assert_int_equal(oc_etcd_parse_endpoint(cases[i][0], addr, NULL), 0);
        assert_string_equal(addr, cases[i][1]);
    }
}

static void test_refused_endpoints(void **state) {
    static const char *const cases[][2] = {
        {"https://http://etcd:2379", "HOST:PORT"},
        {"unix:///run/etcd.sock", "HOST:PORT"},
        {"http://etcd", "HOST:PORT"},
        {"http://etcd:2379/v3", "HOST:PORT"},
        {"http://user@etcd:2379", "HOST:PORT"},
        {"etcd:0", "HOST:PORT"},
        {"etcd:65536", "HOST:PORT"},
        {":2379", "HOST:PORT"},
        {"::1:2379", "HOST:PORT"},
        {"http://", "HOST:PORT"},
        {"", "HOST:PORT"},
    };
    char addr[OC_ETCD_ADDR_MAX];
    char too_long[OC_ETCD_ADDR_MAX + 1] = "";
    struct oc_error err;

    (void)state;
    for (size_t i = 0; i < OC_ARRAY_LEN(cases); i++) {
        assert_int_equal(oc_etcd_parse_endpoint(cases[i][0], addr, &err), OC_E_INVALID);
        assert_non_null(strstr(err.msg, cases[i][0]));
        assert_non_null(strstr(err.msg, cases[i][1]));
    }
    memset(too_long, 'a', OC_ETCD_ADDR_MAX);
    assert_int_equal(oc_etcd_parse_endpoint(too_long, addr, &err), OC_E_INVALID);
    assert_non_null(strstr(err.msg, "too long"));
}

#define HEADER "\x0a\x04\x08\x07\x18\x05" /* cluster 7, revision 5 */

static void test_replies(void **state) {
    const struct {
        struct oc_span message;
        enum oc_etcd_method method;
        int code;
    } cases[] = {
        {OC_SPAN_LIT(HEADER), OC_ETCD_TXN, 0},
        {OC_SPAN_LIT(HEADER "\x78\x01"), OC_ETCD_GRANT, 0}, /* an unknown field */
        {OC_SPAN_EMPTY, OC_ETCD_KEEP_ALIVE, OC_E_DATA_LOSS},
        {OC_SPAN_LIT("\x18\x05"), OC_ETCD_GRANT, OC_E_DATA_LOSS},        /* no header */
        {OC_SPAN_LIT("\x0a\x02\x18\x05"), OC_ETCD_TXN, OC_E_DATA_LOSS},  /* no cluster id */
        {OC_SPAN_LIT(HEADER "\x1a\x05"), OC_ETCD_TXN, OC_E_DATA_LOSS},   /* truncated */
        {OC_SPAN_LIT(HEADER "\x5a\x00"), OC_ETCD_WATCH, OC_E_DATA_LOSS}, /* an empty event */
        {OC_SPAN_LIT(HEADER "\x20\x01"), OC_ETCD_WATCH, OC_E_ABORTED},   /* cancelled */
        {OC_SPAN_LIT("\x20\x01\x28\x09"), OC_ETCD_WATCH, OC_E_RANGE},    /* compacted */
    };

    (void)state;
    for (size_t i = 0; i < OC_ARRAY_LEN(cases); i++) {
        struct oc_arena arena;

        oc_arena_init(&arena, 1 << 16);
        struct oc_etcd_reply reply = oc_etcd_decode(cases[i].method, cases[i].message, &arena);
        assert_int_equal(reply.code, cases[i].code);
        assert_int_equal(reply.cluster_id, reply.code == 0 ? 7 : 0);
        assert_int_equal(reply.revision, reply.code == 0 ? 5 : 0);
        oc_arena_done(&arena);
    }
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_accepted_endpoints),
        cmocka_unit_test(test_refused_endpoints),
        cmocka_unit_test(test_replies),
    };

    return cmocka_run_group_tests(tests, NULL, NULL);
}
