/* A request that io_uring does not complete in full is repeated with plain system calls, so short
 * transfers and errors are handled in one place. */
#include "kv/ssd/io.h"

#include <errno.h>
#include <poll.h>
#include <stdlib.h>
#include <unistd.h>

#include "base/minmax.h"

/* A run of blocks that lie one after another in the file, or a part of one large block. */
struct io_request {
    size_t first, count; /* count 0: the request is not in use */
    uint64_t offset, bytes;
    const struct iovec *memory;
    struct iovec part;
};

struct io_cursor {
    struct oc_kv_io *io;
    size_t block;                      /* of the next request */
    uint64_t at;                       /* in that block */
    uint64_t done[OC_KV_BATCH_BLOCKS]; /* bytes of each block whose requests have ended */
};

static bool has_more(const struct io_cursor *c) {
    return c->block < c->io->count;
}

static void next_request(struct io_cursor *c, struct io_request *rq) {
    const struct oc_kv_io *io = c->io;
    const struct iovec *block = &io->memory[c->block];

    *rq = (struct io_request){
        .first = c->block, .count = 1, .offset = io->offsets[c->block] + c->at, .memory = block};
    if (block->iov_len > OC_KV_REQUEST_BYTES) {
        uint64_t left = block->iov_len - c->at;

        rq->bytes = left < OC_KV_REQUEST_BYTES ? left : OC_KV_REQUEST_BYTES;
        rq->part = (struct iovec){(uint8_t *)block->iov_base + c->at, rq->bytes};
        rq->memory = &rq->part;
        if (rq->bytes < left) {
            c->at += rq->bytes;
        } else {
            c->at = 0;
            c->block++;
        }
        return;
    }
    rq->bytes = block->iov_len;
    while (++c->block < io->count && io->offsets[c->block] == rq->offset + rq->bytes &&
           rq->bytes + io->memory[c->block].iov_len <= OC_KV_REQUEST_BYTES) {
        rq->bytes += io->memory[c->block].iov_len;
        rq->count++;
    }
}

static ssize_t transfer(const struct oc_kv_io *io, const struct iovec *memory, size_t count,
                        uint64_t offset) {
    return io->write ? pwritev(io->fd, memory, (int)count, (off_t)offset)
                     : preadv(io->fd, memory, (int)count, (off_t)offset);
}

static int transfer_whole(const struct oc_kv_io *io, const struct iovec *whole, uint64_t offset) {
    for (size_t at = 0; at < whole->iov_len;) {
        const struct iovec rest = {(uint8_t *)whole->iov_base + at, whole->iov_len - at};
        ssize_t n = transfer(io, &rest, 1, offset + at);

        if (n <= 0) {
            return n < 0 ? errno : ENODATA; /* no signal reaches an I/O thread */
        }
        at += (size_t)n;
    }
    return 0;
}

/* After a failure it goes block by block, so that one bad sector costs one block. */
static void end_request(struct io_cursor *c, struct io_request *rq, int64_t result) {
    struct oc_kv_io *io = c->io;
    uint64_t offset = rq->offset;

    atomic_fetch_add_explicit(&io->progress, 1, memory_order_relaxed);
    atomic_fetch_add_explicit(io->shared_progress, 1, memory_order_relaxed);
    for (size_t i = rq->first; i < rq->first + rq->count; i++) {
        const struct iovec *memory = &rq->memory[i - rq->first];

        if (result != (int64_t)rq->bytes && io->errors[i] == 0) {
            io->errors[i] = transfer_whole(io, memory, offset);
        }
        offset += memory->iov_len;
        c->done[i] += memory->iov_len;
        if (c->done[i] == io->memory[i].iov_len && io->errors[i] == 0 && io->arrived != NULL) {
            io->arrived(io, i);
        }
    }
    rq->count = 0;
}

static void run_request(struct io_cursor *c, struct io_request *rq) {
    end_request(c, rq, transfer(c->io, rq->memory, rq->count, rq->offset));
}

