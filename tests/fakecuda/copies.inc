/* The part of libcuda.c that checks, queues and logs copies, one at a time or in a batch. */

/* One side must lie within one allocation of the current GPU, and the other within one registration
 * or outside all. The log shows a copy of `logged_bytes`, or none if that is 0. */
static CUresult enqueue(CUdeviceptr to, CUdeviceptr from, size_t bytes, size_t logged_bytes,
                        CUstream s) {
    if (times.no_bytes) {
        return CUDA_SUCCESS;
    }
    struct mapping *target = find(to, bytes, false);
    struct mapping *device = target != NULL ? target : find(from, bytes, false);

    if (device == NULL || device->handle.gpu != current()->gpu) {
        return CUDA_ERROR_INVALID_VALUE;
    }
    CUdeviceptr host_address = target != NULL ? from : to;
    if (find(host_address, 1, true) != find(host_address + bytes - 1, 1, true)) {
        return CUDA_ERROR_INVALID_VALUE;
    }
    char *data = device->data + ((target != NULL ? to : from) - (CUdeviceptr)device->address);
    struct copy *c = malloc(sizeof *c);
    char *host;

    require(c != NULL, "enough memory");
    memcpy(&host, &host_address, sizeof host);
    *c = (struct copy){NULL,
                       device,
                       find(host_address, bytes, true),
                       target != NULL ? data : host,
                       target != NULL ? host : data,
                       bytes};
    device->copies++;
    if (c->pinned != NULL) {
        c->pinned->copies++;
    }
    *(s->first != NULL ? &s->last->next : &s->first) = c;
    s->last = c;
    s->queued++;
    if (logged_bytes > 0) {
        report("%zu-bytes\n%s%s", logged_bytes, logged_bytes < SMALL_BYTES ? "slow-copy\n" : "",
               c->pinned != NULL ? "copy\n" : "pageable-copy\n");
    }
    return CUDA_SUCCESS;
}

CUresult cuMemcpyAsync(CUdeviceptr dst, CUdeviceptr src, size_t ByteCount, CUstream hStream) {
    ENTER();

    occupy_link(resolve(hStream), &ByteCount, 1);
    return enqueue(dst, src, ByteCount, ByteCount, resolve(hStream));
}

#ifndef FAKE_CUDA_NO_BATCH
/* Whether copy `i` of a batch is the rest of the one before it, which was divided at a border of
 * pinned memory. Addresses are random, so a log of the parts would differ between runs. */
static bool follows_border(const CUdeviceptr *to, const CUdeviceptr *from, const size_t *sizes,
                           size_t i) {
    return i > 0 && to[i - 1] + sizes[i - 1] == to[i] && from[i - 1] + sizes[i - 1] == from[i] &&
           (to[i] % PIN_BORDER == 0 || from[i] % PIN_BORDER == 0);
}

/* NOLINTBEGIN(readability-non-const-parameter): the header decides. */
CUresult cuMemcpyBatchAsync(CUdeviceptr *dsts, CUdeviceptr *srcs, size_t *sizes, size_t count,
                            CUmemcpyAttributes *attrs, size_t *attrsIdxs, size_t numAttrs,
#if CUDA_VERSION < 13000
                            size_t *failIdx,
#endif
                            CUstream hStream) {
    /* NOLINTEND(readability-non-const-parameter) */
    ENTER();
    CUresult result = CUDA_SUCCESS;

    if (is_set("no-batch")) {
        return CUDA_ERROR_NOT_SUPPORTED;
    }
    if (is_set("bad-batch")) {
        return CUDA_ERROR_INVALID_VALUE;
    }
    if (is_set("wsl") || is_set("fatal-batch")) {
        current()->lost = true;
        return CUDA_ERROR_ILLEGAL_ADDRESS;
    }
    require(hStream != NULL && count > 0 && numAttrs == 1 && attrsIdxs[0] == 0 &&
                attrs->srcAccessOrder == CU_MEMCPY_SRC_ACCESS_ORDER_STREAM,
            "the arguments of a batch");
#if CUDA_VERSION < 13000
    *failIdx = SIZE_MAX;
#endif
    report("batch\n%s",
           (attrs->flags & CU_MEMCPY_FLAG_PREFER_OVERLAP_WITH_COMPUTE) != 0 ? "" : "time-slice\n");
    occupy_link(resolve(hStream), sizes, count);
    size_t rest_bytes = 0;
    while (count-- > 0 && result == CUDA_SUCCESS) { /* a batch has no order */
        size_t bytes = sizes[count] + rest_bytes;
        bool is_rest = follows_border(dsts, srcs, sizes, count);

        result =
            enqueue(dsts[count], srcs[count], sizes[count], is_rest ? 0 : bytes, resolve(hStream));
        rest_bytes = is_rest ? bytes : 0;
    }
    return result;
}
#endif
