/* CRC-32/IEEE by a table that the compiler computes, and OpenSSL's MD5. */
#include "core/codec/digest.h"

/* EVP reads a configuration file, which core must not do, and has no MD5 in FIPS mode. */
#define OPENSSL_SUPPRESS_DEPRECATED
#include <openssl/md5.h>
#ifdef OC_HAVE_ISAL
#include <isa-l/crc.h>
#endif

#include "base/check.h"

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

void oc_md5(struct oc_span data, uint8_t ret[OC_MD5_BYTES]) {
    MD5_CTX md5;

    OC_CHECK(MD5_Init(&md5) == 1);
    OC_CHECK(MD5_Update(&md5, data.p, data.len) == 1);
    OC_CHECK(MD5_Final(ret, &md5) == 1);
}
