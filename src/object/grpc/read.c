/* Get, Stat, MultiGet and the lists. A message is built where its bytes lie: its few first bytes
 * are written into the room in front of them. */
#include "object/grpc/call.h"
#include "object/op/wire.h"

/* Up to here an item is copied into the send queue, so that a few bytes do not keep a buffer. */
#define COPY_MAX 4096u

/* Without a limit, a page with its token and framing fits the 4 MiB that gRPC libraries accept. */
#define DEFAULT_PAGE_BYTES (((uint64_t)4 << 20) - OC_KEY_MAX - 1024)

/* StatResponse, MultiGetRequest, MultiGetResponse */
enum { STAT_VALUE_LENGTH = 1, STAT_VERSION, STAT_EXPIRES, STAT_TYPE };
enum { KEYS = 1 };
enum { INDEX = 1, FOUND, VERSION, VALUE_LENGTH, CHUNK };

static_assert(OC_CACHE_GET_RESPONSE_HEAD_MAX <= OC_OP_ROOM, "a message's header fits in the room");

/* The slice with `head` written in front of it. */
static struct oc_slice with_head(struct oc_slice slice, const uint8_t *head, size_t len) {
    uint8_t *at = (uint8_t *)(uintptr_t)slice.p - len;

    return (struct oc_slice){memcpy(at, head, len), len + slice.len, slice.owner};
}

/* ---- Get ---- */

static void get_found(struct oc_op *op, const struct oc_op_value *value) {
    /* A node that forwards a large value must know that before the first byte. */
    if ((op->want_version || (op->forwarded && value->len > OC_INLINE_MAX)) && !value->unsized) {
        oc_grpc_tell(oc_grpc_of(op)->call, "x-object-version", value->version);
        oc_grpc_tell(oc_grpc_of(op)->call, "x-object-length", value->len);
    }
}

static void get_found_with_details(struct oc_op *op, const struct oc_op_value *value) {
    struct oc_call *call = oc_grpc_of(op)->call;
    uint16_t detail = oc_expiry_detail(value->expires_at_ms, value->default_expiry);

    get_found(op, value);
    if (detail != 0) {
        oc_grpc_tell(call, OC_OP_DETAIL_HEADER, detail);
    }
    if (value->expires_at_ms != 0) {
        oc_grpc_tell(call, "x-object-expires", oc_expiry_seconds(value->expires_at_ms));
    }
    if (value->content_type.len > 0) {
        (void)OC_COUNT(oc_call_add_header(call, OC_OP_TYPE_HEADER, value->content_type) == 0);
    }
}

static bool get_data(struct oc_op *op, const struct oc_op_data *data) {
    struct oc_call *call = oc_grpc_of(op)->call;
    struct oc_slice slices[1 + OC_OP_SLICES_MAX];
    uint8_t head[OC_CACHE_GET_RESPONSE_HEAD_MAX];
    size_t n = oc_cache_get_response_head(head, data->len);

    if (data->room && data->count == 1) {
        struct oc_slice m = with_head(data->slices[0], head, n);

        return m.owner == NULL ? oc_call_send_copy(call, oc_span(m.p, m.len))
                               : oc_call_send(call, &m, 1);
    }
    slices[0] = (struct oc_slice){oc_arena_copy(oc_call_arena(call), oc_span(head, n)).p, n, NULL};
    if (slices[0].p == NULL) {
        oc_op_cancel(op);
        oc_svc_refuse(op->w, call, OC_E_EXHAUSTED, oc_svc_no_memory);
        return true;
    }
    memcpy(slices + 1, data->slices, data->count * sizeof slices[0]);
    return oc_call_send(call, slices, 1 + data->count);
}

