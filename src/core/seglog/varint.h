/* Internal to seglog: the variable-length integers of footers and checkpoints. 7 bits a byte, low
 * bits first, at most 10 bytes; only the shortest form is accepted, so that equal facts are equal
 * bytes. */
#ifndef OC_CORE_SEGLOG_VARINT_H
#define OC_CORE_SEGLOG_VARINT_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "base/span.h"
#include "base/varint.h"
#include "core/seglog/format.h"

/* Returns the byte behind what was written. */
static inline uint8_t *oc_varint_put(uint8_t *to, uint64_t v) {
    while (v >= 0x80) {
        *to++ = (uint8_t)(v | 0x80);
        v >>= 7;
    }
    *to++ = (uint8_t)v;
    return to;
}

/* Takes one from the front of `s`; false when it is cut short, too large or not the shortest form.
 */
static inline bool oc_varint_take(struct oc_span *s, uint64_t *ret) {
    uint64_t v = 0;
    size_t n = oc_varint_read(s->p, s->len, &v);

    if (n == 0 || (n > 1 && s->p[n - 1] == 0)) {
        return false;
    }
    s->p += n;
    s->len -= n;
    *ret = v;
    return true;
}

/* Differences of either sign, small ones short; exact for any two values because it wraps. */
static inline uint64_t oc_zigzag(uint64_t from, uint64_t to) {
    uint64_t d = to - from;

    return d << 1 ^ (uint64_t) - (d >> 63);
}
static inline uint64_t oc_unzigzag(uint64_t from, uint64_t z) {
    return from + (z >> 1 ^ (uint64_t) - (z & 1));
}

/* A stamp is written as its difference to the version. False when it is 0 or the version. */
static inline bool oc_stamp_take(struct oc_span *s, uint64_t version, uint64_t *ret) {
    uint64_t difference;

    if (!oc_varint_take(s, &difference) || difference == 0) {
        return false;
    }
    *ret = oc_unzigzag(version, difference);
    return *ret != 0;
}

/* An expiry is one number, written as its difference to *base, which it then replaces. Without a
 * detail the number is the second. Otherwise its bits are this one, the second and the detail. */
#define OC_EXPIRY_HAS_DETAIL (UINT64_C(1) << (32 + OC_EXPIRY_DETAIL_BITS))

static inline uint8_t *oc_expiry_put(uint8_t *to, uint64_t *base, uint32_t at_s, uint16_t detail) {
    uint64_t number = at_s;

    if (detail != 0) {
        number = OC_EXPIRY_HAS_DETAIL | number << OC_EXPIRY_DETAIL_BITS | detail;
    }
    to = oc_varint_put(to, oc_zigzag(*base, number));
    *base = number;
    return to;
}

static inline bool oc_expiry_take(struct oc_span *s, uint64_t *base, uint32_t *ret_at_s,
                                  uint16_t *ret_detail) {
    uint64_t difference;

    if (!oc_varint_take(s, &difference)) {
        return false;
    }
    *base = oc_unzigzag(*base, difference);
    uint64_t at_s = *base;
    uint64_t detail = 0;

    if (*base >= OC_EXPIRY_HAS_DETAIL) {
        at_s = (*base - OC_EXPIRY_HAS_DETAIL) >> OC_EXPIRY_DETAIL_BITS;
        detail = *base & ((1u << OC_EXPIRY_DETAIL_BITS) - 1);
        if (detail == 0) {
            return false;
        }
    }
    *ret_at_s = (uint32_t)at_s;
    *ret_detail = (uint16_t)detail;
    return at_s != 0 && oc_expiry_ok(at_s, detail);
}

/* How many leading bytes two keys share. */
static inline size_t oc_shared_prefix(struct oc_span a, struct oc_span b) {
    size_t n = a.len < b.len ? a.len : b.len;
    size_t i = 0;

    while (i + 8 <= n && oc_load64(a.p + i) == oc_load64(b.p + i)) {
        i += 8;
    }
    while (i < n && a.p[i] == b.p[i]) {
        i++;
    }
    return i;
}

/* If *marker is OC_MARKER_TYPED, takes the type's length and clears it. False: there is none. */
static inline bool oc_type_take(struct oc_span *s, uint8_t *marker, uint8_t *ret_len) {
    *ret_len = 0;
    if (*marker != OC_MARKER_TYPED) {
        return true;
    }
    if (s->len > 0) {
        *ret_len = s->p[0];
        *s = oc_span(s->p + 1, s->len - 1);
    }
    *marker = 0;
    return *ret_len != 0;
}

#endif
