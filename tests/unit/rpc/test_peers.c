/* The peer pool with its default configuration, against the real server. Retries and the breaker
 * are tested with the object cache's configuration, in tests/unit/object. */
#include <netinet/in.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "rig.h"
#include "rpc/peers.h"

#define NO_HURRY_MS 60000u

struct fixture {
    struct rig rig;
    char addr[32];
    struct oc_loop *loop;
    struct oc_peers peers;
    struct oc_turn_hook hook;
    struct oc_peer_stats *stats; /* of the id "a" */
    unsigned open_calls;
    bool same_channel;   /* of the next calls */
    int64_t connections; /* when the last call ended */
};

struct result {
    struct fixture *f;
    int code;
    const struct oc_peer *peer;    /* may be NULL */
    enum oc_channel_state channel; /* of the peer, when the call ended */
    char echo[16];                 /* the reply's x-echo header */
};

static void on_headers(void *user, struct oc_peer_call *pc) {
    struct result *r = user;
    struct oc_span echo = oc_peer_call_header(pc, "x-echo");

    if (echo.len > 0) {
        (void)snprintf(r->echo, sizeof r->echo, "%.*s", (int)echo.len, (const char *)echo.p);
    }
}

static void on_message(void *user, struct oc_span message) {
    (void)user;
    (void)message;
}

static void on_closed(void *user, int code, struct oc_span text) {
    struct result *r = user;

    (void)text;
    r->code = code;
    if (r->peer != NULL) {
        r->channel = oc_channel_state(r->peer->channels[0]);
    }
    r->f->open_calls--;
    oc_loop_again(r->f->loop);
    r->f->connections = atomic_load(&r->f->stats->connections);
}

static void on_turn(struct oc_turn_hook *hook) {
    struct fixture *f = OC_CONTAINER(hook, struct fixture, hook);

    if (f->open_calls == 0 && !f->peers.closed) {
        oc_peers_close(&f->peers);
    }
    if (f->peers.closed) {
        oc_loop_again(f->loop); /* the channels' hooks run after this one */
    }
    if (oc_peers_live(&f->peers) == 0) {
        oc_loop_stop(f->loop);
    }
}

static int setup(void **state) {
    static struct fixture f;

    memset(&f, 0, sizeof f);
    rig_init(&f.rig);
    rig_start(&f.rig);
    (void)snprintf(f.addr, sizeof f.addr, "127.0.0.1:%u", f.rig.port);
    assert_int_equal(oc_loop_new(&f.loop, NULL), 0);
    assert_int_equal(oc_peers_init(&f.peers, &(struct oc_peers_config){.loop = f.loop}), 0);
    f.stats = oc_peer_stats_ref(f.peers.cfg.board, "a");
    f.hook.fn = on_turn;
    oc_loop_hook_add(f.loop, &f.hook);
    *state = &f;
    return 0;
}

static int teardown(void **state) {
    struct fixture *f = *state;

    oc_peer_stats_unref(f->peers.cfg.board, f->stats);
    oc_peers_done(&f->peers);
    oc_loop_free(f->loop);
    rig_stop(&f->rig);
    return 0;
}

static struct oc_peer *find(struct fixture *f, const char *id, const char *addr,
                            const char *incarnation) {
    return oc_peers_find(&f->peers, oc_span_str(id), oc_span_str(addr), oc_span_str(incarnation));
}

static void start(struct fixture *f, struct oc_peer *peer, const char *path, struct oc_span message,
                  uint64_t timeout_ms, struct result *ret) {
    static const struct oc_peer_events events = {
        .headers = on_headers, .message = on_message, .closed = on_closed};
    struct oc_peer_request rq = {
        .path = path,
        .events = &events,
        .user = ret,
        .deadline_ns = oc_loop_now(f->loop).mono_ns + timeout_ms * OC_NS_PER_MS,
        .unary = true,
        .same_channel = f->same_channel,
        .first = message,
        .whole = true,
    };
    struct oc_peer_call *pc = NULL;
    char text[256];

    *ret = (struct result){.f = f, .code = 1};
    assert_int_equal(oc_peer_call_new(peer, &rq, &pc, text), 0);
    f->open_calls++;
}

