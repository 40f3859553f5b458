/* The membership driver against real etcd processes. Every manager has a loop thread of its own,
 * which the test pauses to look at it or to imitate a stopped process. */
#include <pthread.h>
#include <semaphore.h>
#include <setjmp.h>
#include <signal.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdlib.h>
#include <sys/mman.h>

#include <cmocka.h>

#include "../wait.h"
#include "base/check.h"
#include "base/log.h"
#include "kv/cluster/members.h"
#include "server.h"

#undef stop /* a macro of cmocka 2 */

#define PREFIX    "/orbitkv/v1/inference/"
#define KEY       "00112233445566778899aabbccddeeff00112233445566778899aabbccddeeff"
#define PLACEMENT "{\"version\":1,\"features\":0,\"nodes\":[\"a\",\"b\"]}"
/* With the long TTL, a slow machine does not end a registration. Tests that use the short one
 * accept additional registrations. */
#define LONG_TTL_S  600
#define SHORT_TTL_S 2

struct manager {
    struct oc_loop *loop; /* NULL: not running */
    pthread_t thread;
    struct oc_kv_members *members;
    struct oc_letter letter;
    sem_t resume;
    atomic_bool paused, failed, pause_after_snapshot;
    bool admits_at_last_change;
    struct oc_error failure;
};

static struct server servers[4];
static struct server *const etcd = &servers[0];
static struct manager managers[3];
static struct manager *const a = &managers[0];
static struct manager *const b = &managers[1];
static struct manager *const other = &managers[2];
static const char *endpoints[4];
static size_t endpoint_count;
static const char *const catalog_nodes[] = {"a", "b", "c"};
static size_t catalog_node_count;

static void block_loop(struct manager *m) {
    m->paused = true;
    while (sem_wait(&m->resume) != 0) {
    }
}

static void on_pause(struct oc_letter *letter) {
    block_loop(OC_CONTAINER(letter, struct manager, letter));
}

static void pause_manager(struct manager *m) {
    oc_loop_post(m->loop, &m->letter);
    wait_for(m->paused);
}

static void resume(struct manager *m) {
    m->paused = false;
    sem_post(&m->resume);
}

static void on_changed(void *arg) {
    struct manager *m = arg;

    m->admits_at_last_change = oc_kv_members_admits(m->members);
    if (oc_kv_members_by_node(m->members, "a") != NULL &&
        atomic_exchange(&m->pause_after_snapshot, false)) {
        block_loop(m);
    }
}

static void on_failed(void *arg, const struct oc_error *err) {
    struct manager *m = arg;

    m->failure = *err;
    m->failed = true;
}

static void on_stopped(void *arg) {
    struct manager *m = arg;

    oc_kv_members_free(m->members);
    oc_loop_stop(m->loop);
}

static void on_stop(struct oc_letter *letter) {
    struct manager *m = OC_CONTAINER(letter, struct manager, letter);

    oc_kv_members_stop(m->members, on_stopped, m);
    OC_CHECK(!oc_kv_members_admits(m->members));
}

static void *run_loop(void *loop) {
    oc_loop_run(loop);
    return NULL;
}

static void start(struct manager *m, const char *node_id, unsigned ttl_s) {
    assert_int_equal(oc_loop_new(&m->loop, NULL), 0);

    const struct oc_kv_members_config cfg = {.loop = m->loop,
                                             .key = KEY,
                                             .etcd_endpoints = endpoints,
                                             .etcd_endpoint_count = endpoint_count,
                                             .cluster_name = "inference",
                                             .node_id = node_id,
                                             .endpoint = m == a ? "127.0.0.1:1" : "127.0.0.1:2",
                                             .catalog_nodes = catalog_nodes,
                                             .catalog_node_count = catalog_node_count,
                                             .ttl_s = ttl_s,
                                             .changed = on_changed,
                                             .failed = on_failed,
                                             .arg = m};
    m->letter.fn = on_pause;
    sem_init(&m->resume, 0, 0);
    assert_int_equal(oc_kv_members_new(&cfg, &m->members, NULL), 0);
    assert_int_equal(pthread_create(&m->thread, NULL, run_loop, m->loop), 0);
}

