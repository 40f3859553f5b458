/* The gossip's transport over real sockets, against plain blocking peers; and the token file. */
#include <errno.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <string.h>
#include <time.h>
#include <sys/socket.h>
#include <sys/time.h>
#include <netinet/in.h>
#include <unistd.h>

#include <cmocka.h>

#include "base/check.h"
#include "core/codec/dskit.h"
#include "object/membership/gossip.h"
#include "object/membership/membership.h"

#include "../scratch.h"

#define DEADLINE_MS 20000

/* A loop run by the test's own thread, step by step: it stops when `enough` says so. */
struct rig {
    struct oc_loop *loop;
    struct oc_gossip *g;
    struct oc_timer poll, guard;
    bool (*enough)(struct rig *r);
    unsigned packets, streams, answers, failures;
    uint8_t last[64];
    size_t last_len;
    char from[64];
    const char *say;
    unsigned sent;
    bool done;
};

static void on_packet(void *user, struct oc_span from, struct oc_span payload) {
    struct rig *r = (struct rig *)user;

    r->packets++;
    r->last_len = payload.len < sizeof r->last ? payload.len : sizeof r->last;
    memcpy(r->last, payload.p, r->last_len);
    (void)snprintf(r->from, sizeof r->from, "%.*s", (int)from.len, (const char *)from.p);
}

static void on_stream(void *user, struct oc_span message, struct oc_buf *reply) {
    struct rig *r = (struct rig *)user;

    r->streams++;
    /* The reply is the message: enough to see that it comes back whole. */
    assert_int_equal(oc_buf_append(reply, message.p, message.len), 0);
}

static int say(void *user, const struct oc_gossip_ask *ask, struct oc_buf *out) {
    const struct rig *r = (const struct rig *)user;

    (void)ask;
    return oc_buf_append(out, r->say, 3);
}

static void on_answer(void *user, const struct oc_gossip_ask *ask, struct oc_span message) {
    struct rig *r = (struct rig *)user;

    (void)ask;
    if (message.len == 0) {
        r->failures++;
    } else {
        r->answers++;
    }
}

static void poll_tick(struct oc_timer *t) {
    struct rig *r = OC_CONTAINER(t, struct rig, poll);

    if (!r->done && r->enough(r)) {
        r->done = true;
        oc_gossip_close(r->g);
        oc_loop_stop(r->loop);
    }
}

static void guard_tick(struct oc_timer *t) {
    (void)t;
    fail_msg("the loop did not end in time");
}

static void rig_open(struct rig *r, struct oc_gossip_config *cfg) {
    struct oc_error err = {0};

    *r = (struct rig){0};
    assert_int_equal(oc_loop_new(&r->loop, &err), 0);
    cfg->loop = r->loop;
    cfg->addr = "127.0.0.1:0";
    cfg->packet = on_packet;
    cfg->stream = on_stream;
    cfg->say = say;
    cfg->answer = on_answer;
    cfg->user = r;
    assert_int_equal(oc_gossip_open(cfg, &r->g, &err), 0);
    struct oc_swim_addr own = {.ip = {127, 0, 0, 1}, .len = 4, .port = 7000};
    oc_gossip_set_own(r->g, &own);
    oc_timer_init(&r->poll, r->loop, poll_tick);
    oc_timer_init(&r->guard, r->loop, guard_tick);
    assert_int_equal(oc_timer_start(&r->poll, 1, 1), 0);
    assert_int_equal(oc_timer_start(&r->guard, DEADLINE_MS, 0), 0);
}

static void rig_run(struct rig *r, bool (*enough)(struct rig *r)) {
    r->enough = enough;
    oc_loop_run(r->loop);
    oc_loop_free(r->loop);
}

