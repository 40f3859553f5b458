/* Finding the driver's calls, and the few that need more than one step. */
#include "kv/cuda/driver.h"

#include <dlfcn.h>
#include <pthread.h>
#include <string.h>

#include "base/check.h"

#define LIBRARY "libcuda.so.1"

struct oc_cuda_driver oc_cuda;

int oc_cuda_check(CUresult result, const char *what, struct oc_error *err) {
    const char *name = NULL;

    if (result == CUDA_SUCCESS) {
        return 0;
    }
    (void)oc_cuda.cuGetErrorName(result, &name); /* an unknown result has only its number */
    (void)oc_error_set(err, OC_E_PRECONDITION, "cannot %s: %s (%u)", what,
                       name != NULL ? name : "CUDA error", (unsigned)result);
    return OC_E_PRECONDITION;
}

static int load(struct oc_error *err) {
#define SYMBOL(name, ...) {#name, &oc_cuda.name},
    static const struct {
        const char *name;
        void *member;
    } symbols[] = {OC_CUDA_CALLS(SYMBOL)};
    void *library = dlopen(LIBRARY, RTLD_NOW | RTLD_LOCAL);

    if (library == NULL) {
        return oc_error_set(err, OC_E_NOT_FOUND, "cannot load the NVIDIA driver: %s", dlerror());
    }
    for (size_t i = 0; i < sizeof symbols / sizeof *symbols; i++) {
        void *address = dlsym(library, symbols[i].name);

        if (address == NULL) {
            return oc_error_set(err, OC_E_PRECONDITION,
                                LIBRARY " has no %s (install a driver for CUDA 12 or newer)",
                                symbols[i].name);
        }
        memcpy(symbols[i].member, &address, sizeof address);
    }
    oc_cuda.batch_12 = (oc_cuda_batch_12_fn *)dlsym(library, "cuMemcpyBatchAsync");
    oc_cuda.batch_13 = (oc_cuda_batch_13_fn *)dlsym(library, "cuMemcpyBatchAsync_v2");
    return oc_cuda_check(oc_cuda.cuInit(0), "initialize the NVIDIA driver", err);
}

int oc_cuda_load(struct oc_error *err) {
    static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
    static bool loaded;

    OC_CHECK(pthread_mutex_lock(&lock) == 0);
    int r = loaded ? 0 : load(err);
    loaded = r == 0;
    OC_CHECK(pthread_mutex_unlock(&lock) == 0);
    return r;
}

struct oc_cuda_name oc_cuda_name_of(const CUuuid *uuid) {
    static const char digits[] = "0123456789abcdef";
    struct oc_cuda_name name = {"GPU"};
    char *at = name.text + 3;

    for (size_t i = 0; i < sizeof uuid->bytes; i++) {
        if (i == 0 || i == 4 || i == 6 || i == 8 || i == 10) {
            *at++ = '-';
        }
        *at++ = digits[(uint8_t)uuid->bytes[i] >> 4];
        *at++ = digits[(uint8_t)uuid->bytes[i] & 15];
    }
    return name;
}

int oc_cuda_gpu_find(int ordinal, struct oc_cuda_gpu *ret, struct oc_error *err) {
    *ret = (struct oc_cuda_gpu){0};
    CUresult result = oc_cuda.cuDeviceGet(&ret->device, ordinal);
    if (result == CUDA_SUCCESS) {
        result = oc_cuda.cuDeviceGetUuid_v2(&ret->uuid, ret->device);
    }
    return oc_cuda_check(result, "identify a GPU", err);
}

int oc_cuda_gpu_open(struct oc_cuda_gpu *gpu, struct oc_error *err) {
    CUcontext context = NULL;
    int r = oc_cuda_check(oc_cuda.cuDevicePrimaryCtxRetain(&context, gpu->device),
                          "create a CUDA context", err);

    gpu->context = r == 0 ? context : NULL;
    return r;
}

void oc_cuda_gpu_close(struct oc_cuda_gpu *gpu) {
    if (gpu->context != NULL) {
        (void)oc_cuda.cuDevicePrimaryCtxRelease_v2(gpu->device); /* fails only during exit */
        gpu->context = NULL;
    }
}

void oc_cuda_leave(const bool *entered) {
    CUcontext context;

    if (*entered) {
        (void)oc_cuda.cuCtxPopCurrent_v2(&context); /* there is one to pop */
    }
}

int oc_cuda_pin(const struct oc_cuda_gpu *gpu, uint8_t *base, size_t bytes, struct oc_error *err) {
    OC_CUDA_ENTER(gpu);

    for (size_t at = 0, part; at < bytes; at += part) {
        part = oc_cuda_pin_part(base + at, bytes - at);
        CUresult result =
            oc_cuda.cuMemHostRegister_v2(base + at, part, CU_MEMHOSTREGISTER_PORTABLE);
        if (result != CUDA_SUCCESS) {
            oc_cuda_unpin(gpu, base, at);
            return oc_cuda_check(result, "pin host memory", err);
        }
    }
    return 0;
}

void oc_cuda_unpin(const struct oc_cuda_gpu *gpu, uint8_t *base, size_t bytes) {
    OC_CUDA_ENTER(gpu);

    for (size_t at = 0; at < bytes; at += oc_cuda_pin_part(base + at, bytes - at)) {
        (void)oc_cuda.cuMemHostUnregister(base + at); /* fails only if the context is lost */
    }
}

/* The allocation around this range. */
static int locate(CUdeviceptr base, size_t bytes, struct oc_cuda_allocation *ret,
                  struct oc_error *err) {
    int r = oc_cuda_check(oc_cuda.cuMemGetAddressRange_v2(&ret->base, &ret->bytes, base),
                          "find the GPU allocation", err);

    if (r == 0 && bytes > ret->bytes - (base - ret->base)) {
        return oc_error_set(err, OC_E_RANGE,
                            "a range of %zu bytes goes past the end of a GPU allocation of %zu",
                            bytes, ret->bytes);
    }
    return r;
}

int oc_cuda_export(const struct oc_cuda_gpu *gpu, CUdeviceptr base, size_t bytes,
                   struct oc_cuda_allocation *ret, struct oc_error *err) {
    OC_CUDA_ENTER(gpu);
    int r = locate(base, 0, ret, err);

    /* The range is checked last: memory that cannot be exported may be several mappings. */
    if (r == 0) {
        r = oc_cuda_check(oc_cuda.cuIpcGetMemHandle(&ret->handle, ret->base),
                          "export the memory by CUDA IPC", err);
    }
    return r != 0 ? r : locate(base, bytes, ret, err);
}

int oc_cuda_import(const struct oc_cuda_gpu *gpu, struct oc_cuda_allocation *a,
                   struct oc_error *err) {
    OC_CUDA_ENTER(gpu);
    struct oc_cuda_allocation actual;
    int r = oc_cuda_check(
        oc_cuda.cuIpcOpenMemHandle_v2(&a->base, a->handle, CU_IPC_MEM_LAZY_ENABLE_PEER_ACCESS),
        "open a CUDA IPC handle", err);

    if (r == 0 && (r = locate(a->base, a->bytes, &actual, err)) != 0) {
        oc_cuda_import_close(gpu, a);
    }
    return r;
}

void oc_cuda_import_close(const struct oc_cuda_gpu *gpu, const struct oc_cuda_allocation *a) {
    OC_CUDA_ENTER(gpu);

    (void)oc_cuda.cuIpcCloseMemHandle(a->base); /* fails only if the context is lost */
}
