/* A block's checksums, for every division into stripes and every damaged byte. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include <stdlib.h>

#include "base/check.h"
#include "base/hash.h"
#include "base/minmax.h"
#include "core/kv/ticket/stripe.h"

#define BYTES     96u
#define SLOTS_MAX 6u

/* Slots that span several stripes, lie inside one, and end where one does. */
static const uint64_t layouts[][SLOTS_MAX + 1] = {
    {0, BYTES}, {0, 48, BYTES}, {0, 1, 95, BYTES}, {0, 7, 8, 32, 33, 70, BYTES}};

/* The stripes arrive from the last to the first, in pieces of at most `step` bytes. */
static bool verifies(const uint8_t *block, struct oc_stripe_slots slots, unsigned count,
                     uint64_t step) {
    struct oc_stripe stripes[BYTES] = {0};
    uint32_t sum = 0;

    for (unsigned i = count; i-- > 0;) {
        struct oc_stripe *s = &stripes[i];

        for (oc_stripe_init(s, BYTES, i, count); s->at < s->to;) {
            uint64_t bytes = oc_min(oc_stripe_run(s, slots), step);

            s->crc = oc_crc32c(s->crc, block + s->at, bytes);
            if (!oc_stripe_advance(s, slots, bytes)) {
                return false;
            }
        }
    }
    for (unsigned i = 0; i < count; i++) {
        assert_int_equal(stripes[i].from, i > 0 ? stripes[i - 1].to : 0);
        if (!oc_stripe_join(&stripes[i], &sum)) {
            return false;
        }
    }
    assert_int_equal(stripes[count - 1].to, BYTES);
    return true;
}

static void test_every_byte_is_verified_however_a_block_is_divided(void **state) {
    uint8_t block[BYTES];
    uint32_t crcs[SLOTS_MAX];

    (void)state;
    for (size_t i = 0; i < BYTES; i++) {
        block[i] = (uint8_t)(i * 37 + 11);
    }
    for (size_t n = 0; n < OC_ARRAY_LEN(layouts); n++) {
        const struct oc_stripe_slots slots = {layouts[n], crcs};

        for (size_t i = 0; layouts[n][i] < BYTES; i++) {
            crcs[i] = oc_crc32c(0, block + layouts[n][i], layouts[n][i + 1] - layouts[n][i]);
        }
        for (unsigned count = 1; count <= 32; count++) {
            assert_true(verifies(block, slots, count, 1));
            assert_true(verifies(block, slots, count, BYTES));
            for (size_t i = 0; i < BYTES; i++) {
                block[i] ^= (uint8_t)(1u << (i % 8));
                assert_false(verifies(block, slots, count, 5));
                block[i] ^= (uint8_t)(1u << (i % 8));
            }
        }
    }
}

static void test_terms_add_up_to_the_crc_of_a_long_range(void **state) {
    const size_t head = 1000, rest = (UINT32_C(1) << 24) - 1; /* with every bit of its length */
    uint8_t *bytes = calloc(1, head + rest);

    (void)state;
    assert_non_null(bytes);
    bytes[3] = bytes[head + 5] = 0x5a;
    assert_int_equal(oc_crc32c_shift(oc_crc32c(0, bytes, head), rest) ^
                         oc_crc32c(0, bytes + head, rest),
                     oc_crc32c(0, bytes, head + rest));
    free(bytes);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_every_byte_is_verified_however_a_block_is_divided),
        cmocka_unit_test(test_terms_add_up_to_the_crc_of_a_long_range),
    };

    return cmocka_run_group_tests(tests, NULL, NULL);
}