static int dial(const struct rig *r) {
    struct sockaddr_in a = {.sin_family = AF_INET, .sin_port = htons(oc_gossip_port(r->g))};
    struct timeval limit = {10, 0};
    int fd = socket(AF_INET, SOCK_STREAM, 0);

    a.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
    assert_true(fd >= 0);
    assert_int_equal(setsockopt(fd, SOL_SOCKET, SO_RCVTIMEO, &limit, sizeof limit), 0);
    assert_int_equal(connect(fd, (struct sockaddr *)&a, sizeof a), 0);
    return fd;
}

static void put(int fd, const void *p, size_t len) {
    assert_int_equal(send(fd, p, len, MSG_NOSIGNAL), (ssize_t)len);
}

/* An ack from 127.0.0.1:7000, as dskit sends it. */
static const uint8_t packet[] = "\x01\x0e"
                                "127.0.0.1:7000"
                                "\x02\x82\xa7Payload\xc0\xa5SeqNo\x01\x54\x60\xf4\xdb\x98\xf2\x04"
                                "\xc0\xd5\x11\x23\xb2\x3d\x5a\xaa"
                                "\x5c";
#define PACKET_LEN (sizeof packet - 1)

static uint64_t refusals(struct rig *r, enum oc_gossip_refusal why) {
    struct oc_gossip_stats st;

    oc_gossip_stats(r->g, &st);
    return st.refused[why];
}

/* ---- what comes in ---- */

static bool one_packet(struct rig *r) {
    return r->packets == 1;
}

static void test_packet_in(void **state) {
    struct oc_gossip_config cfg;
    struct rig r;

    (void)state;
    oc_gossip_config_default(&cfg);
    rig_open(&r, &cfg);
    int fd = dial(&r);
    put(fd, packet, 7); /* in pieces, its end is the connection's */
    put(fd, packet + 7, PACKET_LEN - 7);
    assert_int_equal(shutdown(fd, SHUT_WR), 0);
    rig_run(&r, one_packet);
    assert_string_equal(r.from, "127.0.0.1:7000");
    assert_int_equal(r.last_len, 18);
    assert_memory_equal(r.last, packet + 16, 18);
    oc_gossip_free(r.g);
    close(fd);
}

static bool digest_refused(struct rig *r) {
    return refusals(r, OC_GOSSIP_R_DIGEST) == 1;
}
static bool malformed(struct rig *r) {
    return refusals(r, OC_GOSSIP_R_MALFORMED) == 1;
}
static bool other_label(struct rig *r) {
    return refusals(r, OC_GOSSIP_R_LABEL) == 1;
}
static bool wrong_kind(struct rig *r) {
    return refusals(r, OC_GOSSIP_R_KIND) == 1;
}
static bool too_long(struct rig *r) {
    return refusals(r, OC_GOSSIP_R_SIZE) == 1;
}
static bool too_much(struct rig *r) {
    return refusals(r, OC_GOSSIP_R_MEMORY) == 1;
}
static bool late(struct rig *r) {
    return refusals(r, OC_GOSSIP_R_LATE) == 1;
}
static bool busy(struct rig *r) {
    return refusals(r, OC_GOSSIP_R_BUSY) == 1;
}

/* 7.2.3, 7.2.5, 7.2.16: Every way of not being taken: what is sent, whether the end follows,
 * what counts it. */
