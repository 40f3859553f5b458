/* Finding the driver's calls, and the few that need more than one step. */
#include "kv/cuda/driver.h"

#include <dlfcn.h>
#include <pthread.h>
#include <string.h>
#include <unistd.h>

#include "base/check.h"

#define LIBRARY "libcuda.so.1"
#define TOO_OLD "the driver is too old; install one for CUDA 12 or newer"
#define FORKED                                                                                     \
    "CUDA does not work in a child that was forked after its first use; spawn the process instead"
/* Results that the cuda.h of CUDA 12 has no name for. */
#define INSUFFICIENT_DRIVER   35u
#define REQUIRES_NEWER_DRIVER 36u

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

static const char *cause_and_cure(unsigned init_result) {
    switch (init_result) {
    case CUDA_ERROR_STUB_LIBRARY:
        return "this is the CUDA toolkit's stub; remove its folder from LD_LIBRARY_PATH and "
               "ld.so.conf";
    case CUDA_ERROR_NO_DEVICE:
        return "no GPU is visible; check nvidia-smi and CUDA_VISIBLE_DEVICES, and start a "
               "container with --gpus all";
    case INSUFFICIENT_DRIVER:
    case REQUIRES_NEWER_DRIVER:
        return TOO_OLD;
    case CUDA_ERROR_SYSTEM_DRIVER_MISMATCH:
        return "the library's version differs from the kernel module's; reboot after a driver "
               "upgrade, or remove cuda-compat from the library path";
    case CUDA_ERROR_COMPAT_NOT_SUPPORTED_ON_DEVICE:
        return "the kernel module is too old for this library; upgrade the driver, or remove "
               "cuda-compat from the library path";
    case CUDA_ERROR_SYSTEM_NOT_READY:
        return "a service of the driver is not running; start nvidia-fabricmanager";
    case CUDA_ERROR_NOT_INITIALIZED:
        return "check nvidia-smi; " FORKED;
    default:
        return "check nvidia-smi and dmesg, and that this user can open /dev/nvidia-uvm";
    }
}

static int initialize(void *library, struct oc_error *err) {
    CUresult result = oc_cuda.cuInit(0);
    Dl_info file = {.dli_fname = LIBRARY};
    struct oc_error failure;

    if (oc_cuda_check(result, "initialize the NVIDIA driver", &failure) == 0) {
        return 0;
    }
    (void)dladdr(dlsym(library, "cuInit"), &file); /* otherwise the plain name will do */
    return oc_error_set(err, OC_E_PRECONDITION, "%.100s: %s (loaded %.120s)", failure.msg,
                        cause_and_cure(result), file.dli_fname);
}

static int load(struct oc_error *err) {
#define SYMBOL(name, ...) {#name, &oc_cuda.name},
    static const struct {
        const char *name;
        void *member;
    } symbols[] = {OC_CUDA_CALLS(SYMBOL)};
    void *library = dlopen(LIBRARY, RTLD_NOW | RTLD_LOCAL);

    if (library == NULL) {
        return oc_error_set(
            err, OC_E_NOT_FOUND,
            "cannot load the NVIDIA driver: %s (install it, or give the container a GPU)",
            dlerror());
    }
    for (size_t i = 0; i < sizeof symbols / sizeof *symbols; i++) {
        void *address = dlsym(library, symbols[i].name);

        if (address == NULL) {
            return oc_error_set(err, OC_E_PRECONDITION, LIBRARY " has no %s: " TOO_OLD,
                                symbols[i].name);
        }
        memcpy(symbols[i].member, &address, sizeof address);
    }
    oc_cuda.batch_12 = (oc_cuda_batch_12_fn *)dlsym(library, "cuMemcpyBatchAsync");
    oc_cuda.batch_13 = (oc_cuda_batch_13_fn *)dlsym(library, "cuMemcpyBatchAsync_v2");
    return initialize(library, err);
}

int oc_cuda_load(struct oc_error *err) {
    static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
    static _Atomic pid_t loaded_by;

    if (loaded_by != 0) {
        return loaded_by == getpid() ? 0 : oc_error_set(err, OC_E_PRECONDITION, FORKED);
    }
    OC_CHECK(pthread_mutex_lock(&lock) == 0);
    int r = loaded_by != 0 ? 0 : load(err);
    if (r == 0) {
        loaded_by = getpid();
    }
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
    *ret = (struct oc_cuda_gpu){.ordinal = ordinal};
    CUresult result = oc_cuda.cuDeviceGet(&ret->device, ordinal);
    if (result == CUDA_SUCCESS) {
        result = oc_cuda.cuDeviceGetUuid_v2(&ret->uuid, ret->device);
    }
    return oc_cuda_check(result, "identify a GPU", err);
}

bool oc_cuda_gpu_takes_batches(const struct oc_cuda_gpu *gpu) {
    int same_address = 0;
    CUresult result = oc_cuda.cuDeviceGetAttribute(
        &same_address, CU_DEVICE_ATTRIBUTE_CAN_USE_HOST_POINTER_FOR_REGISTERED_MEM, gpu->device);

    return result == CUDA_SUCCESS && same_address != 0;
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
