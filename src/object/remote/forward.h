/* Calls of clients that other nodes serve. Messages are carried over one at a time, both windows
 * held back; a value is never gathered. */
#ifndef OC_OBJECT_FORWARD_H
#define OC_OBJECT_FORWARD_H

#include "object/op/internal.h"
#include "rpc/peers.h"

/* ---- bytes on their way through: counted in the budget of the service ---- */
#define OC_FORWARD_ROOM  16u /* in front of the bytes, for a message's head */
#define OC_FORWARD_BYTES ((size_t)OC_CHUNK_BYTES)

struct oc_forward_buffer {
    struct oc_ref ref;
    struct oc_list link; /* its user's */
    struct oc_svc *svc;
    uint64_t charged;
    size_t cap, len;
    uint8_t data[]; /* OC_FORWARD_ROOM bytes, then cap */
};
static inline uint8_t *oc_forward_bytes(struct oc_forward_buffer *b) {
    return b->data + OC_FORWARD_ROOM;
}
/* NULL: the budget or the memory is exhausted. */
struct oc_forward_buffer *oc_forward_buffer_new(struct oc_svc *s, size_t cap);
void oc_forward_buffer_put(struct oc_forward_buffer *b); /* NULL is fine */
extern const char oc_forward_no_room[];

/* ---- forward.c ---- */
/* Delete: one message each way. */
void oc_forward_unary(struct oc_call *call, enum oc_svc_method method, struct oc_peer *peer,
                      unsigned hops, struct oc_span message);
/* want NULL: the message says it all; else an HTTP request for raw bytes, or with conditions. */
void oc_forward_get(struct oc_call *call, struct oc_peer *peer, unsigned hops,
                    struct oc_span message, const struct oc_svc_want *want);
void oc_forward_writable(struct oc_call *call);
void oc_forward_closed(struct oc_call *call, int code);
/* A Get that another node forwards for an HTTP client: what is wanted is in its headers. */
bool oc_forward_want(const struct oc_call *call, struct oc_svc_want *ret);
/* … whose object is this one. */
void oc_forward_tell_object(struct oc_call *call, const struct oc_object *obj);

/* ---- forward_put.c ---- */
void oc_forward_put_piece(struct oc_call *call, struct oc_span bytes, uint64_t message_len,
                          bool begin, bool end);
void oc_forward_put_half_closed(struct oc_call *call);
void oc_forward_put_closed(struct oc_call *call, int code);
/* As oc_svc_put_set_ttl and oc_svc_put_fail; false: the put is served here. */
bool oc_forward_put_set_ttl(struct oc_call *call, int64_t ttl_seconds);
bool oc_forward_put_fail(struct oc_call *call, int code, const char *text);

/* ---- forward_many.c, forward_prefix.c, forward_stat.c, list_cluster.c ---- */
void oc_forward_stat(struct oc_call *call, struct oc_span key, unsigned hops,
                     struct oc_span message);
void oc_forward_multi_get(struct oc_call *call, struct oc_span message);
void oc_forward_multi_writable(struct oc_call *call);
void oc_forward_delete_prefix(struct oc_call *call, struct oc_span message);
void oc_list_cluster(struct oc_call *call, struct oc_span message, bool values);
void oc_forward_fan_closed(struct oc_call *call, int code);

#endif