#ifdef OC_HAVE_URING

#include <liburing.h>

struct oc_kv_ring {
    struct io_uring uring;
    unsigned depth;
};

struct oc_kv_ring *oc_kv_ring_new(unsigned depth) {
    struct oc_kv_ring *ring = malloc(sizeof *ring);
    int r = ring != NULL ? io_uring_queue_init(depth, &ring->uring, 0) : -ENOMEM;

    if (r != 0) {
        free(ring);
        errno = -r;
        return NULL;
    }
    ring->depth = depth;
    return ring;
}

void oc_kv_ring_free(struct oc_kv_ring *ring) {
    if (ring != NULL) {
        io_uring_queue_exit(&ring->uring);
        free(ring);
    }
}

static void prepare(struct oc_kv_ring *ring, const struct oc_kv_io *io, struct io_request *rq) {
    struct io_uring_sqe *sqe = io_uring_get_sqe(&ring->uring);

    OC_CHECK(sqe != NULL);
    io_uring_prep_rw(io->write ? IORING_OP_WRITEV : IORING_OP_READV, sqe, io->fd, rq->memory,
                     (unsigned)rq->count, rq->offset);
    io_uring_sqe_set_data(sqe, rq);
}

/* False if the ring has failed. No request is under way then either. */
static bool run_on_ring(struct oc_kv_ring *ring, struct io_cursor *c) {
    struct io_request requests[OC_KV_BATCH_BLOCKS];
    size_t depth = ring->depth < OC_KV_BATCH_BLOCKS ? ring->depth : OC_KV_BATCH_BLOCKS, busy = 0;
    bool works = true;

    memset(requests, 0, depth * sizeof *requests);
    while (works ? busy > 0 || has_more(c) : busy > io_uring_sq_ready(&ring->uring)) {
        struct io_uring_cqe *cqe;

        if (works) {
            size_t allowed = c->io->depth != NULL ? oc_min(depth, *c->io->depth) : depth;

            OC_CHECK(allowed > 0);
            for (struct io_request *rq = requests; busy < allowed && has_more(c); rq++) {
                if (rq->count == 0) {
                    next_request(c, rq);
                    prepare(ring, c->io, rq);
                    busy++;
                }
            }
            int r = io_uring_submit_and_wait(&ring->uring, 1);
            works = r >= 0 || r == -EINTR;
        } else {
            (void)poll(NULL, 0, 1); /* a pause: the kernel completes what it has taken */
        }
        /* One at a time, so that the queue is refilled while the blocks are verified. */
        if (io_uring_peek_cqe(&ring->uring, &cqe) == 0) {
            struct io_request *rq = io_uring_cqe_get_data(cqe);
            int result = cqe->res;

            io_uring_cqe_seen(&ring->uring, cqe);
            end_request(c, rq, result);
            busy--;
        }
    }
    for (struct io_request *rq = requests; rq < requests + depth; rq++) {
        if (rq->count > 0) {
            run_request(c, rq);
        }
    }
    return works;
}

#else

struct oc_kv_ring *oc_kv_ring_new(unsigned depth) {
    (void)depth; /* there is no ring */
    errno = ENOSYS;
    return NULL;
}

void oc_kv_ring_free(struct oc_kv_ring *ring) {
    OC_CHECK(ring == NULL);
}

#define run_on_ring(...) false

#endif

void oc_kv_io_run(struct oc_kv_io *io, struct oc_kv_ring **ring) {
    struct io_cursor c = {.io = io};

    memset(io->errors, 0, io->count * sizeof *io->errors);
    if (*ring != NULL && !run_on_ring(*ring, &c)) {
        oc_kv_ring_free(OC_TAKE(*ring));
    }
    for (struct io_request rq; has_more(&c);) {
        next_request(&c, &rq);
        run_request(&c, &rq);
    }
}
