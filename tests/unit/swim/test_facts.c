/* What a machine believes: the rules for alive, suspect and dead, and their pitfalls. */
#include "one.h"

static void test_formulas(void **state) {
    const uint64_t interval = 5 * SEC;

    (void)state;
    /* 6.6 */
    assert_int_equal(oc_swim_suspicion_min_ns(4, 1, interval), 20 * SEC);
    assert_int_equal(oc_swim_suspicion_min_ns(4, 10, interval), 20 * SEC);
    assert_int_equal(oc_swim_suspicion_min_ns(4, 31, interval), 29820 * OC_NS_PER_MS);
    assert_int_equal(oc_swim_suspicion_min_ns(4, 32, interval), 30100 * OC_NS_PER_MS);
    assert_int_equal(oc_swim_suspicion_min_ns(4, 33, interval), 30360 * OC_NS_PER_MS);
    assert_int_equal(oc_swim_suspicion_min_ns(4, 64, interval), 36120 * OC_NS_PER_MS);
    assert_int_equal(oc_swim_suspicion_min_ns(4, 100, interval), 40 * SEC);
    assert_int_equal(oc_swim_suspicion_ns(20 * SEC, 120 * SEC, 0, 2), 120 * SEC);
    assert_int_equal(oc_swim_suspicion_ns(20 * SEC, 120 * SEC, 1, 2), 56907 * OC_NS_PER_MS);
    assert_int_equal(oc_swim_suspicion_ns(20 * SEC, 120 * SEC, 2, 2), 20 * SEC);
    assert_int_equal(oc_swim_suspicion_ns(20 * SEC, 120 * SEC, 0, 0), 20 * SEC);
    assert_int_equal(oc_swim_retransmits(4, 1), 4);
    assert_int_equal(oc_swim_retransmits(4, 9), 4);
    assert_int_equal(oc_swim_retransmits(4, 10), 8);
    assert_int_equal(oc_swim_retransmits(4, 99), 8);
    assert_int_equal(oc_swim_retransmits(4, 100), 12);
    assert_int_equal(oc_swim_push_pull_ns(30 * SEC, 32), 30 * SEC);
    assert_int_equal(oc_swim_push_pull_ns(30 * SEC, 33), 60 * SEC);
    assert_int_equal(oc_swim_push_pull_ns(30 * SEC, 64), 60 * SEC);
    assert_int_equal(oc_swim_push_pull_ns(30 * SEC, 65), 90 * SEC);
}

static void test_addresses(void **state) {
    static const char *const bad[] = {"",           "10.0.0.1",   "10.0.0.1:",      ":7000",
                                      "host:7000",  "10.0.0.1:0", "10.0.0.1:65536", "[::1:7000",
                                      "10.0.0:700", "::1:7000",   "10.0.0.1:7000 ", "[]:1"};
    struct oc_swim_addr four, six, mapped;
    char text[OC_SWIM_ADDR_TEXT_MAX];

    (void)state;
    assert_int_equal(oc_swim_addr_parse(S("10.0.0.1:7000"), &four), OC_OK);
    assert_int_equal(oc_swim_addr_parse(S("[fd00::1]:7000"), &six), OC_OK);
    assert_int_equal(oc_swim_addr_parse(S("[::ffff:10.0.0.1]:7000"), &mapped), OC_OK);
    assert_int_equal(four.len, 4);
    assert_int_equal(mapped.len, 16);
    assert_true(oc_swim_addr_same(&four, &mapped));
    assert_false(oc_swim_addr_same(&four, &six));
    mapped.port++;
    assert_false(oc_swim_addr_same(&four, &mapped));
    (void)oc_swim_addr_format(text, &four);
    assert_string_equal(text, "10.0.0.1:7000");
    (void)oc_swim_addr_format(text, &six);
    assert_string_equal(text, "[fd00::1]:7000");
    (void)oc_swim_addr_format(text, &mapped);
    assert_string_equal(text, "10.0.0.1:7001");
    for (size_t i = 0; i < OC_ARRAY_LEN(bad); i++) {
        assert_int_equal(oc_swim_addr_parse(oc_span_str(bad[i]), &four), OC_E_INVALID);
    }
}

