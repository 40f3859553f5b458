/* The part of the CUDA driver's binary interface that we call, so that a build needs no CUDA
 * toolkit. With OC_CUDA_HEADER, NVIDIA's cuda.h supplies the types instead, and every signature,
 * constant and layout below is checked against it. */
#ifndef OC_KV_CUDA_API_H
#define OC_KV_CUDA_API_H

#include <assert.h>
#include <stddef.h>

/* clang-format off */
#define OC_CUDA_CONSTANTS(X)                                                                       \
    X(CUDA_SUCCESS, 0)                                                                             \
    X(CUDA_ERROR_NOT_INITIALIZED, 3)                                                               \
    X(CUDA_ERROR_STUB_LIBRARY, 34)                                                                 \
    X(CUDA_ERROR_NO_DEVICE, 100)                                                                   \
    X(CUDA_ERROR_NOT_READY, 600)                                                                   \
    X(CUDA_ERROR_NOT_SUPPORTED, 801)                                                               \
    X(CUDA_ERROR_SYSTEM_NOT_READY, 802)                                                            \
    X(CUDA_ERROR_SYSTEM_DRIVER_MISMATCH, 803)                                                      \
    X(CUDA_ERROR_COMPAT_NOT_SUPPORTED_ON_DEVICE, 804)                                              \
    X(CU_COMPUTEMODE_DEFAULT, 0)                                                                   \
    X(CU_DEVICE_ATTRIBUTE_CAN_USE_HOST_POINTER_FOR_REGISTERED_MEM, 91)                             \
    X(CU_DEVICE_ATTRIBUTE_COMPUTE_MODE, 20)                                                        \
    X(CU_EVENT_BLOCKING_SYNC, 1)                                                                   \
    X(CU_EVENT_DISABLE_TIMING, 2)                                                                  \
    X(CU_IPC_MEM_LAZY_ENABLE_PEER_ACCESS, 1)                                                       \
    X(CU_MEM_ACCESS_FLAGS_PROT_READWRITE, 3)                                                       \
    X(CU_MEM_HANDLE_TYPE_POSIX_FILE_DESCRIPTOR, 1)                                                 \
    X(CU_MEM_LOCATION_TYPE_DEVICE, 1)                                                              \
    X(CU_MEMCPY_FLAG_PREFER_OVERLAP_WITH_COMPUTE, 1)                                               \
    X(CU_MEMCPY_SRC_ACCESS_ORDER_STREAM, 1)                                                        \
    X(CU_MEMHOSTREGISTER_PORTABLE, 1)                                                              \
    X(CU_POINTER_ATTRIBUTE_BUFFER_ID, 7)                                                           \
    X(CU_POINTER_ATTRIBUTE_DEVICE_ORDINAL, 9)                                                      \
    X(CU_STREAM_NON_BLOCKING, 1)

/* Each returns CUresult. The names are those of the symbols, with their version suffixes. */
#define OC_CUDA_CALLS(X)                                                                           \
    X(cuInit, unsigned)                                                                            \
    X(cuGetErrorName, CUresult, const char **)                                                     \
    X(cuDeviceGetCount, int *)                                                                     \
    X(cuDeviceGet, CUdevice *, int)                                                                \
    X(cuDeviceGetAttribute, int *, CUdevice_attribute, CUdevice)                                   \
    X(cuDeviceGetUuid_v2, CUuuid *, CUdevice)                                                      \
    X(cuDevicePrimaryCtxRetain, CUcontext *, CUdevice)                                             \
    X(cuDevicePrimaryCtxRelease_v2, CUdevice)                                                      \
    X(cuCtxPushCurrent_v2, CUcontext)                                                              \
    X(cuCtxPopCurrent_v2, CUcontext *)                                                             \
    X(cuPointerGetAttribute, void *, CUpointer_attribute, CUdeviceptr)                             \
    X(cuMemGetAddressRange_v2, CUdeviceptr *, size_t *, CUdeviceptr)                               \
    X(cuIpcGetMemHandle, CUipcMemHandle *, CUdeviceptr)                                            \
    X(cuIpcOpenMemHandle_v2, CUdeviceptr *, CUipcMemHandle, unsigned)                              \
    X(cuIpcCloseMemHandle, CUdeviceptr)                                                            \
    X(cuMemRetainAllocationHandle, CUmemGenericAllocationHandle *, void *)                         \
    X(cuMemExportToShareableHandle, void *, CUmemGenericAllocationHandle,                          \
      CUmemAllocationHandleType, unsigned long long)                                               \
    X(cuMemImportFromShareableHandle, CUmemGenericAllocationHandle *, void *,                      \
      CUmemAllocationHandleType)                                                                   \
    X(cuMemRelease, CUmemGenericAllocationHandle)                                                  \
    X(cuMemAddressReserve, CUdeviceptr *, size_t, size_t, CUdeviceptr, unsigned long long)         \
    X(cuMemAddressFree, CUdeviceptr, size_t)                                                       \
    X(cuMemMap, CUdeviceptr, size_t, size_t, CUmemGenericAllocationHandle, unsigned long long)     \
    X(cuMemUnmap, CUdeviceptr, size_t)                                                             \
    X(cuMemSetAccess, CUdeviceptr, size_t, const CUmemAccessDesc *, size_t)                        \
    X(cuMemHostRegister_v2, void *, size_t, unsigned)                                              \
    X(cuMemHostUnregister, void *)                                                                 \
    X(cuMemcpyAsync, CUdeviceptr, CUdeviceptr, size_t, CUstream)                                   \
    X(cuStreamCreate, CUstream *, unsigned)                                                        \
    X(cuStreamSynchronize, CUstream)                                                               \
    X(cuStreamDestroy_v2, CUstream)                                                                \
    X(cuEventCreate, CUevent *, unsigned)                                                          \
    X(cuEventRecord, CUevent, CUstream)                                                            \
    X(cuEventQuery, CUevent)                                                                       \
    X(cuEventSynchronize, CUevent)                                                                 \
    X(cuEventDestroy_v2, CUevent)
