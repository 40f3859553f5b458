/* The embeddable node through its public header: its life, its errors, what its functions say when.
 */
#include <arpa/inet.h>
#include <netinet/in.h>
#include <setjmp.h>
#include <signal.h>
#include <stdarg.h>
#include <stdatomic.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <unistd.h>

#include <cmocka.h>

#include "../wait.h"
#include "local_node.h"
#include "object/node/node.h"

static void put(const struct ocache_local_node *node, const char *key, const char *value) {
    struct ocache_client *c = client_of(node);
    struct ocache_error err = {0};

    if (ocache_put(c, key, strlen(key), value, strlen(value), NULL, &err) != 0) {
        fail_msg("%s", err.message);
    }
    ocache_client_free(c);
}

static int get(const struct ocache_local_node *node, const char *key, char value[64]) {
    struct ocache_client *c = client_of(node);
    void *got = NULL;
    size_t len = 0;
    int r = ocache_get(c, key, strlen(key), NULL, &got, &len, NULL);

    if (r == 0) {
        (void)snprintf(value, 64, "%.*s", (int)len, (const char *)got);
        ocache_free(got);
    }
    ocache_client_free(c);
    return r;
}

static void test_life(void **state) {
    struct ocache_node_config cfg = config();
    struct ocache_load load;
    char value[64];

    (void)state;
    cfg.workers = 2;
    for (int round = 0; round < 3; round++) {
        struct ocache_local_node *node = start(&cfg);

        assert_int_not_equal(ocache_node_grpc_port(node), 0);
        assert_int_not_equal(ocache_node_http_port(node), ocache_node_grpc_port(node));
        assert_int_equal(ocache_node_workers(node), 2);
        wait_loaded(node);
        assert_true(ocache_node_is_ready(node));
        ocache_node_load(node, &load);
        assert_int_equal(load.keys, round);
        if (round > 0) {
            assert_int_equal(get(node, "0", value), 0);
            assert_string_equal(value, "value 0");
        }
        char key[16], text[32];
        (void)snprintf(key, sizeof key, "%d", round);
        (void)snprintf(text, sizeof text, "value %d", round);
        put(node, key, text);
        assert_int_equal(ocache_node_stop(node, 5000), 0);
    }
}

static void note_seeds(void *user, const struct ocache_notice *notice) {
    if (strstr(notice->text, "seeds has no effect") != NULL) {
        *(bool *)user = true;
    }
}

static void test_a_program_passes_on_what_people_wrote(void **state) {
    struct ocache_node_config cfg = config();
    char written[4096], format[4096];
    bool warned = false;

    (void)state;
    (void)snprintf(written, sizeof written, "%s\r", cfg.disk);
    (void)snprintf(format, sizeof format, "%s/FORMAT", cfg.disk);
    cfg.disk = written;
    cfg.seeds = "127.0.0.1:1";
    cfg.on_notice = note_seeds;
    cfg.user = &warned;
    struct ocache_local_node *node = start(&cfg);
    wait_loaded(node);
    assert_int_equal(ocache_node_stop(node, 60000), 0);
    assert_true(warned);
    assert_int_equal(access(format, F_OK), 0);
}

static void test_hold_ready(void **state) {
    struct ocache_node_config cfg = config();

    (void)state;
    cfg.hold_ready = true;
    struct ocache_local_node *node = start(&cfg);
    wait_loaded(node);
    assert_false(ocache_node_is_ready(node));
    char value[64];
    assert_int_equal(get(node, "k", value), OCACHE_UNAVAILABLE);
    ocache_node_mark_ready(node);
    assert_true(ocache_node_is_ready(node));
    assert_int_equal(get(node, "k", value), OCACHE_NOT_FOUND);
    put(node, "k", "v");
    assert_int_equal(ocache_node_stop(node, 5000), 0);
}

