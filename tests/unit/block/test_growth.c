/* A large table must not take all its page faults in one call, which would pause the manager. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/resource.h>

#include <cmocka.h>

#include "base/mem.h"
#include "core/kv/block/index.h"

#define SPREAD UINT64_C(0x9e3779b97f4a7c15)
/* Each table below has over 1,000 pages. */
#define FAULTS_MAX 500

static long faults(void) {
    struct rusage usage;

    assert_int_equal(getrusage(RUSAGE_SELF, &usage), 0);
    return usage.ru_minflt;
}

/* Leaves untouched room in the heap. calloc clears such room, as it does on the control thread. */
static int prepare_heap(void **state) {
    (void)state;
    oc_mem_init();
    void *volatile room = malloc(60 << 20);
    free(room);
    return 0;
}

static void test_the_index_grows_a_few_pages_at_a_time(void **state) {
    static struct oc_kv_node nodes[250000];
    struct oc_kv_index index;

    (void)state;
    assert_true(oc_kv_index_init(&index));
    for (size_t i = 0; i < OC_ARRAY_LEN(nodes); i++) {
        long before = faults();

        nodes[i].code = i * SPREAD;
        assert_true(oc_kv_index_add(&index, &nodes[i]));
        assert_in_range(faults() - before, 0, FAULTS_MAX);
    }
    for (size_t i = 0; i < OC_ARRAY_LEN(nodes); i++) {
        assert_ptr_equal(oc_kv_index_find(&index, i * SPREAD), &nodes[i]);
    }
    oc_kv_index_done(&index);
}

static void test_the_history_of_evictions_begins_with_a_few_pages(void **state) {
    struct oc_kv_order order;
    long before = faults();

    (void)state;
    oc_kv_order_init(&order);
    oc_kv_order_remember(&order, SPREAD, false, 800000);
    assert_in_range(faults() - before, 0, FAULTS_MAX);
    assert_true(order.larger.set_count * sizeof(struct oc_ghost_set) > (4u << 20));
    oc_kv_order_reset(&order);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_the_index_grows_a_few_pages_at_a_time),
        cmocka_unit_test(test_the_history_of_evictions_begins_with_a_few_pages),
    };

    return cmocka_run_group_tests(tests, prepare_heap, NULL);
}
