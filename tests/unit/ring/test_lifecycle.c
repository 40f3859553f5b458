/* Our entry's life, and the tokens it has. */
#include "ring_util.h"

struct node {
    struct oc_ring ring;
    struct oc_lifecycle life;
    struct oc_rng rng;
};

static void node_new(struct node *n, const char *id, uint32_t tokens, uint64_t seed) {
    struct oc_lifecycle_config cfg = {
        .id = oc_span_str(id),
        .addr = S("10.0.0.1:9000"),
        .tokens = tokens,
        .heartbeat_ns = OC_NS_PER_S / 2,
        .leaving_ns = OC_NS_PER_S / 2,
    };

    ring_new(&n->ring);
    oc_rng_init(&n->rng, seed);
    assert_int_equal(oc_lifecycle_init(&n->life, &cfg), OC_OK);
}

static void node_done(struct node *n) {
    oc_lifecycle_done(&n->life);
    oc_ring_done(&n->ring);
}

static uint32_t start(struct node *n, struct oc_now now) {
    uint32_t fx = 0;

    assert_int_equal(oc_lifecycle_start(&n->life, &n->ring, &n->rng, NULL, 0, now, &fx), OC_OK);
    return fx;
}

static struct oc_now at_ms(uint64_t ms) {
    return (struct oc_now){.mono_ns = ms * OC_NS_PER_MS, .wall_ns = ms * OC_NS_PER_MS};
}

static const struct oc_ring_node *me(const struct node *n) {
    return oc_ring_find(&n->ring, n->life.cfg.id);
}

/* 7.1.9, 7.1.10: every step has a newer second than the one before, though all happen at once;
 * LEFT as well. */
static void test_a_whole_life_within_one_second(void **state) {
    struct node n;

    (void)state;
    node_new(&n, "me", 512, 1);
    assert_int_equal(start(&n, at_ms(100000)), OC_LIFE_CHANGED | OC_LIFE_SAVE_TOKENS);
    assert_int_equal(me(&n)->state, OC_RING_JOINING);
    assert_int_equal(me(&n)->token_count, 512);
    assert_int_equal(me(&n)->timestamp_s, 100);
    assert_int_equal(me(&n)->registered_s, 100);
    assert_change(&n.ring, "me");
    assert_int_equal(oc_lifecycle_ready(&n.life, &n.ring, at_ms(100100)), OC_LIFE_CHANGED);
    assert_int_equal(me(&n)->state, OC_RING_ACTIVE);
    assert_int_equal(me(&n)->timestamp_s, 101);
    assert_int_equal(oc_lifecycle_leave(&n.life, &n.ring, at_ms(100200)), OC_LIFE_CHANGED);
    assert_int_equal(me(&n)->state, OC_RING_LEAVING);
    assert_int_equal(me(&n)->timestamp_s, 102);
    assert_int_equal(me(&n)->token_count, 512);
    assert_int_equal(oc_lifecycle_next(&n.life), at_ms(100700).mono_ns);
    assert_int_equal(oc_lifecycle_tick(&n.life, &n.ring, at_ms(100699)), 0);
    assert_int_equal(oc_lifecycle_tick(&n.life, &n.ring, at_ms(100700)),
                     OC_LIFE_CHANGED | OC_LIFE_DONE);
    assert_int_equal(me(&n)->state, OC_RING_LEFT);
    assert_int_equal(me(&n)->timestamp_s, 103);
    assert_int_equal(me(&n)->token_count, 0);
    assert_change(&n.ring, "me");
    /* Nothing happens after the end. */
    assert_int_equal(oc_lifecycle_next(&n.life), UINT64_MAX);
    assert_int_equal(oc_lifecycle_tick(&n.life, &n.ring, at_ms(200000)), 0);
    assert_int_equal(oc_lifecycle_ready(&n.life, &n.ring, at_ms(200000)), 0);
    assert_int_equal(oc_lifecycle_leave(&n.life, &n.ring, at_ms(200000)), 0);
    node_done(&n);
}

