/* A batch goes to the driver in one call where the driver has one. An event after it proves that
 * the copies have ended. */
#include "kv/cuda/queue.h"

#include <stdlib.h>

struct oc_cuda_queue {
    const struct oc_cuda_gpu *gpu;
    CUstream stream;
    CUevent event;
    bool to_device, no_batch;
    bool single;      /* the driver has no batch call for this GPU */
    CUresult failure; /* the batch's first */
    size_t count;
    struct oc_cuda_range ranges[OC_CUDA_CALL_RANGES];
    CUdeviceptr to[OC_CUDA_CALL_RANGES], from[OC_CUDA_CALL_RANGES];
    size_t bytes[OC_CUDA_CALL_RANGES];
};

int oc_cuda_queue_new(const struct oc_cuda_gpu *gpu, struct oc_cuda_queue **ret,
                      struct oc_error *err) {
    OC_CUDA_ENTER(gpu);
    struct oc_cuda_queue *q = malloc(sizeof *q);

    if (q == NULL) {
        return oc_error_set(err, OC_E_EXHAUSTED, "out of memory for GPU copies");
    }
    q->gpu = gpu;
    q->stream = NULL;
    q->event = NULL;
    q->single =
        (oc_cuda.batch_12 == NULL && oc_cuda.batch_13 == NULL) || !oc_cuda_gpu_takes_batches(gpu);
    CUresult result = oc_cuda.cuStreamCreate(&q->stream, CU_STREAM_NON_BLOCKING);
    if (result == CUDA_SUCCESS) {
        result = oc_cuda.cuEventCreate(&q->event, CU_EVENT_BLOCKING_SYNC | CU_EVENT_DISABLE_TIMING);
    }
    if (result != CUDA_SUCCESS) {
        oc_cuda_queue_free(q);
        return oc_cuda_check(result, "create a CUDA stream", err);
    }
    *ret = q;
    return 0;
}

void oc_cuda_queue_free(struct oc_cuda_queue *q) {
    if (q == NULL) {
        return;
    }
    OC_CUDA_ENTER(q->gpu);
    /* These fail only if the context is lost. */
    if (q->event != NULL) {
        (void)oc_cuda.cuEventDestroy_v2(q->event);
    }
    if (q->stream != NULL) {
        (void)oc_cuda.cuStreamDestroy_v2(q->stream);
    }
    free(q);
}

void oc_cuda_queue_begin(struct oc_cuda_queue *q, bool to_device, bool no_batch) {
    q->no_batch = no_batch;
    q->to_device = to_device;
    q->failure = CUDA_SUCCESS;
    q->count = 0;
}

static int compare_ranges(const void *a, const void *b) {
    const struct oc_cuda_range *x = a, *y = b;

    if (x->device < y->device) {
        return -1;
    }
    return x->device > y->device ? 1 : 0;
}

static bool continues(const struct oc_cuda_range *first, const struct oc_cuda_range *next) {
    return first->allocation == next->allocation && first->device + first->bytes == next->device &&
           first->host + first->bytes == next->host &&
           (uintptr_t)next->host % OC_CUDA_PIN_BYTES != 0;
}

/* Fills the driver's arrays and returns their length. */
static size_t coalesce(struct oc_cuda_queue *q) {
    size_t count = 0;

    qsort(q->ranges, q->count, sizeof *q->ranges, compare_ranges);
    for (size_t i = 0; i < q->count; i++) {
        const struct oc_cuda_range *r = &q->ranges[i];

        if (i > 0 && continues(r - 1, r)) {
            q->bytes[count - 1] += r->bytes;
            continue;
        }
        q->to[count] = q->to_device ? r->device : (uintptr_t)r->host;
        q->from[count] = q->to_device ? (uintptr_t)r->host : r->device;
        q->bytes[count++] = r->bytes;
    }
    return count;
}

static CUresult start_copies(struct oc_cuda_queue *q, size_t count) {
    /* Without the flag the driver may copy with a kernel, which would take time slices from the
     * engine's process. */
    CUmemcpyAttributes how = {.srcAccessOrder = CU_MEMCPY_SRC_ACCESS_ORDER_STREAM,
                              .flags = CU_MEMCPY_FLAG_PREFER_OVERLAP_WITH_COMPUTE};
    CUresult result = CUDA_SUCCESS;
    size_t first = 0, failed;

    if (!q->single && !q->no_batch) {
        result = oc_cuda.batch_13 != NULL
                     ? oc_cuda.batch_13(q->to, q->from, q->bytes, count, &how, &first, 1, q->stream)
                     : oc_cuda.batch_12(q->to, q->from, q->bytes, count, &how, &first, 1, &failed,
                                        q->stream);
        if (result != CUDA_ERROR_NOT_SUPPORTED) {
            return result;
        }
        q->single = true;
        result = CUDA_SUCCESS;
    }
    for (size_t i = 0; i < count && result == CUDA_SUCCESS; i++) {
        result = oc_cuda.cuMemcpyAsync(q->to[i], q->from[i], q->bytes[i], q->stream);
    }
    return result;
}

void oc_cuda_queue_submit(struct oc_cuda_queue *q) {
    OC_CUDA_ENTER(q->gpu);

    if (q->count > 0 && q->failure == CUDA_SUCCESS) {
        q->failure = start_copies(q, coalesce(q));
    }
    q->count = 0;
}

void oc_cuda_queue_add(struct oc_cuda_queue *q, struct oc_cuda_range range) {
    while (range.bytes > 0) {
        size_t part = oc_cuda_pin_part(range.host, range.bytes);

        if (q->count == OC_CUDA_CALL_RANGES) {
            oc_cuda_queue_submit(q);
        }
        q->ranges[q->count++] =
            (struct oc_cuda_range){range.device, range.host, part, range.allocation};
        range.device += part;
        range.host += part;
        range.bytes -= part;
    }
}

int oc_cuda_queue_wait(struct oc_cuda_queue *q, struct oc_error *err) {
    OC_CUDA_ENTER(q->gpu);
    CUresult result = q->failure;

    if (result == CUDA_SUCCESS &&
        (result = oc_cuda.cuEventRecord(q->event, q->stream)) == CUDA_SUCCESS) {
        result = oc_cuda.cuEventSynchronize(q->event);
    }
    if (result != CUDA_SUCCESS) {
        /* Some copies may have started. If this fails too, the context is lost and runs nothing. */
        (void)oc_cuda.cuStreamSynchronize(q->stream);
    }
    return oc_cuda_check(result, q->to_device ? "copy to the GPU" : "copy from the GPU", err);
}

/* An error that loses the context is returned by every later call, and no other error is. */
bool oc_cuda_queue_is_lost(struct oc_cuda_queue *q) {
    OC_CUDA_ENTER(q->gpu);

    return oc_cuda.cuStreamSynchronize(q->stream) != CUDA_SUCCESS;
}
