/* Keeps transfers with slow clients from holding all bulk buffers.
 *
 * A bulk buffer is pinned if its transfer keeps it for as long as the client takes. Only a part of
 * the pool may be pinned. Any further transfer gets its buffer on loan. A download uses that only
 * to verify a chunk, and sends through a small buffer of its own, its outlet. An upload writes what
 * it has to its file when the loan is recalled.
 *
 * Everything runs on the worker's thread, unless it takes the service. */
#ifndef OC_OBJECT_OP_SLOW_H
#define OC_OBJECT_OP_SLOW_H

#include "core/seglog/format.h"
#include "object/op/op.h"

struct oc_svc;

/* ---- pinned buffers ---- */

/* How much of the pool may be pinned, in eighths, before such a transfer gives way. */
enum oc_svc_pin_limit { OC_PIN_SLOW = 3, OC_PIN_UPLOAD = 5, OC_PIN_FAST = 6 };

/* False: no more may be pinned. */
bool oc_svc_pin(struct oc_svc *s, enum oc_svc_pin_limit limit);
/* Beyond the limit, for a transfer that has no other way. */
void oc_svc_pin_anyway(struct oc_svc *s);
void oc_svc_unpin(struct oc_svc *s);
bool oc_svc_too_many_pinned(const struct oc_svc *s, enum oc_svc_pin_limit limit);
/* So few are left for loans that a request may wait for a slow client. */
bool oc_svc_nearly_all_pinned(const struct oc_svc *s);

/* ---- buffers on loan ---- */

struct oc_svc_loan {
    struct oc_list link; /* initialised; in the worker's list while the loan runs */
    uint64_t since_ns;
    void (*recall)(struct oc_svc_loan *loan); /* the loan is over when this is called */
};

/* Begins the loan, or renews it. It is recalled after some milliseconds: the sooner if other
 * requests wait for buffers. */
void oc_svc_loan_begin(struct oc_svc_worker *w, struct oc_svc_loan *loan);
static inline void oc_svc_loan_end(struct oc_svc_loan *loan) {
    oc_list_remove(&loan->link);
}
/* For buffers.c: recalls the loans that are due. */
void oc_svc_loans_turn(struct oc_svc_worker *w);

/* ---- outlets ---- */

#define OC_SVC_OUTLET_BYTES ((size_t)16 << 10)

/* Sixteen of them share a bulk buffer, which counts as pinned. */
struct oc_svc_outlet {
    struct oc_ref ref; /* the user's, for the send queue */
    void *user;
    struct oc_svc_outlets *group;
    struct oc_list link;                                 /* in the group's list while it is free */
    uint32_t crcs[OC_CHUNK_BYTES / OC_SVC_OUTLET_BYTES]; /* the user's, of a chunk's parts */
    uint8_t room[OC_OP_ROOM];
    uint8_t bytes[OC_SVC_OUTLET_BYTES];
};

/* NULL: this worker has no free one. */
struct oc_svc_outlet *oc_svc_outlet_take(struct oc_svc_worker *w);
/* Divides a bulk buffer into outlets, and takes one. NULL: there are too many, and the caller still
 * owns the buffer. */
struct oc_svc_outlet *oc_svc_outlet_make(struct oc_svc_worker *w, struct oc_block *block);
void oc_svc_outlet_put(struct oc_svc_outlet *outlet);

#endif
