/* Repetitions that are not harmless: operations that answer something else the second time, what is
 * left of the first answer, and uploads whose call ends while the caller's reader reads. */
#include <pthread.h>
#include <sched.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stdio.h>
#include <string.h>

#include <cmocka.h>

#include "base/check.h"
#include "io/loop.h"
#include "play.h"
#include "proto/cache.pb-c.h"

#define DELETE_PREFIX "/ocache.v1.Objects/DeletePrefix"
#define FORGET        "/ocache.v1.Cluster/Forget"
#define LEAVE         "/ocache.v1.Cluster/Leave"
#define TOPOLOGY      "/cache.CacheService/GetTopology"
#define REFUSED       7u /* REFUSED_STREAM */

/* Long enough for two answers, and shorter than any other bound: an operation that is repeated
 * against a server that has said all it had to say ends with another code. */
static const struct ocache_options soon = {.deadline_ms = 15000};

/* ---- operations that answer something else the second time ---- */

static uint64_t deleted;

static int do_delete_prefix(struct stage *st, struct ocache_error *err) {
    return ocache_delete_prefix(st->client, "p", 1, 0, &soon, &deleted, err);
}

static int do_count_prefix(struct stage *st, struct ocache_error *err) {
    return ocache_delete_prefix(st->client, "p", 1, OCACHE_DELETE_DRY_RUN, &soon, &deleted, err);
}

static int do_forget(struct stage *st, struct ocache_error *err) {
    return ocache_cluster_forget(st->client, "n1", &soon, err);
}

static int do_leave(struct stage *st, struct ocache_error *err) {
    return ocache_cluster_leave(st->client, &soon, err);
}

/* A first answer that was there in full before the call failed must not show. */

static int do_put(struct stage *st, struct ocache_error *err) {
    return ocache_put(st->client, "k", 1, "v", 1, &soon, err);
}

static int do_list(struct stage *st, struct ocache_error *err) {
    struct ocache_list *list = NULL;
    int rv = ocache_list_page(st->client, NULL, &soon, &list, err);

    if (rv == 0) {
        assert_int_equal(list->count, 1);
        assert_string_equal(list->entries[0].key, "b");
        ocache_list_free(list); /* the first one: AddressSanitizer looks for it */
    }
    return rv;
}

static const struct {
    const char *what;
    int (*run)(struct stage *st, struct ocache_error *err);
    struct step steps[3];
    int code;
    unsigned requests;
    uint64_t deleted;
} cases[] = {
    {"delete by prefix, refused",
     do_delete_prefix,
     {{.act = RESET, .path = DELETE_PREFIX, .code = REFUSED},
      {.act = ANSWER, .path = DELETE_PREFIX, .data = "\x08\x05", .len = 2}},
     0,
     2,
     5},
    {"delete by prefix, one of the cluster's nodes failed",
     do_delete_prefix,
     {{.act = STATUS, .path = DELETE_PREFIX, .status = "14", .message = "node 'n1'"}},
     OCACHE_UNAVAILABLE,
     1,
     0},
    {"delete by prefix, connection lost",
     do_delete_prefix,
     {{.act = HANG_UP, .path = DELETE_PREFIX}},
     OCACHE_UNAVAILABLE,
     1,
     0},
    {"count by prefix, connection lost",
     do_count_prefix,
     {{.act = HANG_UP, .path = DELETE_PREFIX},
      {.act = ANSWER, .path = DELETE_PREFIX, .data = "\x08\x05", .len = 2}},
     0,
     2,
     5},
    {"forget, connection lost",
     do_forget,
     {{.act = HANG_UP, .path = FORGET}},
     OCACHE_UNAVAILABLE,
     1,
     0},
    {"forget, not by this node",
     do_forget,
     {{.act = STATUS, .path = FORGET, .status = "14"}, {.act = ANSWER, .path = FORGET, .data = ""}},
     0,
     2,
     0},
    {"leave, connection lost",
     do_leave,
     {{.act = HANG_UP, .path = LEAVE}},
     OCACHE_UNAVAILABLE,
     1,
     0},
    {"put, failed in the first answer",
     do_put,
     {{.act = PARTLY,
       .path = PUT_OBJECT,
       .data = "\x12\x03"
               "EOF",
       .len = 5,
       .status = "14"},
      {.act = ANSWER, .path = PUT_OBJECT, .data = SUCCESS, .len = 2}},
     0,
     2,
     0},
    {"list, another one in the first answer",
     do_list,
     {{.act = PARTLY,
       .path = LIST,
       .data = "\x0a\x01"
               "a",
       .len = 3,
       .status = "14"},
      {.act = ANSWER,
       .path = LIST,
       .data = "\x0a\x01"
               "b",
       .len = 3}},
     0,
     2,
     0},
};

