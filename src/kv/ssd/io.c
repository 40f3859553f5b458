/* A request that io_uring does not complete in full is repeated with plain system calls, so short
 * transfers and errors are handled in one place. */
#include "kv/ssd/io.h"

#include <errno.h>
#include <poll.h>
#include <stdlib.h>
#include <unistd.h>

/* A run of blocks that lie one after another in the file. */
struct request {
    size_t first, count;
    uint64_t bytes;
    bool ended;
};

static size_t make_requests(const struct oc_kv_io *io, struct request *ret) {
    size_t count = 0;

    for (size_t i = 0; i < io->count; i++) {
        struct request *last = count > 0 ? &ret[count - 1] : NULL;
        uint64_t bytes = io->memory[i].iov_len;

        if (last != NULL && io->offsets[last->first] + last->bytes == io->offsets[i] &&
            last->bytes + bytes <= OC_KV_REQUEST_BYTES) {
            last->count++;
            last->bytes += bytes;
        } else {
            ret[count++] = (struct request){.first = i, .count = 1, .bytes = bytes};
        }
    }
    return count;
}

static ssize_t transfer(const struct oc_kv_io *io, const struct iovec *memory, size_t count,
                        uint64_t offset) {
    return io->write ? pwritev(io->fd, memory, (int)count, (off_t)offset)
                     : preadv(io->fd, memory, (int)count, (off_t)offset);
}

static int transfer_block(const struct oc_kv_io *io, size_t index) {
    const struct iovec *whole = &io->memory[index];

    for (size_t at = 0; at < whole->iov_len;) {
        const struct iovec rest = {(uint8_t *)whole->iov_base + at, whole->iov_len - at};
        ssize_t n = transfer(io, &rest, 1, io->offsets[index] + at);

        if (n <= 0) {
            return n < 0 ? errno : ENODATA; /* no signal reaches an I/O thread */
        }
        at += (size_t)n;
    }
    return 0;
}

/* After a failure it goes block by block, so that one bad sector costs one block. */
static void end_request(struct oc_kv_io *io, struct request *rq, int64_t result) {
    for (size_t i = rq->first; i < rq->first + rq->count; i++) {
        io->errors[i] = result == (int64_t)rq->bytes ? 0 : transfer_block(io, i);
        if (io->errors[i] == 0 && io->arrived != NULL) {
            io->arrived(io, i);
        }
    }
    rq->ended = true;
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

static void prepare(struct oc_kv_ring *ring, const struct oc_kv_io *io, struct request *rq) {
    struct io_uring_sqe *sqe = io_uring_get_sqe(&ring->uring);

    OC_CHECK(sqe != NULL);
    io_uring_prep_rw(io->write ? IORING_OP_WRITEV : IORING_OP_READV, sqe, io->fd,
                     &io->memory[rq->first], (unsigned)rq->count, io->offsets[rq->first]);
    io_uring_sqe_set_data(sqe, rq);
}

/* False if the ring has failed. No request is under way then either. */
static bool run_on_ring(struct oc_kv_ring *ring, struct oc_kv_io *io, struct request *requests,
                        size_t count) {
    size_t prepared = 0, ended = 0;
    bool works = true;

    while (ended < (works ? count : prepared - io_uring_sq_ready(&ring->uring))) {
        struct io_uring_cqe *cqe;

        if (works) {
            while (prepared < count && prepared - ended < ring->depth) {
                prepare(ring, io, &requests[prepared++]);
            }
            int r = io_uring_submit_and_wait(&ring->uring, 1);
            works = r >= 0 || r == -EINTR;
        } else {
            (void)poll(NULL, 0, 1); /* a pause: the kernel completes what it has taken */
        }
        /* One at a time, so that the queue is refilled while the blocks are verified. */
        if (io_uring_peek_cqe(&ring->uring, &cqe) == 0) {
            struct request *rq = io_uring_cqe_get_data(cqe);
            int result = cqe->res;

            io_uring_cqe_seen(&ring->uring, cqe);
            end_request(io, rq, result);
            ended++;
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
    struct request requests[OC_KV_BATCH_BLOCKS];
    size_t count = make_requests(io, requests);

    if (*ring != NULL && !run_on_ring(*ring, io, requests, count)) {
        oc_kv_ring_free(OC_TAKE(*ring));
    }
    for (struct request *rq = requests; rq < requests + count; rq++) {
        if (!rq->ended) {
            end_request(io, rq,
                        transfer(io, &io->memory[rq->first], rq->count, io->offsets[rq->first]));
        }
    }
}
