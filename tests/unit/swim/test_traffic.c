/* What a machine says and hears: probes, relays, streams, user messages, joining and leaving, and
 * input that means no good. */
#include "one.h"

/* 7.1.12 */
static void test_ping_and_replies(void **state) {
    HEX(ping, V_PING_BARE); /* for node2, names no source */
    struct oc_swim_addr from = {.ip = {10, 9, 9, 9}, .len = 4, .port = 99};
    struct oc_ml_msg m = {.seq_no = 4, .node = S("me")};
    struct oc_ml_msg ack;
    const struct oc_swim_effect *e;

    (void)state;
    oc_swim_packet(s, &from, ping, now);
    assert_null(next_of(OC_SWIM_SEND));
    assert_int_equal(stats()->misdirected, 1);
    /* Pitfall 12: the source in the message counts, the transport's only without one. */
    uint8_t b[128];
    size_t n = oc_ml_encode(OC_ML_PING, &m, b, sizeof b);

    oc_swim_packet(s, &from, oc_span(b, n), now);
    e = sent(OC_ML_ACK, &ack);
    assert_non_null(e);
    assert_int_equal(e->addr.port, 99);
    assert_int_equal(ack.seq_no, 4);
    m.source_addr = S("\x0a\0\0\x07");
    m.source_port = 7;
    n = oc_ml_encode(OC_ML_PING, &m, b, sizeof b);
    oc_swim_packet(s, &from, oc_span(b, n), now);
    e = sent(OC_ML_ACK, &ack);
    assert_non_null(e);
    assert_int_equal(e->addr.port, 7);
    /* Neither: nowhere to answer. */
    m.source_addr = OC_SPAN_EMPTY;
    n = oc_ml_encode(OC_ML_PING, &m, b, sizeof b);
    oc_swim_packet(s, NULL, oc_span(b, n), now);
    assert_null(next_of(OC_SWIM_SEND));
}

/* However many strangers ask, what is to be told reaches the members. */
static void test_strangers_hear_no_news(void **state) {
    struct oc_swim_addr from = {.ip = {10, 9, 9, 9}, .len = 4, .port = 99};
    struct oc_ml_msg ping = {.seq_no = 4, .node = S("me"), .source_node = S("b")};
    struct oc_ml_msg ask = {
        .seq_no = 5, .target = S("\x0a\x09\x09\x09"), .port = 99, .node = S("x")};
    struct oc_ml_msg m;
    uint8_t b[128];

    (void)state;
    add("b", 2);
    for (int i = 0; i < 100; i++) {
        oc_swim_packet(s, &from, oc_span(b, oc_ml_encode(OC_ML_PING, &ping, b, sizeof b)), now);
        oc_swim_packet(s, &from, oc_span(b, oc_ml_encode(OC_ML_INDIRECT_PING, &ask, b, sizeof b)),
                       now);
        assert_null(sent(OC_ML_ALIVE, &m));
    }
    from = member("b")->addr;
    oc_swim_packet(s, &from, oc_span(b, oc_ml_encode(OC_ML_PING, &ping, b, sizeof b)), now);
    assert_non_null(sent(OC_ML_ALIVE, &m));
    at_s(0.3);
    oc_swim_tick(s, now);
    assert_non_null(sent(OC_ML_ALIVE, &m));
}

/* Up to the first probe; the effect of its ping. */
static const struct oc_swim_effect *first_probe(struct oc_ml_msg *ping, double *t) {
    for (*t = 0; *t < 12; *t += 0.1) {
        at_s(*t);
        oc_swim_tick(s, now);
        const struct oc_swim_effect *e = sent(OC_ML_PING, ping);

        if (e != NULL) {
            return e;
        }
    }
    return NULL;
}