static void nothing(struct oc_letter *letter) {
    (void)letter;
}

/* Until the calls have ended and the pool is closed. Once for each test. */
static void run(struct fixture *f) {
    struct oc_letter first_turn = {.fn = nothing};

    oc_loop_post(f->loop, &first_turn);
    oc_loop_run(f->loop);
}

static bool is_second_incarnation(void *arg, const struct oc_peer *peer) {
    (void)arg;
    return oc_span_equal(peer->incarnation, OC_SPAN_LIT("2"));
}

static void test_peer_is_named_by_id_address_and_incarnation(void **state) {
    static char too_long[OC_PEER_KEY_BYTES + 1];
    struct fixture *f = *state;
    struct oc_peer *first = find(f, "a", f->addr, "1");
    struct oc_peer *second = find(f, "a", f->addr, "2");

    assert_non_null(first);
    assert_string_equal(first->id, "a");
    assert_string_equal(first->addr, f->addr);
    assert_ptr_equal(find(f, "a", f->addr, "1"), first);
    assert_non_null(find(f, "b", f->addr, "1"));
    assert_non_null(find(f, "a", "127.0.0.1:1", "1"));
    assert_int_equal(oc_peers_live(&f->peers), 4);

    oc_peers_retain(&f->peers, is_second_incarnation, NULL);
    assert_int_equal(oc_peers_live(&f->peers), 1);
    assert_ptr_equal(find(f, "a", f->addr, "2"), second);

    memset(too_long, 'x', OC_PEER_KEY_BYTES);
    assert_non_null(find(f, too_long, "", ""));
    assert_null(find(f, too_long, "", "1"));
    run(f);
    assert_null(find(f, "a", f->addr, "2"));
}

static void test_call_outlives_retirement(void **state) {
    struct fixture *f = *state;
    struct oc_peer *peer = find(f, "a", f->addr, "1");
    struct result r;

    start(f, peer, "/t.Test/Unary", OC_SPAN_LIT("hello"), NO_HURRY_MS, &r);
    oc_peer_retire(peer);
    assert_ptr_not_equal(find(f, "a", f->addr, "1"), peer);
    run(f);
    assert_int_equal(r.code, 0);
}

static void test_status_of_the_peer_is_unchanged(void **state) {
    struct fixture *f = *state;
    struct oc_peer *peer = find(f, "a", f->addr, "1");
    struct result results[17], held; /* gRPC has the error codes 1 to 16 */

    for (uint8_t status = 1; status <= 16; status++) {
        start(f, peer, "/t.Test/Fail", oc_span(&status, 1), NO_HURRY_MS, &results[status]);
    }
    start(f, peer, "/t.Test/Hold", OC_SPAN_EMPTY, 20, &held);
    run(f);
    for (int status = 1; status <= 16; status++) {
        assert_int_equal(results[status].code, -status);
    }
    assert_int_equal(held.code, OC_E_DEADLINE);
    assert_int_equal(f->connections, 1);
}

