/* Table driven, four characters at a time. */
#include "core/codec/base64.h"

#include <stdbool.h>

static const char standard[] = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";

size_t oc_base64_encode(void *dst, struct oc_span in) {
    uint8_t *out = dst;
    size_t i;

    for (i = 0; in.len - i >= 3; i += 3) {
        uint32_t v = (uint32_t)in.p[i] << 16 | (uint32_t)in.p[i + 1] << 8 | in.p[i + 2];

        *out++ = (uint8_t)standard[v >> 18];
        *out++ = (uint8_t)standard[v >> 12 & 63];
        *out++ = (uint8_t)standard[v >> 6 & 63];
        *out++ = (uint8_t)standard[v & 63];
    }
    if (in.len - i > 0) {
        bool two = in.len - i == 2;
        uint32_t v = (uint32_t)in.p[i] << 16 | (two ? (uint32_t)in.p[i + 1] << 8 : 0);

        *out++ = (uint8_t)standard[v >> 18];
        *out++ = (uint8_t)standard[v >> 12 & 63];
        *out++ = two ? (uint8_t)standard[v >> 6 & 63] : (uint8_t)'=';
        *out++ = '=';
    }
    return oc_base64_encoded_size(in.len);
}

#define STANDARD 0x40u
#define URL_SAFE 0x80u
#define BOTH     (STANDARD | URL_SAFE)

#define TWO(c, v)   [c] = BOTH | (v), [(c) + 1] = BOTH | ((v) + 1)
#define EIGHT(c, v) TWO(c, v), TWO((c) + 2, (v) + 2), TWO((c) + 4, (v) + 4), TWO((c) + 6, (v) + 6)

/* A character's value in the low six bits, and above them the alphabets that have it. */
static const uint8_t values[256] = {
    EIGHT('A', 0),         EIGHT('I', 8),         EIGHT('Q', 16),        TWO('Y', 24),
    EIGHT('a', 26),        EIGHT('i', 34),        EIGHT('q', 42),        TWO('y', 50),
    EIGHT('0', 52),        TWO('8', 60),          ['+'] = STANDARD | 62, ['/'] = STANDARD | 63,
    ['-'] = URL_SAFE | 62, ['_'] = URL_SAFE | 63,
};

/* Removes the alphabets that lack the character. */
static uint32_t value_of(uint8_t c, unsigned *alphabets) {
    *alphabets &= values[c];
    return values[c] & 63u;
}

int oc_base64_decode(void *dst, struct oc_span in, size_t *ret_len) {
    uint8_t *out = dst;
    size_t n = in.len;
    size_t len = 0;
    uint32_t bits = 0;
    unsigned alphabets = BOTH;
    size_t i = 0;

    if (n % 4 == 0 && n > 0 && in.p[n - 1] == '=') {
        n -= in.p[n - 2] == '=' ? 2 : 1;
    }
    if (n % 4 == 1) {
        return OC_E_INVALID;
    }
    for (; n - i >= 4; i += 4) {
        uint32_t group = value_of(in.p[i], &alphabets) << 18;

        group |= value_of(in.p[i + 1], &alphabets) << 12;
        group |= value_of(in.p[i + 2], &alphabets) << 6;
        group |= value_of(in.p[i + 3], &alphabets);
        out[len++] = (uint8_t)(group >> 16);
        out[len++] = (uint8_t)(group >> 8);
        out[len++] = (uint8_t)group;
    }
    for (; i < n; i++) {
        bits = bits << 6 | value_of(in.p[i], &alphabets);
    }
    if (n % 4 == 2) {
        out[len++] = (uint8_t)(bits >> 4);
        bits &= 15;
    } else if (n % 4 == 3) {
        out[len++] = (uint8_t)(bits >> 10);
        out[len++] = (uint8_t)(bits >> 2);
        bits &= 3;
    }
    if (bits != 0 || alphabets == 0) {
        return OC_E_INVALID;
    }
    *ret_len = len;
    return OC_OK;
}
