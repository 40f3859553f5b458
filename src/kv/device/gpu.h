/* The GPUs whose memory the manager can open. Each has threads of its own, which make every call
 * to the driver, so a slow GPU holds up neither the control loop nor another GPU. */
#ifndef OC_KV_DEVICE_GPU_H
#define OC_KV_DEVICE_GPU_H

#include <stdatomic.h>

#include "base/list.h"
#include "core/kv/request/priority.h"
#include "io/loop.h"
#include "io/shm.h"
#include "kv/cuda/queue.h"

#define OC_KV_GPUS_MAX        64u
#define OC_KV_GPU_THREADS_MAX 16u

struct oc_kv_gpu {
    struct oc_cuda_gpu cuda;
    struct oc_movers *threads;
    unsigned thread_count;
    bool no_batch;
    struct oc_kv_priority priority; /* this and the lists belong to the control loop */
    struct oc_list loads;           /* of struct oc_kv_ordered_load */
    struct oc_list waiting_saves;   /* of struct oc_kv_copy_job */
    struct oc_cuda_queue *queues[OC_KV_GPU_THREADS_MAX];
    _Atomic unsigned queues_taken;
    _Atomic size_t handles;     /* imported allocations */
    _Atomic size_t descriptors; /* that wait for their import */
    _Atomic bool lost;          /* its context, until the manager restarts */
};

struct oc_kv_gpu_config {
    unsigned threads; /* of each GPU; 0: by the usable CPUs */
    bool no_batch;    /* avoid the driver's batch call */
};

/* Zeroed, it has no GPU. */
struct oc_kv_gpus {
    struct oc_kv_gpu items[OC_KV_GPUS_MAX];
    size_t count;
    struct oc_kv_gpu_config cfg;
    bool disabled;               /* by --devices none */
    const struct oc_shm *pinned; /* the pool, or NULL */
    struct oc_error missing;     /* unless its code is 0: why an expected GPU is not among them */
    struct oc_error unpinned;    /* likewise, why the pool is not pinned */
};

/* Ordinals or UUIDs; or "auto", "all" or "none" alone. An empty list means none. */
struct oc_kv_gpu_names {
    const char *const *items;
    size_t count;
};

/* Checks only the syntax. */
int oc_kv_gpu_names_check(struct oc_kv_gpu_names names, struct oc_error *err);
/* Opens the GPUs. With "auto", a GPU that cannot be used is logged and left out.
 * oc_kv_gpus_stop and oc_kv_gpus_done are due even if this fails. */
int oc_kv_gpus_open(struct oc_kv_gpus *gpus, struct oc_kv_gpu_names names,
                    struct oc_kv_gpu_config cfg, struct oc_error *err);
/* A failure is logged, and only makes copies slower. */
void oc_kv_gpus_pin(struct oc_kv_gpus *gpus, const struct oc_shm *pool);
/* Finishes the threads' jobs, as oc_movers_free. */
void oc_kv_gpus_stop(struct oc_kv_gpus *gpus);
/* When no region is left. */
void oc_kv_gpus_done(struct oc_kv_gpus *gpus);

struct oc_kv_gpu *oc_kv_gpus_find(struct oc_kv_gpus *gpus, const CUuuid *uuid);
size_t oc_kv_gpus_lost(const struct oc_kv_gpus *gpus);
/* On one of the GPU's threads, after a call of the driver has failed: sets `lost` if it is so. */
void oc_kv_gpu_failed(struct oc_kv_gpu *gpu, const struct oc_error *why);
/* The queue of the calling thread, which must be one of this GPU's. */
struct oc_cuda_queue *oc_kv_gpu_queue(struct oc_kv_gpu *gpu);

#endif