static void test_alive_brings_up_and_is_passed_on(void **state) {
    struct oc_ml_msg m;

    (void)state;
    tell(OC_ML_ALIVE, alive_of("b", 5, ip_b));
    assert_member("b", OC_ML_S_ALIVE, 5);
    assert_non_null(next_of(OC_SWIM_UP));
    at_s(0.3);
    oc_swim_tick(s, now);
    const struct oc_swim_effect *e = sent(OC_ML_ALIVE, &m);

    assert_non_null(e);
    assert_int_equal(e->addr.ip[3], 2);
    /* An alive with incarnation 0 never brings anybody up; an equal one changes nothing. */
    tell(OC_ML_ALIVE, alive_of("c", 0, ip_c));
    assert_null(member("c"));
    drain();
    tell(OC_ML_ALIVE, alive_of("b", 5, ip_b));
    assert_null(oc_swim_next(s));
}

/* 7.1.3: the bytes of an address are told on as they came. */
static void test_address_form_is_kept(void **state) {
    HEX(fact, V_ALIVE_16);
    struct oc_buf out;

    (void)state;
    oc_swim_packet(s, NULL, fact, now);
    assert_member("node1", OC_ML_S_ALIVE, 1);
    at_s(0.3);
    oc_swim_tick(s, now);
    struct oc_ml_msg relayed;

    assert_non_null(sent(OC_ML_ALIVE, &relayed));
    assert_true(oc_span_equal(relayed.addr, S("\0\0\0\0\0\0\0\0\0\0\xff\xff\x7f\0\0\x01")));
    oc_buf_init(&out, 1 << 16);
    assert_int_equal(oc_swim_push_pull(s, NULL, false, OC_SPAN_EMPTY, &out), OC_OK);
    assert_non_null(memmem(out.data, out.len,
                           "\xa4"
                           "Addr\xb0\0\0\0\0\0\0\0\0\0\0\xff\xff\x7f\0\0\x01",
                           22));
    oc_buf_done(&out);
    /* The 4-byte form of the same is the same node, no conflict. */
    struct oc_ml_msg four = {.incarnation = 2,
                             .node = S("node1"),
                             .addr = S("\x7f\0\0\x01"),
                             .port = 7000,
                             .vsn = S(OC_ML_VSN_OURS)};

    tell(OC_ML_ALIVE, four);
    assert_member("node1", OC_ML_S_ALIVE, 2);
    assert_int_equal(stats()->address_conflicts, 0);
}

/* 7.1.4, 7.2.9: a record that peers would choke on does not get in. */
static void test_bad_records_are_refused(void **state) {
    static const char *const vsn[] = {"",
                                      "0105020000",
                                      "000502000000",
                                      "010002000000",
                                      "030502000000",
                                      "010506000000",
                                      "010502010101"};
    struct oc_ml_msg m = alive_of("b", 5, ip_b);
    uint64_t refused = 0;

    (void)state;
    for (size_t i = 0; i < OC_ARRAY_LEN(vsn); i++) {
        HEX(bytes, vsn[i]);

        m.vsn = bytes;
        tell(OC_ML_ALIVE, m);
        assert_int_equal(stats()->refused_form, ++refused);
    }
    m = alive_of("b", 5, ip_b);
    m.addr = S("\x01\x02\x03");
    tell(OC_ML_ALIVE, m);
    m = alive_of("b\n", 5, ip_b);
    tell(OC_ML_ALIVE, m);
    m = alive_of("", 5, ip_b);
    tell(OC_ML_ALIVE, m);
    m = alive_of("b", 5, ip_b);
    m.port = 0;
    tell(OC_ML_ALIVE, m);
    m = alive_of("b", UINT32_MAX, ip_b); /* could never be refuted: 7.2, memberlist 358 */
    tell(OC_ML_ALIVE, m);
    assert_int_equal(stats()->refused_form, refused + 5);
    assert_int_equal(oc_swim_count(s), 1);
    add("b", 2);
    accuse(OC_ML_SUSPECT, "b", UINT32_MAX, "x");
    accuse(OC_ML_DEAD, "b", UINT32_MAX, "x");
    assert_member("b", OC_ML_S_ALIVE, 5);
    /* In a push/pull only the bad record is skipped: one bad node must not cut us off. */
    struct oc_buf pp;
    struct oc_span user;
    uint8_t b[512];
    struct oc_ml_msg head = {.nodes = 2, .user_state_len = 1};
    struct oc_ml_msg bad = alive_of("bad", 5, ip_b);
    struct oc_ml_msg good = alive_of("good", 5, ip_c);

    bad.name = bad.node;
    bad.vsn = OC_SPAN_EMPTY;
    good.name = good.node;
    oc_buf_init(&pp, 1 << 16);
    assert_int_equal(oc_buf_append(&pp, b, oc_ml_encode(OC_ML_PUSH_PULL, &head, b, sizeof b)), 0);
    assert_int_equal(oc_buf_append(&pp, b, oc_ml_encode(OC_ML_NODE_STATE, &bad, b, sizeof b)), 0);
    assert_int_equal(oc_buf_append(&pp, b, oc_ml_encode(OC_ML_NODE_STATE, &good, b, sizeof b)), 0);
    assert_int_equal(oc_buf_append(&pp, "u", 1), 0);
    assert_int_equal(oc_swim_push_pull_reply(s, oc_buf_span(&pp), &user, now), OC_OK);
    assert_int_equal(user.len, 1);
    assert_null(member("bad"));
    assert_member("good", OC_ML_S_ALIVE, 5);
    oc_buf_done(&pp);
}

