/* The operations without a gRPC or HTTP call, as a coordinator uses them: on the worker's loop of
 * a cluster of one node, whose only peer is the node itself. */
#include <semaphore.h>
#include <stdlib.h>
#include <string.h>

#include "../wait.h"
#include "core/codec/cache_pb.h"
#include "local_node.h"
#include "object/local/local.h"
#include "object/node/node.h"
#include "object/remote/remote.h"

#define LARGE ((size_t)6 << 20)
#define PIECE ((size_t)100000)

/* One operation, and what it reported. */
struct job {
    struct oc_op op;
    struct oc_letter letter;
    sem_t done;
    const struct oc_ops *ops;
    void (*start)(struct job *j);
    const char *key, *member;
    struct oc_op_read read;
    struct oc_op_meta meta;
    uint64_t timeout_ms;
    size_t len, written;
    bool cancel;      /* at the first bytes */
    unsigned repeats; /* how often `end` starts it again */

    struct oc_op_result result;
    struct oc_op_value value;
    unsigned founds, ends, items, hits;
    size_t received;
    bool wrong;
};

static struct oc_svc *svc;
static uint8_t *pattern;

static struct job *job_of(struct oc_op *op) {
    return OC_CONTAINER(op, struct job, op);
}

static void on_found(struct oc_op *op, const struct oc_op_value *value) {
    job_of(op)->founds++;
    job_of(op)->value = *value;
    job_of(op)->received = 0;
}

static void post_done(struct oc_letter *letter) {
    OC_CHECK(sem_post(&OC_CONTAINER(letter, struct job, letter)->done) == 0);
}

static bool on_data(struct oc_op *op, const struct oc_op_data *data) {
    struct job *j = job_of(op);

    for (unsigned i = 0; i < data->count; i++) {
        j->wrong |= memcmp(data->slices[i].p, pattern + j->received, data->slices[i].len) != 0;
        j->received += data->slices[i].len;
    }
    if (j->cancel) {
        oc_op_cancel(op);
        j->letter.fn = post_done; /* once this callback has returned to the loop */
        oc_loop_post(op->w->loop, &j->letter);
    }
    return true;
}

static bool on_item(struct oc_op *op, const struct oc_op_item *item) {
    struct job *j = job_of(op);

    j->wrong |= item->index != j->items++;
    j->hits += item->found;
    j->received += item->chunk.len;
    return true;
}

static void on_page(struct oc_op *op, const struct oc_op_page *page) {
    struct oc_span key;

    for (unsigned i = 0; i < page->count; i++) {
        struct oc_cache_list_reader r =
            oc_cache_list_reader(oc_span(page->slices[i].p, page->slices[i].len));

        while (oc_cache_list_next_key(&r, &key) == 1) {
            job_of(op)->items++;
        }
    }
}

static void on_writable(struct oc_op *op) {
    struct job *j = job_of(op);

    while (j->written < j->len) {
        size_t n = j->len - j->written < PIECE ? j->len - j->written : PIECE;

        j->written += n;
        if (!oc_op_write(op, oc_span(pattern + j->written - n, n), j->len - j->written)) {
            return;
        }
    }
    if (j->timeout_ms == 0) {
        oc_op_finish(op, NULL);
    }
}

static void begin(struct oc_letter *letter);

static void on_end(struct oc_op *op, const struct oc_op_result *result) {
    struct job *j = job_of(op);

    j->result = *result;
    if (j->ends++ < j->repeats) {
        begin(&j->letter);
    } else {
        j->letter.fn = post_done;
        oc_loop_post(op->w->loop, &j->letter);
    }
}

static void begin(struct oc_letter *letter) {
    static const struct oc_op_sink sink = {.found = on_found,
                                           .data = on_data,
                                           .item = on_item,
                                           .page = on_page,
                                           .writable = on_writable,
                                           .end = on_end};
    struct job *j = OC_CONTAINER(letter, struct job, letter);

    oc_op_init(&j->op, svc->workers[0], &sink);
    j->op.want_version = true;
    j->op.member = oc_span_str(j->member != NULL ? j->member : "a");
    if (j->timeout_ms > 0) {
        j->op.deadline_ns = oc_loop_now(j->op.w->loop).mono_ns + j->timeout_ms * OC_NS_PER_MS;
    }
    j->start(j);
}

