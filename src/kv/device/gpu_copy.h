/* The part of a copy that runs on a GPU's threads. */
#ifndef OC_KV_DEVICE_GPU_COPY_H
#define OC_KV_DEVICE_GPU_COPY_H

#include "kv/device/copy.h"

/* A thread hands the driver about this much at a time, in whole blocks. */
#define OC_KV_GPU_BATCH_BYTES (UINT64_C(8) << 20)

/* Copies the next batch of items. After a failure or a revocation no item is left to take. */
void oc_kv_gpu_copy_batch(struct oc_kv_copy *c);
/* About OC_KV_GPU_BATCH_BYTES, or less if the pieces are small. */
uint64_t oc_kv_gpu_batch_bytes(const struct oc_kv_target *target);

#endif
