/* The fake driver for bench/kv/first_token. Kernels take time, each direction has a link of its
 * own, and a batch costs no CPU time for its copies. It needs the headers of CUDA 13. */
#include <cuda.h>

#undef cuMemcpyBatchAsync
#define cuMemcpyBatchAsync checked_batch
#include "libcuda.c" /* NOLINT(bugprone-suspicious-include) */

void fake_run_kernels_until(CUstream stream, unsigned long end_ns);

void fake_run_kernels_until(CUstream stream, unsigned long end_ns) {
    stream->end_ns = end_ns;
}

/* NOLINTBEGIN(readability-non-const-parameter): cuda.h declares it. */
CUresult cuMemcpyBatchAsync_v2(CUdeviceptr *dsts, CUdeviceptr *srcs, size_t *sizes, size_t count,
                               CUmemcpyAttributes *attrs, size_t *attrsIdxs, size_t numAttrs,
                               CUstream hStream) {
    static unsigned long loads_end_ns, saves_end_ns;

    (void)srcs, (void)attrs, (void)attrsIdxs, (void)numAttrs; /* no bytes move */
    ENTER();
    unsigned long *end_ns = find(dsts[0], 1, false) != NULL ? &loads_end_ns : &saves_end_ns;
    hStream->context->busy_until_ns = *end_ns;
    occupy_link(hStream, sizes, count);
    *end_ns = hStream->end_ns;
    return CUDA_SUCCESS;
}
/* NOLINTEND(readability-non-const-parameter) */
