/* What --pool-size means on this host. */
#ifndef OC_KV_POOL_SIZE_H
#define OC_KV_POOL_SIZE_H

#include <stdbool.h>
#include <stdint.h>

#include "base/err.h"

/* In bytes; 0 if it is not known. */
struct oc_kv_host_memory {
    uint64_t usable;    /* of the cgroup or the machine */
    uint64_t available; /* the part of it that nothing uses now */
    uint64_t huge;      /* in free huge pages */
};

struct oc_kv_host_memory oc_kv_host_memory_read(void);

/* `text` is a size, a share such as "50%", or "auto". OC_E_INVALID names the flag. */
int oc_kv_pool_size(const char *text, bool huge_pages, struct oc_kv_host_memory memory,
                    uint64_t *ret_bytes, struct oc_error *err);

#endif