static void test_probe_answered(void **state) {
    struct oc_ml_msg ping;
    double t;

    (void)state;
    add("b", 2);
    assert_non_null(first_probe(&ping, &t));
    assert_true(oc_span_equal(ping.node, S("b")));
    tell(OC_ML_ACK, (struct oc_ml_msg){.seq_no = ping.seq_no + 7}); /* somebody else's */
    assert_int_equal(stats()->acks, 0);
    accuse(OC_ML_SUSPECT, "me", 1000, "b");
    assert_int_equal(oc_swim_health(s), 1);
    tell(OC_ML_ACK, (struct oc_ml_msg){.seq_no = ping.seq_no});
    assert_int_equal(stats()->acks, 1);
    assert_int_equal(oc_swim_health(s), 0); /* an answer makes well again */
    at_s(t + 5);
    oc_swim_tick(s, now);
    assert_member("b", OC_ML_S_ALIVE, 5);
    assert_int_equal(stats()->probes_failed, 0);
}

static void test_probe_not_answered(void **state) {
    struct oc_ml_msg ping;
    struct oc_ml_msg ask;
    double t;
    int asked = 0;

    (void)state;
    for (uint8_t i = 2; i < 8; i++) {
        char name[2] = {(char)('a' + i), 0};

        add(name, i);
    }
    assert_non_null(first_probe(&ping, &t));
    char target[2] = {(char)ping.node.p[0], 0};

    at_s(t + 1.9);
    oc_swim_tick(s, now);
    assert_null(sent(OC_ML_INDIRECT_PING, &ask));
    at_s(t + 2);
    oc_swim_tick(s, now);
    while (sent(OC_ML_INDIRECT_PING, &ask) != NULL) {
        assert_int_equal(ask.seq_no, ping.seq_no);
        assert_true(ask.nack);
        assert_int_equal(ask.node.p[0], target[0]);
        asked++;
    }
    assert_int_equal(asked, 3);
    /* Two of three helpers answer that they could not either. */
    tell(OC_ML_NACK, (struct oc_ml_msg){.seq_no = ping.seq_no});
    tell(OC_ML_NACK, (struct oc_ml_msg){.seq_no = ping.seq_no});
    at_s(t + 4.9);
    oc_swim_tick(s, now);
    assert_member(target, OC_ML_S_ALIVE, 5);
    at_s(t + 5);
    oc_swim_tick(s, now);
    assert_member(target, OC_ML_S_SUSPECT, 5);
    assert_int_equal(oc_swim_health(s), 1); /* one nack was missing */
    assert_int_equal(stats()->probes_failed, 1);
    /* Who doubts itself gives the next one twice the time. */
    assert_non_null(sent(OC_ML_PING, &ping));
    target[0] = (char)ping.node.p[0];
    at_s(t + 14.9);
    oc_swim_tick(s, now);
    assert_member(target, OC_ML_S_ALIVE, 5);
    at_s(t + 15);
    oc_swim_tick(s, now);
    assert_member(target, OC_ML_S_SUSPECT, 5);
}

/* Long before the suspicions have run out: nobody spoke for two probe intervals, and nobody
 * answered. */
static void test_who_hears_nobody_is_cut_off(void **state) {
    struct oc_ml_msg ping;
    double t;

    (void)state;
    add("b", 2);
    assert_non_null(first_probe(&ping, &t));
    assert_false(oc_swim_unheard(s, now));
    at_s(t + 2);
    oc_swim_tick(s, now);
    assert_false(oc_swim_unheard(s, now)); /* one probe alone says nothing */
    at_s(t + 11);
    oc_swim_tick(s, now);
    assert_true(oc_swim_unheard(s, now));
    assert_int_equal(oc_swim_live(s), 2);
    oc_swim_packet(s, &(struct oc_swim_addr){0}, OC_SPAN_LIT("\xff nothing that can be read"), now);
    assert_true(oc_swim_unheard(s, now));
    tell(OC_ML_NACK, (struct oc_ml_msg){.seq_no = 9});
    assert_false(oc_swim_unheard(s, now));
}

