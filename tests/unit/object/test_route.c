/* Pure parts of routing: who serves a key, the breaker, merged lists against a model, tokens of
 * other nodes. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include <cmocka.h>

#include "base/hash.h"
#include "base/rng.h"
#include "core/codec/base64.h"
#include "core/codec/cache_pb.h"
#include "core/route/list_merge.h"
#include "core/route/route_choice.h"
#include "object/route/route.h"

#define AT_S 1000

static struct oc_ring_snapshot *view_of(const char *self, const enum oc_ring_state states[3]) {
    static const char *const ids[] = {"a", "b", "c"};
    struct oc_now now = {.mono_ns = OC_NS_PER_S, .wall_ns = (uint64_t)AT_S * OC_NS_PER_S};
    struct oc_ring_snapshot_config cfg = {.self = oc_span_str(self), .replication = 1};
    struct oc_ring_limits limits;
    struct oc_ring ring;

    oc_ring_limits_default(&limits);
    assert_int_equal(oc_ring_init(&ring, &limits), 0);
    for (uint32_t i = 0; i < 3; i++) {
        uint32_t token = (i + 1) * (1u << 30);
        struct oc_dskit_instance in = {0};

        in.id = oc_span_str(ids[i]);
        in.addr = OC_SPAN_LIT("127.0.0.1:1");
        in.timestamp_s = in.registered_s = AT_S;
        in.state = states[i];
        assert_true(oc_ring_put(&ring, &in, &token, 1, now) >= 0);
    }
    struct oc_ring_snapshot *view = oc_ring_snapshot(&ring, &cfg, NULL, now);
    assert_non_null(view);
    oc_ring_done(&ring);
    return view;
}

static void test_target(void **state) {
    static const enum oc_ring_state all[] = {OC_RING_ACTIVE, OC_RING_LEAVING, OC_RING_ACTIVE};
    static const struct {
        const char *id;
        uint32_t token, label;
        bool forwarded, admitted;
    } cases[] = {
        {"b", 2u << 30, 7, true, true},   {"b", 2u << 30, 0, true, true},
        {"b", 2u << 30, 9, true, false},  {"b", 5, 7, true, false},
        {"a", 1u << 30, 7, true, false},  {"a", 1u << 30, 0, false, true},
        {"x", 2u << 30, 0, false, false}, {"a", 5, 0, false, false},
    };
    struct oc_ring_snapshot *view = view_of("b", all);
    char text[OC_TARGET_TEXT_BYTES];
    struct oc_target read;

    (void)state;
    for (size_t i = 0; i < OC_ARRAY_LEN(cases); i++) {
        struct oc_target sent = {oc_target_hash(oc_span_str(cases[i].id)), cases[i].token,
                                 cases[i].label};

        assert_true(oc_target_parse(oc_target_format(&sent, text), &read));
        assert_int_equal(oc_route_admits(view, 7, &read, cases[i].forwarded), cases[i].admitted);
        assert_false(oc_route_admits(NULL, 7, &read, cases[i].forwarded));
    }
    assert_false(oc_target_parse(oc_span(text, OC_TARGET_TEXT_BYTES - 2), &read));
    text[23] = 'g';
    assert_false(oc_target_parse(oc_span_str(text), &read));
    oc_ring_snapshot_unref(view);
}

static void test_decision(void **state) {
    static const enum oc_ring_state all[] = {OC_RING_ACTIVE, OC_RING_ACTIVE, OC_RING_ACTIVE};
    static const enum oc_ring_state none[] = {OC_RING_JOINING, OC_RING_LEAVING, OC_RING_JOINING};
    struct oc_ring_snapshot *view = view_of("b", all), *empty = view_of("b", none);
    unsigned counts[3] = {0};
    uint32_t owner = 99;

    (void)state;
    for (unsigned i = 0; i < 1000; i++) {
        char text[16];
        int n = snprintf(text, sizeof text, "key%u", i);
        struct oc_span key = oc_span(text, (size_t)n);
        enum oc_route r = oc_route_decide(view, key, 0, false, &owner);
        uint32_t h = oc_fnv1a32(key); /* the first token above it */
        uint32_t expect = h < 1u << 30 ? 0 : h < 2u << 30 ? 1 : h < 3u << 30 ? 2 : 0;

        assert_int_equal(owner, expect);
        assert_int_equal(r, expect == 1 ? OC_ROUTE_HERE : OC_ROUTE_THERE);
        counts[owner]++;
        assert_int_equal(oc_route_decide(view, key, 1, false, &owner), OC_ROUTE_HERE);
        assert_int_equal(oc_route_decide(view, key, 3, true, &owner), OC_ROUTE_HERE);
        assert_int_equal(oc_route_decide(view, key, 0, true, &owner), OC_ROUTE_HERE);
        assert_int_equal(oc_route_decide(view, key, 4, true, &owner), OC_ROUTE_HOPS);
        assert_int_equal(oc_route_decide(NULL, key, 0, false, &owner), OC_ROUTE_HERE);
        assert_int_equal(oc_route_decide(NULL, key, 4, false, &owner), OC_ROUTE_HOPS);
        assert_int_equal(oc_route_decide(empty, key, 0, false, &owner), OC_ROUTE_NOBODY);
        assert_int_equal(oc_route_decide(empty, key, 1, false, &owner), OC_ROUTE_HERE);
    }
    assert_true(counts[0] > 0 && counts[1] > 0 && counts[2] > 0);
    oc_ring_snapshot_unref(view);
    oc_ring_snapshot_unref(empty);
    assert_int_equal(oc_route_hops(OC_SPAN_LIT("3")), 3);
    assert_int_equal(oc_route_hops(OC_SPAN_LIT("junk")), 0);
    assert_int_equal(oc_route_hops(OC_SPAN_LIT("-1")), 0);
    assert_int_equal(oc_route_hops(OC_SPAN_EMPTY), 0);
    assert_true(oc_route_hops(OC_SPAN_LIT("18446744073709551615")) > OC_ROUTE_HOPS_MAX);
}