static void stop(struct manager *m) {
    if (m->loop == NULL) {
        return;
    }
    m->pause_after_snapshot = false;
    if (m->paused) {
        resume(m);
    }
    m->letter.fn = on_stop;
    oc_loop_post(m->loop, &m->letter);
    wait_for(pthread_tryjoin_np(m->thread, NULL) == 0);
    oc_loop_free(m->loop);
    sem_destroy(&m->resume);
    *m = (struct manager){0};
}

/* Evaluates `expr` while the manager's loop is paused. */
#define PEEK(m, expr)                                                                              \
    ({                                                                                             \
        pause_manager(m);                                                                          \
        __auto_type peeked = (expr);                                                               \
        resume(m);                                                                                 \
        peeked;                                                                                    \
    })

static bool admits(struct manager *m) {
    return PEEK(m, oc_kv_members_admits(m->members) && m->admits_at_last_change);
}

static bool has_problem(struct manager *m, const char *part) {
    const char *problem = PEEK(m, oc_kv_members_problem(m->members));

    return problem != NULL && strstr(problem, part) != NULL;
}

static struct oc_kv_member self(struct manager *m) {
    return PEEK(m, *oc_kv_members_self(m->members));
}

static bool sees_node(struct manager *m, const char *node_id) {
    return PEEK(m, oc_kv_members_by_node(m->members, node_id) != NULL);
}

static bool sees(struct manager *m, struct oc_kv_member member) {
    return PEEK(m, oc_kv_members_by_incarnation(m->members, &member.incarnation) != NULL);
}

static long metric(struct manager *m, const char *name) {
    struct oc_buf text;
    char start_of_line[128];

    oc_buf_init(&text, 1 << 16);
    assert_int_equal(PEEK(m, oc_kv_members_write_metrics(m->members, &text)), 0);
    assert_int_equal(oc_buf_append(&text, "", 1), 0);
    (void)snprintf(start_of_line, sizeof start_of_line, "\norbitkv_membership_%s ", name);

    const char *line = strstr((const char *)text.data, start_of_line);
    long value = line != NULL ? strtol(line + strlen(start_of_line), NULL, 10) : -1;
    oc_buf_done(&text);
    assert_true(value >= 0);
    return value;
}

static struct oc_kv_member join(struct manager *m, const char *node_id, unsigned ttl_s) {
    start(m, node_id, ttl_s);
    wait_for(admits(m));
    return self(m);
}

static struct oc_kv_member rejoined(struct manager *m, struct oc_kv_member old) {
    wait_for(self(m).epoch > old.epoch && admits(m));

    struct oc_kv_member now = self(m);
    assert_false(oc_kv_uuid_equal(&now.incarnation, &old.incarnation));
    assert_false(sees(m, old));
    assert_false(m->failed);
    return now;
}

static void assert_fails(const char *node_id, int code, const char *part) {
    start(other, node_id, LONG_TTL_S);
    wait_for(other->failed);
    assert_int_equal(other->failure.code, code);
    if (strstr(other->failure.msg, part) == NULL) {
        fail_msg("'%s' is not in: %s", part, other->failure.msg);
    }
    assert_false(admits(other));
    stop(other);
}

/* A record of node "n<number>", with a field and feature bits that this version does not know. */
static json_t *record_request(unsigned number, unsigned version, int64_t lease) {
    char key[64];
    char value[384];

    (void)snprintf(key, sizeof key, PREFIX "members/n%u", number);
    (void)snprintf(value, sizeof value,
                   "{\"version\":%u,\"features\":6,\"zone\":[],\"node_id\":\"n%u\",\"epoch\":1,"
                   "\"key_sha256\":\"" KEY "\","
                   "\"owner\":{\"endpoint\":\"127.0.0.1:3\",\"incarnation\":\"%032x\"}}",
                   version, number, number + 1);
    return put_request(key, value, lease);
}