static void test_refusals(void **state) {
    static uint8_t big[3000];
    uint8_t damaged[PACKET_LEN];
    memcpy(damaged, packet, PACKET_LEN);
    damaged[20] ^= 1;
    memset(big, 0x78, sizeof big);
    big[0] = 1;
    big[1] = 0;
    /* A push/pull that promises 10,000,000 nodes. */
    static const uint8_t promises[] =
        "\x02\x06\x83\xa4Join\xc3\xa5Nodes\xce\x00\x98\x96\x80\xacUserStateLen\x00";
    const struct {
        const void *p;
        size_t len;
        bool end;
        bool (*counted)(struct rig *r);
        size_t receive_max;
    } cases[] = {
        {damaged, PACKET_LEN, true, digest_refused, 1 << 20},
        {packet, 10, true, malformed, 1 << 20},
        {packet, 0, true, malformed, 1 << 20},
        {"\x02\x06\xc1", 3, false, malformed, 1 << 20}, /* c1 is no msgpack */
        {"\x02\xf4\x03lbl", 6, false, other_label, 1 << 20},
        {"\x05", 1, false, wrong_kind, 1 << 20},
        {big, sizeof big, false, too_long, 1 << 20},
        {promises, sizeof promises - 1, false, too_long, 1 << 20},
        {big, 1000, false, too_much, 999},
        {packet, 10, false, late, 1 << 20},
        {"", 0, false, late, 1 << 20},
    };

    (void)state;
    for (size_t i = 0; i < OC_ARRAY_LEN(cases); i++) {
        struct oc_gossip_config cfg;
        struct rig r;

        oc_gossip_config_default(&cfg);
        cfg.packet_max_bytes = 2000;
        cfg.receive_max_bytes = cases[i].receive_max;
        cfg.stream_ms = cases[i].counted == late ? 50 : DEADLINE_MS;
        rig_open(&r, &cfg);
        int fd = dial(&r);
        put(fd, cases[i].p, cases[i].len);
        if (cases[i].end) {
            assert_int_equal(shutdown(fd, SHUT_WR), 0);
        }
        rig_run(&r, cases[i].counted);
        assert_int_equal(r.packets + r.streams, 0);
        oc_gossip_free(r.g);
        close(fd);
    }
}

static bool busy_and_heard(struct rig *r) {
    return busy(r) && r->packets == 1;
}

static bool full_and_heard(struct rig *r) {
    return too_much(r) && r->packets == 1;
}

/* The oldest connection makes room for the newest, and the largest message for short ones. */
static void test_who_holds_on_keeps_nobody_out(void **state) {
    static const uint8_t part[2000] = {1};

    (void)state;
    for (int memory = 0; memory < 2; memory++) {
        struct oc_gossip_config cfg;
        struct rig r;
        uint8_t byte;

        oc_gossip_config_default(&cfg);
        cfg.max_in = memory ? 3 : 2;
        cfg.receive_max_bytes = memory ? 3000 : cfg.receive_max_bytes;
        rig_open(&r, &cfg);
        int a = dial(&r), b = dial(&r), c = dial(&r);
        if (memory) {
            put(a, part, sizeof part);
            put(b, part, 900);
        }
        put(c, packet, PACKET_LEN);
        assert_int_equal(shutdown(c, SHUT_WR), 0);
        rig_run(&r, memory ? full_and_heard : busy_and_heard);
        assert_int_equal(recv(a, &byte, 1, 0), -1);
        assert_int_equal(errno, ECONNRESET);
        oc_gossip_free(r.g);
        close(a);
        close(b);
        close(c);
    }
}

static bool one_stream(struct rig *r) {
    struct oc_gossip_stats st;

    oc_gossip_stats(r->g, &st);
    return r->streams == 1 && st.in_open == 0;
}

/* A ping on a stream comes in one byte at a time; the reply, then the end. */
static void test_stream_in(void **state) {
    static const uint8_t ping[] = "\x02\x00\x82\xa4Node\xa5node2\xa5SeqNo\x01";
    struct oc_gossip_config cfg;
    struct rig r;
    uint8_t got[64];

    (void)state;
    oc_gossip_config_default(&cfg);
    rig_open(&r, &cfg);
    int fd = dial(&r);
    int on = 1;
    assert_int_equal(setsockopt(fd, IPPROTO_TCP, 1 /* TCP_NODELAY */, &on, sizeof on), 0);
    for (size_t i = 0; i < sizeof ping - 1; i++) {
        put(fd, ping + i, 1);
    }
    rig_run(&r, one_stream);
    assert_int_equal(recv(fd, got, sizeof got, MSG_WAITALL), (ssize_t)(sizeof ping - 2));
    assert_memory_equal(got, ping + 1, sizeof ping - 2);
    oc_gossip_free(r.g);
    close(fd);
}

