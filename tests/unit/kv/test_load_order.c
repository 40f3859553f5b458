/* The order of a GPU's loads, with several threads and with loads of several parts. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "core/kv/request/load_order.h"

#define THREADS 4u

static void add(struct oc_list *order, struct oc_kv_ordered_load *load) {
    oc_kv_load_order_add(order, load, 10);
    for (struct oc_kv_ordered_load *next; (next = oc_kv_load_order_next(order, THREADS)) != NULL;) {
        next->waiting_jobs--;
        next->running_jobs++;
    }
}

static void later_loads_get_only_the_spare_threads(void **state) {
    struct oc_kv_ordered_load loads[3];
    const unsigned expected[] = {3, 1, 0};
    struct oc_list order;

    (void)state;
    oc_list_init(&order);
    for (unsigned i = 0; i < 3; i++) {
        loads[i] = (struct oc_kv_ordered_load){.began_us = i, .left_bytes = 10, .waiting_jobs = 3};
        add(&order, &loads[i]);
        assert_int_equal(loads[i].running_jobs, expected[i]);
    }
}

static void the_next_part_of_an_old_load_waits_only_for_short_ones(void **state) {
    struct oc_kv_ordered_load later = {.began_us = 2, .left_bytes = 100, .waiting_jobs = 4};
    struct oc_kv_ordered_load brief = {.began_us = 3, .left_bytes = 20, .waiting_jobs = 1};
    struct oc_kv_ordered_load old = {.began_us = 1, .left_bytes = 90, .waiting_jobs = 4};
    struct oc_list order;

    (void)state;
    oc_list_init(&order);
    add(&order, &later);
    add(&order, &brief);
    add(&order, &old);
    assert_int_equal(brief.running_jobs, 1);
    assert_int_equal(old.running_jobs, 3);
    assert_ptr_equal(order.prev, &later.link);
}

static void an_engines_time_may_wrap_or_be_wrong(void **state) {
    const uint64_t now_us = (UINT64_C(3) << 32) + 5;

    (void)state;
    assert_int_equal(oc_kv_load_began_us(UINT32_MAX, now_us), now_us - 6);
    assert_int_equal(oc_kv_load_began_us(0, now_us), now_us);
    assert_int_equal(oc_kv_load_began_us(6, now_us), now_us);
    assert_int_equal(oc_kv_load_began_us(UINT32_MAX, 5), 5);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(later_loads_get_only_the_spare_threads),
        cmocka_unit_test(the_next_part_of_an_old_load_waits_only_for_short_ones),
        cmocka_unit_test(an_engines_time_may_wrap_or_be_wrong),
    };

    return cmocka_run_group_tests(tests, NULL, NULL);
}
