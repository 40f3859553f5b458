/* Value buffers, the limited wait for them, and jobs for the I/O threads. */
#ifndef OC_OBJECT_OP_BUFFERS_H
#define OC_OBJECT_OP_BUFFERS_H

#include "core/seglog/format.h"
#include "object/op/op.h"

struct oc_svc;

/* Buffers. A small one holds a record of up to 64 KiB with a usual key, a large one any record, a
 * bulk one a chunk. SMALL and LARGE are for what comes and goes with a turn or one read. BULK ones
 * can be held by transfers for as long as their peer takes (slow.h), and have a pool of their own:
 * however many of them there are, an object of one record finds a buffer. */
enum oc_svc_block { OC_SVC_SMALL, OC_SVC_LARGE, OC_SVC_BULK, OC_SVC_BLOCKS };
#define OC_SVC_SMALL_BLOCK ((size_t)68 << 10)
#define OC_SVC_LARGE_BLOCK ((size_t)324 << 10)
#define OC_SVC_BULK_BLOCK  ((size_t)260 << 10)
static_assert(OC_SVC_LARGE_BLOCK >= OC_REC_HEADER_BYTES + OC_KEY_MAX + OC_INLINE_MAX + 8,
              "a record fits in a large block");
static_assert(OC_SVC_BULK_BLOCK >= OC_CHUNK_HEADER_BYTES + OC_CHUNK_BYTES,
              "a chunk fits in a bulk block");

/* ---- waiting for a buffer ---- */
struct oc_svc_waiter {
    struct oc_list link; /* initialised; in a list of the worker's while waiting */
    enum oc_svc_block size;
    uint32_t *others;       /* how many calls of its connection wait */
    uint32_t *token_others; /* likewise connections of its token; NULL if it is not counted there */
    uint64_t round;         /* served in the order of these */
    bool dropped;           /* it lost its place; gave_up is due */
    /* Set by the user: the transfer has begun, and cannot be repeated. It waits far longer, and
     * does not count against the limit of waiters, because it holds other limited memory. */
    bool begun;
    uint64_t since_ns, deadline_ns;
    /* It needs so many buffers besides the first, and finds them in `extras`. All come at once, so
     * that no waiter holds some while it waits for others. */
    unsigned extra_count;
    struct oc_block **extras;
    void (*got)(struct oc_svc_waiter *waiter, struct oc_block *block); /* owns the block */
    void (*gave_up)(struct oc_svc_waiter *waiter);
};

/* ---- a job for a mover that must not be lost when the movers' queue is full ---- */
struct oc_svc_task {
    struct oc_job job;
    struct oc_list link;      /* in the worker's list while refused */
    struct oc_movers *movers; /* where it goes */
};

void oc_svc_buffers_init(struct oc_svc_worker *w);
void oc_svc_buffers_done(struct oc_svc_worker *w);
/* A buffer now, or NULL: none is free or others wait for one already. */
struct oc_block *oc_svc_block_get(struct oc_svc_worker *w, enum oc_svc_block size);
/* The same, with the waiter's extras: all of them or none. */
struct oc_block *oc_svc_blocks_get(struct oc_svc_worker *w, struct oc_svc_waiter *waiter,
                                   enum oc_svc_block size);
/* More than half of the bulk buffers are in use: read ahead less. */
bool oc_svc_buffers_scarce(struct oc_svc_worker *w);
/* Likewise the large ones: responses then keep as few as they can. Any thread. */
bool oc_svc_large_scarce(const struct oc_svc *s);
/* Wait for one on behalf of `op`. OC_E_EXHAUSTED when too many wait already; then nothing will be
 * called. Connections and tokens have turns, and when the list is full the one with the most in it
 * yields, so that many calls of one peer do not shut out the few of another. */
int oc_svc_wait(struct oc_svc_worker *w, struct oc_svc_waiter *waiter, const struct oc_op *op,
                enum oc_svc_block size);
void oc_svc_wait_cancel(struct oc_svc_worker *w, struct oc_svc_waiter *waiter);
/* Makes sure that oc_svc_buffers_turn runs within a few milliseconds. */
void oc_svc_buffers_due(struct oc_svc_worker *w);
/* The end of a turn, or the timer: recall loans, serve who waits, submit what was refused. */
void oc_svc_buffers_turn(struct oc_svc_worker *w);
/* `done` runs on w's loop. Never fails: a refused task is submitted again until it is taken. */
void oc_svc_submit(struct oc_svc_worker *w, struct oc_movers *movers, struct oc_svc_task *task);

#endif