/* ---- what goes out ---- */

static int listener(struct oc_swim_addr *ret) {
    struct sockaddr_in a = {.sin_family = AF_INET};
    socklen_t len = sizeof a;
    struct timeval limit = {10, 0};
    int fd = socket(AF_INET, SOCK_STREAM, 0);

    a.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
    assert_int_equal(setsockopt(fd, SOL_SOCKET, SO_RCVTIMEO, &limit, sizeof limit), 0);
    assert_int_equal(bind(fd, (struct sockaddr *)&a, sizeof a), 0);
    assert_int_equal(listen(fd, 64), 0);
    assert_int_equal(getsockname(fd, (struct sockaddr *)&a, &len), 0);
    *ret = (struct oc_swim_addr){.ip = {127, 0, 0, 1}, .len = 4, .port = ntohs(a.sin_port)};
    return fd;
}

static bool all_sent(struct rig *r) {
    struct oc_gossip_stats st;

    oc_gossip_stats(r->g, &st);
    return st.packets_out == r->sent && oc_gossip_busy(r->g) == 0;
}

/* 7.2.5 */
static void test_packet_out(void **state) {
    struct oc_gossip_config cfg;
    struct oc_swim_addr to;
    struct rig r;
    uint8_t got[128];
    int fd = listener(&to);

    (void)state;
    oc_gossip_config_default(&cfg);
    cfg.max_out = 1; /* the others wait for it */
    rig_open(&r, &cfg);
    r.sent = 3;
    for (unsigned i = 0; i < r.sent; i++) {
        oc_gossip_send(r.g, &to, oc_span(packet + 16, 18));
    }
    assert_int_equal(oc_gossip_busy(r.g), 3);
    rig_run(&r, all_sent);
    for (unsigned i = 0; i < r.sent; i++) {
        int c = accept(fd, NULL, NULL);

        assert_int_equal(recv(c, got, sizeof got, MSG_WAITALL), (ssize_t)PACKET_LEN);
        assert_memory_equal(got, packet, PACKET_LEN); /* its digest too */
        close(c);
    }
    oc_gossip_free(r.g);
    close(fd);
}

static void test_packets_out_are_bounded(void **state) {
    struct oc_gossip_config cfg;
    struct oc_gossip_stats st;
    struct oc_swim_addr to;
    struct rig r;
    int fd = listener(&to);

    (void)state;
    oc_gossip_config_default(&cfg);
    cfg.max_out = 1;
    cfg.max_waiting = 2;
    rig_open(&r, &cfg);
    for (int i = 0; i < 5; i++) {
        oc_gossip_send(r.g, &to, OC_SPAN_LIT("x"));
    }
    oc_gossip_stats(r.g, &st);
    assert_int_equal(st.dropped, 2); /* one on its way, two wait */
    r.sent = 3;
    rig_run(&r, all_sent);
    oc_gossip_free(r.g);
    close(fd);

    oc_gossip_config_default(&cfg);
    cfg.max_waiting_bytes = 100;
    fd = listener(&to);
    rig_open(&r, &cfg);
    oc_gossip_send(r.g, &to, oc_span(packet, 40));
    oc_gossip_send(r.g, &to, oc_span(packet, 40)); /* 2 * (40 + 2 + 14 + 16) > 100 */
    oc_gossip_stats(r.g, &st);
    assert_int_equal(st.dropped, 1);
    r.sent = 1;
    rig_run(&r, all_sent);
    oc_gossip_free(r.g);
    close(fd);
}

static bool one_failure(struct rig *r) {
    struct oc_gossip_stats st;

    oc_gossip_stats(r->g, &st);
    return r->failures == 1 && st.failed == 1;
}