/* Members with calls, members without, and counts of somebody who is no member any more. */
static void test_counts_by_member(void **state) {
    static const enum oc_ring_state all[] = {OC_RING_ACTIVE, OC_RING_ACTIVE, OC_RING_ACTIVE};
    struct oc_ring_snapshot *view = view_of("b", all);
    struct oc_peer_stats *stats[3];
    struct oc_peer_count counts[3];
    struct oc_peer_board board;

    (void)state;
    memset(counts, 0xff, sizeof counts);
    oc_peer_board_init(&board);
    stats[0] = oc_peer_stats_ref(&board, "c");
    stats[1] = oc_peer_stats_ref(&board, "bb");
    stats[2] = oc_peer_stats_ref(&board, "a");
    for (unsigned i = 0; i < 3; i++) {
        assert_non_null(stats[i]);
        atomic_store(&stats[i]->client_calls, 10 + i);
    }
    uint64_t now_ns = 0;
    for (unsigned i = 1; i <= OC_BREAKER_FAILURES; i++) {
        now_ns += OC_NS_PER_S;
        assert_int_equal(oc_peer_stats_ended(&board, stats[2], OC_PEER_FAILED, now_ns, false),
                         i < OC_BREAKER_FAILURES);
    }
    oc_peer_board_read(&board, view, now_ns, counts);
    assert_int_equal(counts[0].calls, 12);
    assert_int_equal(counts[0].state, OC_BREAKER_OPEN);
    assert_int_equal(counts[1].calls, 0);
    assert_int_equal(counts[1].state, OC_BREAKER_CLOSED);
    assert_int_equal(counts[2].calls, 10);
    assert_int_equal(counts[2].state, OC_BREAKER_CLOSED);
    /* Time alone moves what is shown: nobody calls it. */
    oc_peer_board_read(&board, view, now_ns + OC_BREAKER_OPEN_NS, counts);
    assert_int_equal(counts[0].state, OC_BREAKER_HALF_OPEN);
    /* It speaks: calls go out again. */
    oc_peer_board_alive(&board, OC_SPAN_LIT("bb"));
    oc_peer_board_read(&board, view, now_ns, counts);
    assert_int_equal(counts[0].state, OC_BREAKER_OPEN);
    oc_peer_board_alive(&board, OC_SPAN_LIT("a"));
    oc_peer_board_read(&board, view, now_ns, counts);
    assert_int_equal(counts[0].state, OC_BREAKER_CLOSED);
    for (unsigned i = 0; i < 3; i++) {
        oc_peer_stats_unref(&board, stats[i]);
    }
    oc_peer_board_done(&board);
    assert_int_equal(oc_ring_member_find(view, OC_SPAN_LIT("a")), 0);
    assert_int_equal(oc_ring_member_find(view, OC_SPAN_LIT("b")), 1);
    assert_int_equal(oc_ring_member_find(view, OC_SPAN_LIT("c")), 2);
    assert_int_equal(oc_ring_member_find(view, OC_SPAN_LIT("ab")), OC_RING_NOBODY);
    assert_int_equal(oc_ring_member_find(view, OC_SPAN_LIT("d")), OC_RING_NOBODY);
    assert_int_equal(oc_ring_member_find(view, OC_SPAN_EMPTY), OC_RING_NOBODY);
    oc_ring_snapshot_unref(view);
}

