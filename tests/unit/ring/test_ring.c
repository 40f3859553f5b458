/* The ring's merge: the cases of the gossip specification (6.5), its pitfalls, and its bounds. */
#include "core/ring/ring_int.h"
#include "ring_util.h"

static const struct entry x_active = {"x", OC_RING_ACTIVE, 100, {1, 5, 9}, 3, NULL};

static void test_left_wins_a_tie(void **state) {
    struct oc_ring r;

    (void)state;
    ring_new(&r);
    assert_int_equal(merge1(&r, x_active, 100), 1);
    drain(&r);
    assert_int_equal(merge1(&r, (struct entry){"x", OC_RING_LEFT, 100, {1, 5}, 2, NULL}, 100), 1);
    assert_node(&r, "x", OC_RING_LEFT, 100, NULL, 0);
    assert_change(&r, "x");
    assert_change(&r, NULL);
    /* And is not undone by an equal timestamp, but by a newer one. */
    assert_int_equal(merge1(&r, x_active, 100), 0);
    assert_node(&r, "x", OC_RING_LEFT, 100, NULL, 0);
    assert_change(&r, NULL);
    assert_int_equal(merge1(&r, (struct entry){"x", OC_RING_ACTIVE, 101, {1, 5, 9}, 3, NULL}, 101),
                     1);
    assert_node(&r, "x", OC_RING_ACTIVE, 101, TOKENS(1, 5, 9));
    oc_ring_done(&r);
}

/* Receivers ignore the heartbeat of a tombstone, so a running node would not learn of it. */
static void test_a_newer_tombstone_is_announced_whole(void **state) {
    struct oc_ring r;

    (void)state;
    ring_new(&r);
    for (int64_t ts = 100; ts <= 120; ts += 20) {
        assert_int_equal(merge1(&r, (struct entry){"x", OC_RING_LEFT, ts, {0}, 0, NULL}, 100), 1);
        struct oc_ring_node *n = ring_next_change(&r);

        assert_false(n->told);
        n->told = true; /* as oc_ring_announce does */
    }
    oc_ring_done(&r);
}

/* 7.2.12 */
static void test_smaller_id_takes_conflicting_tokens(void **state) {
    struct oc_ring r;

    (void)state;
    ring_new(&r);
    assert_int_equal(merge1(&r, x_active, 100), 1);
    drain(&r);
    assert_int_equal(
        merge1(&r, (struct entry){"a", OC_RING_ACTIVE, 50, {9, 5, 5, 7}, 4, NULL}, 100), 1);
    assert_node(&r, "a", OC_RING_ACTIVE, 50, TOKENS(5, 7, 9));
    assert_node(&r, "x", OC_RING_ACTIVE, 100, TOKENS(1));
    assert_change(&r, "a"); /* the loser is not announced */
    assert_change(&r, NULL);
    assert_int_equal(r.stats.conflicts, 2);
    oc_ring_done(&r);
}

static void test_joiner_takes_no_tokens_from_an_active_node(void **state) {
    struct oc_ring r;

    (void)state;
    ring_new(&r);
    assert_int_equal(merge1(&r, x_active, 100), 1);
    assert_int_equal(merge1(&r, (struct entry){"a", OC_RING_JOINING, 50, {9, 5, 7}, 3, NULL}, 100),
                     1);
    assert_node(&r, "a", OC_RING_JOINING, 50, TOKENS(7));
    assert_node(&r, "x", OC_RING_ACTIVE, 100, TOKENS(1, 5, 9));
    oc_ring_done(&r);
}

