/* The meaning of --pool-size on hosts of several sizes. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "kv/pool/size.h"

#define GIB (UINT64_C(1) << 30)

static uint64_t size_of(const char *text, bool huge_pages, uint64_t available) {
    const struct oc_kv_host_memory memory = {1024 * GIB, available, 6 * GIB};
    uint64_t bytes = 0;

    return oc_kv_pool_size(text, huge_pages, memory, &bytes, NULL) == 0 ? bytes : 0;
}

static void the_default_leaves_engines_their_memory(void **state) {
    (void)state;
    assert_int_equal(size_of("auto", false, 1000 * GIB), 30 * GIB);
    assert_int_equal(size_of("auto", false, 54 * GIB), 30 * GIB);
    assert_int_equal(size_of("auto", false, 40 * GIB), 16 * GIB);
    assert_int_equal(size_of("AUTO", false, 8 * GIB + 5), 2 * GIB);
    assert_int_equal(size_of("auto", false, 1), 1 << 20);
    assert_int_equal(size_of("auto", true, GIB), 6 * GIB);
}

static void a_share_is_one_of_the_whole_memory(void **state) {
    static const char *const wrong[] = {"%", "0%", "100%", "-1%", "nan%", "5gb%", "1e-9%", ""};

    (void)state;
    assert_int_equal(size_of("50%", false, GIB), 512 * GIB);
    assert_int_equal(size_of("12.5 %", false, GIB), 128 * GIB);
    assert_int_equal(size_of("3 GiB", false, GIB), 3 * GIB);
    for (size_t i = 0; i < sizeof wrong / sizeof *wrong; i++) {
        assert_int_equal(size_of(wrong[i], false, GIB), 0);
    }
}

int main(void) {
    const struct CMUnitTest tests[] = {cmocka_unit_test(the_default_leaves_engines_their_memory),
                                       cmocka_unit_test(a_share_is_one_of_the_whole_memory)};

    return cmocka_run_group_tests(tests, NULL, NULL);
}
