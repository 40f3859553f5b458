/* What the loads and saves of one manager share: the store, the tiers, and one queue for everything
 * that waits for something other than I/O. A driver supplies the time, one timer and the metrics.
 */
#ifndef OC_CORE_KV_REQUEST_REQUESTS_H
#define OC_CORE_KV_REQUEST_REQUESTS_H

#include "core/kv/demand/demand.h"
#include "core/kv/lease/admission.h"
#include "core/kv/pooling/reserve.h"
#include "core/kv/request/rates.h"
#include "core/kv/request/tier.h"

/* A load's place in the queue for the query budgets. */
struct oc_kv_queued {
    struct oc_kv_applicant applicant;
    void (*admitted)(struct oc_kv_queued *q); /* also when it has given up */
};

/* A load stops waiting for the budgets when no older one has made progress for `stall_ns`, or after
 * `timeout_ns`. It waits for pinned blocks for `stall_ns` too. */
struct oc_kv_queue_config {
    uint64_t stall_ns, timeout_ns;
};

struct oc_kv_tally;

struct oc_kv_requests_ops {
    uint64_t (*now_ns)(struct oc_kv_requests *r);
    /* Sets the timer that calls oc_kv_requests_step, in a later loop iteration. False if it cannot.
     */
    bool (*set_timer)(struct oc_kv_requests *r, uint64_t delay_ns);
    void (*count_load)(struct oc_kv_requests *r, const struct oc_kv_tally *tally);
    void (*count_budget_wait)(struct oc_kv_requests *r, uint64_t waited_ns);
    void (*count_slide)(struct oc_kv_requests *r);
};

struct oc_kv_requests {
    const struct oc_kv_requests_ops *ops;
    struct oc_kv_queue_config cfg;
    struct oc_kv_store *store;
    struct oc_kv_tier *tiers[OC_KV_TIERS_MAX]; /* nearest first */
    size_t tier_count;
    struct oc_kv_pooling *pooling; /* NULL: off */
    struct oc_kv_demand *demand;   /* the same; the driver sets it */
    struct {
        uint64_t hits[OC_KV_SOURCES], misses[OC_KV_REASONS];
    } demanded; /* the totals of `demand`, by tier and by reason */
    /* Kept by whoever asks the catalog about the store's gaps: its lookups that saves wait for. */
    size_t open_gaps;
    struct oc_kv_lag gap_lag;

    struct oc_map arrivals; /* the table of reads in flight; see fill.h */
    size_t running_fills;
    struct oc_kv_rates rates;

    struct oc_kv_admission admission;
    struct oc_kv_wait next_admission;
    struct oc_list background; /* such loads, oldest first */
    size_t foreground_loads;   /* all others but lookups */
    struct oc_list sliders;
    struct oc_list waiting_saves; /* oldest first */

    struct oc_list waits;        /* oldest first */
    unsigned awaited, signalled; /* sets of enum oc_kv_signal */
    uint64_t step_ns;            /* when the timer fires, or UINT64_MAX */
    struct oc_kv_listener unpins;
};

void oc_kv_requests_init(struct oc_kv_requests *r, const struct oc_kv_requests_ops *ops,
                         struct oc_kv_store *store, struct oc_kv_queue_config cfg);
/* No request may be left. Afterwards it never calls its driver. */
void oc_kv_requests_done(struct oc_kv_requests *r);
/* Call these two before the first request. A tier that is off is ignored. */
void oc_kv_requests_add_tier(struct oc_kv_requests *r, struct oc_kv_tier *tier);
void oc_kv_requests_set_pooling(struct oc_kv_requests *r, struct oc_kv_pooling *pooling);
/* Resumes the waits that have had a signal or have reached their deadline, oldest first. */
void oc_kv_requests_step(struct oc_kv_requests *r);
/* These two only set the timer, so they may be called from anywhere. */
void oc_kv_requests_signal(struct oc_kv_requests *r, enum oc_kv_signal signal);
void oc_kv_requests_budget_changed(struct oc_kv_requests *r);
/* The most that a tenant's requests can use of the pool. Only the first may exceed its quota. */
uint64_t oc_kv_requests_pool_bytes(const struct oc_kv_requests *r, uint8_t share);

/* ---- for core/kv/request only ---- */

static inline uint64_t oc_kv_requests_now(struct oc_kv_requests *r) {
    return r->ops->now_ns(r);
}

/* The wait of a request to which oc_kv_pooling_pace has given no blocks. */
void oc_kv_wait_for_moves(struct oc_kv_requests *r, struct oc_kv_wait *w,
                          const struct oc_kv_pace *pace);

/* True: `admitted` is called later. False: it has its reservation now. */
bool oc_kv_queue_join(struct oc_kv_requests *r, struct oc_kv_queued *queued);
/* See oc_kv_admission_end. */
void oc_kv_queue_leave(struct oc_kv_requests *r, struct oc_kv_applicant *a);

#endif