static void test_members_see_each_other_and_leave(void **state) {
    (void)state;
    struct oc_kv_member first_a = join(a, "a", LONG_TTL_S);
    struct oc_kv_member first_b = join(b, "b", LONG_TTL_S);

    assert_int_equal(first_a.epoch, 1);
    assert_int_equal(first_b.epoch, 1);
    assert_true(sees(a, first_a) && sees(b, first_a));
    wait_for(sees(a, first_b));
    assert_string_equal(PEEK(a, oc_kv_members_by_node(a->members, "b"))->endpoint, "127.0.0.1:2");
    assert_string_equal(server_get(etcd, PREFIX "placement").value, PLACEMENT);
    assert_string_equal(server_get(etcd, PREFIX "format").value, "{\"version\":1,\"features\":0}");
    assert_int_not_equal(server_get(etcd, PREFIX "members/b").lease, 0);

    stop(b);
    assert_string_equal(server_get(etcd, PREFIX "members/b").value, "");
    assert_int_equal(server_lease_count(etcd), 1);
    wait_for(!sees_node(a, "b"));

    struct oc_kv_member second_b = join(b, "b", LONG_TTL_S);
    assert_int_equal(second_b.epoch, 2);
    assert_string_equal(server_get(etcd, PREFIX "epochs/b").value, "2");
    wait_for(sees(a, second_b));
    assert_false(sees(a, first_b));
    assert_int_equal(metric(a, "members"), 2);
}

static void test_incompatible_joins_fail(void **state) {
    (void)state;
    struct oc_kv_member first = join(a, "a", LONG_TTL_S);
    int64_t revision = server_get(etcd, PREFIX "format").revision;

    assert_fails("a", OC_E_EXISTS, "node id 'a' already has a live registration (at 127.0.0.1:1)");
    assert_fails("a", OC_E_EXISTS, "expires within the membership TTL");
    catalog_node_count = 3;
    assert_fails("c", OC_E_PRECONDITION, PREFIX "placement is " PLACEMENT);
    assert_int_equal(server_get(etcd, PREFIX "format").revision, revision);
    assert_true(admits(a));
    assert_int_equal(self(a).epoch, first.epoch);

    catalog_node_count = 2;
    server_put(etcd, PREFIX "epochs/b", "many", 0);
    assert_fails("b", OC_E_DATA_LOSS, PREFIX "epochs/b");
    server_put(etcd, PREFIX "format", "{\"version\":2}", 0);
    assert_fails("c", OC_E_PRECONDITION, "format is not supported");
}

static void test_keep_alive_outlasts_the_ttl(void **state) {
    (void)state;
    uint64_t epoch = join(a, "a", SHORT_TTL_S).epoch;
    long first = metric(a, "keepalives_total");
    uint64_t deadline_ns = oc_mono_ns() + WAIT_DEADLINE_NS;

    /* Eight renewals of one registration span more than its TTL. */
    while (metric(a, "keepalives_total") < first + 8) {
        wait_for(admits(a) && usleep(10000) == 0);
        if (self(a).epoch != epoch) {
            epoch = self(a).epoch;
            first = metric(a, "keepalives_total");
        }
        assert_true(oc_mono_ns() < deadline_ns);
    }
    wait_for(server_get(etcd, PREFIX "members/a").lease != 0);
}

