/* Copies for data that will not be read soon. They use non-temporal stores where the CPU has them,
 * which neither read the destination first nor displace the CPU cache. Source and destination do
 * not overlap. The stores are ordered before later ones when the call returns. */
#ifndef OC_BASE_STREAM_COPY_H
#define OC_BASE_STREAM_COPY_H

#include <stddef.h>
#include <stdint.h>

void oc_stream_copy(void *dst, const void *src, size_t len);
/* Also continues a CRC32C over the bytes, as oc_crc32c does. */
uint32_t oc_stream_copy_crc32c(uint32_t crc, void *dst, const void *src, size_t len);

#endif
