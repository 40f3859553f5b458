/* Shared memory, with any page size. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <string.h>

#include <cmocka.h>

#include "io/shm.h"

static unsigned inaccessible_mappings(void) {
    FILE *maps = fopen("/proc/self/maps", "re");
    unsigned count = 0;
    char line[512];

    assert_non_null(maps);
    while (fgets(line, sizeof line, maps) != NULL) {
        if (strstr(line, " ---p ") != NULL) {
            count++;
        }
    }
    assert_int_equal(fclose(maps), 0);
    return count;
}

static void test_aligning_leaves_no_mapping_behind(void **state) {
    (void)state;
    (void)inaccessible_mappings(); /* a sanitizer maps memory for the first call */
    unsigned before = inaccessible_mappings();

    for (size_t extra = 1; extra < 200000; extra += 30000) {
        struct oc_shm m;

        assert_int_equal(oc_shm_create(&m, "test", (4u << 20) + extra, 0, NULL), 0);
        assert_int_equal(oc_shm_allocate(&m, NULL), 0);
        m.base[m.bytes - 1] = 1;
        oc_shm_done(&m);
    }
    assert_int_equal(inaccessible_mappings(), before);
}

int main(void) {
    const struct CMUnitTest tests[] = {cmocka_unit_test(test_aligning_leaves_no_mapping_behind)};

    return cmocka_run_group_tests(tests, NULL, NULL);
}