/* 7.2.7 */
static void test_known_name_at_another_address(void **state) {
    (void)state;
    tell(OC_ML_ALIVE, alive_of("b", 5, ip_b));
    tell(OC_ML_ALIVE, alive_of("b", 6, ip_c));
    assert_member("b", OC_ML_S_ALIVE, 5);
    assert_int_equal(stats()->address_conflicts, 1);
    /* Dead for a moment: not yet. Dead for long, or left: yes. */
    accuse(OC_ML_DEAD, "b", 5, "x");
    at_s(29);
    tell(OC_ML_ALIVE, alive_of("b", 6, ip_c));
    assert_member("b", OC_ML_S_DEAD, 5);
    at_s(31);
    tell(OC_ML_ALIVE, alive_of("b", 6, ip_c));
    assert_member("b", OC_ML_S_ALIVE, 6);
    assert_int_equal(member("b")->addr.ip[3], 3);
    accuse(OC_ML_DEAD, "b", 6, "b");
    assert_member("b", OC_ML_S_LEFT, 6);
    tell(OC_ML_ALIVE, alive_of("b", 1, ip_b));
    assert_member("b", OC_ML_S_ALIVE, 1);
    /* Our own name elsewhere is another process, and no reason to move. */
    tell(OC_ML_ALIVE, alive_of("me", 2000, ip_c));
    assert_int_equal(stats()->name_conflicts, 1);
    assert_int_equal(member("me")->incarnation, 1000);
}

/* What a node that moves tells is enough for one who knows it at its old address, at once. */
static void test_a_move_is_believed(void **state) {
    uint8_t packet[512], ip_here[4] = {10, 0, 0, 1};
    struct oc_swim_addr there = {.ip = {10, 0, 0, 9}, .len = 4, .port = 7000};
    struct oc_swim_config c;
    struct oc_ml_msg m;

    (void)state;
    tell(OC_ML_ALIVE, alive_of("b", 5, ip_b));
    drain();
    oc_swim_move(s, &there);
    const struct oc_swim_effect *e = sent(OC_ML_ALIVE, &m);

    assert_non_null(e);
    assert_int_equal(e->addr.ip[3], 2);
    size_t len = e->bytes.len;

    assert_true(len <= sizeof packet);
    memcpy(packet, e->bytes.p, len);
    assert_member("me", OC_ML_S_ALIVE, 1001);
    oc_swim_free(s);
    configure(&c);
    c.name = S("b");
    s = oc_swim_new(&c, now);
    tell(OC_ML_ALIVE, alive_of("me", 1000, ip_here));
    oc_swim_packet(s, NULL, oc_span(packet, len), now);
    assert_member("me", OC_ML_S_ALIVE, 1001);
    assert_int_equal(member("me")->addr.ip[3], 9);
}