static void test_stream_ping_helps(void **state) {
    struct oc_swim_config c;
    struct oc_ml_msg ping;
    const struct oc_swim_effect *e;
    uint8_t b[64];
    double t;

    (void)tear_down(state);
    at_s(0);
    configure(&c);
    c.tcp_ping = true;
    s = oc_swim_new(&c, now);
    assert_non_null(s);
    add("b", 2);
    assert_non_null(first_probe(&ping, &t));
    at_s(t + 2);
    oc_swim_tick(s, now);
    e = next_of(OC_SWIM_STREAM_PING);
    assert_non_null(e);
    assert_int_equal(e->seq_no, ping.seq_no);
    assert_int_equal(e->bytes.p[0], OC_ML_PING);
    struct oc_ml_msg ack = {.seq_no = e->seq_no};

    oc_swim_stream_ack(s, oc_span(b, oc_ml_encode(OC_ML_ACK, &ack, b, sizeof b)), now);
    at_s(t + 5);
    oc_swim_tick(s, now);
    assert_member("b", OC_ML_S_ALIVE, 5);
}

static void test_relay_for_others(void **state) {
    HEX(ask, V_INDIRECT); /* seq 5: node1:7000 wants node2 at 127.0.0.1:7001 asked, with nack */
    struct oc_ml_msg ping;
    struct oc_ml_msg reply;
    const struct oc_swim_effect *e;

    (void)state;
    oc_swim_packet(s, NULL, ask, now);
    e = sent(OC_ML_PING, &ping);
    assert_non_null(e);
    assert_int_equal(e->addr.port, 7001);
    assert_true(oc_span_equal(ping.node, S("node2")));
    assert_true(oc_span_equal(ping.source_node, S("me")));
    tell(OC_ML_ACK, (struct oc_ml_msg){.seq_no = ping.seq_no});
    e = sent(OC_ML_ACK, &reply);
    assert_non_null(e);
    assert_int_equal(e->addr.port, 7000);
    assert_int_equal(reply.seq_no, 5);
    /* And without an answer. */
    oc_swim_packet(s, NULL, ask, now);
    drain();
    at_s(1.9);
    oc_swim_tick(s, now);
    assert_null(sent(OC_ML_NACK, &reply));
    at_s(2);
    oc_swim_tick(s, now);
    e = sent(OC_ML_NACK, &reply);
    assert_non_null(e);
    assert_int_equal(reply.seq_no, 5);
    /* Bounded. */
    for (int i = 0; i < OC_SWIM_RELAYS_MAX + 10; i++) {
        oc_swim_packet(s, NULL, ask, now);
        drain();
    }
    assert_int_equal(stats()->relays_refused, 10);
}

static void test_streams(void **state) {
    HEX(push_pull, V_PUSH_PULL);
    HEX(user, V_USER_STREAM);
    HEX(nack, V_NACK);
    struct oc_ml_msg m;
    struct oc_ml_msg state_of;
    struct oc_span theirs;
    struct oc_buf reply;
    size_t used;
    uint8_t b[64];

    (void)state;
    oc_buf_init(&reply, 1 << 16);
    assert_int_equal(oc_swim_stream(s, push_pull, S("mine"), &reply, &theirs, now), OC_OK);
    assert_true(oc_span_equal(theirs, S("HELLO")));
    assert_member("node1", OC_ML_S_ALIVE, 1);
    assert_true(oc_swim_joined(s));
    /* Our state as it was before theirs was merged; join is echoed. */
    assert_int_equal(reply.data[0], OC_ML_PUSH_PULL);
    assert_int_equal(
        oc_ml_decode(OC_ML_PUSH_PULL, oc_span(reply.data + 1, reply.len - 1), &m, &used, NULL),
        OC_OK);
    assert_int_equal(m.nodes, 1);
    assert_true(m.join);
    assert_int_equal(m.user_state_len, 4);
    assert_int_equal(oc_ml_decode(OC_ML_NODE_STATE,
                                  oc_span(reply.data + 1 + used, reply.len - 1 - used), &state_of,
                                  NULL, NULL),
                     OC_OK);
    assert_true(oc_span_equal(state_of.name, S("me")));
    assert_int_equal(state_of.vsn.len, OC_ML_VSN_BYTES);
    reply.len = 0;
    assert_int_equal(oc_swim_stream(s, user, OC_SPAN_EMPTY, &reply, &theirs, now), OC_OK);
    const struct oc_swim_effect *e = next_of(OC_SWIM_USER);

    assert_non_null(e);
    assert_true(oc_span_equal(e->bytes, S("abc")));
    struct oc_ml_msg ping = {.seq_no = 9, .node = S("me")};

    assert_int_equal(oc_swim_stream(s, oc_span(b, oc_ml_encode(OC_ML_PING, &ping, b, sizeof b)),
                                    OC_SPAN_EMPTY, &reply, &theirs, now),
                     OC_OK);
    assert_int_equal(reply.data[0], OC_ML_ACK);
    reply.len = 0;
    assert_int_equal(oc_swim_stream(s, nack, OC_SPAN_EMPTY, &reply, &theirs, now), OC_E_INVALID);
    assert_int_equal(reply.len, 0);
    assert_int_equal(
        oc_swim_stream(s, oc_span(push_pull.p, 40), OC_SPAN_EMPTY, &reply, &theirs, now),
        OC_E_INVALID);
    assert_int_equal(reply.data[0], OC_ML_ERR);
    oc_buf_done(&reply);
}

