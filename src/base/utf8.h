/* One character of UTF-8 (RFC 3629). To check a whole text, oc_utf8_valid is faster. */
#ifndef OC_BASE_UTF8_H
#define OC_BASE_UTF8_H

#include <stddef.h>
#include <stdint.h>

/* The length of a well-formed character that begins with this byte. */
static inline size_t oc_utf8_len(uint8_t first) {
    if (first < 0x80) {
        return 1;
    }
    if (first < 0xe0) {
        return 2;
    }
    return first < 0xf0 ? 3 : 4;
}

/* The length of the character at p, with its code point in *ret. 0 if it is malformed, cut short,
 * overlong, a surrogate or above U+10FFFF. len > 0. */
static inline size_t oc_utf8_read(const uint8_t *p, size_t len, uint32_t *ret) {
    static const uint32_t least[] = {[2] = 0x80, [3] = 0x800, [4] = 0x10000};
    size_t n = oc_utf8_len(p[0]);

    if (n == 1) {
        *ret = p[0];
        return 1;
    }
    if (p[0] < 0xc2 || p[0] > 0xf4 || n > len) {
        return 0;
    }
    uint32_t code = p[0] & (0x7fu >> n);

    for (size_t i = 1; i < n; i++) {
        if ((p[i] & 0xc0u) != 0x80) {
            return 0;
        }
        code = code << 6 | (p[i] & 0x3fu);
    }
    if (code < least[n] || code > 0x10ffff || (code >= 0xd800 && code <= 0xdfff)) {
        return 0;
    }
    *ret = code;
    return n;
}

#endif