/* 7.3.8 */
static void test_breaker(void **state) {
    struct oc_breaker b = {0};
    uint64_t now = 1000;
    bool probe;

    (void)state;
    assert_int_equal(OC_BREAKER_FAILURES, 5); /* as existing nodes have it */
    assert_int_equal(OC_BREAKER_OPEN_NS, 30 * OC_NS_PER_S);
    for (int i = 0; i < 4; i++) {
        assert_true(oc_breaker_allows(&b, now, &probe) && !probe);
        assert_false(oc_breaker_failed(&b, now, false));
        assert_false(oc_breaker_failed(&b, now, false)); /* of the same moment: one failure */
        now += OC_BREAKER_MOMENT_NS;
    }
    oc_breaker_worked(&b); /* in a row is what counts */
    for (int i = 0; i < 4; i++) {
        assert_false(oc_breaker_failed(&b, now, false));
        now += OC_BREAKER_MOMENT_NS;
    }
    assert_int_equal(oc_breaker_state(&b, now), OC_BREAKER_CLOSED);
    assert_true(oc_breaker_failed(&b, now, false));
    assert_int_equal(oc_breaker_state(&b, now), OC_BREAKER_OPEN);
    assert_false(oc_breaker_allows(&b, now + OC_BREAKER_OPEN_NS - 1, &probe));
    now += OC_BREAKER_OPEN_NS;
    assert_int_equal(oc_breaker_state(&b, now), OC_BREAKER_HALF_OPEN);
    assert_true(oc_breaker_allows(&b, now, &probe) && probe);
    assert_false(oc_breaker_allows(&b, now, &probe)); /* one at a time */
    oc_breaker_unknown(&b, true);                     /* it ended without an answer */
    assert_true(oc_breaker_allows(&b, now, &probe) && probe);
    assert_false(oc_breaker_failed(&b, now, false)); /* an older call: changes nothing */
    assert_false(oc_breaker_allows(&b, now, &probe));
    assert_false(oc_breaker_failed(&b, now, true)); /* open for as long again */
    assert_false(oc_breaker_allows(&b, now + OC_BREAKER_OPEN_NS - 1, &probe));
    now += OC_BREAKER_OPEN_NS;
    assert_true(oc_breaker_allows(&b, now, &probe) && probe);
    oc_breaker_worked(&b);
    assert_true(oc_breaker_allows(&b, now, &probe) && !probe);
}

/* ---- lists ---- */

#define NODES 5u
#define KEYS  200u

static size_t key_text(char dst[16], unsigned i) {
    return (size_t)snprintf(dst, 16, "k%04u", i);
}

/* A node's page: keys after `after` that it has, at most `limit`. */
static size_t page(uint8_t *dst, const bool has[KEYS], int after, size_t limit) {
    size_t len = 0, count = 0;
    bool more = false;

    for (unsigned i = (unsigned)(after + 1); i < KEYS && !more; i++) {
        char text[16];
        size_t n = key_text(text, i);

        if (has[i] && count == limit) {
            more = true;
        } else if (has[i]) {
            len += oc_cache_list_key_encode(dst + len, 4096 - len, oc_span(text, n));
            count++;
        }
    }
    return len + oc_cache_list_tail_encode(dst + len, 4096 - len,
                                           more ? OC_SPAN_LIT("x") : OC_SPAN_EMPTY, more);
}

/* Pages of random limits over random shares, with copies on several nodes: the union, once each, in
 * order, and has_more is the truth. */
static void one_walk(struct oc_rng *rng) {
    static uint8_t bytes[NODES][4096];
    static struct oc_span items[64];
    bool has[NODES][KEYS] = {{false}}, any[KEYS] = {false};
    size_t nodes = 1 + oc_rng_below(rng, NODES), left = 0;
    int after = -1;

    for (unsigned i = 0; i < KEYS; i++) {
        for (unsigned copy = 0; copy < 1 + (unsigned)(oc_rng_below(rng, 10) == 0); copy++) {
            if (oc_rng_below(rng, 2) == 0) {
                has[oc_rng_below(rng, nodes)][i] = any[i] = true;
            }
        }
        left += any[i];
    }
    for (bool more = true; more;) {
        struct oc_merge_page pages[NODES];
        struct oc_merge m = {.limit = 1 + oc_rng_below(rng, 20),
                             .max_bytes = 20 + oc_rng_below(rng, 200),
                             .items = items};
        size_t bad, node_limit = oc_rng_below(rng, 2) == 0 ? m.limit : 1 + oc_rng_below(rng, 5);

        for (size_t n = 0; n < nodes; n++) {
            size_t len = page(bytes[n], has[n], after, node_limit);

            pages[n] = (struct oc_merge_page){.rest = oc_span(bytes[n], len)};
        }
        assert_int_equal(oc_list_merge(&m, pages, nodes, &bad), 0);
        assert_true(m.count <= m.limit && (m.count > 0 || left == 0));
        for (size_t i = 0; i < m.count; i++) {
            char text[16];

            do {
                after++;
            } while (!any[after]);
            size_t n = key_text(text, (unsigned)after);
            assert_int_equal(m.items[i].len, n + 2);
            assert_memory_equal(m.items[i].p + 2, text, n);
            left--;
        }
        assert_int_equal(m.more, left > 0);
        more = m.more;
    }
    assert_int_equal(left, 0);
}