/* With the table that the test is about. */
static struct job *run(void **state, struct job *j) {
    j->ops = *state;
    j->letter.fn = begin;
    assert_int_equal(sem_init(&j->done, 0, 0), 0);
    oc_loop_post(svc->workers[0]->loop, &j->letter);
    wait_for(sem_trywait(&j->done) == 0);
    assert_int_equal(sem_destroy(&j->done), 0);
    assert_false(j->wrong);
    return j;
}
#define RUN(...) run(state, &(struct job){.start = __VA_ARGS__})

static void put(struct job *j) {
    j->ops->put(&j->op, oc_span_str(j->key), &j->meta);
    on_writable(&j->op);
}

static void get(struct job *j) {
    j->ops->get(&j->op, oc_span_str(j->key), &j->read);
}

static void del(struct job *j) {
    j->ops->del(&j->op, oc_span_str(j->key), &j->meta);
}

static void scan(struct job *j) {
    j->ops->scan(&j->op, &(struct oc_op_scan){.prefix = oc_span_str(j->key)});
}

static void multi_get(struct job *j) {
    const struct oc_span keys[] = {OC_SPAN_LIT("m/1"), OC_SPAN_LIT("none"), OC_SPAN_LIT("m/2")};

    j->ops->multi_get(&j->op, keys, OC_ARRAY_LEN(keys));
}

static void delete_prefix(struct job *j) {
    j->ops->delete_prefix(&j->op, &(struct oc_op_prefix){.prefix = oc_span_str(j->key)});
}

static void test_a_value_of_each_size(void **state) {
    static const size_t lens[] = {0, 10, 5000, 70000, OC_CHUNK_BYTES + 1, LARGE};

    for (size_t i = 0; i < OC_ARRAY_LEN(lens); i++) {
        struct job *stored = RUN(put, .key = "k", .len = lens[i]);
        struct job *got = RUN(get, .key = "k");

        assert_int_equal(stored->result.code, 0);
        assert_int_equal(got->result.code, 0);
        assert_int_equal(got->founds, 1);
        assert_int_equal(got->received, lens[i]);
        assert_int_equal(got->value.len, lens[i]);
        assert_int_not_equal(got->value.version, 0);
        assert_int_equal(got->value.version, stored->result.version);
    }
    assert_int_equal(RUN(del, .key = "k")->result.code, 0);
    assert_int_equal(RUN(get, .key = "k")->result.code, OC_E_NOT_FOUND);
}

static void test_absolute_expiry(void **state) {
    uint32_t at_s = oc_objects_time_s(svc->cfg.objects) + 100000;

    assert_int_equal(RUN(put, .key = "e", .len = 3, .meta.expires_at_ms = at_s * UINT64_C(1000) - 1)
                         ->result.code,
                     0);
    struct job *j = RUN(get, .key = "e", .read.stat = true);
    assert_int_equal(j->value.expires_at_ms, at_s * UINT64_C(1000) - 1);
    assert_int_equal(j->received, 0);
}

static void test_a_put_that_is_never_finished_times_out(void **state) {
    assert_int_equal(RUN(put, .key = "t", .len = LARGE, .timeout_ms = 20)->result.code,
                     OC_E_DEADLINE);
    assert_int_equal(RUN(get, .key = "t")->result.code, OC_E_NOT_FOUND);
}

static void test_a_callback_cancels(void **state) {
    static const size_t lens[] = {10, LARGE};

    for (size_t i = 0; i < OC_ARRAY_LEN(lens); i++) {
        assert_int_equal(RUN(put, .key = "c", .len = lens[i])->result.code, 0);
        struct job *j = RUN(get, .key = "c", .cancel = true);
        assert_int_equal(j->ends, 0);
        assert_in_range(j->received, 1, OC_CHUNK_BYTES);
    }
}

