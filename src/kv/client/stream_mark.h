/* A point in an engine's CUDA stream, and the wait for the work before it. One thread at a time may
 * use a mark. */
#ifndef OC_KV_CLIENT_STREAM_MARK_H
#define OC_KV_CLIENT_STREAM_MARK_H

#include "kv/cuda/driver.h"

struct oc_kv_stream_mark;

/* The GPU must stay open until the mark is freed. */
int oc_kv_stream_mark_new(const struct oc_cuda_gpu *gpu, CUstream stream,
                          struct oc_kv_stream_mark **ret, struct oc_error *err);
/* OC_AGAIN if the work has not ended when the monotonic clock passes `until_ns`. */
int oc_kv_stream_mark_await(struct oc_kv_stream_mark *m, uint64_t until_ns, struct oc_error *err);
/* It does not wait for the work. NULL is allowed. */
void oc_kv_stream_mark_free(struct oc_kv_stream_mark *m);

#endif
