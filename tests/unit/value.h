/* The bytes of a test's value, made from a number. Tests make gigabytes of them, so the sanitizers
 * do not look at each word: that took half of a test's time. */
#ifndef OC_TEST_VALUE_H
#define OC_TEST_VALUE_H

#include <stdint.h>
#include <string.h>

#include "base/rng.h"

/* Words that go up by an odd step: none comes twice in a value, and the id chooses both the first
 * and the step, so that no piece of one value is a piece of another. */
__attribute__((no_sanitize("address", "thread", "undefined"), noinline, unused)) static void
value_fill(uint64_t id, void *dst, size_t len) {
    uint8_t *to = dst;
    struct oc_rng rng;

    oc_rng_init(&rng, id);
    uint64_t word = oc_rng_next(&rng);
    uint64_t step = oc_rng_next(&rng) | 1;

    for (; len >= sizeof word; len -= sizeof word, to += sizeof word, word += step) {
        memcpy(to, &word, sizeof word);
    }
    if (len > 0) {
        memcpy(to, &word, len);
    }
}

#endif
