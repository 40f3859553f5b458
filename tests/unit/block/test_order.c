/* The eviction order's history. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "core/kv/block/order.h"

static void test_evictions_are_remembered_when_the_number_of_blocks_grows(void **state) {
    const uint64_t spread = UINT64_C(0x9e3779b97f4a7c15);
    struct oc_kv_order order;

    (void)state;
    oc_kv_order_init(&order);
    for (uint64_t i = 1; i <= 3000; i++) {
        oc_kv_order_remember(&order, i * spread, false, i <= 50 ? 100 : i <= 100 ? 1000 : 30000);
    }
    assert_true(order.ghost.set_count * OC_GHOST_WAYS > 2 * 30000);
    for (uint64_t i = 1; i <= 3000; i++) {
        assert_true(oc_kv_order_remembers(&order, i * spread));
    }
    oc_kv_order_reset(&order);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_evictions_are_remembered_when_the_number_of_blocks_grows),
    };

    return cmocka_run_group_tests(tests, NULL, NULL);
}
