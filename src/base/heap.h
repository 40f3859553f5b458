/* Allocations outside the heap, which keeps freed memory (see oc_mem_init). */
#ifndef OC_BASE_HEAP_H
#define OC_BASE_HEAP_H

#include <stddef.h>

/* From this size on, glibc gives an allocation its own mapping. */
#define OC_MMAP_THRESHOLD (64 << 20)

/* realloc that tries to give a smaller allocation its own mapping too. Later calls of realloc then
 * copy nothing, and free returns the memory to the system. `bytes` must not be 0. */
void *oc_realloc_mapped(void *p, size_t bytes);

#endif