/* Small gets and all writes end in the worker's hook, and no event follows that. */
static void test_end_starts_the_next(void **state) {
    assert_int_equal(RUN(put, .key = "n", .repeats = 40)->ends, 41);
    assert_int_equal(RUN(get, .key = "n", .repeats = 40)->founds, 41);
}

static void test_several_keys(void **state) {
    assert_int_equal(RUN(put, .key = "m/1", .len = 7)->result.code, 0);
    assert_int_equal(RUN(put, .key = "m/2", .len = 5000)->result.code, 0);
    struct job *j = RUN(multi_get);
    assert_int_equal(j->items, 3);
    assert_int_equal(j->hits, 2);
    assert_int_equal(j->received, 5007);
    assert_int_equal(RUN(scan, .key = "m/")->items, 2);
    assert_int_equal(RUN(delete_prefix, .key = "m/")->result.deleted, 2);
    assert_int_equal(RUN(scan, .key = "m/")->items, 0);
}

static uint64_t lookups(void) {
    struct oc_objects_stats st;

    oc_objects_stats(svc->cfg.objects, &st);
    return st.memory_hits + st.memory_misses;
}

static void test_a_quiet_get_is_no_lookup(void **state) {
    assert_int_equal(RUN(put, .key = "quiet", .len = 100)->result.code, 0);
    uint64_t before = lookups();
    assert_int_equal(RUN(get, .key = "quiet", .read.quiet = true)->received, 100);
    assert_int_equal(RUN(get, .key = "qui", .read.quiet = true)->result.code, OC_E_NOT_FOUND);
    assert_int_equal(lookups(), before);
    assert_int_equal(RUN(get, .key = "quiet")->received, 100);
    assert_int_equal(lookups(), before + 1);
}

static void test_an_unknown_member(void **state) {
    assert_int_equal(RUN(get, .key = "k", .member = "b")->result.code, OC_E_UNAVAILABLE);
    assert_int_equal(RUN(del, .key = "k", .member = "b")->result.code, OC_E_UNAVAILABLE);
    assert_int_equal(RUN(scan, .key = "k", .member = "b")->result.code, OC_E_UNAVAILABLE);
}

static struct ocache_local_node *node;

static int start_node(void **state) {
    int r = setup(state);
    struct ocache_node_config cfg = config();

    *state = NULL; /* else it would replace each test's own */
    cfg.workers = 1;
    cfg.cluster_enabled = true;
    cfg.rejoin = OCACHE_REJOIN_KEEP; /* the calls go by the ring, not by a member table */
    cfg.node_id = "a";
    cfg.cluster_addr = "127.0.0.1:0";
    node = start(&cfg);
    wait_loaded(node);
    svc = oc_node_service(node);
    pattern = malloc(LARGE);
    assert_non_null(pattern);
    for (size_t i = 0; i < LARGE; i++) {
        pattern[i] = (uint8_t)(i % 251);
    }
    void *remote = (void *)(uintptr_t)&oc_remote_ops;
    wait_for(run(&remote, &(struct job){.start = get, .key = "k"})->result.code == OC_E_NOT_FOUND);
    return r;
}

static int stop_node(void **state) {
    assert_int_equal(ocache_node_stop(node, 5000), 0);
    free(pattern);
    return teardown(state);
}

#define WITH(ops, test)                                                                            \
    { #test " " #ops, test, NULL, NULL, (void *)(uintptr_t) & (ops) }
#define BOTH(test) WITH(oc_local_ops, test), WITH(oc_remote_ops, test)

int main(void) {
    const struct CMUnitTest tests[] = {
        BOTH(test_a_value_of_each_size),
        BOTH(test_absolute_expiry),
        BOTH(test_a_put_that_is_never_finished_times_out),
        BOTH(test_a_callback_cancels),
        BOTH(test_end_starts_the_next),
        BOTH(test_several_keys),
        WITH(oc_local_ops, test_a_quiet_get_is_no_lookup),
        WITH(oc_remote_ops, test_an_unknown_member),
    };
    return cmocka_run_group_tests_name("object operations", tests, start_node, stop_node);
}