static void test_user_messages(void **state) {
    struct oc_ml_msg ignored;
    uint8_t *big = calloc(1, 2u << 20);

    (void)state;
    assert_non_null(big);
    add("b", 2);
    drain();
    oc_swim_packet(s, NULL, S("\x08payload"), now);
    const struct oc_swim_effect *e = next_of(OC_SWIM_USER);

    assert_non_null(e);
    assert_true(oc_span_equal(e->bytes, S("payload")));
    assert_int_equal(oc_swim_broadcast(s, S("k"), S("hello"), true), OC_OK);
    assert_int_equal(oc_swim_broadcast(s, S("k"), S("newer"), false), OC_OK);
    size_t queued[3];

    oc_swim_queued(s, queued);
    assert_int_equal(queued[1], 0); /* replaced, in whichever queue it was */
    assert_int_equal(queued[2], 1);
    at_s(0.3);
    oc_swim_tick(s, now);
    e = next_of(OC_SWIM_SEND);
    assert_non_null(e);
    assert_non_null(memmem(e->bytes.p, e->bytes.len, "\x08newer", 6));
    assert_false(has_type(e->bytes, OC_ML_NACK, &ignored));
    /* Too large for a packet, on either way. */
    assert_int_equal(oc_swim_broadcast(s, S("k"), oc_span(big, 1u << 20), true), OC_E_RANGE);
    big[0] = OC_ML_USER;
    oc_swim_packet(s, NULL, oc_span(big, (1u << 20) + 2), now);
    assert_int_equal(stats()->user_refused, 1);
    free(big);
}

/* 7.2.14: what is passed on must not keep back what is ours, nor either facts. */
static void test_own_before_relayed(void **state) {
    struct oc_swim_config c;
    struct oc_ml_msg m;
    char text[400];

    (void)tear_down(state);
    at_s(0);
    configure(&c);
    c.packet_max_bytes = 1024;
    s = oc_swim_new(&c, now);
    assert_non_null(s);
    memset(text, 'r', sizeof text);
    for (char k = 'a'; k < 'k'; k++) {
        assert_int_equal(oc_swim_broadcast(s, oc_span(&k, 1), oc_span(text, sizeof text), false),
                         OC_OK);
    }
    memset(text, 'o', sizeof text); /* with two of the others it would not fit */
    assert_int_equal(oc_swim_broadcast(s, S("own"), oc_span(text, sizeof text), true), OC_OK);
    add("b", 2);
    drain();
    at_s(0.3);
    oc_swim_tick(s, now);
    const struct oc_swim_effect *e = next_of(OC_SWIM_SEND);

    assert_non_null(e);
    assert_true(e->bytes.len <= 1024);
    assert_true(has_type(e->bytes, OC_ML_ALIVE, &m));
    assert_non_null(memmem(e->bytes.p, e->bytes.len, "\x08ooo", 4));
    assert_non_null(memmem(e->bytes.p, e->bytes.len, "\x08rrr", 4));
}

