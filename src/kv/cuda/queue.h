/* Batches of copies between one GPU and host memory, on a stream of their own. One thread at a time
 * may use a queue: begin, add, submit, wait. */
#ifndef OC_KV_CUDA_QUEUE_H
#define OC_KV_CUDA_QUEUE_H

#include "kv/cuda/driver.h"

/* A larger batch takes several calls of the driver. */
#define OC_CUDA_CALL_RANGES 2048u

struct oc_cuda_range {
    CUdeviceptr device;
    uint8_t *host;
    size_t bytes;
    const void *allocation; /* ranges merge only if this is equal: no copy may span two */
};

struct oc_cuda_queue;

/* `gpu` must outlive the queue. */
int oc_cuda_queue_new(const struct oc_cuda_gpu *gpu, struct oc_cuda_queue **ret,
                      struct oc_error *err);
/* NULL is allowed. */
void oc_cuda_queue_free(struct oc_cuda_queue *q);

/* With `no_batch`, each copy is a call of its own even if the driver has a batch call. */
void oc_cuda_queue_begin(struct oc_cuda_queue *q, bool to_device, bool no_batch);
/* The copies of a batch run in any order, and may start at once. */
void oc_cuda_queue_add(struct oc_cuda_queue *q, struct oc_cuda_range range);
/* Starts the remaining copies, sorted by address and with neighbours merged. */
void oc_cuda_queue_submit(struct oc_cuda_queue *q);
/* Returns when no copy is running, with the batch's first failure. */
int oc_cuda_queue_wait(struct oc_cuda_queue *q, struct oc_error *err);
/* Between batches: whether the context is lost, so that only a new process can use the GPU. */
bool oc_cuda_queue_is_lost(struct oc_cuda_queue *q);

#endif
