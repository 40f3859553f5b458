/* Runs the queue for the query budgets (core/block/admission.h) on the control loop. */
#ifndef OC_KV_MANAGER_CACHE_QUEUE_H
#define OC_KV_MANAGER_CACHE_QUEUE_H

#include "core/block/admission.h"
#include "io/loop.h"

/* A query stops waiting when no older one has made progress for `stall_ns`, or after `timeout_ns`.
 */
struct oc_kv_queue_config {
    uint64_t stall_ns, timeout_ns;
};

struct oc_kv_queue {
    struct oc_kv_queue_config cfg;
    struct oc_kv_admission admission;
    struct oc_loop *loop;
    struct oc_timer timer; /* runs only while a query waits */
};

struct oc_kv_queued {
    struct oc_kv_applicant applicant;
    void (*admitted)(struct oc_kv_queued *q); /* also when it has given up */
};

/* True: `admitted` is called later. False: it has its reservation now. */
bool oc_kv_queue_join(struct oc_kv_queue *q, struct oc_kv_queued *queued);
/* See oc_kv_admission_end. */
void oc_kv_queue_leave(struct oc_kv_queue *q, struct oc_kv_applicant *a);

#endif
