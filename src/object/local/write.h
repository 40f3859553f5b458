/* Writes: put.c receives them, upload.c moves large ones, commit.c commits. */
#ifndef OC_OBJECT_LOCAL_WRITE_H
#define OC_OBJECT_LOCAL_WRITE_H

#include "object/local/local.h"

/* Values of calls that never need a buffer of their own. */
#define OC_SVC_INLINE 2048u

#define OC_SVC_INLINE_KEY 256u

/* Received bytes that found no buffer; what a peer may send before it gets window back. They count
 * as unconsumed in the rpc server's receive budget. */
#define OC_SVC_SPILL_MAX ((size_t)16 << 20)

/* Full chunks of an upload that wait for a mover. A peer can only send as much as its window
 * allows, so this is more than any upload needs; one that would need more is refused. */
#define OC_SVC_CHUNKS 64u
/* With so many of them the peer gets no window back: enough that the mover has work until the next
 * bytes have come, or, while buffers are scarce, one being written and one behind it. */
#define OC_SVC_CHUNKS_AHEAD        16u
#define OC_SVC_CHUNKS_AHEAD_SCARCE 2u

struct oc_svc_write {
    struct oc_list link; /* in the worker's pending list or a commit's */
    struct oc_svc_worker *w;
    struct oc_op *caller; /* NULL once it is over: then the write only cleans up */
    struct oc_op_meta meta;
    struct oc_write write; /* its key is in `key` or `big_key` */
    uint8_t *big_key;
    struct oc_svc_charge key_held; /* oc_svc_hold_key */
    bool is_delete;
    bool pending;            /* in the pending list */
    bool committing;         /* in a commit on a mover */
    bool kept;               /* by oc_op_sink.keep: complete, and not in the store */
    bool half_closed;        /* the client has sent everything */
    bool waiting;            /* for a buffer; bytes go to `spill` meanwhile */
    bool no_space;           /* in the worker's list of those that wait for reclaim */
    uint64_t no_space_ns;    /* since when the store refused it; 0: it did not */
    uint64_t unconfirmed_ns; /* since when it waits for a sync */
    bool blocked;            /* the caller waits for `writable` */
    uint64_t expected;       /* bytes that the value is known to reach */
    uint64_t first_expected; /* … when its first bytes came */
    struct oc_svc_waiter waiter;
    struct oc_buf spill;

    uint8_t *fill;          /* where bytes go: `local` or block->data */
    struct oc_block *block; /* NULL: local */
    size_t fill_len, fill_cap;
    uint64_t flushed;        /* value bytes in chunks already queued */
    bool pinned;             /* it counts as one pinned buffer; else its buffers are on loan */
    struct oc_svc_loan loan; /* of `block` */

    /* upload.c: a value larger than one chunk */
    struct oc_upload *upload;
    struct oc_svc_task task;
    bool task_runs;
    struct oc_block *spare; /* if pinned, kept for the next chunk, so that it never waits for one */
    unsigned chunk_first;   /* counts up; the slot is its remainder */
    unsigned chunk_count;   /* queued, those at work included */
    unsigned chunks_taken;  /* at work: by the task that runs */
    bool all_queued;        /* nothing comes behind what is in the ring */
    bool finishing;         /* the task at work is the last one */
    unsigned chunks_stored; /* of those taken, when the store refused the next */
    uint64_t task_expected; /* for oc_upload_expect */
    int task_result;

    /* From here on a new write is not zeroed: the small ones would pay for it. */
    struct oc_svc_write *next_free;
    struct oc_block *chunks[OC_SVC_CHUNKS]; /* ring of full chunks */
    uint8_t key[OC_SVC_INLINE_KEY];
    uint8_t local[OC_SVC_INLINE];
};

/* Whole value received so far, spilled bytes included. */
static inline uint64_t oc_svc_write_len(const struct oc_svc_write *op) {
    return op->flushed + op->fill_len + op->spill.len - op->write.type_len;
}

/* The call is over or was answered: give back everything, by a mover where that may block. */
void oc_svc_write_release(struct oc_svc_write *op);
/* Answer with an error and release. */
void oc_svc_write_fail(struct oc_svc_write *op, int code, const char *text);
/* Tells a caller that waits to go on, unless the disk is behind. The write may be gone then. */
void oc_svc_write_credit(struct oc_svc_write *op);

/* The store has no space for it now: keep it and try again, as an upload or a commit. False: it
 * waited long enough, or its call is over. */
bool oc_svc_write_later(struct oc_svc_write *op);
/* As oc_svc_write_fail, for the store's result. It names a stalled fsync if that is the cause. */
void oc_svc_write_give_up(struct oc_svc_write *op, int code);
/* The upload's task, once more. */
void oc_svc_upload_again(struct oc_svc_write *op);

/* A chunk was written: its block goes to the upload itself when it needs one, else to the pool. May
 * end in the write's failure and release. */
void oc_svc_write_recycle(struct oc_svc_write *op, struct oc_block *block);

/* Queues the fill buffer, which is full or was recalled, while more is coming. OC_E_EXHAUSTED. */
int oc_svc_upload_chunk(struct oc_svc_write *op);
/* Everything was received and flushed > 0: write the rest, finish, then commit. */
void oc_svc_upload_end(struct oc_svc_write *op);
/* Drop the upload (committed or not) and then the write itself, on a mover. */
void oc_svc_upload_release(struct oc_svc_write *op);
void oc_svc_write_free(struct oc_svc_write *op); /* memory only */

/* Complete: commit with this turn. */
void oc_svc_commit_add(struct oc_svc_write *op);
/* Commits `value` now, in a batch of its own, and answers. False: it has to go the usual way. */
bool oc_svc_commit_alone(struct oc_svc_write *op, struct oc_span value);
/* The call went away before its write was committed. */
void oc_svc_commit_cancel(struct oc_svc_write *op);

#endif