static void test_second_time(void **state) {
    (void)state;
    for (size_t i = 0; i < OC_ARRAY_LEN(cases); i++) {
        struct ocache_error err = {0};
        struct stage st;

        deleted = 0;
        stage_open(&st, cases[i].steps, (struct ocache_config){0});
        int code = cases[i].run(&st, &err);
        if (code != cases[i].code) {
            print_error("%s: %d %s\n", cases[i].what, code, err.message);
        }
        assert_int_equal(code, cases[i].code);
        assert_int_equal(deleted, cases[i].deleted);
        stage_close(&st, cases[i].requests);
    }
}

/* ---- a call that ends while the reader reads ---- */

#define TAIL "the end"
#define BODY (300u << 10)

/* A cluster of one node, which refuses the first upload and tells of the topology again only when
 * it may. */
struct refusal {
    bool gives_up;          /* the reader: nothing follows */
    atomic_bool asked, may; /* for the topology again; to answer */
    struct ocache_client *client;
    unsigned reads;
    size_t first; /* bytes of the first read */
    uint8_t body[BODY];
    size_t body_len;
};

static uint64_t clock_ns(void) {
    return oc_clock_now(oc_clock_real()).mono_ns;
}

static bool wait_for(const atomic_bool *flag) {
    uint64_t start_ns = clock_ns();

    while (!atomic_load(flag)) {
        if (clock_ns() - start_ns > 20 * OC_NS_PER_S) {
            return false;
        }
        (void)sched_yield();
    }
    return true;
}

/* One node, at our address. */
static bool tell_topology(struct raw *r, uint32_t stream) {
    char id[] = "n1", addr[32];
    uint32_t token = 1;
    Cache__NodeInfo node = CACHE__NODE_INFO__INIT, *nodes[] = {&node};
    Cache__NodeTokens tokens = CACHE__NODE_TOKENS__INIT, *node_tokens[] = {&tokens};
    Cache__RingConfig ring = CACHE__RING_CONFIG__INIT;
    Cache__ClusterTopology topology = CACHE__CLUSTER_TOPOLOGY__INIT;
    Cache__GetTopologyResponse m = CACHE__GET_TOPOLOGY_RESPONSE__INIT;
    uint8_t bytes[200];

    (void)snprintf(addr, sizeof addr, "%s", raw_addr(r));
    node.id = tokens.node_id = id;
    node.listen_address = addr;
    tokens.tokens = &token;
    ring.node_tokens = node_tokens;
    topology.nodes = nodes;
    topology.ring_config = &ring;
    m.topology = &topology;
    tokens.n_tokens = ring.n_node_tokens = topology.n_nodes = 1;
    RAW(cache__get_topology_response__get_packed_size(&m) <= sizeof bytes);
    size_t len = cache__get_topology_response__pack(&m, bytes);
    RAW(raw_ok_headers(r, stream));
    RAW(raw_message(r, stream, bytes, len, sizeof bytes));
    RAW(raw_trailers(r, stream, "0", NULL));
    return true;
}