static void test_compaction_is_repaired(void **state) {
    (void)state;
    int64_t lease = server_grant(etcd);

    server_call(etcd, "kv/put", record_request(1, OC_KV_PEER_VERSION, lease));
    a->pause_after_snapshot = true;
    start(a, "a", LONG_TTL_S);
    wait_for(a->paused); /* its Watch is not on the wire before the loop continues */
    assert_non_null(oc_kv_members_by_node(a->members, "n1"));
    server_delete(etcd, PREFIX "members/n1");
    server_call(etcd, "kv/put", record_request(2, OC_KV_PEER_VERSION, lease));

    json_int_t revision = server_get(etcd, PREFIX "format").revision;
    server_call(etcd, "kv/compaction", json_pack("{s:I s:b}", "revision", revision, "physical", 1));
    resume(a);
    wait_for(sees_node(a, "n2") && admits(a));
    assert_false(sees_node(a, "n1"));
    assert_int_equal(metric(a, "compactions_total"), 1);
    assert_int_equal(self(a).epoch, 1);
    server_call(etcd, "kv/put", record_request(3, OC_KV_PEER_VERSION, lease));
    wait_for(sees_node(a, "n3"));
}

static void test_lost_registration_is_replaced(void **state) {
    (void)state;
    struct oc_kv_member member = join(a, "a", LONG_TTL_S);

    join(b, "b", LONG_TTL_S);
    for (unsigned change = 0; change < 4; change++) {
        struct stored own = server_get(etcd, PREFIX "members/a");
        struct oc_kv_member old = member;

        pause_manager(a);
        if (change == 0) {
            server_revoke(etcd, own.lease);
        } else if (change == 1) {
            server_delete(etcd, PREFIX "members/a");
        } else if (change == 2) {
            server_delete(etcd, PREFIX "members/a");
            server_put(etcd, PREFIX "members/a", own.value, own.lease);
        } else {
            strstr(own.value, "\"epoch\":")[8] = '9';
            server_put(etcd, PREFIX "members/a", own.value, own.lease);
        }
        resume(a);
        member = rejoined(a, old);
        assert_int_equal(member.epoch, old.epoch + 1);
        wait_for(sees(b, member));
        assert_false(sees(b, old));
        assert_int_equal(server_lease_count(etcd), 2);
    }
    assert_int_equal(metric(a, "fences_total{reason=\"key_changed\"}"), 4);
}

static void test_key_on_another_lease_is_left_alone(void **state) {
    (void)state;
    struct oc_kv_member first = join(a, "a", LONG_TTL_S);
    int64_t lease = server_grant(etcd);

    server_put(etcd, PREFIX "members/a", server_get(etcd, PREFIX "members/a").value, lease);
    wait_for(has_problem(a, "another process"));
    assert_int_equal(server_get(etcd, PREFIX "members/a").lease, lease);
    server_revoke(etcd, lease);
    assert_int_equal(rejoined(a, first).epoch, 2);
}

static void test_stopped_manager_expires_and_loses_its_id(void **state) {
    (void)state;
    join(b, "b", LONG_TTL_S);
    join(a, "a", SHORT_TTL_S);
    wait_for(sees_node(b, "a"));
    pause_manager(a);
    wait_for(server_get(etcd, PREFIX "members/a").lease == 0 && usleep(10000) == 0);
    wait_for(!sees_node(b, "a"));
    assert_false(oc_kv_members_admits(a->members)); /* although its timer could not run */

    struct oc_kv_member successor = join(other, "a", LONG_TTL_S);
    resume(a);
    wait_for(has_problem(a, "another process"));
    assert_true(admits(other));
    assert_int_equal(self(other).epoch, successor.epoch);
    stop(other);
    rejoined(a, successor);
}

static void test_coordinator_stall_ends_the_incarnation(void **state) {
    (void)state;
    join(a, "a", SHORT_TTL_S);
    assert_int_equal(kill(etcd->pid, SIGSTOP), 0);
    wait_for(has_problem(a, "did not renew") && !PEEK(a, a->admits_at_last_change));

    struct oc_kv_member old = self(a);
    assert_true(metric(a, "fences_total{reason=\"stalled\"}") >= 1);
    assert_int_equal(metric(a, "admitting"), 0);
    assert_int_equal(kill(etcd->pid, SIGCONT), 0);
    wait_for(admits(a));
    assert_true(self(a).epoch > old.epoch);
    rejoined(a, old);
}

