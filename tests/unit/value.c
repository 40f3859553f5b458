#include "value.h"

#include <string.h>

#include "base/rng.h"

void value_fill(uint64_t id, void *dst, size_t len) {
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