static void test_suspicion_timer(void **state) {
    (void)state;
    for (uint8_t i = 2; i < 8; i++) {
        char name[2] = {(char)('a' + i), 0};

        add(name, i);
    }
    assert_int_equal(oc_swim_live(s), 7);
    accuse(OC_ML_SUSPECT, "c", 5, "x");
    assert_member("c", OC_ML_S_SUSPECT, 5);
    assert_int_equal(member("c")->suspect_until_ns - now.mono_ns, 120 * SEC);
    accuse(OC_ML_SUSPECT, "c", 5, "x"); /* the same accuser counts once */
    assert_int_equal(member("c")->suspect_until_ns - now.mono_ns, 120 * SEC);
    accuse(OC_ML_SUSPECT, "c", 5, "y");
    assert_int_equal(member("c")->suspect_until_ns - now.mono_ns, 56907 * OC_NS_PER_MS);
    accuse(OC_ML_SUSPECT, "c", 5, "z");
    assert_int_equal(member("c")->suspect_until_ns - now.mono_ns, 20 * SEC);
    accuse(OC_ML_SUSPECT, "c", 5, "w");
    assert_int_equal(member("c")->suspect_until_ns - now.mono_ns, 20 * SEC);
    at_s(19.9);
    oc_swim_tick(s, now);
    assert_member("c", OC_ML_S_SUSPECT, 5);
    at_s(20);
    oc_swim_tick(s, now);
    assert_member("c", OC_ML_S_DEAD, 5);
    assert_non_null(next_of(OC_SWIM_DOWN));
    assert_int_equal(oc_swim_live(s), 6);
}

static void test_small_cluster_needs_no_confirmation(void **state) {
    (void)state;
    add("b", 2);
    add("c", 3);
    accuse(OC_ML_SUSPECT, "b", 5, "c");
    assert_int_equal(member("b")->suspect_until_ns - now.mono_ns, 20 * SEC);
    /* A newer alive ends it. */
    tell(OC_ML_ALIVE, alive_of("b", 6, ip_b));
    at_s(60);
    oc_swim_tick(s, now);
    assert_int_equal(stats()->deaths, 0);
}

/* 7.2.10 */
static void test_older_facts_are_ignored(void **state) {
    (void)state;
    add("b", 2);
    accuse(OC_ML_SUSPECT, "b", 4, "x");
    accuse(OC_ML_DEAD, "b", 4, "x");
    accuse(OC_ML_DEAD, "nobody", 4, "x");
    assert_member("b", OC_ML_S_ALIVE, 5);
    assert_null(member("nobody"));
    /* Evidence about the dead is remembered: an alive between the two does not raise it. */
    accuse(OC_ML_DEAD, "b", 5, "x");
    tell(OC_ML_ALIVE, alive_of("b", 5, ip_b)); /* as old as the accusation: no answer to it */
    assert_member("b", OC_ML_S_DEAD, 5);
    accuse(OC_ML_DEAD, "b", 9, "y");
    tell(OC_ML_ALIVE, alive_of("b", 8, ip_b));
    assert_member("b", OC_ML_S_DEAD, 9);
    tell(OC_ML_ALIVE, alive_of("b", 10, ip_b));
    assert_member("b", OC_ML_S_ALIVE, 10);
}

static void test_refutation(void **state) {
    struct oc_ml_msg m;

    (void)state;
    add("b", 2);
    drain();
    accuse(OC_ML_SUSPECT, "me", 1000, "b");
    assert_int_equal(member("me")->incarnation, 1001);
    assert_int_equal(oc_swim_health(s), 1);
    /* The accuser hears it directly, gossip or not. */
    const struct oc_swim_effect *e = sent(OC_ML_ALIVE, &m);

    assert_non_null(e);
    assert_int_equal(e->addr.ip[3], 2);
    assert_int_equal(m.incarnation, 1001);
    accuse(OC_ML_DEAD, "me", 5000, "b");
    assert_int_equal(member("me")->incarnation, 5001);
    accuse(OC_ML_SUSPECT, "me", 4000, "b"); /* old news */
    assert_int_equal(member("me")->incarnation, 5001);
    assert_int_equal(member("me")->state, OC_ML_S_ALIVE);
    at_s(0.3);
    oc_swim_tick(s, now);
    assert_non_null(sent(OC_ML_ALIVE, &m));
    assert_int_equal(stats()->refutations, 2);
}

