/* Non-temporal copies give the bytes of memcpy and the checksum of oc_crc32c, at any alignment. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "base/check.h"
#include "base/hash.h"
#include "base/rng.h"
#include "base/stream_copy.h"

static void test_lengths_and_alignments(void **state) {
    static const size_t lengths[] = {0, 1, 63, 64, 129, 2047, 2048, 2111, 8192, 8300, 30001};
    static _Alignas(64) uint8_t from[30100], to[30100], expected[30100];
    struct oc_rng rng;

    (void)state;
    oc_rng_init(&rng, 1);
    for (size_t i = 0; i < sizeof from; i++) {
        from[i] = (uint8_t)oc_rng_next(&rng);
    }
    for (size_t i = 0; i < 65 * OC_ARRAY_LEN(lengths); i++) {
        size_t len = lengths[i / 65], at = i % 65;
        const uint8_t *source = from + oc_rng_below(&rng, 64);
        uint32_t before = (uint32_t)oc_rng_next(&rng);

        memset(expected, 0, sizeof expected);
        memcpy(expected + at, source, len);
        memset(to, 0, sizeof to);
        assert_int_equal(oc_stream_copy_crc32c(before, to + at, source, len),
                         oc_crc32c(before, source, len));
        assert_int_equal(memcmp(to, expected, sizeof to), 0);
        memset(to, 0, sizeof to);
        oc_stream_copy(to + at, source, len);
        assert_int_equal(memcmp(to, expected, sizeof to), 0);
    }
}

int main(void) {
    const struct CMUnitTest tests[] = {cmocka_unit_test(test_lengths_and_alignments)};

    return cmocka_run_group_tests(tests, NULL, NULL);
}