/* Its clock is 50 s behind, and ours steps: neither shortens the timeout of 60 s. */
static void test_freshness_is_by_the_monotonic_clock(void **state) {
    struct oc_now stepped = {.mono_ns = 1060 * OC_NS_PER_S, .wall_ns = 5000 * OC_NS_PER_S};
    struct oc_ring r;

    (void)state;
    ring_new(&r);
    assert_int_equal(merge1(&r, (struct entry){"a", OC_RING_ACTIVE, 950, {1}, 1, NULL}, 1000), 1);
    assert_int_equal(merge1(&r, (struct entry){"a", OC_RING_ACTIVE, 951, {1}, 1, NULL}, 1001), 1);
    assert_true(oc_ring_fresh(&r, oc_ring_find(&r, S("a")), stepped));
    assert_false(oc_ring_fresh(&r, oc_ring_find(&r, S("a")), at(1062)));
    /* A heartbeat that arrives late is as old as it is. */
    assert_int_equal(merge1(&r, (struct entry){"a", OC_RING_ACTIVE, 952, {1}, 1, NULL}, 1100), 1);
    assert_false(oc_ring_fresh(&r, oc_ring_find(&r, S("a")), at(1100)));
    oc_ring_done(&r);
}

static void test_leaving_holder_yields(void **state) {
    struct oc_ring r;

    (void)state;
    ring_new(&r);
    assert_int_equal(merge1(&r, x_active, 100), 1);
    assert_int_equal(
        merge1(&r, (struct entry){"a", OC_RING_LEAVING, 50, {9, 5, 5, 7}, 4, NULL}, 100), 1);
    assert_node(&r, "a", OC_RING_LEAVING, 50, TOKENS(7));
    assert_node(&r, "x", OC_RING_ACTIVE, 100, TOKENS(1, 5, 9));
    oc_ring_done(&r);
}

static void test_local_cas_leaves_what_is_missing(void **state) {
    const struct entry before[] = {{"x", OC_RING_ACTIVE, 100, {1}, 1, NULL},
                                   {"y", OC_RING_ACTIVE, 100, {2}, 1, NULL},
                                   {"z", OC_RING_LEFT, 90, {0}, 0, NULL}};
    const struct entry edit = {"x", OC_RING_ACTIVE, 101, {1}, 1, NULL};
    struct oc_ring r;

    (void)state;
    ring_new(&r);
    assert_int_equal(merge(&r, before, 3, false, at(100)), 3);
    drain(&r);
    assert_int_equal(merge(&r, &edit, 1, true, at(150)), 2);
    assert_node(&r, "x", OC_RING_ACTIVE, 101, TOKENS(1));
    assert_node(&r, "y", OC_RING_LEFT, 150, NULL, 0);
    assert_node(&r, "z", OC_RING_LEFT, 90, NULL, 0);
    assert_change(&r, "x");
    assert_change(&r, "y");
    assert_change(&r, NULL);
    oc_ring_done(&r);
}

/* 7.1.9: only a strictly newer second changes an entry, whatever its contents. */
static void test_equal_second_changes_nothing(void **state) {
    struct oc_ring r;

    (void)state;
    ring_new(&r);
    assert_int_equal(merge1(&r, x_active, 100), 1);
    assert_int_equal(merge1(&r, (struct entry){"x", OC_RING_LEAVING, 100, {1}, 1, NULL}, 100), 0);
    assert_int_equal(merge1(&r, (struct entry){"x", OC_RING_LEFT, 99, {0}, 0, NULL}, 100), 0);
    assert_node(&r, "x", OC_RING_ACTIVE, 100, TOKENS(1, 5, 9));
    oc_ring_done(&r);
}

