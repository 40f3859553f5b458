/* The memory of one forwarded download of a large value. It is reserved in the forwarding budget
 * before the response begins, so that no download is cut off for lack of it. The user keeps to the
 * reservation: it opens the owner's flow-control window only by the bytes that have left.
 *
 * Only a part of the budget is for downloads with the usual window. Further ones use a narrow one,
 * so that slow clients leave room for other requests. */
#ifndef OC_OBJECT_REMOTE_RELAY_H
#define OC_OBJECT_REMOTE_RELAY_H

#include "object/remote/forward.h"

struct oc_relay {
    struct oc_ref ref; /* the user's, and one for each buffer */
    struct oc_svc *svc;
    struct oc_svc_charge charged;
    size_t out_bytes; /* in buffers that were handed on, and are not sent yet */
    /* Called when that has fallen, perhaps deep inside the sending of something else. */
    void (*drained)(void *user);
    void *user;
};

/* NULL: there is no room for another download with this window. */
struct oc_relay *oc_relay_new(const struct oc_op *op, bool narrow, void (*drained)(void *user),
                              void *user);
/* No callback follows. The reservation ends with the last buffer. NULL is fine. */
void oc_relay_close(struct oc_relay *relay);
/* A buffer within the reservation. NULL when out of memory. */
struct oc_forward_buffer *oc_relay_buffer_new(struct oc_relay *relay, size_t cap);
/* Before the buffer is handed on. */
void oc_relay_count_out(struct oc_forward_buffer *b);

/* Whether the forwarding budget is so full that clients that stand still should be given up. */
bool oc_forward_is_pressed(const struct oc_svc *s);

#endif