/* Nobody listens; or somebody takes the connection and never answers. */
static void test_conversation_fails(void **state) {
    struct oc_gossip_config cfg;
    struct oc_gossip_ask ask = {.join = true};
    struct rig r;
    int fd = listener(&ask.to);

    (void)state;
    for (int silent = 0; silent < 2; silent++) {
        if (silent == 0) {
            close(fd); /* the port is free, and nobody takes it this soon */
        } else {
            fd = listener(&ask.to);
        }
        oc_gossip_config_default(&cfg);
        cfg.stream_ms = 50;
        rig_open(&r, &cfg);
        r.say = "abc";
        oc_gossip_ask(r.g, &ask);
        rig_run(&r, one_failure);
        assert_int_equal(r.answers, 0);
        oc_gossip_free(r.g);
    }
    close(fd);
}

static bool one_answer(struct rig *r) {
    return r->answers == 1 && oc_gossip_busy(r->g) == 0;
}

/* With itself, which answers with what was said: a nack. */
static void test_conversation(void **state) {
    struct oc_gossip_config cfg;
    struct oc_gossip_ask ask = {.to = {.ip = {127, 0, 0, 1}, .len = 4}};
    struct rig r;

    (void)state;
    oc_gossip_config_default(&cfg);
    rig_open(&r, &cfg);
    r.say = "\x00\x80\x00"; /* an empty ping; what is behind it is not read */
    ask.to.port = oc_gossip_port(r.g);
    oc_gossip_ask(r.g, &ask);
    rig_run(&r, one_answer);
    assert_int_equal(r.streams, 1);
    assert_int_equal(r.failures, 0);
    oc_gossip_free(r.g);
}

/* A listener whose queue is full: what comes now gets no answer, as where packets vanish. */
static int black_hole(struct oc_swim_addr *ret, int held[2]) {
    int fd = listener(ret);
    struct sockaddr_in a = {.sin_family = AF_INET, .sin_port = htons(ret->port)};

    a.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
    assert_int_equal(listen(fd, 0), 0);
    for (int i = 0; i < 2; i++) {
        held[i] = socket(AF_INET, SOCK_STREAM | SOCK_NONBLOCK, 0);
        assert_true(held[i] >= 0);
        assert_true(connect(held[i], (struct sockaddr *)&a, sizeof a) == 0 || errno == EINPROGRESS);
    }
    return fd;
}

/* What goes to others is through while the black hole still holds its own. */
static bool hole_given_up(struct rig *r) {
    struct oc_gossip_stats st;

    oc_gossip_stats(r->g, &st);
    if (st.packets_out == r->sent && r->packets == 1 && st.failed == 0) {
        r->say = "through";
    }
    return r->failures == 1 && st.failed == 2;
}

/* 7.2.4, 7.2.15: a peer or seed that never answers holds up nobody else, and is given up after 2 s.
 */
static void test_a_black_hole_holds_up_nobody(void **state) {
    struct oc_gossip_config cfg;
    struct oc_gossip_ask ask = {.join = true};
    struct oc_swim_addr to;
    struct timespec from, end;
    struct rig r;
    int held[2], hole = black_hole(&ask.to, held), fd = listener(&to);

    (void)state;
    oc_gossip_config_default(&cfg);
    assert_int_equal(cfg.connect_ms, 2000);
    rig_open(&r, &cfg);
    (void)clock_gettime(CLOCK_MONOTONIC, &from);
    oc_gossip_ask(r.g, &ask);
    oc_gossip_send(r.g, &ask.to, oc_span(packet + 16, 18));
    r.sent = 20;
    for (unsigned i = 0; i < r.sent; i++) {
        oc_gossip_send(r.g, &to, oc_span(packet + 16, 18));
    }
    int in = dial(&r);
    put(in, packet, PACKET_LEN);
    assert_int_equal(shutdown(in, SHUT_WR), 0);
    rig_run(&r, hole_given_up);
    (void)clock_gettime(CLOCK_MONOTONIC, &end);
    assert_non_null(r.say);
    assert_in_range(end.tv_sec - from.tv_sec, 1, 10); /* the kernel's own patience is two minutes */
    oc_gossip_free(r.g);
    close(in);
    close(held[0]);
    close(held[1]);
    close(hole);
    close(fd);
}

