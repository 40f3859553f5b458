/* The table of stamps that left the index: never too little, and exact while it has room. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "base/rng.h"
#include "core/index/guard.h"

static void test_exact_while_there_is_room(void **state) {
    struct oc_guard *g = oc_guard_new(0);

    (void)state;
    oc_guard_note(g, 1, 500, 7, 100);
    oc_guard_note(g, 1, 400, 6, 100);
    oc_guard_note(g, 2, 900, 8, 130);
    assert_int_equal(oc_guard_stamp(g, 1, 0, 160), 500);
    assert_int_equal(oc_guard_stamp(g, 1, 6, 160), 500);
    assert_int_equal(oc_guard_stamp(g, 1, 7, 160), 0);
    assert_int_equal(oc_guard_stamp(g, 3, 0, 160), 0);
    assert_int_equal(oc_guard_stamp(g, 1, 0, 161), 0);
    assert_int_equal(oc_guard_stamp(g, 2, 0, 161), 900);
    oc_guard_free(g);
}

static void test_overflow_never_forgets_early(void **state) {
    enum { KEYS = 2000, PER_S = 10 };
    static uint64_t hashes[KEYS], stamps[KEYS];
    struct oc_guard *g = oc_guard_new(2000);
    struct oc_rng rng;

    (void)state;
    oc_rng_init(&rng, 1);
    for (uint32_t i = 0; i < KEYS; i++) {
        hashes[i] = oc_rng_next(&rng);
        stamps[i] = oc_rng_next(&rng);
        oc_guard_note(g, hashes[i], stamps[i], i + 1, i / PER_S);
        for (uint32_t k = 0; k <= i; k++) {
            assert_true(i / PER_S - k / PER_S > OC_GUARD_S ||
                        oc_guard_stamp(g, hashes[k], k, i / PER_S) >= stamps[k]);
        }
    }
    assert_int_equal(oc_guard_stamp(g, hashes[KEYS - 1], 0, KEYS / PER_S + OC_GUARD_S), 0);
    oc_guard_free(g);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_exact_while_there_is_room),
        cmocka_unit_test(test_overflow_never_forgets_early),
    };

    return cmocka_run_group_tests(tests, NULL, NULL);
}
