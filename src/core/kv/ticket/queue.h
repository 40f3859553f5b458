/* The requests that wait for a source's transfer budget.
 *
 * The next is the oldest request of the requester that holds the fewest bytes. Nobody passes it,
 * so small blocks cannot starve large ones. While others wait it gets only its share of the budget,
 * so a large request cannot starve small ones. */
#ifndef OC_CORE_KV_TICKET_QUEUE_H
#define OC_CORE_KV_TICKET_QUEUE_H

#include "core/kv/ticket/windows.h"

#define OC_GRANT_QUEUE_MAX   1024u
#define OC_GRANT_QUEUE_BYTES (UINT64_C(8) << 20)

/* The caller sets all but the link. */
struct oc_grant_request {
    struct oc_list link;
    struct oc_kv_uuid window;
    uint64_t block_bytes;  /* the least that is of use to it */
    uint64_t memory_bytes; /* that it takes while it waits */
    uint64_t age_ns;       /* on arrival: how long it has waited in earlier calls */
    uint64_t arrived_ns;
};

struct oc_grant_queue {
    struct oc_list requests; /* oldest first */
    size_t count;
    uint64_t memory_bytes;
};

void oc_grant_queue_init(struct oc_grant_queue *q);
/* Whether a new request has to wait. One that could never be granted does not. */
bool oc_grant_queue_blocks(const struct oc_grant_queue *q, const struct oc_windows *w,
                           uint64_t block_bytes);
/* False if the queue is full. */
bool oc_grant_queue_add(struct oc_grant_queue *q, struct oc_grant_request *r);
void oc_grant_queue_remove(struct oc_grant_queue *q, struct oc_grant_request *r);
/* The request to grant now, or NULL. It stays in the queue. */
struct oc_grant_request *oc_grant_queue_next(const struct oc_grant_queue *q,
                                             const struct oc_windows *w);
/* How many blocks a request that is not in the queue may get now. */
uint64_t oc_grant_queue_allowance(const struct oc_grant_queue *q, const struct oc_windows *w,
                                  uint64_t block_bytes);

#endif
