/* Non-temporal copies. With carry-less multiplication the checksum is folded from the registers
 * that carry the copy, so it hides behind the wait for memory. Otherwise it follows in steps that
 * fit the first-level cache. */
#include "base/stream_copy.h"

#include "base/hash.h"

#if defined(__x86_64__)
#include <immintrin.h>

#define LINE     ((size_t)64)
#define FOLD     ((size_t)128)
#define STEP     ((size_t)8192)
#define PREFETCH ((size_t)2048)
/* x^(1024 + 31) and x^(1024 - 33) modulo the CRC32C polynomial, bit-reflected. */
#define FOLD_LOW  0x6992cea2
#define FOLD_HIGH 0x0d3b6092

static size_t to_line(const void *dst, size_t len) {
    size_t n = -(uintptr_t)dst % LINE;

    return n < len ? n : len;
}

__attribute__((target("avx2"))) static void stream_wide(uint8_t *to, const uint8_t *from,
                                                        size_t len) {
    for (size_t i = 0; i < len; i += LINE) {
        __builtin_prefetch(from + i + (len - i > PREFETCH ? PREFETCH : 0));
        for (size_t j = i; j < i + LINE; j += sizeof(__m256i)) {
            _mm256_stream_si256((void *)(to + j), _mm256_loadu_si256((const void *)(from + j)));
        }
    }
}

/* `to` is aligned to a line, and `len` is a multiple of one. */
static void stream(uint8_t *to, const uint8_t *from, size_t len) {
    if (__builtin_cpu_supports("avx2")) {
        stream_wide(to, from, len);
        return;
    }
    for (size_t i = 0; i < len; i += LINE) {
        __builtin_prefetch(from + i + (len - i > PREFETCH ? PREFETCH : 0));
        for (size_t j = i; j < i + LINE; j += sizeof(__m128i)) {
            _mm_stream_si128((void *)(to + j), _mm_loadu_si128((const void *)(from + j)));
        }
    }
}

/* Folds the data into FOLD bytes that have the same CRC (Gopal et al., "Fast CRC Computation for
 * Generic Polynomials Using PCLMULQDQ Instruction"). `len` is a positive multiple of FOLD. */
__attribute__((target("avx2,vpclmulqdq"))) static uint32_t
stream_and_fold_wide(uint32_t crc, uint8_t *to, const uint8_t *from, size_t len) {
    const __m256i k = _mm256_setr_epi64x(FOLD_LOW, FOLD_HIGH, FOLD_LOW, FOLD_HIGH);
    __m256i sums[FOLD / sizeof(__m256i)];

    for (size_t j = 0; j < FOLD / sizeof(__m256i); j++) {
        sums[j] = _mm256_loadu_si256((const void *)(from + j * sizeof(__m256i)));
        _mm256_stream_si256((__m256i *)(void *)to + j, sums[j]);
    }
    sums[0] ^= _mm256_setr_epi64x(~crc, 0, 0, 0);
    for (size_t i = FOLD; i < len; i += FOLD) {
        const uint8_t *ahead = from + i + (len - i > PREFETCH ? PREFETCH : 0);

        __builtin_prefetch(ahead);
        __builtin_prefetch(ahead + LINE);
        for (size_t j = 0; j < FOLD / sizeof(__m256i); j++) {
            __m256i data = _mm256_loadu_si256((const void *)(from + i + j * sizeof(__m256i)));

            _mm256_stream_si256((__m256i *)(void *)(to + i) + j, data);
            sums[j] = _mm256_clmulepi64_epi128(sums[j], k, 0x00) ^
                      _mm256_clmulepi64_epi128(sums[j], k, 0x11) ^ data;
        }
    }
    const __m256i folded[] = {sums[0], sums[1], sums[2], sums[3]}; /* keeps `sums` in registers */
    return oc_crc32c(UINT32_MAX, folded, sizeof folded);
}

/* The same in registers of half the width, for CPUs before Ice Lake and Zen 3. */
__attribute__((target("avx,pclmul"))) static uint32_t
stream_and_fold(uint32_t crc, uint8_t *to, const uint8_t *from, size_t len) {
    const __m128i k = _mm_set_epi64x(FOLD_HIGH, FOLD_LOW);
    __m128i sums[FOLD / sizeof(__m128i)];

    for (size_t j = 0; j < FOLD / sizeof(__m128i); j++) {
        sums[j] = _mm_loadu_si128((const void *)(from + j * sizeof(__m128i)));
        _mm_stream_si128((__m128i *)(void *)to + j, sums[j]);
    }
    sums[0] ^= _mm_set_epi64x(0, ~crc);
    for (size_t i = FOLD; i < len; i += FOLD) {
        const uint8_t *ahead = from + i + (len - i > PREFETCH ? PREFETCH : 0);

        __builtin_prefetch(ahead);
        __builtin_prefetch(ahead + LINE);
        for (size_t j = 0; j < FOLD / sizeof(__m128i); j++) {
            __m128i data = _mm_loadu_si128((const void *)(from + i + j * sizeof(__m128i)));

            _mm_stream_si128((__m128i *)(void *)(to + i) + j, data);
            sums[j] = _mm_clmulepi64_si128(sums[j], k, 0x00) ^
                      _mm_clmulepi64_si128(sums[j], k, 0x11) ^ data;
        }
    }
    const __m128i folded[] = {sums[0], sums[1], sums[2], sums[3],
                              sums[4], sums[5], sums[6], sums[7]};
    return oc_crc32c(UINT32_MAX, folded, sizeof folded);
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
    size_t at = to_line(dst, len), folded = (len - at) / FOLD * FOLD;

    if (len < PREFETCH) {
        return oc_crc32c_copy(crc, dst, src, len); /* the fence would cost more than it saves */
    }
    crc = oc_crc32c_copy(crc, to, from, at);
    if (__builtin_cpu_supports("avx2") && __builtin_cpu_supports("vpclmulqdq")) {
        crc = stream_and_fold_wide(crc, to + at, from + at, folded);
        at += folded;
    } else if (__builtin_cpu_supports("avx2") && __builtin_cpu_supports("pclmul")) {
        crc = stream_and_fold(crc, to + at, from + at, folded);
        at += folded;
    }
    for (; len - at >= STEP; at += STEP) {
        uint8_t step[STEP]; /* `src` may change, so each of its bytes is read only once */

        crc = oc_crc32c_copy(crc, step, from + at, STEP);
        stream(to + at, step, STEP);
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