/* clang-format on */

#ifdef OC_CUDA_HEADER
#include <cuda.h>
#else
typedef unsigned CUresult, CUdevice_attribute, CUpointer_attribute, CUmemAllocationHandleType;
typedef int CUdevice;
typedef unsigned long long CUdeviceptr, CUmemGenericAllocationHandle;
typedef struct CUctx_st *CUcontext;
typedef struct CUstream_st *CUstream;
typedef struct CUevent_st *CUevent;
typedef struct {
    char bytes[16];
} CUuuid;
typedef struct {
    char reserved[64];
} CUipcMemHandle;
typedef struct {
    unsigned srcAccessOrder, unused[4], flags;
} CUmemcpyAttributes;
typedef struct {
    struct {
        unsigned type;
        int id;
    } location;
    unsigned flags;
} CUmemAccessDesc;
#define OC_CUDA_DEFINE(name, value) name = (value),
enum { OC_CUDA_CONSTANTS(OC_CUDA_DEFINE) };
#endif

static_assert(sizeof(CUresult) == 4 && sizeof(CUdevice_attribute) == 4 &&
                  sizeof(CUpointer_attribute) == 4 && sizeof(CUdevice) == 4,
              "CUDA ABI");
static_assert(sizeof(CUdeviceptr) == 8 && sizeof(CUuuid) == 16 && sizeof(CUipcMemHandle) == 64,
              "CUDA ABI");
static_assert(sizeof(CUmemAllocationHandleType) == 4 && sizeof(CUmemGenericAllocationHandle) == 8,
              "CUDA ABI");
static_assert(sizeof(CUmemAccessDesc) == 12 && offsetof(CUmemAccessDesc, location.id) == 4 &&
                  offsetof(CUmemAccessDesc, flags) == 8,
              "CUDA ABI");
static_assert(sizeof(CUmemcpyAttributes) == 24 &&
                  offsetof(CUmemcpyAttributes, srcAccessOrder) == 0 &&
                  offsetof(CUmemcpyAttributes, flags) == 20,
              "CUDA ABI");

/* cuMemcpyBatchAsync of CUDA 12.8, and cuMemcpyBatchAsync_v2 of CUDA 13. */
typedef CUresult oc_cuda_batch_12_fn(CUdeviceptr *, CUdeviceptr *, size_t *, size_t,
                                     CUmemcpyAttributes *, size_t *, size_t, size_t *, CUstream);
typedef CUresult oc_cuda_batch_13_fn(CUdeviceptr *, CUdeviceptr *, size_t *, size_t,
                                     CUmemcpyAttributes *, size_t *, size_t, CUstream);

#ifdef OC_CUDA_HEADER
#define OC_CUDA_HAS_TYPE(name, ...)  __builtin_types_compatible_p(__typeof__(name), __VA_ARGS__)
#define OC_CUDA_TEXT(name)           #name
#define OC_CUDA_CHECK_VALUE(name, n) static_assert((name) == (n), #name);
/* The sizes differ if the header maps the name to a newer symbol. */
#define OC_CUDA_CHECK_CALL(name, ...)                                                              \
    static_assert(OC_CUDA_HAS_TYPE(name, CUresult(__VA_ARGS__)) &&                                 \
                      sizeof #name == sizeof OC_CUDA_TEXT(name),                                   \
                  #name);
OC_CUDA_CONSTANTS(OC_CUDA_CHECK_VALUE)
OC_CUDA_CALLS(OC_CUDA_CHECK_CALL)
#if CUDA_VERSION >= 13000
static_assert(OC_CUDA_HAS_TYPE(cuMemcpyBatchAsync_v2, oc_cuda_batch_13_fn), "CUDA ABI");
#else
static_assert(OC_CUDA_HAS_TYPE(cuMemcpyBatchAsync, oc_cuda_batch_12_fn), "CUDA ABI");
#endif
#endif

#endif