static bool others_through(struct rig *r) {
    struct oc_gossip_stats st;

    oc_gossip_stats(r->g, &st);
    return st.packets_out == r->sent && st.failed == 0;
}

static bool one_given_up(struct rig *r) {
    struct oc_gossip_stats st;

    oc_gossip_stats(r->g, &st);
    return st.packets_out == 0 && st.failed == 1;
}

/* 7.2.4: who takes the connection and reads nothing holds up nobody, and is given up after 5 s. */
static void test_who_never_reads_is_given_up(void **state) {
    static uint8_t much[16 << 20]; /* more than the kernel keeps for a connection */
    struct oc_gossip_config cfg;
    struct oc_swim_addr silent, to;
    struct rig r;
    int fds[] = {listener(&silent), listener(&to)};

    (void)state;
    oc_gossip_config_default(&cfg);
    assert_int_equal(cfg.packet_ms, 5000);
    rig_open(&r, &cfg);
    oc_gossip_send(r.g, &silent, oc_span(much, sizeof much));
    r.sent = 3;
    for (unsigned i = 0; i < r.sent; i++) {
        oc_gossip_send(r.g, &to, oc_span(packet + 16, 18));
    }
    rig_run(&r, others_through);
    oc_gossip_free(r.g);

    cfg.packet_ms = 50; /* for this one alone: a busy machine may be late with the others */
    rig_open(&r, &cfg);
    oc_gossip_send(r.g, &silent, oc_span(much, sizeof much));
    rig_run(&r, one_given_up);
    oc_gossip_free(r.g);
    close(fds[0]);
    close(fds[1]);
}

/* ---- options ---- */

static void test_options(void **state) {
    static const struct oc_membership_options good = {
        .node_id = "node1",
        .cluster_addr = ":7000",
        .seeds = "node2:7000, node3:7000,",
        .advertise_addr = "",
        .heartbeat_interval_ms = 1000,
        .heartbeat_timeout_ms = 60000,
        .tokens = 512,
        .replication_factor = 1,
        .gossip_label = "",
        .gossip_tls_name = "",
    };
    struct oc_membership_options o = good;
    struct oc_error err;
    char name[300];

    (void)state;
    assert_int_equal(oc_membership_check(&o, &err), 0);
    memset(name, 'x', sizeof name);
    name[256] = 0;
    o.node_id = name;
    assert_int_equal(oc_membership_check(&o, &err), 0);
    name[256] = 'x';
    name[257] = 0;
    assert_int_equal(oc_membership_check(&o, &err), OC_E_INVALID);
    assert_non_null(strstr(err.msg, "256 bytes"));
    o = good;
    o.seeds = "a,b:1";
    assert_int_equal(oc_membership_check(&o, &err), OC_E_INVALID);
    assert_non_null(strstr(err.msg, "\"a\""));
    static const char *const unreachable[] = {":9000", "0.0.0.0:9000", "[::]:9000", "host:0", "x"};
    for (size_t i = 0; i < OC_ARRAY_LEN(unreachable); i++) {
        o = good;
        o.advertise_addr = unreachable[i];
        assert_int_equal(oc_membership_check(&o, &err), OC_E_INVALID);
        assert_non_null(strstr(err.msg, "-advertise-addr"));
    }
    o = good;
    o.heartbeat_timeout_ms = 1999;
    assert_int_equal(oc_membership_check(&o, &err), OC_E_INVALID);
    o = good;
    o.replication_factor = 6;
    assert_int_equal(oc_membership_check(&o, &err), OC_E_INVALID);
    assert_non_null(strstr(err.msg, "from 1 to 5"));
    /* 65 seeds */
    char many[65 * 4 + 1] = "";
    for (int i = 0; i < 65; i++) {
        memcpy(many + 4 * (size_t)i, "a:1,", 5);
    }
    o = good;
    o.seeds = many;
    assert_int_equal(oc_membership_check(&o, &err), OC_E_INVALID);
    many[64 * 4] = 0;
    assert_int_equal(oc_membership_check(&o, &err), 0);
}