/* 7.1.16: an address that others would dial themselves with is refused. */
static void test_addresses(void **state) {
    static const char *const good[] = {"10.0.0.1:9000", "node-1.cache.svc:1", "[fd00::1]:65535"};
    static const char *const bad[] = {"",        ":9000",  "0.0.0.0:9000", "[::]:9000",
                                      "host",    "host:",  "host:0",       "host:65536",
                                      "host:9x", "*:9000", "h\n:9000",     "host:-1"};
    struct oc_lifecycle_config cfg = {.id = S("me"), .tokens = 1};
    struct oc_lifecycle l;

    (void)state;
    for (size_t i = 0; i < OC_ARRAY_LEN(good); i++) {
        assert_true(oc_ring_addr_ok(oc_span_str(good[i])));
    }
    for (size_t i = 0; i < OC_ARRAY_LEN(bad); i++) {
        assert_false(oc_ring_addr_ok(oc_span_str(bad[i])));
    }
    cfg.addr = S(":9000");
    assert_int_equal(oc_lifecycle_init(&l, &cfg), OC_E_INVALID);
    oc_lifecycle_done(&l);
}

static void test_move(void **state) {
    struct node n;

    (void)state;
    node_new(&n, "me", 4, 1);
    assert_int_equal(oc_lifecycle_move(&n.life, &n.ring, S("[fd00::1]:9000"), at(99)), 0);
    (void)start(&n, at(100));
    assert_true(oc_span_equal(me(&n)->addr, S("[fd00::1]:9000")));
    assert_int_equal(oc_lifecycle_move(&n.life, &n.ring, S("a.longer.name:9000"), at(100)),
                     OC_LIFE_CHANGED);
    assert_true(oc_span_equal(me(&n)->addr, S("a.longer.name:9000")));
    assert_int_equal(me(&n)->timestamp_s, 101); /* others take only what is newer */
    assert_int_equal(oc_lifecycle_move(&n.life, &n.ring, S("a.longer.name:9000"), at(102)), 0);
    assert_int_equal(oc_lifecycle_move(&n.life, &n.ring, S(":9000"), at(102)), 0);
    assert_true(oc_span_equal(me(&n)->addr, S("a.longer.name:9000")));
    node_done(&n);
}

static void test_ready_before_start(void **state) {
    struct node n;

    (void)state;
    node_new(&n, "me", 4, 1);
    assert_int_equal(oc_lifecycle_ready(&n.life, &n.ring, at(99)), 0);
    (void)start(&n, at(100));
    assert_int_equal(me(&n)->state, OC_RING_ACTIVE);
    node_done(&n);
    node_new(&n, "me", 4, 1);
    assert_int_equal(oc_lifecycle_leave(&n.life, &n.ring, at(99)), OC_LIFE_DONE);
    assert_null(me(&n));
    node_done(&n);
}

/* A clock that was wrong: what others took of its seconds is waited for, what they refused is not.
 */
static void test_clock_set_right(void **state) {
    struct node n;

    (void)state;
    node_new(&n, "me", 4, 1);
    (void)start(&n, at(100));
    struct oc_now now = at(105);

    now.wall_ns += 121 * OC_NS_PER_S;
    assert_int_equal(oc_lifecycle_tick(&n.life, &n.ring, now), OC_LIFE_CHANGED);
    assert_int_equal(me(&n)->timestamp_s, 226);
    (void)oc_lifecycle_tick(&n.life, &n.ring, at(106)); /* says it again */
    assert_int_equal(me(&n)->timestamp_s, 226);
    now = at(110);
    now.wall_ns -= 5 * OC_NS_PER_S;
    assert_int_equal(oc_lifecycle_tick(&n.life, &n.ring, now), OC_LIFE_CHANGED);
    assert_int_equal(me(&n)->timestamp_s, 105);
    node_done(&n);
}

