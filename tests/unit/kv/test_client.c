/* liborbitkv against a manager in this process, so that the sanitizers see both ends. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

#include "kv/client/client.h"
#include "kv/manager/manager.h"
#include "kv/manager/engines/session.h"
#include "orbitkv.h"

#define BLOCK_BYTES ((size_t)100000)
#define BLOCKS      ((size_t)8)
#define THREADS     4u

static struct oc_kv_manager manager;
static struct orbitkv_client *client;
static struct orbitkv_namespace *ns;
static char path[100];

static void start_manager(void) {
    const struct oc_kv_manager_config cfg = {.pool = {.bytes = 6 << 20},
                                             .query_budget_bytes = 2 << 20,
                                             .instance_budget_bytes = UINT64_MAX,
                                             .queue = {OC_NS_PER_S, OC_NS_PER_S},
                                             .socket_path = path,
                                             .http_addr = "127.0.0.1:0"};
    struct oc_error err;

    manager = (struct oc_kv_manager){0};
    assert_int_equal(oc_kv_manager_start(&manager, &cfg, &err), 0);
}

static int set_up(void **state) {
    const struct orbitkv_config config = {.socket_path = path, .timeout_ms = 60000};
    const char *folder = getenv("TMPDIR");

    (void)state;
    (void)snprintf(path, sizeof path, "%s/kv-%d.sock", folder != NULL ? folder : "/tmp", getpid());
    start_manager();
    assert_int_equal(orbitkv_connect(&config, &client, NULL), 0);
    return orbitkv_namespace_open(client, "m", 1, (uint64_t[]){BLOCK_BYTES}, 1, &ns, NULL);
}

/* Stopping checks that no block is still referenced. */
static int tear_down(void **state) {
    (void)state;
    orbitkv_close(client);
    return oc_kv_manager_stop(&manager) ? 0 : -1;
}

struct worker {
    pthread_t thread;
    uint8_t *buffer;
    unsigned number;
    size_t restored, wrong;
};

static _Atomic bool stopping;
static _Atomic size_t rounds;

/* Each block is filled with its one-byte hash. Failed calls are misses. */
static void *work(void *arg) {
    struct worker *w = arg;
    uint8_t hashes[BLOCKS], expected[BLOCK_BYTES];
    const struct orbitkv_keys keys = {hashes, BLOCKS, 1, NULL};

    for (unsigned round = w->number; !atomic_load(&stopping); round++) {
        size_t n = 0;

        for (size_t i = 0; i < BLOCKS; i++) {
            hashes[i] = (uint8_t)(round * 5 % 9 * BLOCKS + i);
        }
        (void)orbitkv_restore(ns, &keys, w->buffer, &n, NULL);
        for (size_t i = 0; i < BLOCKS; i++) {
            memset(expected, hashes[i], BLOCK_BYTES);
            w->wrong += i < n && memcmp(w->buffer + i * BLOCK_BYTES, expected, BLOCK_BYTES) != 0;
            memset(w->buffer + i * BLOCK_BYTES, hashes[i], BLOCK_BYTES);
        }
        w->restored += n;
        (void)orbitkv_save(ns, &keys, w->buffer, &n, NULL);
        atomic_fetch_add(&rounds, n > 0);
    }
    return NULL;
}

static void test_threads_share_a_client_while_the_manager_restarts(void **state) {
    struct worker workers[THREADS] = {0};
    size_t restored = 0;

    (void)state;
    for (unsigned i = 0; i < THREADS; i++) {
        void *buffer = i % 2 == 0 ? malloc(BLOCKS * BLOCK_BYTES) : NULL;

        assert_true(buffer != NULL ||
                    orbitkv_memory_alloc(client, BLOCKS * BLOCK_BYTES, &buffer, NULL) == 0);
        workers[i] = (struct worker){.buffer = buffer, .number = i};
        assert_int_equal(pthread_create(&workers[i].thread, NULL, work, &workers[i]), 0);
    }
    for (int life = 0; life < 4; life++) {
        uint64_t deadline_ns = oc_mono_ns() + 120 * OC_NS_PER_S;

        for (atomic_store(&rounds, 0); atomic_load(&rounds) < 40; usleep(1000)) {
            assert_true(oc_mono_ns() < deadline_ns);
        }
        assert_true(oc_kv_manager_stop(&manager));
        start_manager();
    }
    atomic_store(&stopping, true);
    for (unsigned i = 0; i < THREADS; i++) {
        assert_int_equal(pthread_join(workers[i].thread, NULL), 0);
        assert_int_equal(workers[i].wrong, 0);
        restored += workers[i].restored;
        free(i % 2 == 0 ? workers[i].buffer : NULL);
    }
    assert_true(restored > 0);
}

