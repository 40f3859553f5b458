/* Calls to another node that cannot be reached at first: what happens between two attempts. */
#include <arpa/inet.h>
#include <netinet/in.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "core/codec/cache_pb.h"
#include "local_node.h"
#include "object/remote/ring_peers.h"

#define AT_S 1000

/* A port that refuses connections until a node listens there. */
static int refuse_at(char addr[32]) {
    struct sockaddr_in at = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    socklen_t len = sizeof at;
    int fd = socket(AF_INET, SOCK_STREAM, 0), on = 1;

    assert_true(fd >= 0);
    assert_int_equal(setsockopt(fd, SOL_SOCKET, SO_REUSEADDR, &on, sizeof on), 0);
    assert_int_equal(bind(fd, (struct sockaddr *)&at, sizeof at), 0);
    assert_int_equal(getsockname(fd, (struct sockaddr *)&at, &len), 0);
    (void)snprintf(addr, 32, "127.0.0.1:%u", ntohs(at.sin_port));
    return fd;
}

static struct oc_ring_snapshot *view_of(const char *addr) {
    struct oc_now now = {.mono_ns = OC_NS_PER_S, .wall_ns = (uint64_t)AT_S * OC_NS_PER_S};
    struct oc_ring_snapshot_config cfg = {.self = OC_SPAN_LIT("us"), .replication = 1};
    struct oc_dskit_instance in = {.id = OC_SPAN_LIT("owner"),
                                   .addr = oc_span_str(addr),
                                   .timestamp_s = AT_S,
                                   .registered_s = AT_S,
                                   .state = OC_RING_ACTIVE};
    struct oc_ring_limits limits;
    struct oc_ring ring;
    uint32_t token = 1;

    oc_ring_limits_default(&limits);
    assert_int_equal(oc_ring_init(&ring, &limits), 0);
    assert_true(oc_ring_put(&ring, &in, &token, 1, now) >= 0);
    struct oc_ring_snapshot *view = oc_ring_snapshot(&ring, &cfg, NULL, now);
    assert_non_null(view);
    oc_ring_done(&ring);
    return view;
}

/* ---- one call, on a loop of its own ---- */
struct attempt {
    struct oc_loop *loop;
    struct oc_ring_peers peers;
    struct oc_peer *peer;
    struct oc_peer_call *pc;
    struct oc_turn_hook hook;
    struct ocache_local_node *node;
    char addr[32];
    uint64_t deadline_ns; /* from the start */
    bool never_there;     /* no node listens there later */
    bool send_between, ended;
    int code;
    uint64_t retries;
};

static void message(void *user, struct oc_span bytes) {
    (void)user;
    (void)bytes;
}

static void closed(void *user, int code, struct oc_span text) {
    struct attempt *a = user;

    (void)text;
    a->code = code;
    a->ended = true;
    a->retries = atomic_load(&a->peer->stats->retries);
    oc_peers_close(&a->peers.pool);
}

/* The first attempt has failed and the second is due: the rest of the put comes now, and the owner
 * is there. */
static void between(struct attempt *a) {
    struct ocache_node_config cfg = config();

    if (a->send_between) {
        static const uint8_t more[] = "\x1a\x04more";
        struct oc_slice slice = {more, sizeof more - 1, NULL};

        assert_false(oc_peer_call_send(a->pc, &slice, 1));
    }
    oc_peer_call_half_close(a->pc);
    cfg.listen_addr = a->addr;
    a->node = start(&cfg);
    wait_loaded(a->node);
}

static void at_turn(struct oc_turn_hook *hook) {
    struct attempt *a = OC_CONTAINER(hook, struct attempt, hook);

    if (a->node == NULL && !a->never_there && atomic_load(&a->peer->stats->retries) == 1) {
        between(a);
    }
    if (a->ended && oc_peers_live(&a->peers.pool) == 0) {
        oc_loop_stop(a->loop);
    }
}

