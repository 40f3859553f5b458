/* The memory that holds the blocks: one memfd, allocated in full at start. */
#ifndef OC_KV_POOL_POOL_H
#define OC_KV_POOL_POOL_H

#include <stdbool.h>

#include "io/shm.h"

struct oc_kv_pool_config {
    uint64_t bytes;
    bool huge_pages;
    bool interleave; /* spread it over the NUMA nodes that this process may use */
};

/* The errors name the figures and the flag. Close it with oc_shm_done. */
int oc_kv_pool_open(const struct oc_kv_pool_config *cfg, struct oc_shm *ret, struct oc_error *err);
/* The NUMA nodes below 64 that hold a sample of its pages, as bits. 0 if the kernel does not say.
 */
uint64_t oc_kv_pool_nodes(const struct oc_shm *pool);

#endif
