/* It looks at one byte at a time, so the result cannot depend on how they were cut into reads. */
#include "core/kv/events/zmtp.h"

enum { FLAG_MORE = 1, FLAG_LONG = 2, FLAG_COMMAND = 4 };

static bool begins_with(const struct oc_zmtp *z, struct oc_span name) {
    return z->have >= name.len && memcmp(z->bytes, name.p, name.len) == 0;
}

static void read_login(struct oc_zmtp *z) {
    size_t at = sizeof "\5HELLO" + z->bytes[6]; /* after the user name and its length */

    if (begins_with(z, OC_SPAN_LIT("\5HELLO")) && at < z->have &&
        at + 1 + z->bytes[at] == z->have) {
        z->password_len = z->bytes[at];
        memcpy(z->password, z->bytes + at + 1, z->password_len);
    }
}

static const char *end_frame(struct oc_zmtp *z) {
    bool heartbeat =
        (z->flags & (FLAG_COMMAND | FLAG_MORE)) == FLAG_COMMAND &&
        (begins_with(z, OC_SPAN_LIT("\4PING")) || begins_with(z, OC_SPAN_LIT("\4PONG")));

    if (!z->introduced) {
        read_login(z);
    }
    z->introduced = true;
    z->sent_bytes += heartbeat ? 0 : 2 + z->have;
    /* A command between the frames of a message does not end it. */
    z->frames =
        (z->flags & (FLAG_COMMAND | FLAG_MORE)) == 0 ? 0 : z->frames + (z->flags & FLAG_MORE);
    z->state = OC_ZMTP_HEADER;
    z->have = 0;
    return z->frames < OC_ZMTP_MESSAGE_FRAMES ? NULL : "a message has too many frames";
}

static const char *read_greeting(struct oc_zmtp *z) {
    if (z->bytes[0] != 0xff || (z->have == 10 && (z->bytes[9] & 1) == 0) ||
        (z->have == 11 && z->bytes[10] == 0)) {
        return "it does not speak ZMTP 2.0 or later";
    }
    if (z->have == (z->bytes[10] == 1 ? 12 : 64)) {
        z->state = OC_ZMTP_HEADER;
        z->have = 0;
    }
    return NULL;
}

static const char *read_header(struct oc_zmtp *z) {
    uint64_t len = 0;

    if (z->have < ((z->bytes[0] & FLAG_LONG) != 0 ? 9 : 2)) {
        return NULL;
    }
    for (size_t i = 1; i < z->have; i++) {
        len = len << 8 | z->bytes[i];
    }
    if (len > OC_ZMTP_FRAME_BYTES) {
        return "a frame is too long";
    }
    z->flags = z->bytes[0];
    z->body_len = len;
    z->state = OC_ZMTP_BODY;
    z->have = 0;
    return len == 0 ? end_frame(z) : NULL;
}

const char *oc_zmtp_read(struct oc_zmtp *z, struct oc_span bytes) {
    const char *problem = NULL;

    for (size_t i = 0; problem == NULL && i < bytes.len; i++) {
        if (z->have < sizeof z->bytes) {
            z->bytes[z->have] = bytes.p[i];
        }
        z->have++;
        if (z->state == OC_ZMTP_GREETING) {
            problem = read_greeting(z);
        } else if (z->state == OC_ZMTP_HEADER) {
            problem = read_header(z);
        } else if (z->have == z->body_len) {
            problem = end_frame(z);
        }
    }
    return problem;
}