static bool refuse_first(struct raw *r, void *arg) {
    struct refusal *f = arg;
    uint32_t stream;

    RAW(raw_accept(r)); /* the address that the client was given */
    RAW(raw_greet(r, NULL));
    RAW(raw_request(r, &stream));
    RAW(tell_topology(r, stream));
    RAW(raw_accept(r)); /* the node of the topology */
    RAW(raw_greet(r, NULL));
    RAW(raw_request(r, &stream));
    RAW(strcmp(raw_header(r, ":path"), PUT) == 0);
    /* Sooner the client would not ask for the topology, but repeat at once. */
    for (uint64_t since_ns = clock_ns(); clock_ns() - since_ns < 101 * OC_NS_PER_MS;) {
        (void)sched_yield();
    }
    RAW(raw_rst(r, stream, REFUSED));
    for (;;) {
        RAW(raw_request(r, &stream));
        if (strcmp(raw_header(r, ":path"), PUT) == 0) {
            break;
        }
        atomic_store(&f->asked, true);
        RAW(wait_for(&f->may));
        if (f->gives_up) {
            return true;
        }
        RAW(tell_topology(r, stream));
    }
    RAW(raw_body(r, stream, f->body, sizeof f->body, &f->body_len));
    RAW(raw_ok_headers(r, stream));
    RAW(raw_message(r, stream, SUCCESS, 2, 7));
    RAW(raw_trailers(r, stream, "0", NULL));
    return true;
}

static void on_end(void *user, const struct ocache_result *result) {
    OC_CHECK(result->code == OCACHE_INVALID_ARGUMENT);
    atomic_store((atomic_bool *)user, true);
}

/* The client's thread has seen everything that was handed to it before. */
static void settle(struct ocache_client *client) {
    atomic_bool ended = false;

    OC_CHECK(ocache_delete_async(client, "\xff", 1, NULL, on_end, &ended) != 0);
    OC_CHECK(wait_for(&ended));
}

/* The first block is read while the call is refused and handed over while there is none. */
static ptrdiff_t read_late(void *user, void *buf, size_t cap) {
    struct refusal *f = user;

    switch (f->reads++) {
    case 0:
        OC_CHECK(wait_for(&f->asked));
        memset(buf, 'x', cap);
        f->first = cap;
        return (ptrdiff_t)cap;
    case 1:
        settle(f->client);
        atomic_store(&f->may, true);
        memcpy(buf, TAIL, strlen(TAIL));
        return (ptrdiff_t)strlen(TAIL);
    default:
        return 0;
    }
}

static ptrdiff_t give_up_late(void *user, void *buf, size_t cap) {
    struct refusal *f = user;

    (void)buf;
    (void)cap;
    OC_CHECK(wait_for(&f->asked));
    return -1;
}

static int upload(struct refusal *f, ocache_read_fn read) {
    struct raw *r = raw_start(refuse_first, f, 0);
    const char *addr = raw_addr(r);
    struct ocache_config cfg;
    struct ocache_error err = {0};

    ocache_config_init(&cfg);
    cfg.addrs = &addr;
    cfg.addr_count = 1;
    cfg.connections = 1;
    cfg.mode = OCACHE_MODE_CLUSTER;
    assert_int_equal(ocache_client_new(&cfg, &f->client, &err), 0);
    int rv = ocache_put_stream(f->client, "k", 1, read, f, NULL, &err);
    atomic_store(&f->may, true);
    ocache_client_free(f->client);
    assert_true(raw_stop(r));
    return rv;
}

static void test_refused_while_reading(void **state) {
    static struct refusal f = {0};
    size_t at = 0, len = 0;
    uint64_t total = 0;

    (void)state;
    assert_int_equal(upload(&f, read_late), 0);
    while (at < f.body_len) { /* message after message: its head, the key once, the data */
        const uint8_t *m = f.body + at;
        size_t message = (size_t)m[1] << 24 | (size_t)m[2] << 16 | (size_t)m[3] << 8 | m[4];

        len = message;
        total += message;
        at += 5 + message;
    }
    assert_int_equal(at, f.body_len);
    /* The data's tag and length take 4 bytes in front of 256 KiB, 2 in front of the last ones. */
    assert_int_equal(total, 3 + 4 + f.first + 2 + strlen(TAIL));
    assert_int_equal(len, 2 + strlen(TAIL));
    assert_memory_equal(f.body + f.body_len - strlen(TAIL), TAIL, strlen(TAIL));
}

static void test_reader_that_gives_up_between_calls(void **state) {
    static struct refusal f = {.gives_up = true};

    (void)state;
    assert_int_equal(upload(&f, give_up_late), OCACHE_CANCELLED);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_second_time),
        cmocka_unit_test(test_refused_while_reading),
        cmocka_unit_test(test_reader_that_gives_up_between_calls),
    };

    return cmocka_run_group_tests(tests, NULL, NULL);
}