static bool page_has(const struct ocache_local_node *node, const char *path, const char *text) {
    struct sockaddr_in at = {.sin_family = AF_INET,
                             .sin_addr.s_addr = htonl(INADDR_LOOPBACK),
                             .sin_port = htons(ocache_node_http_port(node))};
    static char page[1 << 18];
    int fd = socket(AF_INET, SOCK_STREAM, 0);
    size_t len = 0;
    ssize_t n;

    assert_int_equal(connect(fd, (struct sockaddr *)&at, sizeof at), 0);
    assert_true(dprintf(fd, "GET %s HTTP/1.0\r\n\r\n", path) > 0);
    while (len + 1 < sizeof page && (n = read(fd, page + len, sizeof page - 1 - len)) > 0) {
        len += (size_t)n;
    }
    (void)close(fd);
    page[len] = '\0';
    return strstr(page, text) != NULL;
}

struct held {
    struct oc_job job;
    _Atomic bool *release;
};

static void hold(struct oc_job *job) {
    while (!*OC_CONTAINER(job, struct held, job)->release) {
        (void)usleep(1000);
    }
}

static void nothing(struct oc_job *job) {
    (void)job;
}

/* The disk does not answer and calls go on: the page says how many wait, and that there is no room
 * for more. */
static void test_a_full_queue_is_shown(void **state) {
    struct ocache_node_config cfg = config();
    _Atomic bool release = false;

    (void)state;
    struct ocache_local_node *node = start(&cfg);
    wait_loaded(node);
    struct oc_movers *movers = oc_node_service(node)->read_movers;
    struct oc_movers_stats stats;
    oc_movers_stats(movers, &stats);
    size_t count = stats.threads + stats.max_queued;
    struct held *jobs = calloc(count + 1, sizeof *jobs);
    assert_non_null(jobs);
    for (size_t i = 0; i <= count; i++) {
        jobs[i] = (struct held){.job = {.run = hold, .done = nothing}, .release = &release};
    }
    for (size_t i = 0; i < count; i++) {
        assert_int_equal(oc_movers_submit(movers, NULL, &jobs[i].job), 0);
        if (i < stats.threads) { /* until a thread has it */
            wait_for((oc_movers_stats(movers, &stats), stats.queued == 0));
        }
    }
    assert_int_equal(oc_movers_submit(movers, NULL, &jobs[count].job), OC_E_EXHAUSTED);
    char line[80];
    (void)snprintf(line, sizeof line, "ocache_mover_queue{movers=\"read\"} %llu\n",
                   (unsigned long long)stats.max_queued);
    assert_true(page_has(node, "/metrics", line));
    assert_true(page_has(node, "/metrics", "ocache_mover_refused_total{movers=\"read\"} 1\n"));
    release = true;
    assert_int_equal(ocache_node_stop(node, 5000), 0);
    free(jobs);
}

/* In a cluster it stays JOINING meanwhile, so that nobody sends it anything. */
static void test_hold_ready_in_a_cluster(void **state) {
    struct ocache_node_config cfg = config();

    (void)state;
    cfg.hold_ready = cfg.cluster_enabled = true;
    cfg.node_id = "held";
    cfg.cluster_addr = "127.0.0.1:0";
    struct ocache_local_node *node = start(&cfg);
    wait_loaded(node);
    wait_for(page_has(node, "/metrics", "ocache_cluster_nodes{status=\"joining\"} 1\n"));
    (void)usleep(300000); /* in which it must not become ACTIVE */
    assert_true(page_has(node, "/metrics", "ocache_cluster_nodes{status=\"joining\"} 1\n"));
    assert_true(page_has(node, "/ready", " 503 "));
    assert_true(page_has(node, "/health", " 200 "));
    assert_false(ocache_node_is_ready(node));
    ocache_node_mark_ready(node);
    wait_for(ocache_node_is_ready(node));
    /* The figures are published after the state. */
    wait_for(page_has(node, "/metrics", "ocache_cluster_nodes{status=\"active\"} 1\n"));
    assert_true(page_has(node, "/ready", " 200 "));
    assert_int_equal(ocache_node_stop(node, 5000), 0);
}

