/* Small memory for nghttp2, which takes and gives back about a dozen small objects per request.
 * Internal to rpc/. */
#ifndef OC_RPC_H2_MEM_H
#define OC_RPC_H2_MEM_H

#include <nghttp2/nghttp2.h>

#include "base/mem.h"

/* Sanitizer builds use malloc, which sees more. */
#define H2_MEM_POOLED (!OC_ASAN)

#define H2_MEM_CLASSES 16u
struct h2_mem {
    struct h2_mem_head *free[H2_MEM_CLASSES];
    size_t kept[H2_MEM_CLASSES];
    size_t keep_bytes; /* free memory kept per class */
};
/* *ret refers to mem, and is good for sessions on one thread. */
void h2_mem_init(struct h2_mem *mem, size_t keep_bytes, nghttp2_mem *ret);
void h2_mem_done(struct h2_mem *mem); /* after the last session */

#endif