/* Any order of the same facts gives the same ring. */
static void test_merge_is_order_independent(void **state) {
    const struct entry facts[] = {{"a", OC_RING_ACTIVE, 100, {1, 2, 3}, 3, NULL},
                                  {"b", OC_RING_JOINING, 101, {3, 4, 5}, 3, NULL},
                                  {"c", OC_RING_LEAVING, 99, {1, 5, 6}, 3, NULL},
                                  {"c", OC_RING_LEFT, 99, {0}, 0, NULL},
                                  {"b", OC_RING_ACTIVE, 102, {3, 4, 5}, 3, NULL}};
    struct oc_buf want;
    struct oc_rng rng;

    (void)state;
    oc_rng_init(&rng, 1);
    oc_buf_init(&want, 1 << 16);
    for (int round = 0; round < 50; round++) {
        struct entry shuffled[5];
        struct oc_ring r;
        struct oc_buf got;

        memcpy(shuffled, facts, sizeof facts);
        for (size_t i = 5; round > 0 && i > 1; i--) {
            size_t j = (size_t)oc_rng_below(&rng, i);
            struct entry t = shuffled[i - 1];

            shuffled[i - 1] = shuffled[j];
            shuffled[j] = t;
        }
        ring_new(&r);
        for (size_t i = 0; i < 5; i++) {
            (void)merge1(&r, shuffled[i], 102);
        }
        /* A second round of the same, as push/pull repeats everything: losers of a conflict whose
         * winner came to nothing get their tokens back only by a newer entry, as in dskit. */
        oc_buf_init(&got, 1 << 16);
        assert_int_equal(oc_ring_encode(&r, round == 0 ? &want : &got), OC_OK);
        if (round > 0) {
            const struct oc_ring_node *b = oc_ring_find(&r, S("b"));

            assert_int_equal(b->state, OC_RING_ACTIVE);
            assert_node(&r, "a", OC_RING_ACTIVE, 100, TOKENS(1, 2, 3));
            assert_node(&r, "b", OC_RING_ACTIVE, 102, TOKENS(4, 5));
            assert_node(&r, "c", OC_RING_LEFT, 99, NULL, 0);
            assert_int_equal(got.len, want.len);
            assert_memory_equal(got.data, want.data, want.len);
        }
        oc_buf_done(&got);
        oc_ring_done(&r);
    }
    oc_buf_done(&want);
}

/* 7.2.11: a timestamp from the future would make an entry immortal. */
static void test_future_timestamps_are_refused(void **state) {
    struct oc_ring r;

    (void)state;
    ring_new(&r);
    assert_int_equal(merge1(&r, (struct entry){"x", 0, 1060, {1}, 1, NULL}, 1000), 1);
    assert_int_equal(merge1(&r, (struct entry){"y", 0, 1061, {2}, 1, NULL}, 1000), 0);
    assert_int_equal(merge1(&r, (struct entry){"x", 0, INT64_MAX, {1}, 1, NULL}, 1000), 0);
    assert_int_equal(merge1(&r, (struct entry){"x", 0, -5, {1}, 1, NULL}, 1000), 0);
    assert_int_equal(r.stats.refused_future, 2);
    assert_int_equal(r.stats.refused_form, 1);
    assert_int_equal(r.count, 1);
    oc_ring_done(&r);
}

/* 7.2.13, 7.3.10: what was purged or forgotten does not come back from a stale node. */
static void test_purged_entries_do_not_return(void **state) {
    const struct entry alive = {"x", OC_RING_ACTIVE, 1000, {1}, 1, NULL};
    const struct entry left = {"x", OC_RING_LEFT, 1000, {0}, 0, NULL};
    struct oc_ring r;

    (void)state;
    ring_new(&r);
    assert_int_equal(merge1(&r, alive, 1000), 1);
    assert_int_equal(merge1(&r, left, 1001), 1);
    oc_ring_tick(&r, OC_SPAN_EMPTY, at(1600));
    assert_int_equal(r.count, 1);
    oc_ring_tick(&r, OC_SPAN_EMPTY, at(1602));
    assert_int_equal(r.count, 0);
    assert_int_equal(r.stats.tombstones_purged, 1);
    assert_int_equal(merge1(&r, left, 1602), 0);
    assert_int_equal(merge1(&r, alive, 1602), 0);
    assert_int_equal(r.stats.ignored_old, 2);
    assert_int_equal(r.count, 0);
    oc_ring_done(&r);
}

