/* Calls of clients that other nodes serve. Messages are carried over one at a time, both windows
 * held back; a value is never gathered. */
#ifndef OC_OBJECT_FORWARD_H
#define OC_OBJECT_FORWARD_H

#include "core/codec/cache_pb.h"
#include "object/remote/remote.h"

/* ---- bytes on their way through: counted in the budget of the service ---- */
#define OC_FORWARD_ROOM  OC_OP_ITEM_ROOM /* in front of the bytes, for a message's head */
#define OC_FORWARD_BYTES ((size_t)OC_CHUNK_BYTES)

struct oc_forward_buffer {
    struct oc_ref ref;
    struct oc_list link; /* its user's */
    struct oc_svc *svc;
    struct oc_svc_charge charged;
    struct oc_relay *relay; /* instead of the charge: relay.h */
    size_t out_bytes;       /* as counted there */
    size_t cap, len;
    uint8_t data[]; /* OC_FORWARD_ROOM bytes, then cap */
};
static inline uint8_t *oc_forward_bytes(struct oc_forward_buffer *b) {
    return b->data + OC_FORWARD_ROOM;
}
/* NULL: the budget or the memory is exhausted. */
struct oc_forward_buffer *oc_forward_buffer_new(struct oc_svc *s, const struct oc_op *op,
                                                size_t cap);
void oc_forward_buffer_put(struct oc_forward_buffer *b); /* NULL is fine */
extern const char oc_forward_no_room[];

/* Calls oc_op.member, or else the key's owner by the ring of this moment. As oc_peer_call_new;
 * fills in the request's deadline and hops, and counts a failure. */
int oc_forward_call(const struct oc_op *caller, struct oc_span key, struct oc_peer_request *rq,
                    struct oc_peer_call **ret, char text[256]);
/* A response header that is a number. False: there is none. */
bool oc_forward_number(const struct oc_peer_call *pc, const char *name, uint64_t *ret);

/* ---- the operations ---- */
void oc_forward_get(struct oc_op *caller, struct oc_span key, const struct oc_op_read *read);
void oc_forward_stat(struct oc_op *caller, struct oc_span key, bool watch);
void oc_forward_put(struct oc_op *caller, struct oc_span key, const struct oc_op_meta *meta);
void oc_forward_delete(struct oc_op *caller, struct oc_span key, const struct oc_op_meta *meta);
void oc_forward_set_ttl(struct oc_op *caller, struct oc_span key, const struct oc_op_meta *meta);
void oc_forward_multi_get(struct oc_op *caller, const struct oc_span *keys, size_t count);
void oc_forward_delete_prefix(struct oc_op *caller, const struct oc_op_prefix *what);
void oc_list_cluster(struct oc_op *caller, const struct oc_op_scan *scan);

/* For the worker's pools. */
size_t oc_svc_forward_bytes(void);
size_t oc_svc_forward_put_bytes(void);

#endif