static void test_stop_does_not_wait_for_a_stalled_coordinator(void **state) {
    (void)state;
    join(a, "a", LONG_TTL_S);
    assert_int_equal(kill(etcd->pid, SIGSTOP), 0);
    stop(a); /* fails at its deadline */
}

static void test_restarted_and_replaced_etcd(void **state) {
    (void)state;
    struct oc_kv_member member = join(a, "a", LONG_TTL_S);

    server_kill(etcd);
    wait_for(has_problem(a, "incomplete"));
    servers_start(etcd, 1, "first");
    wait_for(admits(a));
    assert_int_equal(self(a).epoch, 1); /* the lease has survived */

    /* Empty, first with the same cluster id and then with another. */
    for (uint64_t epoch = 2; epoch <= 3; epoch++) {
        server_kill(etcd);
        server_wipe(etcd);
        servers_start(etcd, 1, epoch == 2 ? "first" : "second");
        member = rejoined(a, member);
        assert_int_equal(member.epoch, epoch);
        assert_string_equal(server_get(etcd, PREFIX "placement").value, PLACEMENT);
        assert_int_equal(metric(a, "fences_total{reason=\"etcd_replaced\"}"), epoch - 2);
    }
}

static void test_unreachable_etcd_is_logged_and_retried(void **state) {
    (void)state;
    char text[4096] = "";
    int fd = memfd_create("log", MFD_CLOEXEC);

    server_kill(etcd);
    oc_log_set_fd(fd);
    start(a, "a", SHORT_TTL_S);
    wait_for(metric(a, "etcd_errors_total") >= 4);
    pause_manager(a);
    oc_log_set_fd(STDERR_FILENO);
    resume(a);
    assert_true(pread(fd, text, sizeof text - 1, 0) > 0);
    close(fd);
    assert_non_null(strstr(text, etcd->url + strlen("http://")));
    assert_non_null(strcasestr(text, "connection refused"));
    assert_ptr_equal(strchr(text, '\n'), strrchr(text, '\n')); /* one line for all attempts */
    assert_true(has_problem(a, "not registered"));

    servers_start(etcd, 1, "first");
    wait_for(admits(a));
    assert_false(a->failed);
}

static void test_bad_records_are_skipped(void **state) {
    (void)state;
    int64_t lease = server_grant(etcd);

    server_put(etcd, PREFIX "members/junk", "{", lease);
    server_call(etcd, "kv/put", record_request(1, OC_KV_PEER_VERSION + 1, lease));
    join(a, "a", LONG_TTL_S);
    server_call(etcd, "kv/put", record_request(2, OC_KV_PEER_VERSION, 0));
    server_call(etcd, "kv/put", record_request(3, OC_KV_PEER_VERSION, lease));
    wait_for(sees_node(a, "n3"));
    assert_true(admits(a));
    assert_int_equal(metric(a, "members"), 2);
    assert_int_equal(metric(a, "skipped_records_total{reason=\"malformed\"}"), 2);
    assert_int_equal(metric(a, "skipped_records_total{reason=\"unsupported_version\"}"), 1);
}

static void test_membership_limit(void **state) {
    (void)state;
    int64_t lease = server_grant(etcd);

    for (unsigned first = 0; first < OC_KV_MEMBERS_MAX; first += 128) {
        json_t *puts = json_array();

        for (unsigned n = first; n < first + 128; n++) {
            json_array_append_new(puts, json_pack("{s:o}", "requestPut",
                                                  record_request(n, OC_KV_PEER_VERSION, lease)));
        }
        server_call(etcd, "kv/txn", json_pack("{s:o}", "success", puts));
    }
    start(a, "a", LONG_TTL_S);
    wait_for(has_problem(a, "more than 4096 members"));
    assert_int_equal(metric(a, "members"), 0);

    server_delete(etcd, PREFIX "members/n0");
    wait_for(admits(a));
    assert_int_equal(metric(a, "members"), 4096);
    server_call(etcd, "kv/put", record_request(0, OC_KV_PEER_VERSION, lease));
    wait_for(has_problem(a, "more than 4096 members"));
    server_revoke(etcd, lease);
    wait_for(admits(a) && metric(a, "members") == 1);
    assert_int_equal(self(a).epoch, 1);
}