static void test_merge_against_a_model(void **state) {
    struct oc_rng rng;

    (void)state;
    oc_rng_init(&rng, 1);
    for (int i = 0; i < 200; i++) {
        one_walk(&rng);
    }
}

static void test_bad_pages(void **state) {
    struct oc_span items[8];
    struct oc_merge m = {.limit = 8, .max_bytes = 1000, .items = items};
    struct oc_merge_page pages[2] = {{.more = false}, {.more = false}};
    size_t bad = 9;

    (void)state;
    pages[1].rest = OC_SPAN_LIT("\x0a\x01"
                                "b\x0a\x01"
                                "a");
    assert_int_equal(oc_list_merge(&m, pages, 2, &bad), OC_E_INVALID);
    assert_int_equal(bad, 1);
    pages[0] = (struct oc_merge_page){.more = false};
    pages[1] = (struct oc_merge_page){.rest = OC_SPAN_LIT("\x0a\x05"
                                                          "b")};
    assert_int_equal(oc_list_merge(&m, pages, 2, &bad), OC_E_INVALID);
}

static void token(const char *json, const char *prefix, int expect, const char *key) {
    uint8_t text[512], room[516];
    struct oc_span got;
    size_t n = oc_base64_encode(text, oc_span_str(json));

    assert_int_equal(oc_list_token(oc_span(text, n), oc_span_str(prefix), room, &got), expect);
    if (expect == 0) {
        struct oc_span want = key == NULL ? oc_span(text, n) : oc_span_str(key);

        assert_true(oc_span_equal(got, want));
    }
}

static void test_tokens(void **state) {
    uint8_t room[64];
    struct oc_span got;

    (void)state;
    token("{\"node_cursors\":{\"n1\":\"b\",\"n2\":\"c\",\"n3\":\"a\"},\"prefix\":\"p\"}", "p", 0,
          "c");
    token(" { \"prefix\" : \"\" , \"node_cursors\" : { } } ", "", 0, "");
    token("{\"node_cursors\":{\"n\":\"\\u00e9\\n\\\"\\ud83d\\ude00\"},\"prefix\":\"\"}", "", 0,
          "\xc3\xa9\n\"\xf0\x9f\x98\x80");
    token("{\"node_cursors\":{\"n1\":\"b\"},\"prefix\":\"q\"}", "p", OC_E_INVALID, NULL);
    /* Keys that look like it. */
    token("{\"node_cursors\":{\"n1\":\"b\"}", "", 0, NULL);
    token("{\"prefix\":\"q\"}", "q", 0, NULL);
    token("{\"node_cursors\":{\"n\":\"\\ud83d\"}}", "", 0, NULL);
    token("{\"node_cursors\":{}} x", "", 0, NULL);
    token("{\"node_cursors\":{\"n\":1}}", "", 0, NULL);
    token("{\"node_cursors\":{},\"other\":\"\"}", "", 0, NULL);
    token("plain", "", 0, NULL);
    token("{\"node_cursors\":{\"n\":\"[{\\\"{\"}}", "", 0, "[{\"{");
    for (const char *const *k = (const char *const[]){"key", "abcd", "a/b", "", NULL}; *k != NULL;
         k++) {
        assert_int_equal(oc_list_token(oc_span_str(*k), OC_SPAN_EMPTY, room, &got), 0);
        assert_true(oc_span_equal(got, oc_span_str(*k)));
    }
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_decision),  cmocka_unit_test(test_counts_by_member),
        cmocka_unit_test(test_breaker),   cmocka_unit_test(test_merge_against_a_model),
        cmocka_unit_test(test_bad_pages), cmocka_unit_test(test_tokens),
        cmocka_unit_test(test_target),
    };

    return cmocka_run_group_tests_name("route", tests, NULL, NULL);
}
