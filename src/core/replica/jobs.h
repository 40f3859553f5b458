/* Background jobs: each fills slices from a scan until it has seen everything. Three run side by
 * side: one for hints, one for purges, and one pass over the store. Replica thread only. */
#ifndef OC_CORE_REPLICA_JOBS_H
#define OC_CORE_REPLICA_JOBS_H

#include "core/replica/slice.h"

#define OC_SLICE_ENTRIES 256u

struct oc_replica_job;

struct oc_job_kind {
    /* Adds the next tasks to the slice. False: these are the last of this phase. */
    bool (*fill)(struct oc_replica_job *job);
    oc_copy_fn *visit;                        /* for oc_job_scan; gets the job */
    void (*reap)(struct oc_replica_job *job); /* with the lock, after each slice; may be NULL */
    /* With the lock, at the end of a phase or on failure; may be NULL. True: another phase follows.
     */
    bool (*end)(struct oc_replica_job *job, bool complete);
    bool any_layout; /* it goes on when the layout changes */
};

struct oc_replica_job {
    const struct oc_job_kind *kind; /* NULL: idle */
    struct oc_replica *r;
    struct oc_job_slice slice;
    void *scan;
    unsigned phase;
    bool last;   /* the slice ends the phase */
    bool urgent; /* somebody waits: no pauses, no rate limit */
    uint64_t retry_ns;
    uint64_t started_ns;
    uint64_t stamp;  /* a clock reading from its start, or a cut-off */
    uint64_t member; /* the seat key of the member that it is for */
    uint32_t peer;   /* the same as an index into the layout, in a pass */
    uint64_t scanned;
    struct oc_purge *purge;
};

struct oc_jobs {
    struct oc_replica_job hints, pass, purge;
    struct oc_index_cursor cursor; /* of `hints` */
    uint64_t send_at_ns;
    uint64_t repair_at_ns;
    uint32_t repair_turn;
    uint64_t sums[OC_DIGEST_BUCKETS];
    unsigned completing;
    bool taking; /* overdue writes are being started */
};

/* A `fill` that passes the next entries of the store to kind->visit. */
bool oc_job_scan(struct oc_replica_job *job);

/* The kind with which an entry is offered. A delete counts at once where it arrives, unlike a
 * pushed value, so it must be committed. */
enum oc_copy_kind oc_kind_to_offer(struct oc_replica_job *job, struct oc_span key,
                                   const struct oc_copy *copy);

/* With the lock: the next job of each sort, or NULL. They may set the job's fields. */
const struct oc_job_kind *oc_choose_hint_job(struct oc_replica_job *job);
const struct oc_job_kind *oc_choose_pass(struct oc_replica_job *job, bool fresh);
const struct oc_job_kind *oc_choose_purge(struct oc_replica_job *job);

#endif
