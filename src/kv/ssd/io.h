/* Moves blocks between the pool and one file. These calls block. One thread at a time uses a ring.
 */
#ifndef OC_KV_SSD_IO_H
#define OC_KV_SSD_IO_H

#include <stdatomic.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <sys/uio.h>

#include "core/kv/ssd/index.h"

/* Blocks that are neighbours in the file share a request up to this size. A larger block is split,
 * so that a slow disk shows progress. */
#define OC_KV_REQUEST_BYTES (UINT64_C(1) << 20)

struct oc_kv_ring;

/* NULL, with errno set, if the kernel or this build does not offer io_uring. */
struct oc_kv_ring *oc_kv_ring_new(unsigned depth);
void oc_kv_ring_free(struct oc_kv_ring *ring); /* NULL is allowed */

struct oc_kv_io {
    int fd;
    bool write;
    size_t count;
    struct iovec memory[OC_KV_BATCH_BLOCKS];
    uint64_t offsets[OC_KV_BATCH_BLOCKS];
    /* Both count the requests that have ended, and any thread may read them. */
    _Atomic uint64_t progress, *shared_progress;
    /* Of requests under way, if that is less than the ring's. Any thread may change it. May be
     * NULL. */
    const _Atomic unsigned *depth;
    /* Called for each block that has been read, while others are under way. May be NULL. */
    void (*arrived)(struct oc_kv_io *io, size_t index);
    int errors[OC_KV_BATCH_BLOCKS]; /* the result: 0 or an errno; ENODATA past the end of the file
                                     */
};

/* Returns when the kernel has let go of all the memory. Without a ring it makes one request at a
 * time. A ring that fails is freed, and *ring set to NULL. */
void oc_kv_io_run(struct oc_kv_io *io, struct oc_kv_ring **ring);

#endif
