/* Pins a pool of 600 GiB on the fake driver, and copies around each GiB border in it. The pool is
 * only reserved. Prints the failure, or "pinned" or "pageable". */
#include <stdio.h>
#include <string.h>
#include <sys/mman.h>

#include "kv/cuda/queue.h"

#define GIB   ((size_t)1 << 30)
#define POOL  (600 * GIB)
#define PIECE ((size_t)1024)

/* The fake driver's, which the product does not need. */
CUresult cuMemAlloc_v2(CUdeviceptr *ret, size_t bytes);

/* One range across the border goes to the GPU, and two that meet at the border come back. */
static int round_trip(struct oc_cuda_queue *q, CUdeviceptr device, uint8_t *at,
                      struct oc_error *err) {
    uint8_t data[2 * PIECE];

    for (size_t i = 0; i < sizeof data; i++) {
        data[i] = (uint8_t)((i + (uintptr_t)at / GIB) % 251);
    }
    memcpy(at, data, sizeof data);
    oc_cuda_queue_begin(q, true, false);
    oc_cuda_queue_add(q, (struct oc_cuda_range){device, at, sizeof data, NULL});
    oc_cuda_queue_submit(q);
    int r = oc_cuda_queue_wait(q, err);
    if (r != 0) {
        return r;
    }
    memset(at, 0, sizeof data);
    oc_cuda_queue_begin(q, false, false);
    oc_cuda_queue_add(q, (struct oc_cuda_range){device, at, PIECE, NULL});
    oc_cuda_queue_add(q, (struct oc_cuda_range){device + PIECE, at + PIECE, PIECE, NULL});
    oc_cuda_queue_submit(q);
    r = oc_cuda_queue_wait(q, err);
    return r != 0 || memcmp(at, data, sizeof data) == 0
               ? r
               : oc_error_set(err, OC_E_INTERNAL, "wrong bytes");
}

static int copy_at_borders(const struct oc_cuda_gpu *gpu, uint8_t *pool, struct oc_error *err) {
    OC_CUDA_ENTER(gpu);
    struct oc_cuda_queue *q = NULL;
    CUdeviceptr device = 0;
    int r = oc_cuda_check(cuMemAlloc_v2(&device, 2 * PIECE), "allocate", err);

    r = r != 0 ? r : oc_cuda_queue_new(gpu, &q, err);
    for (size_t at = GIB - (uintptr_t)pool % GIB; r == 0 && at < POOL; at += GIB) {
        uint8_t *page = pool + at - 4096;

        r = mprotect(page, 8192, PROT_READ | PROT_WRITE) == 0
                ? round_trip(q, device, pool + at - PIECE, err)
                : oc_error_set(err, OC_E_EXHAUSTED, "no memory");
    }
    oc_cuda_queue_free(q);
    return r;
}

int main(void) {
    uint8_t *pool = mmap(NULL, POOL, PROT_NONE, MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE, -1, 0);
    struct oc_error err = {OC_E_EXHAUSTED, "no addresses"};
    struct oc_cuda_gpu gpu;

    if (pool == MAP_FAILED || oc_cuda_load(&err) != 0 || oc_cuda_gpu_find(0, &gpu, &err) != 0 ||
        oc_cuda_gpu_open(&gpu, &err) != 0) {
        return puts(err.msg) < 0;
    }
    bool pinned = oc_cuda_pin(&gpu, pool, POOL, &err) == 0;
    if (pinned) { /* the driver aborts if a part was left pinned */
        oc_cuda_unpin(&gpu, pool, POOL);
        pinned = oc_cuda_pin(&gpu, pool, POOL, &err) == 0;
    }
    return puts(copy_at_borders(&gpu, pool, &err) != 0 ? err.msg
                : pinned                               ? "pinned"
                                                       : "pageable") < 0;
}