/* 7.3.4 */
static void test_silent_nodes_are_forgotten(void **state) {
    struct oc_ring r;
    struct oc_now leap = {.mono_ns = 1001 * OC_NS_PER_S, .wall_ns = 9000 * OC_NS_PER_S};

    (void)state;
    ring_new(&r);
    assert_int_equal(merge1(&r, (struct entry){"me", 0, 1000, {1}, 1, NULL}, 1000), 1);
    assert_int_equal(merge1(&r, (struct entry){"x", 0, 1000, {2}, 1, NULL}, 1000), 1);
    drain(&r);
    oc_ring_tick(&r, S("me"), leap); /* only the wall clock moved */
    assert_change(&r, NULL);
    oc_ring_tick(&r, S("me"), at(1600));
    assert_change(&r, NULL);
    oc_ring_tick(&r, S("me"), at(1601));
    assert_change(&r, "x");
    assert_change(&r, NULL);
    assert_node(&r, "x", OC_RING_LEFT, 1000, NULL, 0);
    assert_node(&r, "me", OC_RING_ACTIVE, 1000, TOKENS(1));
    /* By hand as well, once. */
    assert_int_equal(oc_ring_forget(&r, S("x"), at(1601)), OC_E_NOT_FOUND);
    assert_int_equal(oc_ring_forget(&r, S("nobody"), at(1601)), OC_E_NOT_FOUND);
    assert_int_equal(oc_ring_forget(&r, S("me"), at(1601)), OC_OK);
    assert_node(&r, "me", OC_RING_LEFT, 1601, NULL, 0);
    assert_change(&r, "me");
    assert_int_equal(merge1(&r, (struct entry){"me", 0, 1602, {1}, 1, NULL}, 1602), 1);
    /* A single heartbeat undoes it. */
    assert_int_equal(merge1(&r, (struct entry){"x", 0, 1001, {2}, 1, NULL}, 1601), 1);
    assert_node(&r, "x", OC_RING_ACTIVE, 1001, TOKENS(2));
    oc_ring_done(&r);
}

/* The word of an operator holds everywhere, also where a later heartbeat was heard. */
static void test_forget_is_newer_than_what_others_heard(void **state) {
    struct oc_ring here, there;
    struct oc_buf desc;

    (void)state;
    ring_new(&here);
    ring_new(&there);
    oc_buf_init(&desc, 1 << 16);
    assert_int_equal(merge1(&here, (struct entry){"x", 0, 1000, {2}, 1, NULL}, 1000), 1);
    assert_int_equal(merge1(&there, (struct entry){"x", 0, 1007, {2}, 1, NULL}, 1007), 1);
    assert_int_equal(oc_ring_forget(&here, S("x"), at(1100)), OC_OK);
    assert_int_equal(oc_ring_encode(&here, &desc), OC_OK);
    assert_int_equal(oc_ring_merge(&there, oc_buf_span(&desc), false, at(1100)), 1);
    assert_node(&there, "x", OC_RING_LEFT, 1100, NULL, 0);
    /* Whoever has not heard the word yet cannot undo it. */
    assert_int_equal(merge1(&here, (struct entry){"x", 0, 1007, {2}, 1, NULL}, 1101), 0);
    assert_node(&here, "x", OC_RING_LEFT, 1100, NULL, 0);
    /* Only the node itself can, when it lives on. */
    assert_int_equal(merge1(&here, (struct entry){"x", 0, 1101, {2}, 1, NULL}, 1101), 1);
    assert_node(&here, "x", OC_RING_ACTIVE, 1101, TOKENS(2));
    /* Its clock is ahead of ours. */
    assert_int_equal(merge1(&here, (struct entry){"x", 0, 1150, {2}, 1, NULL}, 1102), 1);
    assert_int_equal(oc_ring_forget(&here, S("x"), at(1103)), OC_OK);
    assert_node(&here, "x", OC_RING_LEFT, 1150, NULL, 0);
    oc_buf_done(&desc);
    oc_ring_done(&here);
    oc_ring_done(&there);
}