static void test_refused(void **state) {
    struct ocache_node_config cfg = config();
    struct ocache_local_node *node = NULL;
    struct ocache_error err = {0};

    (void)state;
    cfg.disk = NULL;
    assert_int_equal(ocache_node_start(&cfg, &node, &err), OCACHE_INVALID_ARGUMENT);
    cfg = config();
    cfg.listen_http = "nonsense";
    assert_int_not_equal(ocache_node_start(&cfg, &node, &err), 0);
    assert_non_null(strstr(err.message, "nonsense"));
    assert_int_not_equal(ocache_node_start(&cfg, &node, NULL), 0);

    /* Nothing was left behind: the directory and both ports can be used. */
    cfg = config();
    node = start(&cfg);
    wait_loaded(node);

    struct ocache_local_node *second = NULL;
    assert_int_not_equal(ocache_node_start(&cfg, &second, &err), 0);
    assert_non_null(strstr(err.message, dir));
    assert_null(second);

    char taken[32];
    char other[160];
    (void)snprintf(other, sizeof other, "%s/other", dir);
    (void)snprintf(taken, sizeof taken, "127.0.0.1:%u", ocache_node_http_port(node));
    cfg.disk = other;
    cfg.listen_http = taken;
    assert_int_not_equal(ocache_node_start(&cfg, &second, &err), 0);
    assert_non_null(strstr(err.message, taken));
    assert_int_equal(ocache_node_stop(node, 5000), 0);

    cfg.listen_http = "127.0.0.1:0";
    second = start(&cfg);
    assert_int_equal(ocache_node_stop(second, 5000), 0);
}

/* Stopping while nothing is loaded yet must not wait for anything but the load. */
static void test_stop_at_once(void **state) {
    struct ocache_node_config cfg = config();

    (void)state;
    for (int i = 0; i < 20; i++) {
        struct ocache_local_node *node = start(&cfg);
        assert_int_equal(ocache_node_stop(node, 30000), 0);
    }
}

struct record {
    atomic_uint calls, failed;
    char method[64];
};

static void on_call(void *user, const struct ocache_call_record *r) {
    struct record *rec = user;

    atomic_fetch_add(&rec->calls, 1);
    atomic_fetch_add(&rec->failed, r->code != 0);
    if (strncmp(r->peer, "127.0.0.1:", 10) == 0) {
        (void)snprintf(rec->method, sizeof rec->method, "%s", r->method);
    }
}

static void test_call_records(void **state) {
    struct record rec = {0};
    struct ocache_node_config cfg = config();
    char value[64];

    (void)state;
    cfg.on_call = on_call;
    cfg.user = &rec;
    cfg.workers = 1;
    struct ocache_local_node *node = start(&cfg);
    wait_loaded(node);
    put(node, "k", "v");
    assert_int_equal(get(node, "nothing", value), OCACHE_NOT_FOUND);
    assert_int_equal(ocache_node_stop(node, 5000), 0);
    assert_int_equal(atomic_load(&rec.calls), 2);
    assert_int_equal(atomic_load(&rec.failed), 1);
    assert_string_equal(rec.method, "/cache.CacheService/Get");
}

static void test_two_nodes(void **state) {
    struct ocache_node_config a = config(), b = config();
    char other[160], value[64];

    (void)state;
    (void)snprintf(other, sizeof other, "%s/deep/er", dir);
    char first[160];
    (void)snprintf(first, sizeof first, "%s/first", dir);
    a.disk = first;
    b.disk = other;
    struct ocache_local_node *one = start(&a), *two = start(&b);
    wait_loaded(one);
    wait_loaded(two);
    put(one, "k", "one");
    put(two, "k", "two");
    assert_int_equal(get(one, "k", value), 0);
    assert_string_equal(value, "one");
    assert_int_equal(ocache_node_stop(one, 5000), 0);
    assert_int_equal(get(two, "k", value), 0);
    assert_string_equal(value, "two");
    assert_int_equal(ocache_node_stop(two, 5000), 0);
}