/* 7.1.9, 7.3.3: Once a second at most, and never ahead of the clock. */
static void test_heartbeats(void **state) {
    struct node n;

    (void)state;
    node_new(&n, "me", 4, 1);
    (void)start(&n, at_ms(100000));
    (void)oc_lifecycle_ready(&n.life, &n.ring, at_ms(100000)); /* second 101 */
    for (uint64_t ms = 100000; ms < 200000; ms += 50) {
        (void)oc_lifecycle_tick(&n.life, &n.ring, at_ms(ms));
        assert_true(me(&n)->timestamp_s <= (int64_t)(ms / 1000) + 1);
        assert_true(me(&n)->timestamp_s >= (int64_t)(ms / 1000) - 1);
    }
    assert_in_range(n.life.stats.heartbeats, 90, 100);
    assert_true(n.life.stats.coalesced >= 1);
    node_done(&n);
}

/* A wall clock set back by a minute: no heartbeat until it has caught up, state changes at once. */
static void test_clock_steps_back(void **state) {
    struct node n;
    struct oc_now back = {.mono_ns = 110 * OC_NS_PER_S, .wall_ns = 50 * OC_NS_PER_S};

    (void)state;
    node_new(&n, "me", 4, 1);
    (void)start(&n, at(100));
    drain(&n.ring);
    assert_int_equal(oc_lifecycle_tick(&n.life, &n.ring, back), OC_LIFE_CHANGED);
    assert_int_equal(me(&n)->timestamp_s, 100); /* the same again */
    assert_change(&n.ring, "me");
    assert_change(&n.ring, NULL);
    assert_int_equal(oc_lifecycle_ready(&n.life, &n.ring, back), OC_LIFE_CHANGED);
    assert_int_equal(me(&n)->timestamp_s, 101);
    node_done(&n);
}

/* Restart: the tokens and the registration time that others remember; the file's first. */
static void test_tokens_survive_a_restart(void **state) {
    const struct entry old = {"me", OC_RING_ACTIVE, 130, {5, 6, 7}, 3, NULL};
    const uint32_t file[] = {30, 10, 20};
    uint32_t fx;
    struct node n;

    (void)state;
    node_new(&n, "me", 3, 1);
    assert_int_equal(merge1(&n.ring, old, 100), 1);
    (void)start(&n, at(100));
    assert_node(&n.ring, "me", OC_RING_JOINING, 131, TOKENS(5, 6, 7));
    node_done(&n);
    node_new(&n, "me", 3, 1);
    assert_int_equal(merge1(&n.ring, old, 100), 1);
    assert_int_equal(oc_lifecycle_start(&n.life, &n.ring, &n.rng, file, 3, at(200), &fx), OC_OK);
    assert_node(&n.ring, "me", OC_RING_JOINING, 200, TOKENS(10, 20, 30));
    node_done(&n);
}

static void test_more_tokens_wanted_than_the_file_has(void **state) {
    const uint32_t file[] = {10, 20};
    uint32_t fx;
    struct node n;

    (void)state;
    node_new(&n, "me", 64, 1);
    assert_int_equal(oc_lifecycle_start(&n.life, &n.ring, &n.rng, file, 2, at(200), &fx), OC_OK);
    assert_int_equal(me(&n)->token_count, 64);
    assert_int_equal(me(&n)->tokens[0], 10);
    node_done(&n);
}

/* Somebody declared us LEFT while we were silent; or another process has our id. */
static void test_overwritten_entry_is_put_again(void **state) {
    struct node n;

    (void)state;
    node_new(&n, "me", 4, 1);
    (void)start(&n, at(100));
    drain(&n.ring);
    assert_int_equal(merge1(&n.ring, (struct entry){"me", OC_RING_LEFT, 100, {0}, 0, NULL}, 100),
                     1);
    assert_int_equal(oc_lifecycle_merged(&n.life, &n.ring, &n.rng, at(100)), OC_LIFE_CHANGED);
    assert_int_equal(me(&n)->state, OC_RING_JOINING);
    assert_int_equal(me(&n)->timestamp_s, 101);
    assert_int_equal(me(&n)->token_count, 4);
    /* Not twice in a second; the tick repairs it. */
    assert_int_equal(merge1(&n.ring, (struct entry){"me", OC_RING_LEFT, 105, {0}, 0, NULL}, 100),
                     1);
    assert_int_equal(oc_lifecycle_merged(&n.life, &n.ring, &n.rng, at(100)), 0);
    assert_int_equal(n.life.stats.overwritten, 2);
    assert_int_equal(oc_lifecycle_tick(&n.life, &n.ring, at(101)), OC_LIFE_CHANGED);
    assert_int_equal(me(&n)->state, OC_RING_JOINING);
    assert_int_equal(me(&n)->timestamp_s, 106);
    node_done(&n);
}

