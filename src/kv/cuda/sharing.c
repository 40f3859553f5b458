/* Exporting and importing allocations. Calls that only undo a step fail only if the context is
 * lost, so their results are ignored. */
#include "kv/cuda/sharing.h"

#include <fcntl.h>
#include <unistd.h>

/* The driver takes device addresses and descriptors as pointers. */
static void *as_pointer(uintptr_t value) {
    return (void *)value; /* NOLINT(performance-no-int-to-ptr) */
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

/* Unlike an address, it is never used again. 0 if nothing is mapped there. */
static uint64_t buffer_id_at(CUdeviceptr address) {
    unsigned long long id = 0;
    CUresult result = oc_cuda.cuPointerGetAttribute(&id, CU_POINTER_ATTRIBUTE_BUFFER_ID, address);

    return result == CUDA_SUCCESS ? id : 0;
}

bool oc_cuda_is_replaced(const struct oc_cuda_gpu *gpu, const struct oc_cuda_allocation *a) {
    OC_CUDA_ENTER(gpu);

    return buffer_id_at(a->base) != a->buffer_id;
}

int oc_cuda_export_descriptor(const struct oc_cuda_gpu *gpu, const struct oc_cuda_allocation *a,
                              int *ret_fd, struct oc_error *err) {
    OC_CUDA_ENTER(gpu);
    CUmemGenericAllocationHandle handle;
    CUresult result = oc_cuda.cuMemRetainAllocationHandle(&handle, as_pointer(a->base));
    int fd = -1;

    if (result == CUDA_SUCCESS) {
        result = oc_cuda.cuMemExportToShareableHandle(&fd, handle,
                                                      CU_MEM_HANDLE_TYPE_POSIX_FILE_DESCRIPTOR, 0);
        (void)oc_cuda.cuMemRelease(handle);
    }
    if (result == CUDA_SUCCESS) {
        (void)fcntl(fd, F_SETFD, FD_CLOEXEC); /* cannot fail on an open descriptor */
        *ret_fd = fd;
    }
    return oc_cuda_check(result, "export the memory as a descriptor", err);
}

int oc_cuda_export(const struct oc_cuda_gpu *gpu, CUdeviceptr base, size_t bytes,
                   struct oc_cuda_allocation *ret, struct oc_error *err) {
    OC_CUDA_ENTER(gpu);
    int fd = -1, r = locate(base, 0, ret, err);

    if (r != 0) {
        return r;
    }
    ret->buffer_id = buffer_id_at(ret->base);
    CUresult by_ipc = oc_cuda.cuIpcGetMemHandle(&ret->handle, ret->base);
    if (by_ipc == CUDA_SUCCESS) {
        ret->sharing = OC_CUDA_BY_IPC;
        return locate(base, bytes, ret, err);
    }
    /* A valid range of virtual memory may consist of several allocations. */
    if (locate(base, bytes, ret, NULL) != 0 ||
        oc_cuda_export_descriptor(gpu, ret, &fd, NULL) != 0) {
        return oc_cuda_check(by_ipc, "export the memory by CUDA IPC or as one descriptor", err);
    }
    (void)close(fd);
    ret->sharing = OC_CUDA_BY_DESCRIPTOR;
    return 0;
}

/* The driver refuses a size beyond the allocation's. */
static CUresult map(const struct oc_cuda_gpu *gpu, struct oc_cuda_allocation *a,
                    CUmemGenericAllocationHandle handle) {
    const CUmemAccessDesc access = {
        .location = {.type = CU_MEM_LOCATION_TYPE_DEVICE, .id = gpu->ordinal},
        .flags = CU_MEM_ACCESS_FLAGS_PROT_READWRITE};
    CUresult result = oc_cuda.cuMemAddressReserve(&a->base, a->bytes, 0, 0, 0);

    if (result != CUDA_SUCCESS) {
        return result;
    }
    result = oc_cuda.cuMemMap(a->base, a->bytes, 0, handle, 0);
    if (result != CUDA_SUCCESS) {
        (void)oc_cuda.cuMemAddressFree(a->base, a->bytes);
        return result;
    }
    result = oc_cuda.cuMemSetAccess(a->base, a->bytes, &access, 1);
    if (result != CUDA_SUCCESS) {
        oc_cuda_import_close(gpu, a);
    }
    return result;
}

static int import_descriptor(const struct oc_cuda_gpu *gpu, struct oc_cuda_allocation *a, int fd,
                             struct oc_error *err) {
    CUmemGenericAllocationHandle handle;
    CUresult result = oc_cuda.cuMemImportFromShareableHandle(
        &handle, as_pointer((uintptr_t)fd), CU_MEM_HANDLE_TYPE_POSIX_FILE_DESCRIPTOR);

    if (result != CUDA_SUCCESS) {
        return oc_cuda_check(result, "import a descriptor as GPU memory", err);
    }
    result = map(gpu, a, handle);
    (void)oc_cuda.cuMemRelease(handle); /* the mapping keeps the memory */
    return oc_cuda_check(result, "map a descriptor with the given size and GPU", err);
}

int oc_cuda_import(const struct oc_cuda_gpu *gpu, struct oc_cuda_allocation *a, int fd,
                   struct oc_error *err) {
    OC_CUDA_ENTER(gpu);
    struct oc_cuda_allocation actual;

    if (a->sharing == OC_CUDA_BY_DESCRIPTOR) {
        return import_descriptor(gpu, a, fd, err);
    }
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

    if (a->sharing == OC_CUDA_BY_DESCRIPTOR) {
        (void)oc_cuda.cuMemUnmap(a->base, a->bytes);
        (void)oc_cuda.cuMemAddressFree(a->base, a->bytes);
    } else {
        (void)oc_cuda.cuIpcCloseMemHandle(a->base);
    }
}
