/* Gets that need the disk, some of an object that changes while they wait for a mover. */
#include <pthread.h>
#include <semaphore.h>
#include <stdlib.h>
#include <string.h>

#include "../wait.h"
#include "local_node.h"
#include "object/node/node.h"

#define LARGE ((size_t)2 << 20)

/* ---- movers that are busy until they are let go ---- */
struct blocker {
    struct oc_job job;
    sem_t go;
};

static void block(struct oc_job *job) {
    struct blocker *b = OC_CONTAINER(job, struct blocker, job);

    while (sem_wait(&b->go) != 0) {
    }
}

static void blocker_done(struct oc_job *job) {
    struct blocker *b = OC_CONTAINER(job, struct blocker, job);

    (void)sem_destroy(&b->go);
    free(b);
}

static struct oc_movers_stats stats_of(struct oc_movers *m) {
    struct oc_movers_stats st;

    oc_movers_stats(m, &st);
    return st;
}

/* All of them; how many is returned, and who they are in `ret`. */
static unsigned block_all(struct oc_movers *m, struct blocker *ret[64]) {
    unsigned count = (unsigned)stats_of(m).threads;

    assert_true(count > 0 && count <= 64);
    for (unsigned i = 0; i < count; i++) {
        ret[i] = calloc(1, sizeof *ret[i]);
        assert_non_null(ret[i]);
        assert_int_equal(sem_init(&ret[i]->go, 0, 0), 0);
        ret[i]->job.run = block;
        ret[i]->job.done = blocker_done;
        assert_int_equal(oc_movers_submit(m, NULL, &ret[i]->job), 0);
    }
    wait_for(stats_of(m).queued == 0);
    return count;
}

/* ---- a get on a thread of its own ---- */
struct get {
    const struct ocache_local_node *node;
    const char *key;
    size_t key_len, len;
    void *value;
    int result;
};

static void *run_get(void *arg) {
    struct get *g = arg;
    struct ocache_client *c = client_of(g->node);

    g->result = ocache_get(c, g->key, g->key_len, NULL, &g->value, &g->len, NULL);
    ocache_client_free(c);
    return NULL;
}

static void put(const struct ocache_local_node *node, const char *key, size_t key_len,
                const uint8_t *value, size_t len) {
    struct ocache_client *c = client_of(node);

    assert_int_equal(ocache_put(c, key, key_len, value, len, NULL, NULL), 0);
    ocache_client_free(c);
}

static struct oc_objects_stats store_of(struct oc_svc *s) {
    struct oc_objects_stats st;

    oc_objects_stats(s->cfg.objects, &st);
    return st;
}

/* A value in a file gives way to the longest record that can be, with keys around the length at
 * which record and a large get's buffer would no longer share a block. */
