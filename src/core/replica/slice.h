/* A slice of background work: items for other members and entries to drop, run to their end. It
 * pushes the values that are wanted, within the rate limit. Replica thread only. */
#ifndef OC_CORE_REPLICA_SLICE_H
#define OC_CORE_REPLICA_SLICE_H

#include "core/replica/members.h"

enum oc_task_state { OC_TASK_TO_ASK, OC_TASK_TO_PUSH, OC_TASK_BUSY, OC_TASK_DONE };

struct oc_task {
    struct oc_ask ask;
    struct oc_job_slice *slice;
    struct oc_task *next;
    enum oc_task_state state;
    uint32_t member;   /* in the slice's layout; OC_NO_MEMBER: drop the entry with `seq` */
    uint64_t seq, len; /* of the local entry */
    uint64_t asked_ns;
    bool counted; /* the job's own */
};

struct oc_job_slice {
    struct oc_replica_io *io;
    struct oc_layout *layout;
    uint64_t *send_at_ns; /* the rate limit's state; NULL: none */
    bool (*is_obsolete)(struct oc_job_slice *s);
    /* `complete`: every task is done. The tasks last until the next oc_slice_clear. */
    void (*done)(struct oc_job_slice *s, bool complete);

    struct oc_arena arena;
    struct oc_task *tasks, **tail, *push_from;
    bool failed; /* a task could not be added */
    bool pumping;
    unsigned open, busy, pushes;
    uint64_t push_bytes, progress_ns;
    struct oc_replica_timer timer;
};

void oc_slice_init(struct oc_job_slice *s);
void oc_slice_clear(struct oc_job_slice *s);
/* Copies the item's key. NULL when out of memory; the slice will then not complete. */
struct oc_task *oc_slice_add(struct oc_job_slice *s, uint32_t member,
                             const struct oc_replica_item *item);
/* Starts after `delay_ms`; `done` comes from the loop. */
void oc_slice_run(struct oc_job_slice *s, uint64_t delay_ms);

#endif
