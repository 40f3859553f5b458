/* Variable-length integers (unsigned LEB128): 7 bits in each byte, low bits first. */
#ifndef OC_BASE_VARINT_H
#define OC_BASE_VARINT_H

#include <stddef.h>
#include <stdint.h>

#define OC_VARINT_MAX 10u /* bytes */

/* The length of the varint at p; 0 if it is cut short or exceeds 64 bits. It may be longer than its
 * value needs. */
static inline size_t oc_varint_read(const uint8_t *p, size_t len, uint64_t *ret) {
    uint64_t value = 0;

    for (size_t i = 0; i < OC_VARINT_MAX && i < len; i++) {
        if (i == OC_VARINT_MAX - 1 && p[i] > 1) {
            return 0;
        }
        value |= (uint64_t)(p[i] & 0x7f) << (7 * i);
        if (p[i] < 0x80) {
            *ret = value;
            return i + 1;
        }
    }
    return 0;
}

#endif