/* 7.2.1, 7.2.2: more than 255 messages wait; one is larger than 65535 bytes. Every packet is
 * sound. */
static void test_compounds_never_overflow(void **state) {
    uint8_t *big = calloc(1, 70000);
    const struct oc_swim_effect *e;
    uint32_t messages = 0;
    bool alone = false;

    (void)state;
    assert_non_null(big);
    add("b", 2);
    for (int i = 0; i < 600; i++) {
        char key[8] = {(char)('a' + i % 26), (char)('a' + i / 26 % 26), (char)('a' + i / 676)};

        assert_int_equal(oc_swim_broadcast(s, oc_span(key, 3), S("m"), false), OC_OK);
    }
    assert_int_equal(oc_swim_broadcast(s, S("big"), oc_span(big, 70000), true), OC_OK);
    drain();
    for (int i = 1; i < 40; i++) {
        at_s(0.2 * i);
        oc_swim_tick(s, now);
        while ((e = next_of(OC_SWIM_SEND)) != NULL) {
            struct oc_span p = e->bytes;
            struct oc_ml_compound c;
            struct oc_span part;

            assert_int_equal(oc_ml_crc_peel(&p), OC_OK);
            if (p.p[0] == OC_ML_USER && p.len == 70001) {
                alone = true;
                continue;
            }
            if (p.p[0] != OC_ML_COMPOUND) {
                continue;
            }
            assert_int_equal(oc_ml_compound_open(oc_span(p.p + 1, p.len - 1), &c), OC_OK);
            while (oc_ml_compound_next(&c, &part) == 1) {
                messages++;
            }
            assert_int_equal(c.dropped, 0);
            assert_int_equal(c.body.len, 0);
        }
    }
    assert_true(alone);
    assert_true(messages >= 600 * 4); /* each four times to a cluster of two */
    free(big);
}

static void test_hostile_packets(void **state) {
    HEX(crc, V_SUSPECT_CRC);
    HEX(lzw, V_LZW);
    uint8_t nested[64] = {0};
    uint8_t bad_crc[64];

    (void)state;
    oc_swim_packet(s, NULL, OC_SPAN_EMPTY, now);
    oc_swim_packet(s, NULL, S("\x0f"), now);
    oc_swim_packet(s, NULL, S("\x06\x80"), now); /* push/pull is for streams */
    assert_int_equal(stats()->unknown_type, 2);
    memcpy(bad_crc, crc.p, crc.len);
    bad_crc[8] ^= 1;
    oc_swim_packet(s, NULL, oc_span(bad_crc, crc.len), now);
    assert_int_equal(stats()->crc_errors, 1);
    oc_swim_packet(s, NULL, crc, now);
    /* Compounds within compounds beyond any sense. */
    uint64_t before = stats()->malformed;

    for (size_t i = 0; i < 10; i++) {
        size_t left = sizeof nested - 4 * (i + 1);

        nested[4 * i] = OC_ML_COMPOUND;
        nested[4 * i + 1] = 1;
        nested[4 * i + 2] = 0;
        nested[4 * i + 3] = (uint8_t)left;
    }
    oc_swim_packet(s, NULL, oc_span(nested, sizeof nested), now);
    assert_int_equal(stats()->malformed, before + 1);
    /* Compression is read though we never write it ("abcabc...": type 'a' is none of ours). */
    uint64_t unknown = stats()->unknown_type;

    oc_swim_packet(s, NULL, lzw, now);
    assert_int_equal(stats()->unknown_type, unknown + 1);
    assert_int_equal(oc_swim_count(s), 1);
}

/* A user message within `depth` compounds. */
static struct oc_span nest(uint8_t *b, unsigned depth) {
    size_t n = 4 * (size_t)depth;

    memcpy(b + n, "\x08u", 2);
    for (unsigned i = 0; i < depth; i++) {
        b[4 * i] = OC_ML_COMPOUND;
        b[4 * i + 1] = 1;
        b[4 * i + 2] = 0;
        b[4 * i + 3] = (uint8_t)(n + 2 - 4 * (i + 1));
    }
    return oc_span(b, n + 2);
}