/* ---- the token file ---- */

static void test_token_file(void **state) {
    static uint32_t tokens[OC_MEMBERSHIP_TOKENS_MAX], read[OC_MEMBERSHIP_TOKENS_MAX];
    char dir[128], path[256], text[64];
    struct oc_error err = {0};
    struct oc_disk *disk;
    uint32_t count = 7;

    (void)state;
    assert_true(scratch_make(dir, sizeof dir, "oc-test-tokens"));
    assert_int_equal(oc_disk_posix_open(dir, &disk, &err), 0);
    assert_int_equal(oc_tokens_load(disk, read, &count, &err), 0); /* none */
    assert_int_equal(count, 0);
    for (uint32_t i = 0; i < OC_MEMBERSHIP_TOKENS_MAX; i++) {
        tokens[i] = UINT32_MAX - (OC_MEMBERSHIP_TOKENS_MAX - 1 - i); /* the longest file */
    }
    assert_int_equal(oc_tokens_save(disk, tokens, OC_MEMBERSHIP_TOKENS_MAX, &err), 0);
    assert_int_equal(oc_tokens_load(disk, read, &count, &err), 0);
    assert_int_equal(count, OC_MEMBERSHIP_TOKENS_MAX);
    assert_memory_equal(read, tokens, sizeof tokens);
    /* A shorter one leaves nothing of the longer, and the same text as other implementations. */
    assert_int_equal(oc_tokens_save(disk, (const uint32_t[]){1, 2, 3}, 3, &err), 0);
    (void)snprintf(path, sizeof path, "%s/coordinator/ring-tokens", dir);
    FILE *f = fopen(path, "r+e");
    assert_non_null(f);
    assert_non_null(fgets(text, sizeof text, f));
    assert_string_equal(text, "{\"tokens\":[1,2,3]}");
    (void)snprintf(path, sizeof path, "%s/coordinator/ring-tokens.new", dir);
    assert_int_equal(access(path, F_OK), -1);
    rewind(f);
    assert_true(fputs("{\"tokens\":[x", f) >= 0);
    assert_int_equal(fclose(f), 0);
    assert_int_equal(oc_tokens_load(disk, read, &count, &err), OC_E_INVALID);
    assert_int_equal(count, 0);
    assert_non_null(strstr(err.msg, "coordinator/ring-tokens"));
    oc_disk_posix_close(disk);
    assert_int_equal(scratch_remove(dir), 0);
}

/* What is written, synced and renamed, in this order: one letter each. */
static char steps[32];
static struct oc_disk real;

static void step(char what) {
    size_t len = strlen(steps);

    assert_true(len + 1 < sizeof steps);
    steps[len] = what;
}

static int spy_pwritev(struct oc_file *f, const struct iovec *iov, int count, uint64_t offset,
                       struct oc_error *err) {
    step('w');
    return real.pwritev(f, iov, count, offset, err);
}

static int spy_sync(struct oc_file *f, struct oc_error *err) {
    step('s');
    return real.sync(f, err);
}

static int spy_rename(void *ctx, const char *from, const char *to, struct oc_error *err) {
    step('r');
    return real.rename(ctx, from, to, err);
}

static int spy_sync_dir(void *ctx, const char *path, struct oc_error *err) {
    step(path[0] == '\0' ? 'D' : 'd');
    return real.sync_dir(ctx, path, err);
}