/* A Get that another node forwards for an HTTP client has what is wanted in its headers. */
static void read_wants(struct oc_grpc_call *c, struct oc_svc_want *want) {
    static const struct oc_op_sink sink = {
        .found = get_found_with_details, .data = get_data, .end = oc_grpc_end};
    struct oc_span kind = oc_call_header(c->call, "x-want");

    c->op.want_version = kind.len > 0 || oc_call_header(c->call, "x-want-version").len > 0;
    if (kind.len > 0) {
        *want = (struct oc_svc_want){.kind = OC_SVC_WANT_WHOLE,
                                     .head = oc_span_equal(kind, OC_SPAN_LIT("head"))};
        oc_svc_want_fields(want, oc_call_header(c->call, "range"),
                           oc_call_header(c->call, "if-range"),
                           oc_call_header(c->call, "if-none-match"));
    }
    if (oc_call_header(c->call, "x-want-details").len > 0) {
        want->details = true;
        c->op.sink = &sink;
    }
}

void oc_grpc_get(struct oc_call *call, struct oc_span message) {
    static const struct oc_op_sink sink = {
        .found = get_found, .data = get_data, .end = oc_grpc_end};
    struct oc_cache_get_request m;

    if (oc_cache_get_request_decode(message, &m) != 0) {
        oc_svc_malformed(oc_svc_worker_of(call), call);
        return;
    }
    struct oc_grpc_call *c = oc_grpc_call_new(call, &sink);
    struct oc_op_read read = {.want = {.start = m.start, .end = m.end}};
    if (c == NULL) {
        return;
    }
    if (c->op.w->routes != NULL) {
        read_wants(c, &read.want);
    }
    c->op.w->svc->ops->get(&c->op, m.key, &read);
}

/* ---- Stat ---- */

static void stat_found(struct oc_op *op, const struct oc_op_value *value) {
    uint8_t reply[5 * (OC_PB_VARINT_MAX + 1) + OC_OP_TYPE_MAX];
    struct oc_pb_writer w = oc_pb_writer(reply, sizeof reply);

    oc_pb_put_int64_opt(&w, STAT_VALUE_LENGTH, (int64_t)value->len);
    oc_pb_put_int64_opt(&w, STAT_VERSION, (int64_t)value->version);
    oc_pb_put_int64_opt(&w, STAT_EXPIRES, oc_expiry_seconds(value->expires_at_ms));
    if (!op->forwarded) {
        oc_pb_put_bytes_opt(&w, STAT_TYPE, oc_stored_type_split(value->content_type).type);
    } else {
        oc_pb_put_bytes_opt(&w, STAT_TYPE, value->content_type);
        oc_pb_put_int64_opt(&w, OC_WIRE_EXPIRY_DETAIL,
                            oc_expiry_detail(value->expires_at_ms, value->default_expiry));
    }
    /* The only message. */
    (void)oc_call_send_copy(oc_grpc_of(op)->call, oc_span(reply, (size_t)(w.p - reply)));
}

static void stat_end(struct oc_op *op, const struct oc_op_result *result) {
    if (result->code != OC_E_NOT_FOUND || oc_grpc_of(op)->absence == 0) {
        oc_grpc_end(op, result);
        return;
    }
    uint8_t reply[OC_PB_VARINT_MAX + 1];
    struct oc_pb_writer w = oc_pb_writer(reply, sizeof reply);

    oc_pb_put_int64_opt(&w, STAT_VERSION, (int64_t)oc_grpc_of(op)->absence);
    /* The only message. */
    (void)oc_call_send_copy(oc_grpc_of(op)->call, oc_span(reply, (size_t)(w.p - reply)));
    oc_grpc_end(op, &(struct oc_op_result){0});
}

void oc_grpc_stat(struct oc_call *call, struct oc_span message) {
    static const struct oc_op_sink sink = {.found = stat_found, .end = stat_end};
    struct oc_span key;

    if (oc_cache_delete_request_decode(message, &key) != 0) { /* it has the same shape */
        oc_svc_malformed(oc_svc_worker_of(call), call);
        return;
    }
    struct oc_grpc_call *c = oc_grpc_call_new(call, &sink);
    if (c != NULL) {
        const struct oc_op_read read = {.stat = true,
                                        .watch = oc_call_header(call, OC_OP_WATCH_HEADER).len > 0,
                                        .want.details = true};

        c->absence = read.watch ? oc_op_absence(c->op.w, key) : 0;
        c->op.w->svc->ops->get(&c->op, key, &read);
    }
}