/* 7.2.12 */
static void test_lost_tokens(void **state) {
    const uint32_t file[] = {10, 20, 30};
    uint32_t fx;
    struct node n;

    (void)state;
    node_new(&n, "me", 3, 1);
    assert_int_equal(oc_lifecycle_start(&n.life, &n.ring, &n.rng, file, 3, at(100), &fx), OC_OK);
    assert_int_equal(merge1(&n.ring, (struct entry){"a", 0, 100, {20}, 1, NULL}, 100), 1);
    /* JOINING: replaced. */
    assert_int_equal(oc_lifecycle_merged(&n.life, &n.ring, &n.rng, at(100)),
                     OC_LIFE_CHANGED | OC_LIFE_SAVE_TOKENS);
    assert_int_equal(me(&n)->token_count, 3);
    assert_int_equal(n.life.token_count, 3);
    assert_int_equal(me(&n)->timestamp_s, 101);
    /* ACTIVE: replaced too. */
    (void)oc_lifecycle_ready(&n.life, &n.ring, at(110));
    assert_int_equal(merge1(&n.ring, (struct entry){"b", 0, 110, {10}, 1, NULL}, 110), 1);
    drain(&n.ring);
    assert_int_equal(oc_lifecycle_merged(&n.life, &n.ring, &n.rng, at(110)),
                     OC_LIFE_CHANGED | OC_LIFE_SAVE_TOKENS);
    assert_int_equal(me(&n)->token_count, 3);
    assert_int_equal(me(&n)->timestamp_s, 111);
    assert_change(&n.ring, "me");
    assert_int_equal(oc_lifecycle_merged(&n.life, &n.ring, &n.rng, at(110)), 0);
    assert_int_equal(n.life.stats.tokens_lost, 2);
    node_done(&n);
}

static void test_generated_tokens_avoid_taken_ones(void **state) {
    struct oc_ring r;
    struct oc_rng rng;
    uint32_t first[512];
    uint32_t second[512];
    struct oc_dskit_instance in = {.id = S("x"), .timestamp_s = 1};

    (void)state;
    ring_new(&r);
    oc_rng_init(&rng, 7);
    assert_int_equal(oc_ring_tokens_generate(&r, &rng, first, 0, 512), OC_OK);
    for (uint32_t i = 1; i < 512; i++) {
        assert_true(first[i - 1] < first[i]);
    }
    assert_int_equal(oc_ring_put(&r, &in, first, 512, at(1)), OC_OK);
    /* The same random numbers again would give the same tokens: all of them are taken. */
    oc_rng_init(&rng, 7);
    assert_int_equal(oc_ring_tokens_generate(&r, &rng, second, 0, 512), OC_OK);
    for (uint32_t i = 0; i < 512; i++) {
        for (uint32_t j = 0; j < 512; j++) {
            assert_int_not_equal(first[i], second[j]);
        }
    }
    oc_ring_done(&r);
}

