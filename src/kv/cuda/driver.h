/* The CUDA driver, loaded at run time, and its GPUs. Any thread may call these. They use a GPU's
 * primary context, as the CUDA runtime does, and leave the thread's current context unchanged.
 * Every failure of the driver is OC_E_PRECONDITION. */
#ifndef OC_KV_CUDA_DRIVER_H
#define OC_KV_CUDA_DRIVER_H

#include <stdbool.h>
#include <stdint.h>

#include "base/err.h"
#include "kv/cuda/api.h"

#define OC_CUDA_MEMBER(name, ...) CUresult (*(name))(__VA_ARGS__);
struct oc_cuda_driver {
    OC_CUDA_CALLS(OC_CUDA_MEMBER)
    oc_cuda_batch_12_fn *batch_12; /* either may be NULL */
    oc_cuda_batch_13_fn *batch_13;
};
/* Valid once oc_cuda_load has succeeded. */
extern struct oc_cuda_driver oc_cuda;

/* Loads and initializes libcuda.so.1, which then stays loaded. OC_E_NOT_FOUND if there is none. */
int oc_cuda_load(struct oc_error *err);
/* 0 for CUDA_SUCCESS. `what` completes "cannot ...". */
int oc_cuda_check(CUresult result, const char *what, struct oc_error *err);

/* "GPU-" and the UUID, as nvidia-smi prints it. */
struct oc_cuda_name {
    char text[41];
};
struct oc_cuda_name oc_cuda_name_of(const CUuuid *uuid);

struct oc_cuda_gpu {
    int ordinal;
    CUdevice device;
    CUuuid uuid;       /* the same in every process, unlike the ordinal */
    CUcontext context; /* NULL: not open */
};

int oc_cuda_gpu_find(int ordinal, struct oc_cuda_gpu *ret, struct oc_error *err);
/* False where pinned memory has another address on the GPU, as in WSL2. The driver's batch call
 * loses the context there. */
bool oc_cuda_gpu_takes_batches(const struct oc_cuda_gpu *gpu);
int oc_cuda_gpu_open(struct oc_cuda_gpu *gpu, struct oc_error *err);
void oc_cuda_gpu_close(struct oc_cuda_gpu *gpu);

/* Makes the GPU's context current until the end of the scope. If that fails, so do the calls that
 * need it. */
#define OC_CUDA_ENTER(gpu)                                                                         \
    __attribute__((cleanup(oc_cuda_leave), unused)) const bool oc_cuda_entered =                   \
        oc_cuda.cuCtxPushCurrent_v2((gpu)->context) == CUDA_SUCCESS
void oc_cuda_leave(const bool *entered);

/* Pinning holds a lock of the driver that other processes need, and some kernels pin at most 2 GiB
 * at once. No copy may span two calls' memory. So both are divided at the addresses that are
 * multiples of this. */
#define OC_CUDA_PIN_BYTES (UINT64_C(1) << 30)

/* How many of these bytes lie before the next such address. */
static inline size_t oc_cuda_pin_part(const uint8_t *at, size_t bytes) {
    uint64_t room = OC_CUDA_PIN_BYTES - (uintptr_t)at % OC_CUDA_PIN_BYTES;

    return bytes < room ? bytes : room;
}

/* Page-locks host memory for all GPUs, so that they copy to and from it directly. After a failure
 * none of it is locked. */
int oc_cuda_pin(const struct oc_cuda_gpu *gpu, uint8_t *base, size_t bytes, struct oc_error *err);
void oc_cuda_unpin(const struct oc_cuda_gpu *gpu, uint8_t *base, size_t bytes);

#endif
