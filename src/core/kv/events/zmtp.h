/* Follows the frames that a ZeroMQ peer sends (ZMTP 2.0 and 3.x; ZeroMQ's RFCs 15, 23 and 37), to
 * enforce the limits that libzmq lacks. It would keep any number of frames of an unfinished
 * message, and any number of subscriptions. */
#ifndef OC_CORE_KV_EVENTS_ZMTP_H
#define OC_CORE_KV_EVENTS_ZMTP_H

#include "base/span.h"

#define OC_ZMTP_FRAME_BYTES    4096u
#define OC_ZMTP_MESSAGE_FRAMES 32u

/* It starts zeroed. */
struct oc_zmtp {
    uint64_t sent_bytes; /* of complete frames with their headers, except heartbeats */
    bool introduced;     /* its first frame is complete */
    uint8_t password_len;
    uint8_t password[UINT8_MAX]; /* if that frame was a PLAIN login */

    enum { OC_ZMTP_GREETING, OC_ZMTP_HEADER, OC_ZMTP_BODY } state;
    uint8_t flags;
    unsigned frames; /* of the current message */
    size_t have, body_len;
    uint8_t bytes[8 + 2 * UINT8_MAX]; /* the first of the current greeting, header or body */
};

/* Returns NULL, or why the connection must end. */
const char *oc_zmtp_read(struct oc_zmtp *z, struct oc_span bytes);

#endif
