/* An engine's host or GPU memory, mapped into the manager. Use it on the control loop only. */
#ifndef OC_KV_DEVICE_REGION_H
#define OC_KV_DEVICE_REGION_H

#include <pthread.h>

#include "core/kv/lease/ration.h"
#include "kv/cuda/sharing.h"
#include "kv/device/gpu.h"

/* The mappings and the address space that engines may take in this process. */
struct oc_kv_mappings {
    struct oc_kv_ration count, bytes;
};

struct oc_kv_region {
    uint64_t bytes;
    bool sparse; /* the engine had not allocated all of its file when it was opened */
    struct oc_shm shm;
    unsigned refs;
    struct oc_kv_mappings *charged; /* may be NULL */
    uint8_t share;
    struct oc_movers *background; /* maps and unmaps the pages, which can take seconds */
    struct oc_job job;
    /* If set, it is called on the loop once the memory is unmapped. */
    void (*closed)(void *arg);
    void *closed_arg;

    struct oc_kv_gpu *gpu; /* NULL: host memory */
    pthread_mutex_t lock;  /* of the rest */
    enum { OC_KV_IMPORT_DUE, OC_KV_IMPORT_OPEN, OC_KV_IMPORT_FAILED } import;
    struct oc_cuda_allocation allocation;
    int descriptor; /* of the allocation until its import, or -1 */
    struct oc_error error;
};

void oc_kv_mappings_init(struct oc_kv_mappings *m, size_t share_count);
/* OC_E_EXHAUSTED if the share has no room for a region of this size. */
int oc_kv_mappings_admit(const struct oc_kv_mappings *m, uint8_t share, uint64_t bytes,
                         struct oc_error *err);
/* Until its last reference goes. */
void oc_kv_region_charge(struct oc_kv_region *r, struct oc_kv_mappings *m, uint8_t share);

/* Does not keep the descriptor. The region has one reference. `background` may be NULL. */
int oc_kv_region_open(struct oc_loop *loop, struct oc_movers *background, int fd, uint64_t bytes,
                      struct oc_kv_region **ret, struct oc_error *err);
/* The same for GPU memory, which is imported in the background. On success it takes the descriptor
 * that the allocation needs, if any, and sets *fd to -1. */
int oc_kv_region_open_gpu(struct oc_loop *loop, struct oc_kv_gpu *gpu,
                          const struct oc_cuda_allocation *allocation, int *fd,
                          struct oc_kv_region **ret, struct oc_error *err);
/* Closing a descriptor of GPU memory enters the driver. If `background` has room, this closes it
 * there and sets *fd to -1. */
void oc_kv_descriptor_discard(struct oc_movers *background, int *fd);
/* On a thread of the GPU: opens the handle, or repeats the result of that. */
int oc_kv_region_import(struct oc_kv_region *r, struct oc_error *err);
void oc_kv_region_unref(struct oc_kv_region *r);

#endif