static void test_more_operations_than_result_cells(void **state) {
    static struct orbitkv_op *ops[3 * OC_KV_CELLS];
    static uint8_t data[BLOCK_BYTES];
    const struct orbitkv_keys keys = {"h", 1, 1, NULL};
    size_t n = 0;

    (void)state;
    assert_int_equal(orbitkv_save(ns, &keys, data, &n, NULL), 0);
    for (size_t i = 0; i < OC_ARRAY_LEN(ops); i++) {
        assert_int_equal(orbitkv_query_start(ns, &keys, &ops[i], NULL), 0);
    }
    /* Nobody has collected the earlier results, and the later operations must not wait for that. */
    assert_int_equal(orbitkv_lookup(ns, &keys, &n, NULL), 0);
    for (size_t i = OC_ARRAY_LEN(ops); i-- > 0;) {
        n = 1;
        if (i % 3 != 0) {
            assert_int_equal(orbitkv_op_wait(ops[i], -1, &n, NULL), 0);
        }
        assert_int_equal(n, 1);
        orbitkv_op_free(ops[i]);
    }
}

static void test_bad_arguments_name_their_cause(void **state) {
    static uint8_t data[BLOCK_BYTES];
    const struct orbitkv_piece piece = {data, BLOCK_BYTES - 1, BLOCK_BYTES};
    struct orbitkv_error err;
    struct orbitkv_op *op;
    size_t n = 1;

    (void)state;
    assert_int_equal(orbitkv_lookup(ns, &(struct orbitkv_keys){data, 1, 256, NULL}, &n, &err),
                     ORBITKV_INVALID_ARGUMENT);
    assert_string_equal(err.message, "hash 0 must have 1 to 255 bytes");
    assert_int_equal(n, 0);
    assert_int_equal(orbitkv_save_start(ns, &(struct orbitkv_keys){data, 1, 1, NULL},
                                        &(struct orbitkv_layout){&piece, 1, 0}, (uint32_t[]){0},
                                        &op, &err),
                     ORBITKV_INVALID_ARGUMENT);
    assert_string_equal(err.message, "the pieces do not fill slot 0");
    assert_int_equal(
        orbitkv_query_start(ns, &(struct orbitkv_keys){data, 16385, 1, NULL}, &op, &err),
        ORBITKV_INVALID_ARGUMENT);
}

/* The results of sets survive the reuse of their cells. */
static void test_more_sets_than_result_cells(void **state) {
    static struct orbitkv_op *ops[3 * OC_KV_CELLS];
    static uint8_t data[BLOCK_BYTES];
    static const char hashes[] = "....hh....";
    size_t n = 0;

    (void)state;
    assert_int_equal(orbitkv_save(ns, &(struct orbitkv_keys){"h", 1, 1, NULL}, data, &n, NULL), 0);
    for (size_t i = 0; i < OC_ARRAY_LEN(ops); i++) {
        const struct orbitkv_part parts[] = {
            {ns, {hashes + i % 5, 5, 1, NULL}, 0, 0},
            {ns, {0}, 0, 0},
            {ns, {"hxxh", 3, 0, (const uint8_t[]){1, 2, 1}}, ORBITKV_PART_PREFIX, 0}};

        assert_int_equal((i % 2 != 0 ? orbitkv_find_start : orbitkv_lease_start)(
                             client, parts, OC_ARRAY_LEN(parts), &ops[i], NULL),
                         0);
        assert_null(orbitkv_op_sources(ops[i]));
    }
    for (size_t i = OC_ARRAY_LEN(ops); i-- > 0;) {
        uint8_t expected[8] = {[5] = ORBITKV_SOURCE_DRAM};

        for (size_t k = 0; k < 5; k++) {
            expected[k] = hashes[i % 5 + k] == 'h' ? ORBITKV_SOURCE_DRAM : ORBITKV_SOURCE_MISS;
        }
        if (i % 3 != 0) {
            assert_int_equal(orbitkv_op_wait(ops[i], -1, &n, NULL), 0);
            assert_int_equal(n, i % 5 == 0 ? 2 : 3);
            assert_memory_equal(orbitkv_op_sources(ops[i]), expected, sizeof expected);
            assert_false(orbitkv_op_limited(ops[i]));
        }
        orbitkv_op_free(ops[i]);
    }
}