static void test_nesting_is_bounded(void **state) {
    uint8_t b[64];

    (void)state;
    oc_swim_packet(s, NULL, nest(b, 3), now);
    assert_non_null(next_of(OC_SWIM_USER));
    assert_int_equal(stats()->malformed, 0);
    oc_swim_packet(s, NULL, nest(b, 4), now);
    assert_null(next_of(OC_SWIM_USER));
    assert_int_equal(stats()->malformed, 1);
}

/* A compressed message within a compressed one would be unpacked over the bytes being read. */
static void test_one_compression_in_a_packet(void **state) {
    struct oc_ml_msg inner = {.algo = 1, .buf = S("\x02\x04\x08u")}; /* a literal of 2 bytes */
    uint8_t once[64];
    uint8_t block[80];
    uint8_t twice[128];
    size_t n = oc_ml_encode(OC_ML_COMPRESS, &inner, once, sizeof once);

    (void)state;
    oc_swim_packet(s, NULL, oc_span(once, n), now);
    assert_non_null(next_of(OC_SWIM_USER));
    assert_true(n < 60);
    block[0] = (uint8_t)n;
    block[1] = (uint8_t)((n - 1) << 2);
    memcpy(block + 2, once, n);
    struct oc_ml_msg outer = {.algo = 1, .buf = oc_span(block, n + 2)};

    n = oc_ml_encode(OC_ML_COMPRESS, &outer, twice, sizeof twice);
    oc_swim_packet(s, NULL, oc_span(twice, n), now);
    assert_null(next_of(OC_SWIM_USER));
    assert_int_equal(stats()->malformed, 1);
}

static void test_members_are_bounded(void **state) {
    struct oc_swim_config c;

    (void)tear_down(state);
    at_s(0);
    configure(&c);
    c.max_members = 3;
    s = oc_swim_new(&c, now);
    assert_non_null(s);
    add("b", 2);
    add("c", 3);
    add("d", 4);
    assert_null(member("d"));
    assert_int_equal(stats()->refused_full, 1);
    /* The dead make room. */
    accuse(OC_ML_DEAD, "b", 5, "x");
    add("d", 4);
    assert_null(member("b"));
    assert_member("d", OC_ML_S_ALIVE, 5);
    assert_int_equal(oc_swim_count(s), 3);
}

static void test_effects_are_bounded(void **state) {
    struct oc_swim_config c;
    struct oc_ml_msg ping = {
        .seq_no = 4, .node = S("me"), .source_addr = S("\x0a\0\0\x07"), .source_port = 7};
    uint8_t b[128];
    size_t n = oc_ml_encode(OC_ML_PING, &ping, b, sizeof b);
    int sends = 0;

    (void)tear_down(state);
    at_s(0);
    configure(&c);
    c.effects_max = 16;
    s = oc_swim_new(&c, now);
    assert_non_null(s);
    for (int i = 0; i < 100; i++) {
        oc_swim_packet(s, NULL, oc_span(b, n), now);
    }
    while (oc_swim_next(s) != NULL) {
        sends++;
    }
    assert_int_equal(sends, 16);
    assert_int_equal(stats()->sends_dropped, 84);
    oc_swim_packet(s, NULL, oc_span(b, n), now);
    assert_non_null(next_of(OC_SWIM_SEND));
}

