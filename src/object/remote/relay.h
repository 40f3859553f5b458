/* The memory of one forwarded download. It is reserved in the forwarding budget
 * before the response begins, so that no download is cut off for lack of it. The user keeps to the
 * reservation: it opens the owner's flow-control window only by the bytes that have left.
 *
 * The window follows the client's pace, so slow clients hold little and leave room for others. */
#ifndef OC_OBJECT_REMOTE_RELAY_H
#define OC_OBJECT_REMOTE_RELAY_H

#include "object/op/pace.h"
#include "object/remote/forward.h"

struct oc_relay {
    struct oc_ref ref; /* the user's, and one for each buffer */
    struct oc_svc *svc;
    uint32_t window;
    struct oc_client_pace pace;
    struct oc_svc_charge charged;
    size_t out_bytes; /* in buffers that were handed on, and are not sent yet */
    /* Called when that has fallen, perhaps deep inside the sending of something else. */
    void (*drained)(void *user);
    void *user;
};

/* Whether a download that has shown no pace yet may have the wide window. */
bool oc_relay_has_room(const struct oc_svc_worker *w);
/* NULL: there is no room for another download. */
struct oc_relay *oc_relay_new(const struct oc_op *op, bool wide, void (*drained)(void *user),
                              void *user);
/* The client has taken so many bytes. Sets `window`, and reserves what a larger one needs. */
void oc_relay_pace(struct oc_relay *relay, const struct oc_op *op, size_t bytes);
/* Returns what a smaller window no longer needs. `coming` bytes may still arrive or are gathered.
 */
void oc_relay_trim(struct oc_relay *relay, size_t coming);
/* No callback follows. The reservation ends with the last buffer. NULL is fine. */
void oc_relay_close(struct oc_relay *relay);
/* A buffer within the reservation. NULL when out of memory. */
struct oc_forward_buffer *oc_relay_buffer_new(struct oc_relay *relay, size_t cap);
/* Before the buffer is handed on. */
void oc_relay_count_out(struct oc_forward_buffer *b);

/* Whether the forwarding budget is so full that clients that stand still should be given up. */
bool oc_forward_is_pressed(const struct oc_svc *s);

#endif