/* Its status; the node is left running. */
static int put_later(struct attempt *a) {
    static const struct oc_peer_events events = {.message = message, .closed = closed};
    struct oc_peer_board board;
    struct oc_ring_peers_config cfg = {.board = &board, .node_id = "us"};
    uint8_t first[64];
    char text[256];
    int fd = refuse_at(a->addr);
    struct oc_ring_snapshot *view = view_of(a->addr);
    size_t n = oc_cache_put_request_head(first, sizeof first, OC_SPAN_LIT("key"), 0, 5);

    memcpy(first + n, "first", 5);
    oc_peer_board_init(&board);
    assert_int_equal(oc_loop_new(&a->loop, NULL), 0);
    cfg.loop = a->loop;
    assert_int_equal(oc_ring_peers_init(&a->peers, &cfg), 0);
    a->peers.pool.cfg.incarnation_header = NULL; /* the owner is a standalone node */
    assert_int_equal(oc_ring_peers_set_view(&a->peers, view), 0);
    a->peer = oc_ring_peers_at(&a->peers, 0);
    assert_non_null(a->peer);
    struct oc_peer_request rq = {.path = "/cache.CacheService/Put",
                                 .events = &events,
                                 .user = a,
                                 .deadline_ns = oc_loop_now(a->loop).mono_ns + a->deadline_ns,
                                 .first = oc_span(first, n + 5)};
    assert_int_equal(oc_peer_call_new(a->peer, &rq, &a->pc, text), 0);
    a->hook.fn = at_turn;
    oc_loop_hook_add(a->loop, &a->hook);
    oc_loop_run(a->loop);
    assert_int_equal(a->node == NULL, a->never_there);
    oc_ring_peers_done(&a->peers);
    oc_loop_free(a->loop);
    oc_peer_board_done(&board);
    oc_ring_snapshot_unref(view);
    assert_int_equal(close(fd), 0);
    return a->code;
}

static int get(const struct ocache_local_node *node, void **ret, size_t *ret_len) {
    struct ocache_client *c = client_of(node);
    int r = ocache_get(c, "key", 3, NULL, ret, ret_len, NULL);

    ocache_client_free(c);
    return r;
}

static void test_end_between_attempts(void **state) {
    struct attempt a = {.deadline_ns = 60 * OC_NS_PER_S};
    void *value = NULL;
    size_t len = 0;

    (void)state;
    assert_int_equal(put_later(&a), 0);
    assert_int_equal(get(a.node, &value, &len), 0);
    assert_int_equal(len, 5);
    assert_memory_equal(value, "first", 5);
    ocache_free(value);
    assert_int_equal(ocache_node_stop(a.node, 5000), 0);
}

/* Nothing that was sent may be missing from a value that is stored. */
static void test_more_between_attempts(void **state) {
    struct attempt a = {.deadline_ns = 60 * OC_NS_PER_S, .send_between = true};
    void *value = NULL;
    size_t len = 0;

    (void)state;
    assert_int_equal(put_later(&a), OC_E_UNAVAILABLE);
    assert_int_equal(get(a.node, &value, &len), OCACHE_NOT_FOUND);
    assert_int_equal(ocache_node_stop(a.node, 5000), 0);
}

static void test_no_attempt_beyond_the_deadline(void **state) {
    struct attempt brief = {.deadline_ns = 5 * OC_NS_PER_MS, .never_there = true};
    struct attempt patient = {.deadline_ns = 60 * OC_NS_PER_S, .never_there = true};

    (void)state;
    assert_int_not_equal(put_later(&brief), 0);
    assert_int_equal(brief.retries, 0); /* the first would come after 10 ms at least */
    assert_int_equal(put_later(&patient), OC_E_UNAVAILABLE);
    assert_int_equal(patient.retries, 2);
}

/* Two workers that lost the same node at the same moment do not come back to it at one. */
static void test_attempts_are_spread(void **state) {
    struct oc_peer_board board;
    struct oc_ring_peers p[2];
    unsigned same = 0;

    (void)state;
    oc_peer_board_init(&board);
    struct oc_ring_peers_config cfg = {.board = &board, .node_id = "us"};
    assert_int_equal(oc_loop_new(&cfg.loop, NULL), 0);
    for (unsigned i = 0; i < 2; i++) {
        assert_int_equal(oc_ring_peers_init(&p[i], &cfg), 0);
    }
    for (unsigned i = 0; i < 64; i++) {
        uint64_t a = oc_peer_pause_ms(&p[0].pool.rng, 1), b = oc_peer_pause_ms(&p[1].pool.rng, 1);

        assert_in_range(a, 10, 29);
        assert_in_range(oc_peer_pause_ms(&p[0].pool.rng, 2), 40, 119);
        same += a == b;
    }
    assert_true(same < 32); /* one in 20 */
    for (unsigned i = 0; i < 2; i++) {
        oc_peers_close(&p[i].pool);
        oc_ring_peers_done(&p[i]);
    }
    oc_loop_free(cfg.loop);
    oc_peer_board_done(&board);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup_teardown(test_end_between_attempts, setup, teardown),
        cmocka_unit_test_setup_teardown(test_more_between_attempts, setup, teardown),
        cmocka_unit_test(test_no_attempt_beyond_the_deadline),
        cmocka_unit_test(test_attempts_are_spread),
    };
    return cmocka_run_group_tests_name("object peers", tests, NULL, NULL);
}