static void test_large_becomes_one_record(void **state) {
    static const size_t key_lens[] = {3900, 3936, 3937, 4000, 4064, 4065, 5000};
    static char key[5000];
    struct ocache_node_config cfg = config();
    uint8_t *value = malloc(LARGE);

    (void)state;
    assert_non_null(value);
    memset(key, 'k', sizeof key);
    cfg.workers = 1;
    cfg.memory_bytes = 0;
    cfg.sync = OCACHE_SYNC_INTERVAL; /* what is replaced is unlinked behind a sync */
    cfg.sync_interval_ms = 10;
    struct ocache_local_node *node = start(&cfg);
    wait_loaded(node);
    memset(value, 'L', LARGE);
    for (size_t i = 0; i < OC_ARRAY_LEN(key_lens); i++) {
        put(node, key, key_lens[i], value, LARGE);
    }
    /* After a start no file is open, so that a get leaves the first read to a mover. */
    assert_int_equal(ocache_node_stop(node, 5000), 0);
    node = start(&cfg);
    wait_loaded(node);

    struct oc_svc *s = oc_node_service(node);
    struct blocker *blockers[64];
    struct get gets[OC_ARRAY_LEN(key_lens)];
    pthread_t threads[OC_ARRAY_LEN(key_lens)];
    unsigned count = block_all(s->bulk_movers, blockers);
    for (size_t i = 0; i < OC_ARRAY_LEN(key_lens); i++) {
        gets[i] = (struct get){.node = node, .key = key, .key_len = key_lens[i]};
        assert_int_equal(pthread_create(&threads[i], NULL, run_get, &gets[i]), 0);
    }
    wait_for(stats_of(s->bulk_movers).queued == OC_ARRAY_LEN(key_lens));
    memset(value, 's', OC_INLINE_MAX);
    for (size_t i = 0; i < OC_ARRAY_LEN(key_lens); i++) {
        put(node, key, key_lens[i], value, OC_INLINE_MAX);
    }
    wait_for(store_of(s).value_files == 0 && store_of(s).unlink_queue == 0);
    for (unsigned i = 0; i < count; i++) {
        assert_int_equal(sem_post(&blockers[i]->go), 0);
    }
    for (size_t i = 0; i < OC_ARRAY_LEN(key_lens); i++) {
        assert_int_equal(pthread_join(threads[i], NULL), 0);
        assert_int_equal(gets[i].result, 0); /* perhaps at the client's second attempt */
        assert_int_equal(gets[i].len, OC_INLINE_MAX);
        assert_memory_equal(gets[i].value, value, OC_INLINE_MAX);
        ocache_free(gets[i].value);
    }
    assert_int_equal(ocache_node_stop(node, 5000), 0);
    free(value);
}

static int add_len(void *user, const struct ocache_multi_piece *piece) {
    *(size_t *)user += piece->len;
    return 0;
}

/* What decides which values stay counts reads: a get that memory cannot answer is one of them. */
static void test_a_get_is_one_lookup(void **state) {
    static const struct {
        const char *key;
        size_t len;
    } values[] = {{"record", 3}, {"record in a buffer", 100000}, {"file", LARGE}};
    struct ocache_node_config cfg = config();
    uint8_t *value = calloc(1, LARGE);

    (void)state;
    assert_non_null(value);
    cfg.workers = 1;
    struct ocache_local_node *node = start(&cfg);
    wait_loaded(node);
    for (size_t i = 0; i < OC_ARRAY_LEN(values); i++) {
        put(node, values[i].key, strlen(values[i].key), value, values[i].len);
    }
    assert_int_equal(ocache_node_stop(node, 5000), 0);
    node = start(&cfg); /* memory is empty, and no file is open */
    wait_loaded(node);
    for (size_t i = 0; i < OC_ARRAY_LEN(values); i++) {
        struct get g = {.node = node, .key = values[i].key, .key_len = strlen(values[i].key)};

        (void)run_get(&g);
        assert_int_equal(g.result, 0);
        assert_int_equal(g.len, values[i].len);
        ocache_free(g.value);
        assert_int_equal(store_of(oc_node_service(node)).memory_misses, i + 1);
    }
    assert_int_equal(ocache_node_stop(node, 5000), 0);
    node = start(&cfg);
    wait_loaded(node);
    struct ocache_key keys[OC_ARRAY_LEN(values)];
    size_t bytes = 0;
    for (size_t i = 0; i < OC_ARRAY_LEN(values); i++) {
        keys[i] = (struct ocache_key){values[i].key, strlen(values[i].key)};
    }
    struct ocache_client *c = client_of(node);
    assert_int_equal(ocache_multi_get(c, keys, OC_ARRAY_LEN(keys), add_len, &bytes, NULL, NULL), 0);
    ocache_client_free(c);
    assert_int_equal(bytes, 3 + 100000 + LARGE);
    assert_int_equal(store_of(oc_node_service(node)).memory_misses, OC_ARRAY_LEN(keys));
    assert_int_equal(ocache_node_stop(node, 5000), 0);
    free(value);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup_teardown(test_large_becomes_one_record, setup, teardown),
        cmocka_unit_test_setup_teardown(test_a_get_is_one_lookup, setup, teardown),
    };
    return cmocka_run_group_tests_name("object get", tests, NULL, NULL);
}