/* 7.2.16 */
static void test_bounds(void **state) {
    struct oc_ring_limits l;
    struct oc_ring r;
    char long_id[OC_RING_TEXT_MAX + 2] = {0};

    (void)state;
    oc_ring_limits_default(&l);
    l.max_nodes = 2;
    l.max_tokens = 3;
    assert_int_equal(oc_ring_init(&r, &l), OC_OK);
    assert_int_equal(merge1(&r, (struct entry){"a", 0, 100, {1, 2, 3}, 3, NULL}, 100), 1);
    assert_int_equal(merge1(&r, (struct entry){"b", 0, 100, {1, 2, 3, 4}, 4, NULL}, 100), 0);
    assert_int_equal(merge1(&r, (struct entry){"c\n", 0, 100, {4}, 1, NULL}, 100), 0);
    assert_int_equal(merge1(&r, (struct entry){"", 0, 100, {4}, 1, NULL}, 100), 0);
    memset(long_id, 'i', OC_RING_TEXT_MAX + 1);
    assert_int_equal(merge1(&r, (struct entry){long_id, 0, 100, {4}, 1, NULL}, 100), 0);
    assert_int_equal(merge1(&r, (struct entry){"d", 0, 100, {4}, 1, long_id}, 100), 0);
    assert_int_equal(r.stats.refused_form, 5);
    assert_int_equal(merge1(&r, (struct entry){"e", 0, 100, {4}, 1, NULL}, 100), 1);
    assert_int_equal(merge1(&r, (struct entry){"f", 0, 100, {5}, 1, NULL}, 100), 0);
    assert_int_equal(r.stats.refused_full, 1);
    assert_int_equal(r.count, 2);
    oc_ring_done(&r);
}

static void test_malformed_descriptor_changes_nothing(void **state) {
    struct oc_ring r;
    struct oc_buf b;

    (void)state;
    ring_new(&r);
    oc_buf_init(&b, 1 << 16);
    desc_add(&b, &x_active);
    assert_int_equal(oc_buf_append(&b, "\x0a\x05\x0a", 3), OC_OK);
    assert_int_equal(oc_ring_merge(&r, oc_buf_span(&b), false, at(100)), OC_E_INVALID);
    assert_int_equal(r.count, 0);
    assert_int_equal(r.stats.malformed, 1);
    oc_buf_done(&b);
    oc_ring_done(&r);
}

/* Heartbeats move time and nothing else. */
static void test_heartbeat_keeps_the_version(void **state) {
    struct oc_ring r;

    (void)state;
    ring_new(&r);
    assert_int_equal(merge1(&r, x_active, 100), 1);
    uint64_t version = r.version;

    assert_int_equal(merge1(&r, (struct entry){"x", 0, 101, {9, 5, 1}, 3, NULL}, 101), 1);
    assert_int_equal(r.version, version);
    assert_int_equal(merge1(&r, (struct entry){"x", 0, 102, {9, 5, 1}, 3, "10.0.0.2:9000"}, 102),
                     1);
    assert_int_not_equal(r.version, version);
    oc_ring_done(&r);
}

/* 7.1.15: what a newer peer put into its entry is passed on. */
static void test_unknown_fields_are_relayed(void **state) {
    /* id n, timestamp 100, read_only_updated_timestamp (10) 7, read_only (11) true */
    struct oc_span desc = S("\x0a\x0d\x0a\x01n\x12\x08\x10\x64\x50\x07\x58\x01\x18\x01");
    struct oc_buf b;
    struct oc_ring r;

    (void)state;
    ring_new(&r);
    assert_int_equal(oc_ring_merge(&r, desc, false, at(100)), 1);
    oc_buf_init(&b, 1 << 16);
    assert_int_equal(oc_ring_encode(&r, &b), OC_OK);
    assert_non_null(memmem(b.data, b.len, "\x50\x07\x58\x01", 4));
    oc_buf_done(&b);
    oc_ring_done(&r);
}

