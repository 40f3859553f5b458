/* An expiry is stored and sent as two numbers: a Unix second (0: never) and a detail. The second is
 * rounded up, so a node or a sweep that ignores the detail never removes a value early.
 *
 * detail 0         the value expires at that second
 * detail 1 to 999  it expires so many milliseconds before that second
 * detail 1000      it expires at that second, by the node's default TTL and not by a client's */
#ifndef OC_CORE_SEGLOG_EXPIRY_H
#define OC_CORE_SEGLOG_EXPIRY_H

#include <stdbool.h>
#include <stdint.h>

#define OC_EXPIRY_DEFAULT     1000u /* also the greatest detail */
#define OC_EXPIRY_DETAIL_BITS 10u
#define OC_EXPIRY_MAX_MS      (UINT32_MAX * UINT64_C(1000)) /* in 2106; later times are cut */

static inline bool oc_expiry_ok(uint64_t at_s, uint64_t detail) {
    return at_s <= UINT32_MAX && detail <= OC_EXPIRY_DEFAULT && (at_s != 0 || detail == 0);
}

static inline uint32_t oc_expiry_seconds(uint64_t at_ms) {
    if (at_ms >= OC_EXPIRY_MAX_MS) {
        return UINT32_MAX;
    }
    return (uint32_t)((at_ms + 999) / 1000);
}

static inline uint16_t oc_expiry_detail(uint64_t at_ms, bool by_default) {
    if (at_ms != 0 && by_default) {
        return OC_EXPIRY_DEFAULT;
    }
    if (at_ms >= OC_EXPIRY_MAX_MS) {
        return 0;
    }
    return (uint16_t)(oc_expiry_seconds(at_ms) * UINT64_C(1000) - at_ms);
}

/* What records and checkpoints hold of a detail. The version tells the default TTL. */
static inline uint16_t oc_expiry_stored(uint16_t detail) {
    return detail == OC_EXPIRY_DEFAULT ? 0 : detail;
}

/* The first Unix millisecond at which the value is gone; 0: never. */
static inline uint64_t oc_expiry_ms(uint32_t at_s, uint64_t detail) {
    if (at_s == 0 || detail >= OC_EXPIRY_DEFAULT) {
        return at_s * UINT64_C(1000);
    }
    return at_s * UINT64_C(1000) - detail;
}

#endif
