/* Comparisons of unsigned amounts. */
#ifndef OC_BASE_MINMAX_H
#define OC_BASE_MINMAX_H

#include <stdint.h>

static inline uint64_t oc_min(uint64_t a, uint64_t b) {
    return a < b ? a : b;
}

static inline uint64_t oc_max(uint64_t a, uint64_t b) {
    return a > b ? a : b;
}

/* By how much `a` exceeds `b`, or 0. */
static inline uint64_t oc_excess(uint64_t a, uint64_t b) {
    return a > b ? a - b : 0;
}

#endif