/* 7.1.14: 6.4; LEFT is stripped, ids sort bytewise (node10 before node2). */
static void test_epoch_of_go_nodes(void **state) {
    struct oc_ring r;
    uint32_t many[512];
    struct oc_dskit_instance in = {.addr = S("h:1"), .timestamp_s = 100};

    (void)state;
    ring_new(&r);
    assert_int_equal(oc_ring_epoch_compat(&r), 0);
    for (uint32_t i = 0; i < 512; i++) {
        many[i] = 10 + i * 3;
    }
    in.id = S("node1");
    assert_int_equal(oc_ring_put(&r, &in, many, 3, at(100)), OC_OK);
    assert_true(oc_ring_epoch_compat(&r) == 14030638051737753778ull);
    assert_int_equal(oc_ring_put(&r, &in, many, 512, at(100)), OC_OK);
    in.id = S("node2");
    in.state = OC_RING_JOINING;
    for (uint32_t i = 0; i < 512; i++) {
        many[i]++;
    }
    assert_int_equal(oc_ring_put(&r, &in, many, 512, at(100)), OC_OK);
    in.id = S("node10");
    in.state = OC_RING_LEAVING;
    for (uint32_t i = 0; i < 512; i++) {
        many[i]++;
    }
    assert_int_equal(oc_ring_put(&r, &in, many, 3, at(100)), OC_OK);
    in.id = S("node9");
    in.state = OC_RING_LEFT;
    assert_int_equal(oc_ring_put(&r, &in, NULL, 0, at(100)), OC_OK);
    assert_true(oc_ring_epoch_compat(&r) == 5457300549920633643ull);
    oc_ring_done(&r);
}

static void test_pairs_carry_the_ring(void **state) {
    const struct entry all[] = {{"a", OC_RING_ACTIVE, 100, {1, 2, 3}, 3, NULL},
                                {"b", OC_RING_LEFT, 100, {0}, 0, NULL}};
    struct oc_ring one;
    struct oc_ring two;
    struct oc_buf b;

    (void)state;
    ring_new(&one);
    ring_new(&two);
    oc_buf_init(&b, 1 << 16);
    assert_int_equal(oc_ring_kv_state(&one, &b), OC_OK);
    assert_int_equal(b.len, 0);
    assert_int_equal(merge(&one, all, 2, false, at(100)), 2);
    assert_int_equal(oc_ring_kv_state(&one, &b), OC_OK);
    assert_int_equal(oc_ring_kv_merge_state(&two, oc_buf_span(&b), at(100)), 2);
    assert_node(&two, "a", OC_RING_ACTIVE, 100, TOKENS(1, 2, 3));
    assert_node(&two, "b", OC_RING_LEFT, 100, NULL, 0);
    assert_int_equal(oc_ring_kv_merge_state(&two, oc_buf_span(&b), at(100)), 0);
    assert_int_equal(oc_ring_kv_merge_state(&two, oc_span(b.data, b.len - 1), at(100)),
                     OC_E_INVALID);
    b.len = 0;
    assert_int_equal(merge1(&one, (struct entry){"a", 0, 101, {1, 2}, 2, NULL}, 101), 1);
    assert_int_equal(oc_ring_kv_message(&one, oc_ring_find(&one, S("a")), &b), OC_OK);
    assert_int_equal(oc_ring_kv_merge(&two, oc_buf_span(&b), at(101)), 1);
    assert_node(&two, "a", OC_RING_ACTIVE, 101, TOKENS(1, 2));
    /* Another key, another codec. */
    assert_int_equal(oc_ring_kv_merge(&two, S("\x0a\x01k\x12\x01\x00\x1a\x08ringDesc"), at(101)),
                     0);
    assert_int_equal(oc_ring_kv_merge(&two, S("\x0a\x04ring\x12\x01\x00\x1a\x01x"), at(101)), 0);
    assert_int_equal(two.stats.foreign_keys, 2);
    /* An empty descriptor is nothing; a value of no bytes is an error. */
    assert_int_equal(oc_ring_kv_merge(&two, S("\x0a\x04ring\x12\x01\x00\x1a\x08ringDesc"), at(101)),
                     0);
    assert_int_equal(oc_ring_kv_merge(&two, S("\x0a\x04ring\x1a\x08ringDesc"), at(101)),
                     OC_E_INVALID);
    oc_buf_done(&b);
    oc_ring_done(&one);
    oc_ring_done(&two);
}