/* 7.2.14 */
static void test_leave(void **state) {
    struct oc_ml_msg dead;
    const struct oc_swim_effect *e;
    int told = 0;
    double t;

    (void)state;
    add("b", 2);
    drain();
    oc_swim_leave(s, now);
    assert_int_equal(member("me")->state, OC_ML_S_LEFT);
    e = next_of(OC_SWIM_PUSH_PULL); /* a last word directly */
    assert_non_null(e);
    /* Accusations and echoes no longer raise us; pings are still answered. */
    accuse(OC_ML_SUSPECT, "me", 1000, "b");
    uint8_t our_ip[4] = {10, 0, 0, 1};

    tell(OC_ML_ALIVE, alive_of("me", 1000, our_ip));
    assert_int_equal(member("me")->incarnation, 1000);
    for (t = 0.2; t < 10; t += 0.2) {
        bool left = false;

        at_s(t);
        oc_swim_tick(s, now);
        while ((e = oc_swim_next(s)) != NULL) {
            told += e->kind == OC_SWIM_SEND && has_type(e->bytes, OC_ML_DEAD, &dead) ? 1 : 0;
            left = left || e->kind == OC_SWIM_LEFT;
        }
        if (left) {
            break;
        }
    }
    assert_int_equal(told, 4);
    assert_true(oc_span_equal(dead.node, dead.from));
    assert_true(t < 2);
    at_s(20);
    oc_swim_tick(s, now);
    assert_null(next_of(OC_SWIM_LEFT)); /* once */
}

static void test_leave_alone_and_unheard(void **state) {
    (void)state;
    oc_swim_leave(s, now);
    assert_non_null(next_of(OC_SWIM_LEFT)); /* nobody to tell */
    (void)tear_down(state);
    (void)set_up(state);
    add("b", 2);
    oc_swim_leave(s, now);
    assert_null(next_of(OC_SWIM_LEFT));
    at_s(5); /* without a single gossip tick: the timeout ends it */
    oc_swim_tick(s, now);
    assert_non_null(next_of(OC_SWIM_LEFT));
}

/* 7.2.6, 7.3.1, 7.3.2: attempts to join are paced; they do not end with the first success. */
static void test_joining_is_paced_and_goes_on(void **state) {
    HEX(push_pull, V_PUSH_PULL);
    struct oc_swim_addr seeds[2] = {{.ip = {10, 0, 0, 1}, .len = 4, .port = 7000},
                                    {.ip = {10, 0, 0, 2}, .len = 4, .port = 7000}};
    struct oc_span user;
    const struct oc_swim_effect *e;
    int asked = 0;

    (void)state;
    for (double t = 0; t < 300; t += 0.1) {
        at_s(t);
        oc_swim_tick(s, now);
        asked += next_of(OC_SWIM_SEEDS) != NULL ? 1 : 0;
        drain();
    }
    assert_in_range(asked, 8, 20);
    oc_swim_seeds(s, seeds, 2, now);
    e = next_of(OC_SWIM_PUSH_PULL);
    assert_non_null(e);
    assert_int_equal(e->addr.ip[3], 2); /* not ourselves */
    assert_true(e->join);
    assert_null(next_of(OC_SWIM_PUSH_PULL));
    assert_int_equal(oc_swim_push_pull_reply(s, push_pull, &user, now), OC_OK);
    assert_true(oc_swim_joined(s));
    asked = 0;
    for (double t = 300; t < 600; t += 0.1) {
        at_s(t);
        oc_swim_tick(s, now);
        asked += next_of(OC_SWIM_SEEDS) != NULL ? 1 : 0;
        drain();
    }
    assert_in_range(asked, 5, 10);
}

/* 7.3.12: However often a seed is named, in whatever form: it is asked once, and crowds out no
 * other. */
static void test_a_seed_named_twice_is_asked_once(void **state) {
    struct oc_swim_addr seeds[OC_SWIM_PEERS_MAX + 4];
    const struct oc_swim_effect *e;
    uint32_t asked = 0;

    (void)state;
    for (uint32_t i = 0; i < OC_ARRAY_LEN(seeds); i++) {
        seeds[i] = (struct oc_swim_addr){.ip = {10, 0, 0, 8}, .len = 4, .port = 7000};
    }
    seeds[3] = (struct oc_swim_addr){
        .ip = {[10] = 0xff, [11] = 0xff, 10, 0, 0, 8}, .len = OC_ML_ADDR_BYTES, .port = 7000};
    seeds[7].port = 7001;
    seeds[9].ip[3] = 9;
    oc_swim_seeds(s, seeds, OC_ARRAY_LEN(seeds), now);
    while ((e = next_of(OC_SWIM_PUSH_PULL)) != NULL) {
        asked++;
    }
    assert_int_equal(asked, 3);
}

