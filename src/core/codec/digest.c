/* CRC-32/IEEE by a table that the compiler computes, and MD5 as RFC 1321 describes it. */
#include "core/codec/digest.h"

#ifdef OC_HAVE_ISAL
#include <isa-l/crc.h>
#endif

/* The CRC is linear: an entry is the sum of those of its bits. */
#define BIT(i, k, v) (((i) >> (k)&1u) != 0 ? (v) : 0u)
#define C1(i)                                                                                      \
    (BIT(i, 0, 0x77073096u) ^ BIT(i, 1, 0xee0e612cu) ^ BIT(i, 2, 0x076dc419u) ^                    \
     BIT(i, 3, 0x0edb8832u) ^ BIT(i, 4, 0x1db71064u) ^ BIT(i, 5, 0x3b6e20c8u) ^                    \
     BIT(i, 6, 0x76dc4190u) ^ BIT(i, 7, 0xedb88320u))
#define C4(i)  C1(i), C1((i) + 1), C1((i) + 2), C1((i) + 3)
#define C16(i) C4(i), C4((i) + 4), C4((i) + 8), C4((i) + 12)
#define C64(i) C16(i), C16((i) + 16), C16((i) + 32), C16((i) + 48)

/* Below it the table is as fast. */
#define ISAL_MIN_BYTES 64u

static const uint32_t crc_table[256] = {C64(0u), C64(64u), C64(128u), C64(192u)};

uint32_t oc_crc32_ieee(struct oc_span data) {
    uint32_t c = ~0u;

#ifdef OC_HAVE_ISAL
    if (data.len >= ISAL_MIN_BYTES) {
        return crc32_gzip_refl(0, data.p, data.len);
    }
#endif

    for (size_t i = 0; i < data.len; i++) {
        c = crc_table[(c ^ data.p[i]) & 0xff] ^ c >> 8;
    }
    return ~c;
}

/* floor(2^32 * |sin(i + 1)|) */
static const uint32_t md5_add[64] = {
    0xd76aa478, 0xe8c7b756, 0x242070db, 0xc1bdceee, 0xf57c0faf, 0x4787c62a, 0xa8304613, 0xfd469501,
    0x698098d8, 0x8b44f7af, 0xffff5bb1, 0x895cd7be, 0x6b901122, 0xfd987193, 0xa679438e, 0x49b40821,
    0xf61e2562, 0xc040b340, 0x265e5a51, 0xe9b6c7aa, 0xd62f105d, 0x02441453, 0xd8a1e681, 0xe7d3fbc8,
    0x21e1cde6, 0xc33707d6, 0xf4d50d87, 0x455a14ed, 0xa9e3e905, 0xfcefa3f8, 0x676f02d9, 0x8d2a4c8a,
    0xfffa3942, 0x8771f681, 0x6d9d6122, 0xfde5380c, 0xa4beea44, 0x4bdecfa9, 0xf6bb4b60, 0xbebfbc70,
    0x289b7ec6, 0xeaa127fa, 0xd4ef3085, 0x04881d05, 0xd9d4d039, 0xe6db99e5, 0x1fa27cf8, 0xc4ac5665,
    0xf4292244, 0x432aff97, 0xab9423a7, 0xfc93a039, 0x655b59c3, 0x8f0ccc92, 0xffeff47d, 0x85845dd1,
    0x6fa87e4f, 0xfe2ce6e0, 0xa3014314, 0x4e0811a1, 0xf7537e82, 0xbd3af235, 0x2ad7d2bb, 0xeb86d391};

static const uint8_t md5_turn[4][4] = {
    {7, 12, 17, 22}, {5, 9, 14, 20}, {4, 11, 16, 23}, {6, 10, 15, 21}};

static uint32_t md5_mix(unsigned round, uint32_t b, uint32_t c, uint32_t d) {
    switch (round) {
    case 0:
        return (b & c) | (~b & d);
    case 1:
        return (d & b) | (~d & c);
    case 2:
        return b ^ c ^ d;
    default:
        return c ^ (b | ~d);
    }
}

static void md5_block(uint32_t state[4], const uint8_t block[64]) {
    static const uint8_t step[4] = {1, 5, 3, 7};
    static const uint8_t start[4] = {0, 1, 5, 0};
    uint32_t a = state[0];
    uint32_t b = state[1];
    uint32_t c = state[2];
    uint32_t d = state[3];

    for (unsigned i = 0; i < 64; i++) {
        unsigned round = i / 16;
        unsigned turn = md5_turn[round][i % 4];
        uint32_t word = oc_load32(block + 4 * ((start[round] + step[round] * i) % 16));
        uint32_t sum = a + md5_mix(round, b, c, d) + md5_add[i] + word;

        a = d;
        d = c;
        c = b;
        b += sum << turn | sum >> (32 - turn);
    }
    state[0] += a;
    state[1] += b;
    state[2] += c;
    state[3] += d;
}

void oc_md5(struct oc_span data, uint8_t ret[OC_MD5_BYTES]) {
    uint32_t state[4] = {0x67452301, 0xefcdab89, 0x98badcfe, 0x10325476};
    uint8_t tail[128] = {0};
    size_t whole = data.len / 64 * 64;
    size_t rest = data.len - whole;
    size_t tail_len = rest < 56 ? 64 : 128;

    for (size_t i = 0; i < whole; i += 64) {
        md5_block(state, data.p + i);
    }
    if (rest > 0) {
        memcpy(tail, data.p + whole, rest);
    }
    tail[rest] = 0x80;
    oc_store64(tail + tail_len - 8, (uint64_t)data.len * 8);
    for (size_t i = 0; i < tail_len; i += 64) {
        md5_block(state, tail + i);
    }
    for (size_t i = 0; i < 4; i++) {
        oc_store32(ret + 4 * i, state[i]);
    }
}
