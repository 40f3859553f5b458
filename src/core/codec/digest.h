/* The two checksums that the gossip wire carries: CRC-32 (IEEE) before a message, MD5 behind a
 * packet. Against accidents only: neither authenticates anything. */
#ifndef OC_CORE_CODEC_DIGEST_H
#define OC_CORE_CODEC_DIGEST_H

#include "base/span.h"

/* CRC-32/IEEE, reflected: crc("123456789") = 0xcbf43926. */
uint32_t oc_crc32_ieee(struct oc_span data);

#define OC_MD5_BYTES 16

/* RFC 1321: md5("") = d41d8cd98f00b204e9800998ecf8427e. */
void oc_md5(struct oc_span data, uint8_t ret[OC_MD5_BYTES]);

#endif