static int replication_mode(const struct ocache_node_config *cfg) {
    struct ocache_local_node *node = start(cfg);
    struct ocache_replication *report = NULL;

    wait_loaded(node);
    struct ocache_client *client = client_of(node);

    assert_int_equal(ocache_replication_get(client, NULL, NULL, &report, NULL), 0);
    int mode = report->mode;

    ocache_replication_free(report);
    ocache_client_free(client);
    assert_int_equal(ocache_node_stop(node, 5000), 0);
    return mode;
}

static void test_a_zeroed_config_replicates(void **state) {
    struct ocache_node_config cfg = {.disk = dir,
                                     .listen_addr = "127.0.0.1:0",
                                     .listen_http = "127.0.0.1:0",
                                     .cluster_enabled = true,
                                     .node_id = "a",
                                     .cluster_addr = "127.0.0.1:0"};

    (void)state;
    assert_int_equal(config().rejoin, OCACHE_REJOIN_SYNC);
    assert_int_equal(config().compaction_bytes_per_second, 16 << 20);
    assert_int_not_equal(replication_mode(&cfg), OCACHE_REPLICATION_OFF);
    cfg.rejoin = OCACHE_REJOIN_KEEP;
    assert_int_equal(replication_mode(&cfg), OCACHE_REPLICATION_OFF);
}

/* Fields whose type does not say what they may be. Nothing is made on disk. */
static void test_ranges(void **state) {
    static const int bad[] = {-1, 99, INT32_MAX};
    struct ocache_local_node *node = NULL;
    char sub[160];

    (void)state;
    (void)snprintf(sub, sizeof sub, "%s/sub", dir);
    for (size_t i = 0; i < 3 * sizeof bad / sizeof bad[0]; i++) {
        struct ocache_node_config cfg = config();
        const char *names[] = {"sync", "eviction_policy", "rejoin"};
        struct ocache_error err = {0};
        int value = bad[i / 3];

        cfg.disk = sub;
        /* Copied: the compiler may take an enum's own values for granted. */
        memcpy(i % 3 == 0   ? (void *)&cfg.sync
               : i % 3 == 1 ? (void *)&cfg.eviction_policy
                            : (void *)&cfg.rejoin,
               &value, sizeof value);
        assert_int_equal(ocache_node_start(&cfg, &node, &err), OCACHE_INVALID_ARGUMENT);
        assert_non_null(strstr(err.message, names[i % 3]));
        assert_int_equal(access(sub, F_OK), -1);
    }
    const double parts[] = {-0.1, 1.5, 0.0 / 0.0};
    for (size_t i = 0; i < sizeof parts / sizeof parts[0]; i++) {
        struct ocache_node_config cfg = config();
        struct ocache_error err = {0};

        cfg.fragmentation_threshold = parts[i];
        assert_int_equal(ocache_node_start(&cfg, &node, &err), OCACHE_INVALID_ARGUMENT);
        assert_non_null(strstr(err.message, "fragmentation_threshold"));
    }
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup_teardown(test_life, setup, teardown),
        cmocka_unit_test_setup_teardown(test_a_program_passes_on_what_people_wrote, setup,
                                        teardown),
        cmocka_unit_test_setup_teardown(test_hold_ready, setup, teardown),
        cmocka_unit_test_setup_teardown(test_a_full_queue_is_shown, setup, teardown),
        cmocka_unit_test_setup_teardown(test_hold_ready_in_a_cluster, setup, teardown),
        cmocka_unit_test_setup_teardown(test_a_zeroed_config_replicates, setup, teardown),
        cmocka_unit_test_setup_teardown(test_refused, setup, teardown),
        cmocka_unit_test_setup_teardown(test_ranges, setup, teardown),
        cmocka_unit_test_setup_teardown(test_stop_at_once, setup, teardown),
        cmocka_unit_test_setup_teardown(test_call_records, setup, teardown),
        cmocka_unit_test_setup_teardown(test_two_nodes, setup, teardown),
    };
    (void)signal(SIGPIPE, SIG_IGN);
    return cmocka_run_group_tests_name("object node", tests, NULL, NULL);
}
