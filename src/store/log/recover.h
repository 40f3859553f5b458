/* Bringing the log back at a start (recover.c, recover_tail.c). */
#ifndef OC_STORE_RECOVER_H
#define OC_STORE_RECOVER_H

#include "store/log/seglog.h"

struct oc_replay {
    void *arg;
    /* Every record from `from` to the log's end, in any order; `thread` is below the number of
     * threads. A FILE without a value is one whose value cannot be read. Non-zero stops. */
    int (*record)(void *arg, unsigned thread, uint32_t segment, uint64_t offset,
                  const struct oc_record *r);
};
struct oc_recovery {           /* in, with short ids, which the recovery widens: */
    struct oc_log_pos from;    /* replay from here, … */
    uint64_t moved_from;       /* … moved segments from this id on, … */
    struct oc_log_pos through; /* … and this much is known to be durable (a checkpoint) */
    uint64_t doubt;            /* see oc_ckpt_header */
    uint64_t newest_version;   /* in: known so far; out: with what was found */
    unsigned threads;          /* 1 to OC_THREADS_MAX */

    struct oc_log_pos keys_known; /* out: what is unreadable from `from` to here has no key */
};
/* List the segments, find the end of the log, make the cut durable, replay. On success the log is
 * ready for appends but for oc_vclock_open. BLOCKS. */
int oc_seglog_recover(struct oc_seglog *log, struct oc_recovery *rec,
                      const struct oc_replay *replay, struct oc_error *err);
#define OC_THREADS_MAX 64u
/* Run fn(arg, 0 … threads - 1), each once: the last, and those for which the system has no thread,
 * on this one; with 1 no thread is made. At most OC_THREADS_MAX. A failure is returned. */
int oc_run_threads(unsigned threads, int (*fn)(void *arg, unsigned thread), void *arg);

/* A segment as found. */
struct oc_found {
    uint64_t id;
    bool readable;   /* the header is good */
    bool blank;      /* or it is missing or zeros, as if it was never written */
    bool maybe_open; /* the last moved one of its stream under its kernel */
    bool is_void;    /* given up by a later segment */
    bool moved;      /* no part of the log's order */
    uint64_t size;   /* of the file */
    uint64_t limit;  /* records end here at most */
    struct oc_seg_header header;
};
struct oc_foundvec {
    struct oc_found *v;
    size_t count, cap;
};
/* Where the log ends after a power loss; makes the cut durable and takes what is behind it out of
 * `found`. */
int oc_recover_cut(struct oc_seglog *log, const struct oc_recovery *rec, struct oc_foundvec *found,
                   struct oc_error *err);
/* Whether a power loss explains that [offset, end) of a segment without a footer is unreadable.
 * BLOCKS. */
bool oc_recover_was_unsynced(struct oc_seglog *log, const struct oc_recovery *rec,
                             const struct oc_found *seg, struct oc_handle *h, uint64_t offset,
                             uint64_t end);

#endif
