/* glibc resizes a mapped allocation with mremap, also after it has shrunk below the threshold. */
#include "base/heap.h"

#include <stdlib.h>

void *oc_realloc_mapped(void *p, size_t bytes) {
    if (bytes >= OC_MMAP_THRESHOLD) {
        return realloc(p, bytes);
    }
    void *mapped = realloc(p, OC_MMAP_THRESHOLD);
    if (mapped == NULL) {
        return realloc(p, bytes);
    }
    void *trimmed = realloc(mapped, bytes);
    return trimmed != NULL ? trimmed : mapped;
}