static void test_bad_sets_name_their_cause(void **state) {
    struct orbitkv_part part = {ns, {"h", 1, 1, NULL}, ORBITKV_PART_UNLINKED << 1, 0};
    struct orbitkv_error err;
    struct orbitkv_op *op;

    (void)state;
    assert_int_equal(orbitkv_find_start(client, &part, 1, &op, &err), ORBITKV_INVALID_ARGUMENT);
    assert_string_equal(err.message, "part 0 has an unknown flag");
    part = (struct orbitkv_part){ns, {"h", 1, 257, NULL}, 0, 0};
    assert_int_equal(orbitkv_lease_start(client, &part, 1, &op, &err), ORBITKV_INVALID_ARGUMENT);
    assert_string_equal(err.message, "hash 0 must have 1 to 255 bytes");
    part.keys.count = SIZE_MAX;
    assert_int_equal(orbitkv_lease_start(client, &part, 1, &op, &err), ORBITKV_INVALID_ARGUMENT);
    assert_string_equal(err.message, "a set has more than 268435456 hashes");
}

static int age_session(void *arg, struct oc_error *err) {
    (void)err;
    OC_CONTAINER(manager.engines.sessions.next, struct oc_kv_session, link)->controls +=
        *(uint32_t *)arg;
    return 0;
}

/* As in an engine that allocates a buffer and opens a namespace for each request. */
static void test_ids_and_message_counts_wrap(void **state) {
    static uint8_t first[BLOCK_BYTES] = {99};
    const struct orbitkv_keys keys = {"h", 1, 1, NULL};
    uint32_t skipped = UINT32_MAX - 10;
    size_t n = 0;

    (void)state;
    assert_int_equal(orbitkv_save(ns, &keys, first, &n, NULL), 0);
    uint64_t serial = client->last_serial;

    client->ids_issued += skipped;
    client->link->controls += skipped;
    assert_int_equal(oc_workers_run(manager.control, 0, age_session, &skipped, NULL), 0);
    for (uint8_t i = 0; i < 20; i++) {
        struct orbitkv_namespace *other;
        void *buffer;

        assert_int_equal(orbitkv_memory_alloc(client, BLOCK_BYTES, &buffer, NULL), 0);
        assert_int_equal(
            orbitkv_namespace_open(client, &i, 1, (uint64_t[]){BLOCK_BYTES}, 1, &other, NULL), 0);
        assert_int_equal(orbitkv_save(other, &keys, buffer, &n, NULL), 0);
        assert_int_equal(orbitkv_restore(ns, &keys, buffer, &n, NULL), 0);
        assert_memory_equal(buffer, first, BLOCK_BYTES);
        assert_int_equal(orbitkv_restore(ns, &keys, first, &n, NULL), 0);
        assert_int_equal(n, 1);
        orbitkv_namespace_close(other);
        orbitkv_memory_free(client, buffer);
    }
    assert_int_equal(client->last_serial, serial); /* it has not reconnected */
}

#define TEST(f) cmocka_unit_test_setup_teardown(f, set_up, tear_down)

int main(void) {
    const struct CMUnitTest tests[] = {
        TEST(test_threads_share_a_client_while_the_manager_restarts),
        TEST(test_more_operations_than_result_cells),
        TEST(test_more_sets_than_result_cells),
        TEST(test_ids_and_message_counts_wrap),
        TEST(test_bad_sets_name_their_cause),
        TEST(test_bad_arguments_name_their_cause),
    };

    return cmocka_run_group_tests(tests, NULL, NULL);
}
