/* Non-temporal copies. */
#include "base/stream_copy.h"

#include "base/hash.h"

#if defined(__x86_64__)
#include <immintrin.h>

#define LINE 64u
#define STEP 8192u

static size_t to_line(const void *dst, size_t len) {
    size_t n = -(uintptr_t)dst % LINE;

    return n < len ? n : len;
}

static void stream(uint8_t *to, const uint8_t *from, size_t len) {
    for (size_t i = 0; i < len; i += sizeof(__m128i)) {
        _mm_stream_si128((void *)(to + i), _mm_loadu_si128((const void *)(from + i)));
    }
}

void oc_stream_copy(void *dst, const void *src, size_t len) {
    size_t head = to_line(dst, len), end = len - (len - head) % LINE;

    memcpy(dst, src, head);
    stream((uint8_t *)dst + head, (const uint8_t *)src + head, end - head);
    memcpy((uint8_t *)dst + end, (const uint8_t *)src + end, len - end);
    _mm_sfence();
}

uint32_t oc_stream_copy_crc32c(uint32_t crc, void *dst, const void *src, size_t len) {
    uint8_t *to = dst;
    const uint8_t *from = src;
    size_t at = to_line(dst, len);

    crc = oc_crc32c_copy(crc, to, from, at);
    for (; len - at >= STEP; at += STEP) {
        stream(to + at, from + at, STEP);
        crc = oc_crc32c(crc, from + at, STEP);
    }
    _mm_sfence();
    return oc_crc32c_copy(crc, to + at, from + at, len - at);
}

#else

void oc_stream_copy(void *dst, const void *src, size_t len) {
    memcpy(dst, src, len);
}

uint32_t oc_stream_copy_crc32c(uint32_t crc, void *dst, const void *src, size_t len) {
    return oc_crc32c_copy(crc, dst, src, len);
}

#endif