/* All copies of an answer may be lost: who accuses with an old number has not heard. */
static void test_answer_is_said_again(void **state) {
    struct oc_ml_msg m;

    (void)state;
    add("b", 2);
    accuse(OC_ML_SUSPECT, "me", 1000, "b");
    for (int i = 1; i < 20; i++) { /* until it was given out as often as it is */
        at_s(0.2 * i);
        oc_swim_tick(s, now);
    }
    drain();
    accuse(OC_ML_SUSPECT, "me", 1000, "b");
    at_s(5);
    oc_swim_tick(s, now);
    assert_non_null(sent(OC_ML_ALIVE, &m));
    assert_int_equal(m.incarnation, 1001);
    assert_int_equal(member("me")->incarnation, 1001);
}

/* 7.1.13: a push/pull that knows us from an earlier life. */
static void test_refutation_from_push_pull(void **state) {
    static const uint8_t states[] = {OC_ML_S_SUSPECT, OC_ML_S_DEAD, OC_ML_S_LEFT, OC_ML_S_ALIVE};

    (void)state;
    for (size_t i = 0; i < OC_ARRAY_LEN(states); i++) {
        uint8_t b[512];
        struct oc_span user;
        struct oc_ml_msg head = {.nodes = 1, .join = true};
        struct oc_ml_msg us = {.name = S("me"),
                               .addr = S("\x0a\0\0\x01"),
                               .port = 7000,
                               .incarnation = (uint32_t)(2000 + i * 100),
                               .state = states[i],
                               .vsn = S(OC_ML_VSN_OURS),
                               .meta = S("m")};
        size_t n = oc_ml_encode(OC_ML_PUSH_PULL, &head, b, sizeof b);

        n += oc_ml_encode(OC_ML_NODE_STATE, &us, b + n, sizeof b - n);
        assert_int_equal(oc_swim_push_pull_reply(s, oc_span(b, n), &user, now), OC_OK);
        assert_int_equal(member("me")->incarnation, 2001 + i * 100);
    }
    assert_false(oc_swim_joined(s)); /* that was nobody but ourselves */
}

/* 1.14: a remote "dead" is only a suspicion here; "left" is believed. */
static void test_remote_states(void **state) {
    struct oc_buf pp;
    struct oc_span user;
    uint8_t b[512];
    struct oc_ml_msg head = {.nodes = 3};
    const char *const names[] = {"b", "c", "d"};
    const uint8_t states[] = {OC_ML_S_DEAD, OC_ML_S_LEFT, OC_ML_S_ALIVE};

    (void)state;
    add("b", 2);
    add("c", 3);
    oc_buf_init(&pp, 1 << 16);
    assert_int_equal(oc_buf_append(&pp, b, oc_ml_encode(OC_ML_PUSH_PULL, &head, b, sizeof b)), 0);
    for (uint8_t i = 0; i < 3; i++) {
        uint8_t ip[4] = {10, 0, 0, (uint8_t)(i + 2)};
        struct oc_ml_msg m = alive_of(names[i], 5, ip);

        m.name = m.node;
        m.state = states[i];
        assert_int_equal(oc_buf_append(&pp, b, oc_ml_encode(OC_ML_NODE_STATE, &m, b, sizeof b)), 0);
    }
    assert_int_equal(oc_swim_push_pull_reply(s, oc_span(pp.data, pp.len - 1), &user, now),
                     OC_E_INVALID);
    assert_null(member("d")); /* all or nothing */
    assert_int_equal(oc_swim_push_pull_reply(s, oc_buf_span(&pp), &user, now), OC_OK);
    assert_member("b", OC_ML_S_SUSPECT, 5);
    assert_member("c", OC_ML_S_LEFT, 5);
    assert_member("d", OC_ML_S_ALIVE, 5);
    assert_true(oc_swim_joined(s));
    oc_buf_done(&pp);
}

/* 7.2.8: a node that came back with a lower number is told what is held against it. */
static void test_low_alive_is_nudged(void **state) {
    struct oc_ml_msg m;

    (void)state;
    add("b", 2);
    accuse(OC_ML_DEAD, "b", 5, "x");
    drain();
    tell(OC_ML_ALIVE, alive_of("b", 1, ip_b));
    const struct oc_swim_effect *e = sent(OC_ML_SUSPECT, &m);

    assert_non_null(e);
    assert_int_equal(e->addr.ip[3], 2);
    assert_int_equal(m.incarnation, 5);
    tell(OC_ML_ALIVE, alive_of("b", 1, ip_b)); /* not for each */
    assert_null(sent(OC_ML_SUSPECT, &m));
}

