/* The queue for the query budgets. A query reserves all that it needs at once, so two queries never
 * hold a part each and wait for the rest. They are admitted in order, with two exceptions:
 *
 * - A query that waits for its connection's budget, or for its tenant's part of the manager's,
 *   does not hold up other connections or tenants.
 * - Small queries pass a waiting one while those that have passed hold an eighth of the budget or
 *   less. No reservation exceeds the other seven eighths, so neither kind can starve the other. */
#ifndef OC_CORE_KV_LEASE_ADMISSION_H
#define OC_CORE_KV_LEASE_ADMISSION_H

#include "core/kv/lease/lease.h"

struct oc_kv_applicant {
    struct oc_list link;
    struct oc_kv_lease *lease;
    /* Returns what it wants reserved in all. That changes as other leases take the same blocks. */
    struct oc_kv_charge (*measure)(struct oc_kv_applicant *a);
    uint64_t stall_ns;    /* it gives up when no older query has made progress for so long, */
    uint64_t deadline_ns; /* and at this time */
    bool all_or_nothing;  /* false: when it gives up, it takes what is free */
    bool gave_up;         /* the result */

    struct oc_kv_charge need;
    uint64_t number;       /* in the order of arrival, from 1 */
    uint64_t joined_after; /* the highest number when it joined */
    uint64_t awaited;      /* the queries up to this number count as older */
    uint64_t joined_ns, moved_ns;
    size_t older_filling;
    bool filling; /* it has been admitted and has not ended */
    bool stale;   /* an older query has ended since it was measured */
};

struct oc_kv_admission {
    struct oc_list waiting; /* oldest first */
    size_t count, filling;
    uint64_t arrivals, pass;
};

void oc_kv_admission_init(struct oc_kv_admission *q);
/* The most that one reservation takes of a budget. */
static inline uint64_t oc_kv_admission_cap(uint64_t ceiling) {
    return ceiling - ceiling / 8;
}
/* Whether its `need` is free. */
bool oc_kv_admission_fits(const struct oc_kv_applicant *a);
/* Admits it now, with what is free of its `need`. */
void oc_kv_admission_grant(struct oc_kv_admission *q, struct oc_kv_applicant *a);
/* Admits it if nobody waits and `need` is free and within the caps. It does not call `measure`. */
bool oc_kv_admission_try(struct oc_kv_admission *q, struct oc_kv_applicant *a,
                         struct oc_kv_charge need);
/* A lease with blocks or a reservation keeps its number and goes to the front, since others may
 * wait for its end. */
void oc_kv_admission_join(struct oc_kv_admission *q, struct oc_kv_applicant *a,
                          struct oc_kv_charge need, uint64_t now_ns);
/* Removes and returns a query that has got its reservation or has given up, or NULL. */
struct oc_kv_applicant *oc_kv_admission_next(struct oc_kv_admission *q, uint64_t now_ns);
/* After that has returned NULL: when to call it again, unless a query joins or ends or the budget
 * gets room before then. UINT64_MAX if nobody waits. */
uint64_t oc_kv_admission_due_ns(struct oc_kv_admission *q, uint64_t now_ns);
/* Counts a read for a lease that was admitted earlier, and whose number `a` has, until its end. */
void oc_kv_admission_fill(struct oc_kv_admission *q, struct oc_kv_applicant *a);
/* The query has stopped waiting or reading. It may be in any state, also zeroed. */
void oc_kv_admission_end(struct oc_kv_admission *q, struct oc_kv_applicant *a, uint64_t now_ns);

#endif