static void test_token_file(void **state) {
    static const char *const bad[] = {
        "",
        "{}",
        "[1,2]",
        "{\"tokens\":[1,2]",
        "{\"tokens\":[1,2}",
        "{\"tokens\":[1,]}",
        "{\"tokens\":[01]}",
        "{\"tokens\":[-1]}",
        "{\"tokens\":[1.5]}",
        "{\"tokens\":[4294967296]}",
        "{\"tokens\":[99999999999999999999999]}",
        "{\"tokens\":[1,2]}x",
        "{\"token\":[1,2]}",
    };
    const uint32_t saved[] = {3, 1, 2};
    struct oc_buf b;
    uint32_t got[4];
    uint32_t count = 77;

    (void)state;
    oc_buf_init(&b, 1 << 16);
    assert_int_equal(oc_ring_tokens_file_encode(saved, 3, &b), OC_OK);
    assert_int_equal(b.len, strlen("{\"tokens\":[3,1,2]}"));
    assert_memory_equal(b.data, "{\"tokens\":[3,1,2]}", b.len);
    assert_int_equal(oc_ring_tokens_file_decode(oc_buf_span(&b), got, 4, &count), OC_OK);
    assert_int_equal(count, 3);
    assert_int_equal(got[0], 1);
    assert_int_equal(got[2], 3);
    b.len = 0;
    assert_int_equal(oc_ring_tokens_file_encode(NULL, 0, &b), OC_OK);
    assert_memory_equal(b.data, "{\"tokens\":null}", b.len);
    assert_int_equal(oc_ring_tokens_file_decode(oc_buf_span(&b), got, 4, &count), OC_OK);
    assert_int_equal(count, 0);
    assert_int_equal(
        oc_ring_tokens_file_decode(S(" { \"tokens\" : [ 4294967295 , 0, 0 ] }\n"), got, 4, &count),
        OC_OK);
    assert_int_equal(count, 2);
    assert_int_equal(oc_ring_tokens_file_decode(S("{\"tokens\":[1,2,3,4,5]}"), got, 4, &count),
                     OC_E_EXHAUSTED);
    for (size_t i = 0; i < OC_ARRAY_LEN(bad); i++) {
        assert_int_equal(oc_ring_tokens_file_decode(oc_span_str(bad[i]), got, 4, &count),
                         OC_E_INVALID);
    }
    oc_buf_done(&b);
}

/* What this node tells now, heard by `to`. */
static void tell(struct node *n, struct oc_ring *to, struct oc_now now) {
    const struct oc_ring_node *c;
    struct oc_buf b;

    oc_buf_init(&b, 1 << 20);
    while ((c = oc_ring_next_change(&n->ring)) != NULL) {
        assert_int_equal(oc_ring_encode_node(c, &b), OC_OK);
    }
    assert_true(oc_ring_merge(to, oc_buf_span(&b), false, now) >= 0);
    oc_buf_done(&b);
}

/* Whatever somebody says of us, with a second as far ahead as is believed at all: others believe us
 * again within seconds, though our answer is at first beyond what they take. */
static void test_lies_about_us_are_outranked(void **state) {
    const struct entry lies[] = {{"me", OC_RING_LEFT, 160, {0}, 0, NULL},
                                 {"me", OC_RING_ACTIVE, 160, {7}, 1, "10.6.6.6:9000"},
                                 {"me", OC_RING_LEAVING, 160, {0}, 0, NULL}};

    (void)state;
    for (size_t i = 0; i < OC_ARRAY_LEN(lies); i++) {
        const struct oc_ring_node *seen;
        struct oc_ring other;
        struct node n;

        ring_new(&other);
        node_new(&n, "me", 4, 1);
        (void)oc_lifecycle_ready(&n.life, &n.ring, at(100));
        (void)start(&n, at(100));
        tell(&n, &other, at(100));
        /* Twice in one second: only the first is answered at once. */
        for (int64_t earlier = 1; earlier >= 0; earlier--) {
            struct entry lie = lies[i];

            lie.ts -= 2 * earlier;
            assert_int_equal(merge1(&other, lie, 100), 1);
            assert_int_equal(merge1(&n.ring, lie, 100), 1);
            (void)oc_lifecycle_merged(&n.life, &n.ring, &n.rng, at(100));
        }
        for (uint64_t ms = 100000; ms <= 103000; ms += 200) {
            (void)oc_lifecycle_tick(&n.life, &n.ring, at_ms(ms));
            tell(&n, &other, at_ms(ms));
        }
        seen = oc_ring_find(&other, S("me"));
        assert_int_equal(seen->state, OC_RING_ACTIVE);
        assert_int_equal(seen->token_count, 4);
        assert_true(oc_span_equal(seen->addr, S("10.0.0.1:9000")));
        node_done(&n);
        oc_ring_done(&other);
    }
}

