/* A request that goes by the layout. It stands between the caller's operation and an inner one,
 * local or remote, and may start that again when the layout is changing. */
#ifndef OC_OBJECT_REPLICA_REQUEST_H
#define OC_OBJECT_REPLICA_REQUEST_H

#include "object/local/local.h"
#include "object/replica/worker.h"

/* Every kind of request fits in so many bytes. */
#define OC_REPLICA_REQUEST_BYTES 2048u

struct oc_replica_request {
    struct oc_op *caller; /* NULL once it is over */
    struct oc_svc_worker *w;
    void (*step)(struct oc_replica_request *rq); /* after a wait */
    struct oc_span key;
    void *owned;                   /* freed with the request */
    struct oc_svc_charge key_held; /* oc_svc_hold_key */
    struct oc_forward_buffer *buffer;
    struct oc_slice *held; /* see oc_request_hold */
    unsigned held_count;
    struct oc_list link;
    struct oc_watched watched;
    struct oc_timer timer;
    struct oc_request_waits {
        unsigned count;
        uint64_t first_ns;
        uint64_t limit_ms, since_ns; /* of the last wait, and of those in a row with that limit */
        uint64_t failed_in;          /* the generation of the layout at the last failure */
    } wait;
    uint64_t arriving_ns; /* when it first waited for a value that is on its way here, or 0 */
    struct oc_fetch_wait fetch;
    uint64_t fetched_in; /* the generation of the layout in which other owners were last asked */
    struct oc_op inner;
    uint8_t short_key[96];
};

/* The head of a struct of up to OC_REPLICA_REQUEST_BYTES, whose rest is not zeroed. Copies the key
 * and attaches `driver` to the caller, which may be NULL. NULL: the caller was refused. */
struct oc_replica_request *oc_request_new(struct oc_svc_worker *w, struct oc_op *caller,
                                          struct oc_span key, const struct oc_op_driver *driver);
/* For a request without a key: copies of the spans, in rq->owned. NULL: it was refused. */
struct oc_span *oc_request_copy(struct oc_replica_request *rq, const struct oc_span *spans,
                                size_t count);
/* Prepares rq->inner, with the caller's properties. */
struct oc_op *oc_request_inner(struct oc_replica_request *rq, const struct oc_op_sink *sink);
/* Ends the caller's operation, if it is still there, and the request. The request's memory lasts
 * until the end of the loop iteration. */
void oc_request_end(struct oc_replica_request *rq, const struct oc_op_result *result);
void oc_request_refuse(struct oc_replica_request *rq, int code, const char *text);
/* Appends the slices to rq->held, while a result waits for a commit. False: out of memory. */
bool oc_request_hold(struct oc_replica_request *rq, const struct oc_slice *slices, unsigned count);
void oc_request_drop_held(struct oc_replica_request *rq);
/* For drivers. */
void oc_request_cancel(void *state);
void oc_request_resume(void *state);

/* Calls rq->step a little later. False, with nothing done, if the request has waited for limit_ms.
 * Each cause has its own limit, and earlier waits with another one do not count against it. */
bool oc_request_wait(struct oc_replica_request *rq, uint64_t limit_ms);
/* The same after another node has failed the request. Each new layout gets the full time. */
bool oc_request_fail_over(struct oc_replica_request *rq);
/* The same for OC_READ_ARRIVING, with a limit of its own. */
bool oc_request_wait_for_value(struct oc_replica_request *rq);
/* Asks the other owners for those of the keys that this node lacks, and then calls
 * rq->step. False, with nothing done, if no copy can come. */
bool oc_request_fetch(struct oc_replica_request *rq, const struct oc_span *keys, size_t count);
/* Calls rq->step a little later, or ends the request if no commit comes. */
void oc_request_wait_for_commit(struct oc_replica_request *rq);
/* The same for a way other than HERE and FORWARD, but it ends the request at the limit. */
void oc_request_wait_for(struct oc_replica_request *rq, enum oc_way way);
/* Whether to send the request on now. If not, it waits or has ended: a node that was sent a request
 * for another primary first gives the layouts time to agree. */
bool oc_request_may_forward(struct oc_replica_request *rq);
/* Routes a key, or all keys if `ret` is NULL. Before the machine has started the answer is WAIT. */
enum oc_way oc_request_route(struct oc_svc_worker *w, struct oc_span key, bool write,
                             struct oc_key_route *ret);
/* Whether a new operation goes by the gossip ring. */
bool oc_request_goes_by_ring(const struct oc_op *op);

void oc_request_free_retired(struct oc_replica_worker *rw);

/* ---- the operations ---- */
void oc_replica_get(struct oc_op *caller, struct oc_span key, const struct oc_op_read *read);
void oc_replica_multi_get(struct oc_op *caller, const struct oc_span *keys, size_t count);
void oc_replica_scan(struct oc_op *caller, const struct oc_op_scan *scan);
void oc_replica_delete_prefix(struct oc_op *caller, const struct oc_op_prefix *what);
void oc_replica_put(struct oc_op *caller, struct oc_span key, const struct oc_op_meta *meta);
void oc_replica_delete(struct oc_op *caller, struct oc_span key, const struct oc_op_meta *meta);
void oc_replica_set_ttl(struct oc_op *caller, struct oc_span key, const struct oc_op_meta *meta);

#endif
