/* A cursor does not name its node, so all members are asked, as they are for the page itself. That
 * leaves all its bits for the random part. The first member that knows it ends the search. */
#include "object/remote/find_cursor.h"

#include "object/op/cursors.h"
#include "object/remote/fan.h"

#define PATH           "/ocache.v1.Scans/FindCursor"
#define REQUEST_BYTES  (1 + OC_PB_VARINT_MAX)
#define RESPONSE_BYTES (REQUEST_BYTES + OC_KEY_MAX)

/* Each message has only the field 1. */
static bool read_field(struct oc_span message, struct oc_pb_field *ret) {
    struct oc_pb_reader reader = oc_pb_reader(message);

    while (oc_pb_next(&reader, ret) == 1) {
        if (ret->number == 1) {
            return true;
        }
    }
    return false;
}

/* ---- asking ---- */

static bool read_position(const struct oc_fan_leg *leg, struct oc_span *ret) {
    struct oc_pb_field field;

    return leg->ended && leg->code == 0 && read_field(oc_fan_message(leg), &field) &&
           oc_pb_as_bytes(&field, ret) == 0 && ret->len > 0 && ret->len <= OC_KEY_MAX;
}

static void progress(struct oc_fan *fan) {
    struct oc_fan_leg *failed = NULL;
    struct oc_span position;

    for (struct oc_fan_leg *leg = fan->legs; leg < fan->legs + fan->leg_count; leg++) {
        if (read_position(leg, &position)) {
            const struct oc_slice slice = {position.p, position.len, NULL};

            (void)oc_op_data(fan->caller,
                             &(struct oc_op_data){&slice, 1, slice.len, false}); /* the last */
            oc_fan_end(fan, 0, OC_SPAN_EMPTY);
            return;
        }
        /* Go nodes do not have the method. */
        if (leg->code != 0 && leg->code != OC_E_UNIMPLEMENTED) {
            failed = leg;
        }
    }
    if (fan->ended < fan->leg_count) {
        return;
    }
    if (failed != NULL) {
        oc_fan_fail(failed); /* it may know the cursor, so the client can try again */
    } else {
        oc_fan_end(fan, OC_E_NOT_FOUND, OC_SPAN_EMPTY);
    }
}

void oc_remote_find_cursor(struct oc_op *caller, uint64_t cursor) {
    static const struct oc_fan_kind kind = {.path = PATH,
                                            .max_message_bytes = RESPONSE_BYTES,
                                            .at_once = OC_FAN_AT_ONCE,
                                            .unary = true,
                                            .progress = progress};
    const struct oc_replica_io *io = caller->w->replica;
    uint8_t request[REQUEST_BYTES];
    struct oc_pb_writer writer = oc_pb_writer(request, sizeof request);

    /* The layout knows sooner than the ring which members are up. */
    if (io != NULL && io->layout != NULL) {
        caller->by_layout = !oc_replica_layout(caller->w->replica)->fallback;
    }
    struct oc_fan *fan = oc_fan_new(caller, &kind, sizeof request);

    if (fan == NULL) {
        return;
    }
    oc_pb_put_uint64(&writer, 1, cursor);
    if (oc_buf_append(&fan->request, request, (size_t)(writer.p - request)) != 0) {
        oc_fan_end(fan, OC_E_EXHAUSTED, oc_span_str(oc_forward_no_room));
        return;
    }
    oc_fan_add_all(fan);
    oc_fan_run(fan);
}

/* ---- answering ---- */

static int encode_position(struct oc_cursors *cursors, uint64_t cursor, struct oc_buf *response) {
    OC_CLEANUP(oc_buf_done) struct oc_buf position;

    oc_buf_init(&position, OC_KEY_MAX);
    int r = oc_cursors_find(cursors, cursor, &position);

    if (r != 0 || (r = oc_buf_reserve(response, REQUEST_BYTES + position.len)) != 0) {
        return r;
    }
    struct oc_pb_writer writer = oc_pb_writer(response->data, REQUEST_BYTES + position.len);

    oc_pb_put_bytes(&writer, 1, oc_buf_span(&position));
    response->len = (size_t)(writer.p - response->data);
    oc_cursors_end(cursors, cursor); /* the asking node remembers the scan from now on */
    return 0;
}

static void on_message(struct oc_call *call, struct oc_span message) {
    struct oc_cursors *cursors = oc_svc_worker_of(call)->svc->cursors;
    OC_CLEANUP(oc_buf_done) struct oc_buf response;
    struct oc_pb_field field;
    uint64_t cursor;

    oc_buf_init(&response, RESPONSE_BYTES);
    if (!read_field(message, &field) || oc_pb_as_uint64(&field, &cursor) != 0) {
        oc_call_finish(call, OC_E_INVALID, OC_SPAN_LIT("the request has no cursor"));
    } else if (cursors != NULL && encode_position(cursors, cursor, &response) == OC_E_EXHAUSTED) {
        oc_call_finish(call, OC_E_EXHAUSTED, oc_span_str(oc_svc_no_memory));
    } else {
        (void)oc_call_send_copy(call, oc_buf_span(&response)); /* the only message */
        oc_call_finish(call, 0, OC_SPAN_EMPTY);
    }
}

static void on_closed(struct oc_call *call, int code) {
    (void)call; /* it has no state */
    (void)code;
}

const struct oc_method oc_find_cursor_method = {.path = PATH,
                                                .always = true,
                                                .max_message_bytes = 4096,
                                                .message = on_message,
                                                .closed = on_closed};