/* 7.2.17: each round of gossip finds its three peers, however few live among many who left, and
 * each as often as the others. */
static void test_peers_are_chosen_fairly(void **state) {
    const struct oc_swim_effect *e;
    struct oc_swim_config c;
    unsigned got[64] = {0};
    char name[3] = "a";

    (void)tear_down(state);
    at_s(0);
    configure(&c);
    c.probe_interval_ns = 100000 * SEC; /* none: all that is sent is gossip */
    s = oc_swim_new(&c, now);
    assert_non_null(s);
    for (uint8_t i = 2; i < 62; i++) {
        name[1] = (char)('0' + i);
        add(name, i);
        if (i >= 7) {
            accuse(OC_ML_DEAD, name, 5, name);
        }
    }
    for (int round = 1; round <= 3000; round++) {
        unsigned sent = 0;

        drain();
        at_s(round * 0.2 + 0.01);
        assert_int_equal(oc_swim_broadcast(s, S("k"), S("news"), true), OC_OK);
        oc_swim_tick(s, now);
        while ((e = next_of(OC_SWIM_SEND)) != NULL) {
            got[e->addr.ip[3]]++;
            sent++;
        }
        assert_int_equal(sent, 3);
    }
    for (unsigned i = 0; i < OC_ARRAY_LEN(got); i++) {
        if (i >= 2 && i < 7) {
            assert_in_range(got[i], 1700, 1900);
        } else {
            assert_int_equal(got[i], 0);
        }
    }
}

/* 7.2.6: The dead are asked now and then: two halves meet again without a seed between them. */
static void test_the_dead_are_asked(void **state) {
    HEX(push_pull, V_PUSH_PULL);
    struct oc_span user;
    const struct oc_swim_effect *e;
    struct oc_ml_msg ping;
    uint32_t seq_no = 0;

    (void)state;
    assert_int_equal(oc_swim_push_pull_reply(s, push_pull, &user, now), OC_OK);
    accuse(OC_ML_DEAD, "node1", 1, "x");
    for (double t = 0; t < 70; t += 0.1) {
        at_s(t);
        oc_swim_tick(s, now);
        while ((e = oc_swim_next(s)) != NULL) {
            assert_int_not_equal(e->kind, OC_SWIM_PUSH_PULL); /* a stranger may be there */
            if (e->kind == OC_SWIM_SEND && has_type(e->bytes, OC_ML_PING, &ping)) {
                assert_true(oc_span_equal(ping.node, S("node1")));
                seq_no = ping.seq_no;
            }
        }
    }
    tell(OC_ML_ACK, (struct oc_ml_msg){.seq_no = seq_no});
    e = next_of(OC_SWIM_PUSH_PULL);
    assert_true(e != NULL && e->addr.port == 7000 && e->addr.ip[0] == 127);
}

int main(void) {
#define T(name) cmocka_unit_test_setup_teardown(name, set_up, tear_down)
    const struct CMUnitTest tests[] = {
        T(test_ping_and_replies),
        T(test_strangers_hear_no_news),
        T(test_probe_answered),
        T(test_probe_not_answered),
        T(test_who_hears_nobody_is_cut_off),
        T(test_stream_ping_helps),
        T(test_relay_for_others),
        T(test_streams),
        T(test_user_messages),
        T(test_own_before_relayed),
        T(test_compounds_never_overflow),
        T(test_hostile_packets),
        T(test_nesting_is_bounded),
        T(test_one_compression_in_a_packet),
        T(test_members_are_bounded),
        T(test_effects_are_bounded),
        T(test_leave),
        T(test_leave_alone_and_unheard),
        T(test_joining_is_paced_and_goes_on),
        T(test_a_seed_named_twice_is_asked_once),
        T(test_peers_are_chosen_fairly),
        T(test_the_dead_are_asked),
    };

    return cmocka_run_group_tests(tests, NULL, NULL);
}