/* By the rules that all follow, a smaller id gets our tokens. They are ours again when it is gone,
 * however it goes. */
static void test_claimed_tokens_come_back(void **state) {
    const uint32_t file[] = {10, 20, 30, 40};
    uint32_t fx;
    struct node n;

    (void)state;
    node_new(&n, "me", 4, 1);
    (void)oc_lifecycle_ready(&n.life, &n.ring, at(100));
    assert_int_equal(oc_lifecycle_start(&n.life, &n.ring, &n.rng, file, 4, at(100), &fx), OC_OK);
    assert_int_equal(merge1(&n.ring, (struct entry){"!", 0, 100, {10, 30, 40}, 3, NULL}, 100), 1);
    assert_int_equal(merge1(&n.ring, (struct entry){"a", 0, 100, {20}, 1, NULL}, 100), 1);
    (void)oc_lifecycle_merged(&n.life, &n.ring, &n.rng, at(100));
    (void)oc_lifecycle_tick(&n.life, &n.ring, at(102));
    assert_true(me(&n)->token_count == 4 && me(&n)->tokens[0] > 40); /* replacements */
    /* One is forgotten by an operator; the other falls silent, and is forgotten in the end. */
    assert_int_equal(oc_ring_forget(&n.ring, S("!"), at(103)), OC_OK);
    assert_int_equal(oc_lifecycle_tick(&n.life, &n.ring, at(104)),
                     OC_LIFE_CHANGED | OC_LIFE_SAVE_TOKENS);
    assert_node(&n.ring, "me", OC_RING_ACTIVE, 104, TOKENS(10, 30, 40, me(&n)->tokens[3]));
    for (uint64_t s = 105; s < 710; s++) {
        oc_ring_tick(&n.ring, S("me"), at(s));
        (void)oc_lifecycle_tick(&n.life, &n.ring, at(s));
    }
    assert_node(&n.ring, "me", OC_RING_ACTIVE, 709, TOKENS(10, 20, 30, 40));
    assert_int_equal(n.life.stats.tokens_back, 4);
    node_done(&n);
}

/* 7.3.11: tokens from the file that somebody else has by now are replaced before they are used. */
static void test_tokens_of_the_file_are_compared(void **state) {
    const uint32_t file[] = {10, 20, 30};
    uint32_t fx;
    struct node n;

    (void)state;
    node_new(&n, "me", 3, 1);
    assert_int_equal(merge1(&n.ring, (struct entry){"a", 0, 100, {20}, 1, NULL}, 100), 1);
    assert_int_equal(oc_lifecycle_start(&n.life, &n.ring, &n.rng, file, 3, at(100), &fx), OC_OK);
    assert_int_equal(fx, OC_LIFE_CHANGED | OC_LIFE_SAVE_TOKENS);
    assert_int_equal(me(&n)->token_count, 3);
    for (uint32_t i = 0; i < 3; i++) {
        assert_int_not_equal(me(&n)->tokens[i], 20);
    }
    assert_node(&n.ring, "a", OC_RING_ACTIVE, 100, TOKENS(20));
    node_done(&n);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_a_whole_life_within_one_second),
        cmocka_unit_test(test_addresses),
        cmocka_unit_test(test_move),
        cmocka_unit_test(test_ready_before_start),
        cmocka_unit_test(test_clock_set_right),
        cmocka_unit_test(test_heartbeats),
        cmocka_unit_test(test_clock_steps_back),
        cmocka_unit_test(test_tokens_survive_a_restart),
        cmocka_unit_test(test_more_tokens_wanted_than_the_file_has),
        cmocka_unit_test(test_overwritten_entry_is_put_again),
        cmocka_unit_test(test_lost_tokens),
        cmocka_unit_test(test_lies_about_us_are_outranked),
        cmocka_unit_test(test_claimed_tokens_come_back),
        cmocka_unit_test(test_tokens_of_the_file_are_compared),
        cmocka_unit_test(test_generated_tokens_avoid_taken_ones),
        cmocka_unit_test(test_token_file),
    };

    return cmocka_run_group_tests(tests, NULL, NULL);
}