static void test_no_retry_and_no_breaker(void **state) {
    struct fixture *f = *state;
    /* A port that is ours but does not listen. */
    struct sockaddr_in at = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    socklen_t len = sizeof at;
    int fd = socket(AF_INET, SOCK_STREAM, 0);
    char refusing[32];
    struct result r;

    assert_int_equal(bind(fd, (struct sockaddr *)&at, sizeof at), 0);
    assert_int_equal(getsockname(fd, (struct sockaddr *)&at, &len), 0);
    (void)snprintf(refusing, sizeof refusing, "127.0.0.1:%u", ntohs(at.sin_port));
    struct oc_peer *peer = find(f, "a", refusing, "1");

    /* Were the breaker in use, it would refuse the call. */
    for (unsigned i = 1; i <= OC_BREAKER_FAILURES; i++) {
        uint64_t now_ns = oc_loop_now(f->loop).mono_ns + i * OC_NS_PER_S;

        assert_int_equal(
            oc_peer_stats_ended(f->peers.cfg.board, peer->stats, OC_PEER_FAILED, now_ns, false),
            i < OC_BREAKER_FAILURES);
    }
    start(f, peer, "/t.Test/Unary", OC_SPAN_EMPTY, NO_HURRY_MS, &r);
    run(f);
    assert_int_equal(r.code, OC_E_UNAVAILABLE);
    assert_int_equal(atomic_load(&f->stats->retries), 0);
    assert_int_equal(close(fd), 0);
}

static void test_hop_header_is_configuration(void **state) {
    struct fixture *f = *state;
    struct oc_peer *peer = find(f, "a", f->addr, "1");
    struct result r;

    f->peers.cfg.hop_header = "x-echo";
    start(f, peer, "/t.Test/Unary", OC_SPAN_EMPTY, NO_HURRY_MS, &r);
    run(f);
    assert_int_equal(r.code, 0);
    assert_string_equal(r.echo, "1");
}

static void test_refusal_makes_a_name_resolve_again(void **state) {
    struct fixture *f = *state;
    const uint8_t statuses[] = {-OC_E_PRECONDITION, -OC_E_NOT_FOUND, -OC_E_PRECONDITION};
    char name[32];
    struct result r[3];

    f->peers.cfg.resolve_on_refusal = true;
    (void)snprintf(name, sizeof name, "localhost:%u", f->rig.port);
    struct oc_peer *peers[] = {find(f, "a", name, "1"), find(f, "a", name, "2"),
                               find(f, "a", f->addr, "3")};
    for (size_t i = 0; i < 3; i++) {
        start(f, peers[i], "/t.Test/Fail", oc_span(&statuses[i], 1), NO_HURRY_MS, &r[i]);
        r[i].peer = peers[i];
    }
    run(f);
    assert_int_equal(r[0].code, OC_E_PRECONDITION);
    assert_int_equal(r[0].channel, OC_CHANNEL_IDLE);
    assert_int_equal(r[1].channel, OC_CHANNEL_READY); /* an ordinary error */
    assert_int_equal(r[2].channel, OC_CHANNEL_READY); /* no name */
}

static void test_same_channel_keeps_to_one_connection(void **state) {
    struct fixture *f = *state;
    struct oc_peer *peer = find(f, "a", f->addr, "1");
    struct result r[3];

    f->peers.cfg.channels = 2;
    for (int i = 0; i < 3; i++) {
        f->same_channel = i < 2;
        peer->turn_ns = 0; /* as in a new loop iteration */
        start(f, peer, "/t.Test/Unary", OC_SPAN_LIT("hello"), NO_HURRY_MS, &r[i]);
        assert_int_equal(atomic_load(&f->stats->connections), f->same_channel ? 1 : 2);
    }
    run(f);
    assert_true(r[0].code == 0 && r[1].code == 0 && r[2].code == 0);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup_teardown(test_peer_is_named_by_id_address_and_incarnation, setup,
                                        teardown),
        cmocka_unit_test_setup_teardown(test_call_outlives_retirement, setup, teardown),
        cmocka_unit_test_setup_teardown(test_status_of_the_peer_is_unchanged, setup, teardown),
        cmocka_unit_test_setup_teardown(test_no_retry_and_no_breaker, setup, teardown),
        cmocka_unit_test_setup_teardown(test_hop_header_is_configuration, setup, teardown),
        cmocka_unit_test_setup_teardown(test_refusal_makes_a_name_resolve_again, setup, teardown),
        cmocka_unit_test_setup_teardown(test_same_channel_keeps_to_one_connection, setup, teardown),
    };
    return cmocka_run_group_tests_name("rpc peers", tests, NULL, NULL);
}
