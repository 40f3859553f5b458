/* Sharing GPU memory between processes. Memory of cuMemAlloc has a CUDA IPC handle. Memory of
 * cuMemCreate has a POSIX descriptor instead, if its owner asked for that when creating it. */
#ifndef OC_KV_CUDA_SHARING_H
#define OC_KV_CUDA_SHARING_H

#include "kv/cuda/driver.h"

/* A whole allocation, which is what a handle or a descriptor names. */
struct oc_cuda_allocation {
    CUdeviceptr base;
    size_t bytes;
    enum { OC_CUDA_BY_IPC, OC_CUDA_BY_DESCRIPTOR } sharing;
    CUipcMemHandle handle; /* with OC_CUDA_BY_IPC */
    uint64_t buffer_id;    /* in the exporting process */
};

/* Finds the allocation that holds this range, and how to share it. OC_E_RANGE if the range goes
 * past the end of one that has an IPC handle. */
int oc_cuda_export(const struct oc_cuda_gpu *gpu, CUdeviceptr base, size_t bytes,
                   struct oc_cuda_allocation *ret, struct oc_error *err);
/* Whether an exported allocation is gone from its addresses, which may hold another one by now. */
bool oc_cuda_is_replaced(const struct oc_cuda_gpu *gpu, const struct oc_cuda_allocation *a);
/* A new descriptor. Close it soon, because the memory cannot be freed while it is open. */
int oc_cuda_export_descriptor(const struct oc_cuda_gpu *gpu, const struct oc_cuda_allocation *a,
                              int *ret_fd, struct oc_error *err);
/* Opens another process's allocation and sets `base`. It fails unless the allocation has `bytes`.
 * `fd` is used only with OC_CUDA_BY_DESCRIPTOR, and the caller may close it afterwards. */
int oc_cuda_import(const struct oc_cuda_gpu *gpu, struct oc_cuda_allocation *a, int fd,
                   struct oc_error *err);
void oc_cuda_import_close(const struct oc_cuda_gpu *gpu, const struct oc_cuda_allocation *a);

#endif