/* The heartbeat of `from`'s entry as it is now, heard by `to`. */
static int hear(struct oc_ring *to, const struct oc_ring *from, const char *id, uint64_t now_s) {
    struct oc_buf b;

    oc_buf_init(&b, 1 << 12);
    assert_int_equal(oc_ring_kv_beat(oc_ring_find(from, oc_span_str(id)), &b), OC_OK);
    int taken = oc_ring_kv_merge(to, oc_buf_span(&b), at(now_s));

    assert_int_equal(oc_ring_kv_merge(to, oc_span(b.data, b.len - 1), at(now_s)), OC_E_INVALID);
    oc_buf_done(&b);
    return taken;
}

static void test_heartbeat_without_its_entry(void **state) {
    struct oc_ring one;
    struct oc_ring two;

    (void)state;
    ring_new(&one);
    ring_new(&two);
    assert_int_equal(merge1(&one, x_active, 100), 1);
    assert_int_equal(merge1(&two, x_active, 100), 1);
    drain(&two);
    uint64_t version = two.version;

    assert_int_equal(merge1(&one, (struct entry){"x", 0, 101, {1, 5, 9}, 3, NULL}, 101), 1);
    assert_int_equal(hear(&two, &one, "x", 101), 1);
    assert_node(&two, "x", OC_RING_ACTIVE, 101, TOKENS(1, 5, 9));
    assert_change(&two, "x"); /* to be passed on */
    assert_true(two.version == version);
    assert_int_equal(hear(&two, &one, "x", 101), 0); /* once */
    assert_int_equal(two.want.id_len, 0);
    /* Another entry lies behind the next one: nothing is taken, and it is missed. */
    assert_int_equal(merge1(&one, (struct entry){"x", 0, 102, {1, 5}, 2, NULL}, 102), 1);
    assert_int_equal(hear(&two, &one, "x", 102), 0);
    assert_node(&two, "x", OC_RING_ACTIVE, 101, TOKENS(1, 5, 9));
    assert_int_equal(two.want.id_len, 1);
    assert_int_equal(two.stats.behind, 1);
    /* Neither clocks of the future nor the old are believed, and LEFT is not touched. */
    assert_false(oc_ring_beat(&two, S("x"), 1000, oc_ring_find(&two, S("x"))->content, at(102)));
    assert_int_equal(two.stats.refused_future, 1);
    assert_int_equal(merge1(&two, (struct entry){"x", OC_RING_LEFT, 103, {0}, 0, NULL}, 103), 1);
    assert_false(oc_ring_beat(&two, S("x"), 104, oc_ring_find(&two, S("x"))->content, at(104)));
    assert_node(&two, "x", OC_RING_LEFT, 103, NULL, 0);
    oc_ring_done(&one);
    oc_ring_done(&two);
}