/* ---- MultiGet ---- */

static bool multi_item(struct oc_op *op, const struct oc_op_item *item) {
    struct oc_call *call = oc_grpc_of(op)->call;
    uint8_t head[OC_OP_ITEM_ROOM];
    struct oc_pb_writer w = oc_pb_writer(head, sizeof head);

    oc_pb_put_int64_opt(&w, INDEX, item->index);
    if (item->found) {
        oc_pb_put_bool(&w, FOUND, true);
    }
    oc_pb_put_int64_opt(&w, VERSION, (int64_t)item->value.version);
    oc_pb_put_int64_opt(&w, VALUE_LENGTH, (int64_t)item->value.len);
    if (item->chunk.len == 0) {
        return oc_call_send_copy(call, oc_span(head, (size_t)(w.p - head)));
    }
    oc_pb_put_len(&w, CHUNK, item->chunk.len);
    OC_CHECK(!w.overflow);
    struct oc_slice m = with_head(item->chunk, head, (size_t)(w.p - head));
    return m.len <= COPY_MAX ? oc_call_send_copy(call, oc_span(m.p, m.len))
                             : oc_call_send(call, &m, 1);
}

void oc_grpc_multi_get(struct oc_call *call, struct oc_span message) {
    static const struct oc_op_sink sink = {.item = multi_item, .end = oc_grpc_end};
    struct oc_svc_worker *w = oc_svc_worker_of(call);
    struct oc_pb_reader r = oc_pb_reader(message);
    struct oc_span keys[OC_OP_KEYS_MAX + 1];
    struct oc_pb_field f;
    size_t count = 0;
    int e = 0, more;

    while (e == 0 && count <= OC_OP_KEYS_MAX && (more = oc_pb_next(&r, &f)) != 0) {
        e = more < 0 ? more : f.number == KEYS ? oc_pb_as_string(&f, &keys[count++]) : 0;
    }
    if (e != 0) {
        oc_svc_malformed(w, call);
    } else if (count > OC_OP_KEYS_MAX) {
        oc_svc_refuse(w, call, OC_E_INVALID, "more than 1000 keys in one call");
    } else if (count == 0) {
        oc_call_finish(call, 0, OC_SPAN_EMPTY);
    } else {
        struct oc_grpc_call *c = oc_grpc_call_new(call, &sink);

        if (c != NULL) {
            w->svc->ops->multi_get(&c->op, keys, count);
        }
    }
}

/* ---- List, ListWithValues and their local forms ---- */

static void list_page(struct oc_op *op, const struct oc_op_page *page) {
    struct oc_call *call = oc_grpc_of(op)->call;

    if (!oc_svc_tell_missing(op, call, page->missing)) {
        return;
    }
    if (page->count == 0) {
        (void)oc_call_send_copy(call, OC_SPAN_EMPTY); /* an empty page is an empty message */
    } else {
        (void)oc_call_send(call, page->slices, page->count); /* the only message */
    }
}

void oc_grpc_list(struct oc_call *call, struct oc_span message) {
    static const struct oc_op_sink sink = {.page = list_page, .end = oc_grpc_end};
    struct oc_cache_list_request m;

    if (oc_cache_list_request_decode(message, &m) != 0) {
        oc_svc_malformed(oc_svc_worker_of(call), call);
        return;
    }
    struct oc_grpc_call *c = oc_grpc_call_new(call, &sink);
    if (c == NULL) {
        return;
    }
    int method = c->op.method;
    struct oc_op_scan scan = {
        .prefix = m.prefix,
        .after = m.start_key,
        .token = m.continuation_token,
        .limit = m.limit,
        .page_bytes = m.limit <= 0 ? DEFAULT_PAGE_BYTES : 0,
        .values = method == OC_SVC_M_LIST_VALUES || method == OC_SVC_M_LIST_LOCAL_VALUES,
        .local = method == OC_SVC_M_LIST_LOCAL || method == OC_SVC_M_LIST_LOCAL_VALUES,
    };
    oc_svc_scan_headers(call, &scan);
    c->op.w->svc->ops->scan(&c->op, &scan);
}