/* One that we suspect, or hold for dead, asks us: it hears of it at once, not by chance of gossip.
 */
static void test_who_asks_hears_what_is_held_against_it(void **state) {
    struct oc_ml_msg ping = {.seq_no = 7,
                             .node = S("me"),
                             .source_addr = oc_span(ip_b, 4),
                             .source_port = 7000,
                             .source_node = S("b")};
    struct oc_ml_msg m;

    (void)state;
    add("b", 2);
    drain();
    tell(OC_ML_PING, ping);
    assert_null(sent(OC_ML_SUSPECT, &m)); /* nothing is */
    accuse(OC_ML_DEAD, "b", 5, "x");
    drain();
    tell(OC_ML_PING, ping);
    bool told = false;

    for (const struct oc_swim_effect *e; (e = next_of(OC_SWIM_SEND)) != NULL;) {
        if (e->bytes.p[0] == OC_ML_SUSPECT && has_type(e->bytes, OC_ML_SUSPECT, &m)) {
            told = m.incarnation == 5 && oc_span_equal(m.node, S("b")) && e->addr.ip[3] == 2;
        }
    }
    assert_true(told);
}

/* Old news must not bring back who left, however long ago within what is remembered. */
static void test_who_left_is_remembered(void **state) {
    (void)state;
    add("b", 2);
    accuse(OC_ML_DEAD, "b", 5, "b");
    assert_member("b", OC_ML_S_LEFT, 5);
    for (double t = 0; t < 1200; t += 5) {
        at_s(t);
        oc_swim_tick(s, now);
        drain();
    }
    tell(OC_ML_ALIVE, alive_of("b", 5, ip_b));
    assert_member("b", OC_ML_S_LEFT, 5);
    tell(OC_ML_ALIVE, alive_of("b", 6, ip_b)); /* but not itself */
    assert_member("b", OC_ML_S_ALIVE, 6);
    drain();
}

static struct oc_ml_msg marked(struct oc_ml_msg m, const char *meta) {
    m.meta = oc_span_str(meta);
    return m;
}

static void test_uniform_when_all_tell_our_meta(void **state) {
    struct oc_swim_config c;

    (void)state;
    at_s(1);
    oc_swim_tick(s, now);
    assert_false(oc_swim_uniform(s)); /* we tell none */
    oc_swim_free(s);
    configure(&c);
    c.meta = S("mark");
    s = oc_swim_new(&c, now);
    assert_non_null(s);
    tell(OC_ML_ALIVE, marked(alive_of("b", 5, ip_b), "mark"));
    at_s(2);
    oc_swim_tick(s, now);
    assert_true(oc_swim_uniform(s));
    tell(OC_ML_ALIVE, alive_of("c", 5, ip_c));
    at_s(3);
    oc_swim_tick(s, now);
    assert_false(oc_swim_uniform(s));
    accuse(OC_ML_DEAD, "c", 5, "c"); /* gone: it need not understand anything */
    at_s(4);
    oc_swim_tick(s, now);
    assert_true(oc_swim_uniform(s));
    drain();
    oc_swim_ask(s, S("c"));
    assert_null(oc_swim_next(s));
    oc_swim_ask(s, S("b"));
    assert_non_null(next_of(OC_SWIM_PUSH_PULL));
}

int main(void) {
#define T(name) cmocka_unit_test_setup_teardown(name, set_up, tear_down)
    const struct CMUnitTest tests[] = {
        T(test_formulas),
        T(test_addresses),
        T(test_alive_brings_up_and_is_passed_on),
        T(test_address_form_is_kept),
        T(test_bad_records_are_refused),
        T(test_known_name_at_another_address),
        T(test_a_move_is_believed),
        T(test_suspicion_timer),
        T(test_small_cluster_needs_no_confirmation),
        T(test_older_facts_are_ignored),
        T(test_refutation),
        T(test_answer_is_said_again),
        T(test_refutation_from_push_pull),
        T(test_remote_states),
        T(test_low_alive_is_nudged),
        T(test_who_asks_hears_what_is_held_against_it),
        T(test_who_left_is_remembered),
        T(test_uniform_when_all_tell_our_meta),
    };

    return cmocka_run_group_tests(tests, NULL, NULL);
}