/* 7.3.11: the tokens are on the disk before the file has its name, and its name before we go on. */
static void test_token_file_is_synced(void **state) {
    char dir[128];
    struct oc_error err = {0};
    struct oc_disk *disk;

    (void)state;
    assert_true(scratch_make(dir, sizeof dir, "oc-test-synced"));
    assert_int_equal(oc_disk_posix_open(dir, &disk, &err), 0);
    real = *disk;
    struct oc_disk spy = real;
    spy.pwritev = spy_pwritev;
    spy.sync = spy_sync;
    spy.rename = spy_rename;
    spy.sync_dir = spy_sync_dir;
    assert_int_equal(oc_tokens_save(&spy, (const uint32_t[]){1, 2, 3}, 3, &err), 0);
    assert_string_equal(steps, "Dwsrd");
    oc_disk_posix_close(disk);
    assert_int_equal(scratch_remove(dir), 0);
}

static void test_presence_file(void **state) {
    static const struct oc_presence kept[] = {
        {0}, {1700000000, 459798630821081600u, true}, {INT64_MAX, UINT64_MAX, true}};
    static const char *const bad[] = {
        "",
        "\n",
        "last_active_s 1\nstale_before 2\n",
        "last_active_s 1\nstale_before 2\nothers 2\n",
        "last_active_s 1\nstale_before 2\nothers 1",
        "last_active_s 1\nstale_before -2\nothers 1\n",
        "last_active_s 9223372036854775808\nstale_before 2\nothers 1\n",
        "last_active_s 1\nstale_before 18446744073709551616\nothers 1\n",
        "last_active_s  1\nstale_before 2\nothers 1\n",
        "stale_before 2\nlast_active_s 1\nothers 1\n",
        "last_active_s 1\nstale_before 2\nothers 1\nmore 3\n",
        "last_active_s \nstale_before 2\nothers 1\n"};
    char dir[128], path[256];
    struct oc_error err = {0};
    struct oc_presence read;
    struct oc_disk *disk;
    bool there = true;

    (void)state;
    assert_true(scratch_make(dir, sizeof dir, "oc-test-presence"));
    assert_int_equal(oc_disk_posix_open(dir, &disk, &err), 0);
    assert_int_equal(oc_presence_load(disk, &read, &there, &err), 0);
    assert_false(there);
    for (size_t i = 0; i < OC_ARRAY_LEN(kept); i++) {
        assert_int_equal(oc_presence_save(disk, &kept[i], &err), 0);
        assert_int_equal(oc_presence_load(disk, &read, &there, &err), 0);
        assert_true(there);
        assert_true(read.last_active_s == kept[i].last_active_s &&
                    read.stale_before == kept[i].stale_before && read.others == kept[i].others);
    }
    (void)snprintf(path, sizeof path, "%s/coordinator/presence", dir);
    for (size_t i = 0; i < OC_ARRAY_LEN(bad); i++) {
        FILE *f = fopen(path, "we");

        assert_non_null(f);
        assert_true(fputs(bad[i], f) >= 0);
        assert_int_equal(fclose(f), 0);
        assert_int_equal(oc_presence_load(disk, &read, &there, &err), OC_E_INVALID);
        assert_false(there);
        assert_true(read.stale_before == 0 && read.last_active_s == 0 && !read.others);
    }
    oc_disk_posix_close(disk);
    assert_int_equal(scratch_remove(dir), 0);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_presence_file),
        cmocka_unit_test(test_packet_in),
        cmocka_unit_test(test_refusals),
        cmocka_unit_test(test_who_holds_on_keeps_nobody_out),
        cmocka_unit_test(test_stream_in),
        cmocka_unit_test(test_packet_out),
        cmocka_unit_test(test_packets_out_are_bounded),
        cmocka_unit_test(test_conversation),
        cmocka_unit_test(test_conversation_fails),
        cmocka_unit_test(test_a_black_hole_holds_up_nobody),
        cmocka_unit_test(test_who_never_reads_is_given_up),
        cmocka_unit_test(test_options),
        cmocka_unit_test(test_token_file),
        cmocka_unit_test(test_token_file_is_synced),
    };

    return cmocka_run_group_tests(tests, NULL, NULL);
}