static void test_placement_change_ends_the_registration(void **state) {
    (void)state;
    for (unsigned deleted = 0; deleted < 2; deleted++) {
        uint64_t epoch = join(a, "a", LONG_TTL_S).epoch;

        if (deleted) {
            server_delete(etcd, PREFIX "placement");
        } else {
            server_put(etcd, PREFIX "placement", "{\"version\":1,\"nodes\":[\"a\"]}", 0);
            wait_for(has_problem(a, "fenced") && server_lease_count(etcd) == 0);
            assert_int_equal(self(a).epoch, epoch);
            server_put(etcd, PREFIX "placement", PLACEMENT, 0);
        }
        wait_for(self(a).epoch == epoch + 1 && admits(a));
        join(b, "b", LONG_TTL_S);
        assert_false(a->failed);
        assert_true(sees_node(b, "a"));
        stop(a);
        stop(b);
    }
}

static void test_endpoint_failover(void **state) {
    (void)state;
    server_kill(&servers[0]);
    servers_start(&servers[1], 3, "three");
    for (endpoint_count = 0; endpoint_count < 4; endpoint_count++) {
        endpoints[endpoint_count] = servers[endpoint_count].url;
    }
    /* The first endpoint refuses connections. The second then stalls: the renewal after 4 s times
     * out after 7 s, which leaves 5 s to renew through the third. */
    join(a, "a", 24);
    assert_int_equal(kill(servers[1].pid, SIGSTOP), 0);

    struct oc_kv_member member = join(b, "b", LONG_TTL_S);
    wait_for(sees(a, member) && admits(a) && metric(a, "keepalives_total") > 0);
    assert_int_equal(self(a).epoch, 1);
    stop(b);
    wait_for(!sees(a, member));
}

static int set_up(void **state) {
    (void)state;
    for (size_t i = 0; i < OC_ARRAY_LEN(servers); i++) {
        server_init(&servers[i]);
    }
    servers_start(etcd, 1, "first");
    endpoints[0] = etcd->url;
    endpoint_count = 1;
    catalog_node_count = 2;
    return 0;
}

static int tear_down(void **state) {
    (void)state;
    for (size_t i = 0; i < OC_ARRAY_LEN(managers); i++) {
        stop(&managers[i]);
    }
    for (size_t i = 0; i < OC_ARRAY_LEN(servers); i++) {
        server_done(&servers[i]);
    }
    oc_log_set_fd(STDERR_FILENO);
    return 0;
}

#define GATE(test) cmocka_unit_test_setup_teardown(test, set_up, tear_down)

int main(void) {
    const struct CMUnitTest tests[] = {
        GATE(test_members_see_each_other_and_leave),
        GATE(test_incompatible_joins_fail),
        GATE(test_keep_alive_outlasts_the_ttl),
        GATE(test_compaction_is_repaired),
        GATE(test_lost_registration_is_replaced),
        GATE(test_key_on_another_lease_is_left_alone),
        GATE(test_stopped_manager_expires_and_loses_its_id),
        GATE(test_coordinator_stall_ends_the_incarnation),
        GATE(test_stop_does_not_wait_for_a_stalled_coordinator),
        GATE(test_restarted_and_replaced_etcd),
        GATE(test_unreachable_etcd_is_logged_and_retried),
        GATE(test_bad_records_are_skipped),
        GATE(test_membership_limit),
        GATE(test_placement_change_ends_the_registration),
        GATE(test_endpoint_failover),
    };

    return cmocka_run_group_tests(tests, NULL, NULL);
}
