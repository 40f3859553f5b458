/* An engine's host memory, mapped into the manager. Use it on the control loop only. */
#ifndef OC_KV_DEVICE_REGION_H
#define OC_KV_DEVICE_REGION_H

#include "io/loop.h"
#include "io/shm.h"

struct oc_kv_region {
    struct oc_shm shm;
    unsigned refs;
    struct oc_movers *background; /* maps and unmaps the pages, which can take seconds */
    struct oc_job job;
};

/* Does not keep the descriptor. The region has one reference. `background` may be NULL. */
int oc_kv_region_open(struct oc_loop *loop, struct oc_movers *background, int fd, uint64_t bytes,
                      struct oc_kv_region **ret, struct oc_error *err);
void oc_kv_region_unref(struct oc_kv_region *r);

#endif
