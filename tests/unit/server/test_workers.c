/* server/workers.h, on real threads and loops. */
#include <pthread.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stdatomic.h>
#include <stddef.h>
#include <stdint.h>
#include <string.h>

#include <cmocka.h>

#include "server/workers.h"

#define WORKERS     3u
#define SERVERS     2u
#define NO_HURRY_MS 60000u

struct fixture {
    struct oc_workers *set;
    struct oc_rpc_server *servers[SERVERS]; /* may be NULL */
    struct oc_rpc_worker *rpc[WORKERS * SERVERS];
    unsigned failing, silent; /* indexes of workers; WORKERS: none */
    _Atomic unsigned inits, dones, begun;
    struct oc_loop *ran_on;
    char thread_name[16];
};

static int init(void *arg, unsigned index, struct oc_loop *loop, struct oc_error *err) {
    struct fixture *f = arg;
    int r = 0;

    f->inits++;
    for (unsigned s = 0; s < SERVERS && f->servers[s] != NULL && r == 0; s++) {
        r = oc_rpc_worker_new(f->servers[s], loop, NULL, &f->rpc[index * SERVERS + s]);
    }
    return index == f->failing ? oc_error_set(err, OC_E_PRECONDITION, "worker %u fails", index) : r;
}

static void done(void *arg, unsigned index) {
    struct fixture *f = arg;

    f->dones++;
    for (unsigned s = 0; s < SERVERS; s++) {
        oc_rpc_worker_free(f->rpc[index * SERVERS + s]);
    }
}

static int start(struct fixture *f, struct oc_error *err) {
    struct oc_workers_config cfg = {
        .name = "test", .count = WORKERS, .init = init, .done = done, .arg = f};

    return oc_workers_start(&cfg, &f->set, err);
}

static int note_thread(void *arg, struct oc_error *err) {
    struct fixture *f = arg;

    f->ran_on = oc_loop_current();
    (void)pthread_getname_np(pthread_self(), f->thread_name, sizeof f->thread_name);
    return oc_error_set(err, OC_E_NOT_FOUND, "from the worker");
}

static void begin(void *arg, unsigned index) {
    struct fixture *f = arg;

    f->begun += oc_loop_current() == oc_workers_loop(f->set, index);
    if (index != f->silent) {
        oc_workers_finished(f->set);
    }
}

static void test_run_and_await(void **state) {
    struct fixture f = {.failing = WORKERS, .silent = WORKERS};
    struct oc_error err;

    (void)state;
    assert_int_equal(start(&f, NULL), 0);
    assert_int_equal(f.inits, WORKERS);
    assert_int_equal(oc_workers_run(f.set, 2, note_thread, &f, &err), OC_E_NOT_FOUND);
    assert_string_equal(err.msg, "from the worker");
    assert_ptr_equal(f.ran_on, oc_workers_loop(f.set, 2));
    assert_string_equal(f.thread_name, "test-2");
    for (unsigned round = 1; round <= 100; round++) {
        assert_true(oc_workers_await(f.set, begin, &f, NO_HURRY_MS));
        assert_int_equal(f.begun, round * WORKERS);
    }
    assert_int_equal(f.dones, 0);
    oc_workers_stop(f.set);
    assert_int_equal(f.dones, WORKERS);
    oc_workers_free(f.set);
}

static void test_failed_init_stops_all(void **state) {
    struct fixture f = {.failing = 1};
    struct oc_error err;

    (void)state;
    assert_int_equal(start(&f, &err), OC_E_PRECONDITION);
    assert_string_equal(err.msg, "worker 1 fails");
    assert_null(f.set);
    assert_int_equal(f.dones, WORKERS);
}

static void test_await_times_out(void **state) {
    struct fixture f = {.failing = WORKERS, .silent = 1};

    (void)state;
    assert_int_equal(start(&f, NULL), 0);
    assert_false(oc_workers_await(f.set, begin, &f, 10));
    assert_false(oc_workers_await(f.set, begin, &f, NO_HURRY_MS));
    assert_false(oc_workers_drain(f.set, NULL, 0, NO_HURRY_MS));
    for (unsigned i = 0; i < WORKERS; i++) {
        assert_int_equal(oc_workers_run(f.set, i, note_thread, &f, NULL), OC_E_NOT_FOUND);
    }
    assert_int_equal(f.begun, WORKERS);
    oc_workers_free(f.set);
}

static void test_drain_of_two_servers_on_each_loop(void **state) {
    struct fixture f = {.failing = WORKERS};

    (void)state;
    for (unsigned s = 0; s < SERVERS; s++) {
        struct oc_rpc_config cfg = {.methods = oc_health_methods, .method_count = 2};

        assert_int_equal(oc_rpc_server_new(&cfg, &f.servers[s], NULL), 0);
    }
    assert_int_equal(start(&f, NULL), 0);
    assert_true(oc_workers_drain(f.set, f.rpc, OC_ARRAY_LEN(f.rpc), NO_HURRY_MS));
    oc_workers_free(f.set);
    for (unsigned s = 0; s < SERVERS; s++) {
        oc_rpc_server_free(f.servers[s]);
    }
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_run_and_await),
        cmocka_unit_test(test_failed_init_stops_all),
        cmocka_unit_test(test_await_times_out),
        cmocka_unit_test(test_drain_of_two_servers_on_each_loop),
    };
    return cmocka_run_group_tests_name("server workers", tests, NULL, NULL);
}