/* Rings of one process hold equal lists once, and what one of them drops stays with the others. */
static void test_rings_share_token_lists(void **state) {
    struct oc_ring_pool *pool = oc_ring_pool_new(16);
    struct oc_ring_limits l;
    struct oc_ring one;
    struct oc_ring two;

    (void)state;
    assert_non_null(pool);
    oc_ring_limits_default(&l);
    l.pool = pool;
    assert_int_equal(oc_ring_init(&one, &l), OC_OK);
    assert_int_equal(oc_ring_init(&two, &l), OC_OK);
    assert_int_equal(merge1(&one, x_active, 100), 1);
    assert_int_equal(merge1(&two, x_active, 100), 1);
    assert_int_equal(oc_ring_pool_count(pool), 1);
    assert_ptr_equal(oc_ring_find(&one, S("x"))->tokens, oc_ring_find(&two, S("x"))->tokens);
    assert_int_equal(merge1(&two, (struct entry){"a", 0, 100, {5}, 1, NULL}, 100), 1);
    assert_node(&one, "x", OC_RING_ACTIVE, 100, TOKENS(1, 5, 9));
    assert_node(&two, "x", OC_RING_ACTIVE, 100, TOKENS(1, 9));
    assert_int_equal(oc_ring_pool_count(pool), 3);
    assert_int_equal(merge1(&two, (struct entry){"x", OC_RING_LEFT, 101, {0}, 0, NULL}, 101), 1);
    assert_int_equal(oc_ring_pool_count(pool), 2);
    oc_ring_done(&one);
    oc_ring_done(&two);
    assert_int_equal(oc_ring_pool_count(pool), 0);
    oc_ring_pool_free(pool);
}

/* What took part in a conflict is no longer what its owner told. */
static void test_heartbeat_after_a_conflict(void **state) {
    struct oc_ring one;
    struct oc_ring two;

    (void)state;
    ring_new(&one);
    ring_new(&two);
    assert_int_equal(merge1(&one, x_active, 100), 1);
    assert_int_equal(merge1(&two, x_active, 100), 1);
    assert_int_equal(merge1(&two, (struct entry){"a", 0, 100, {5}, 1, NULL}, 100), 1);
    assert_node(&two, "x", OC_RING_ACTIVE, 100, TOKENS(1, 9));
    assert_int_equal(merge1(&one, (struct entry){"x", 0, 101, {1, 5, 9}, 3, NULL}, 101), 1);
    assert_int_equal(hear(&two, &one, "x", 101), 0);
    assert_int_equal(merge1(&one, (struct entry){"x", 0, 102, {1, 9}, 2, NULL}, 102), 1);
    assert_int_equal(merge1(&two, (struct entry){"x", 0, 102, {1, 9}, 2, NULL}, 102), 1);
    assert_int_equal(merge1(&one, (struct entry){"x", 0, 103, {1, 9}, 2, NULL}, 103), 1);
    assert_int_equal(hear(&two, &one, "x", 103), 1);
    oc_ring_done(&one);
    oc_ring_done(&two);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_left_wins_a_tie),
        cmocka_unit_test(test_a_newer_tombstone_is_announced_whole),
        cmocka_unit_test(test_heartbeat_without_its_entry),
        cmocka_unit_test(test_heartbeat_after_a_conflict),
        cmocka_unit_test(test_rings_share_token_lists),
        cmocka_unit_test(test_smaller_id_takes_conflicting_tokens),
        cmocka_unit_test(test_joiner_takes_no_tokens_from_an_active_node),
        cmocka_unit_test(test_freshness_is_by_the_monotonic_clock),
        cmocka_unit_test(test_leaving_holder_yields),
        cmocka_unit_test(test_local_cas_leaves_what_is_missing),
        cmocka_unit_test(test_equal_second_changes_nothing),
        cmocka_unit_test(test_merge_is_order_independent),
        cmocka_unit_test(test_future_timestamps_are_refused),
        cmocka_unit_test(test_purged_entries_do_not_return),
        cmocka_unit_test(test_silent_nodes_are_forgotten),
        cmocka_unit_test(test_forget_is_newer_than_what_others_heard),
        cmocka_unit_test(test_bounds),
        cmocka_unit_test(test_malformed_descriptor_changes_nothing),
        cmocka_unit_test(test_heartbeat_keeps_the_version),
        cmocka_unit_test(test_unknown_fields_are_relayed),
        cmocka_unit_test(test_epoch_of_go_nodes),
        cmocka_unit_test(test_pairs_carry_the_ring),
    };

    return cmocka_run_group_tests(tests, NULL, NULL);
}
