/* The Transfer service: it lets peers read this manager's blocks. */
#ifndef OC_KV_TRANSFER_SOURCE_H
#define OC_KV_TRANSFER_SOURCE_H

#include "core/kv/ticket/queue.h"
#include "core/kv/ticket/spread.h"
#include "kv/transfer/transfer.h"

struct oc_kv_source {
    const struct oc_kv_transfer *transfer;
    struct oc_windows windows;
    struct oc_spread_table spread; /* off until the owner initializes it */
    struct oc_timer sweep;
    struct oc_grant_queue queue;
    struct oc_timer dispatch;
    uint64_t releases;
    uint64_t progress; /* changes while any grant is being read */
    /* Gets each request for a grant. The owner may replace it with one that first brings blocks
     * into the pool. */
    void (*on_authorize)(struct oc_call *call, struct oc_span message);
};

/* The user data of an authorization that has not been answered yet. */
struct oc_kv_parked {
    void (*closed)(struct oc_kv_parked *p); /* the call has gone */
};

void oc_kv_source_init(struct oc_kv_source *s, const struct oc_kv_transfer *transfer,
                       uint64_t budget_bytes);
/* Revokes every grant. No call may arrive any more. */
void oc_kv_source_done(struct oc_kv_source *s);
/* Releases the window's shared-memory holds: its link has ended. */
void oc_kv_source_unlinked(struct oc_kv_source *s, const struct oc_kv_uuid *window);

/* Answers a request for a grant from the blocks that are in the pool. */
void oc_kv_source_authorize(struct oc_call *call, struct oc_span message);
/* Counts a use of the chain's end, which a read reaches last and eviction first. Call it before a
 * request waits. The request has a well-formed namespace. */
void oc_kv_source_expect(const struct oc_kv_source *s,
                         const Orbitkv__V1__AuthorizeTransferRequest *rq);
/* How long a request may be kept waiting. */
uint64_t oc_kv_source_wait_ms(const struct oc_kv_source *s,
                              const Orbitkv__V1__AuthorizeTransferRequest *rq);
/* Tells a requester with a `wait_ms` to ask again. */
void oc_kv_source_defer(struct oc_call *call, uint64_t progress);

#define OC_KV_SOURCE_METHODS 3u
extern const struct oc_method oc_kv_source_methods[OC_KV_SOURCE_METHODS];

#endif
