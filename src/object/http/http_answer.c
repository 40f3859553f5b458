/* What an operation gives, as an HTTP response: as JSON in the form that clients of the
 * gateway know (protojson with every member present), or the value's bytes as they are. */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <time.h>

#include "core/codec/base64.h"
#include "core/codec/json.h"
#include "core/seglog/hlc.h"
#include "object/http/http_objects.h"
#include "object/remote/remote.h"

#define PAGE_PIECE ((size_t)64 << 10)
#define TEXT_MAX   1024u /* of an error, as it is shown */

/* ---- lines ---- */

static void line_release(struct oc_ref *ref) {
    free(OC_CONTAINER(ref, struct oc_svc_line, ref));
}

struct oc_svc_line *oc_svc_line_new(size_t cap) {
    struct oc_svc_line *line = (struct oc_svc_line *)malloc(sizeof *line + cap);

    if (line != NULL) {
        oc_ref_init(&line->ref, line_release);
        line->len = 0;
    }
    return line;
}

bool oc_svc_line_write(struct oc_call *call, struct oc_svc_line *line) {
    struct oc_slice slice = {line->bytes, line->len, &line->ref};
    bool more = oc_http_call_write(call, &slice, 1);

    oc_ref_put(&line->ref);
    return more;
}

static void add(struct oc_svc_line *line, const char *text) {
    size_t n = strlen(text);

    memcpy(line->bytes + line->len, text, n);
    line->len += n;
}

static void add_text(struct oc_svc_line *line, struct oc_span text) {
    line->len += oc_json_escape(line->bytes + line->len, text);
}

/* ---- heads ---- */

static void header(struct oc_call *call, const char *name, const char *value) {
    (void)OC_COUNT(oc_call_add_header(call, name, oc_span_str(value)) == 0);
}

void oc_svc_http_begin_json(struct oc_call *call, int status, uint64_t length) {
    header(call, "content-type", "application/json");
    /* A call was made; its metadata is this. */
    if (oc_call_method(call) != NULL && !oc_svc_http_of(call)->plain) {
        header(call, "grpc-metadata-content-type", "application/grpc");
    }
    oc_http_call_begin(call, status, length);
}

static void write_line(struct oc_call *call, int status, struct oc_svc_line *line) {
    if (line == NULL) {
        oc_http_call_reset(call);
        return;
    }
    if (!oc_http_call_begun(call)) {
        oc_svc_http_begin_json(call, status, line->len);
    }
    (void)oc_svc_line_write(call, line); /* the last one: nobody waits */
}

/* "Thu, 01 Jan 1970 00:00:00 GMT"; not strftime, whose names follow the locale. */
static void http_date(char dst[40], uint64_t unix_s) {
    static const char days[] = "SunMonTueWedThuFriSat";
    static const char months[] = "JanFebMarAprMayJunJulAugSepOctNovDec";
    time_t t = (time_t)unix_s;
    struct tm tm;

    if (gmtime_r(&t, &tm) == NULL) {
        dst[0] = '\0';
        return;
    }
    (void)snprintf(dst, 40, "%.3s, %02d %.3s %04d %02d:%02d:%02d GMT", days + 3 * tm.tm_wday,
                   tm.tm_mday % 100, months + 3 * tm.tm_mon, (tm.tm_year + 1900) % 10000,
                   tm.tm_hour % 100, tm.tm_min % 100, tm.tm_sec % 100);
}

/* The value as it comes: no length, tag, date or ranges. The request's Range is as if it were not
 * there, which RFC 9110 allows. `whole`: nothing will come, it is empty. */
static void begin_unsized(struct oc_svc_http *h, bool whole) {
    header(h->call, "content-type", "application/octet-stream");
    oc_http_call_begin(h->call, 200, whole && !h->read.want.head ? 0 : OC_HTTP_STREAMED);
}

static void begin_raw(struct oc_svc_http *h) {
    struct oc_call *call = h->call;
    const struct oc_op_value *obj = &h->value;
    char tag[OC_SVC_TAG_BYTES + 1], text[80];
    uint64_t begin, end;
    int status = oc_svc_want_plan(&h->read.want, obj->version, obj->len, &begin, &end);

    oc_svc_tag_write(tag, obj->version);
    header(call, "etag", tag);
    header(call, "accept-ranges", "bytes");
    if (h->plain) {
        oc_svc_http_object_headers(h);
    }
    /* A version may be ahead of the clock that Date comes from (RFC 9110, 8.8.2.1). */
    uint64_t put_s = oc_hlc_wall_s(obj->version), now_s = oc_svc_http_now_s(h);
    http_date(text, put_s < now_s ? put_s : now_s);
    if (text[0] != '\0') {
        header(call, "last-modified", text);
    }
    if (status == 206) {
        (void)snprintf(text, sizeof text, "bytes %" PRIu64 "-%" PRIu64 "/%" PRIu64, begin, end - 1,
                       obj->len);
        header(call, "content-range", text);
    } else if (status == 416) {
        (void)snprintf(text, sizeof text, "bytes */%" PRIu64, obj->len);
        header(call, "content-range", text);
    }
    if (status == 200 || status == 206) {
        struct oc_representation given = oc_stored_type_split(obj->content_type);
        struct oc_span type = given.type.len > 0 ? given.type : OC_SPAN_LIT(OC_SVC_HTTP_RAW);

        (void)OC_COUNT(oc_call_add_header(call, "content-type", type) == 0);
        if (given.encoding.len > 0) {
            (void)OC_COUNT(oc_call_add_header(call, "content-encoding", given.encoding) == 0);
        }
    }
    h->raw_left = h->read.want.head ? 0 : end - begin;
    oc_http_call_begin(call, status, end - begin);
}

static bool precondition_failed(const struct oc_svc_http *h) {
    return h->found && !oc_svc_want_holds(&h->read.want, h->value.version);
}

/* ---- values and results ---- */

static bool send_raw(struct oc_svc_http *h, const struct oc_op_data *data) {
    size_t len = data->len;

    if (!oc_http_call_begun(h->call) && h->value.unsized) {
        begin_unsized(h, false);
    } else if (!oc_http_call_begun(h->call)) {
        begin_raw(h);
    }
    if (!OC_COUNT(h->value.unsized || len <= h->raw_left)) {
        oc_http_call_reset(h->call);
        return true;
    }
    h->raw_left -= h->value.unsized ? 0 : len;
    if (data->slices[0].owner == NULL) {
        return oc_http_call_write_copy(h->call, oc_span(data->slices[0].p, len));
    }
    return oc_http_call_write(h->call, data->slices, data->count);
}

/* {"result":{"data":"…"}}, one line for each message. */
static bool send_base64(struct oc_svc_http *h, const struct oc_op_data *data) {
    struct oc_svc_line *line = oc_svc_line_new(oc_base64_encoded_size(data->len) + 64);
    uint8_t carry[3];
    unsigned carried = 0;

    if (line == NULL) {
        oc_http_call_reset(h->call);
        return true;
    }
    add(line, "{\"result\":{\"data\":\"");
    for (size_t i = 0; i < data->count; i++) {
        struct oc_span in = oc_span(data->slices[i].p, data->slices[i].len);

        for (; in.len > 0 && (carried > 0 || in.len < 3); in.p++, in.len--) {
            carry[carried++] = in.p[0];
            if (carried == 3) {
                line->len += oc_base64_encode(line->bytes + line->len, oc_span(carry, 3));
                carried = 0;
            }
        }
        struct oc_span whole = oc_span(in.p, in.len - in.len % 3);
        line->len += oc_base64_encode(line->bytes + line->len, whole);
        for (size_t k = whole.len; k < in.len; k++) {
            carry[carried++] = in.p[k];
        }
    }
    line->len += oc_base64_encode(line->bytes + line->len, oc_span(carry, carried));
    add(line, "\"}}\n");
    if (!oc_http_call_begun(h->call)) {
        oc_svc_http_begin_json(h->call, 200, OC_HTTP_STREAMED);
    }
    return oc_svc_line_write(h->call, line);
}

static void send_result(struct oc_svc_http *h, const struct oc_op_result *result) {
    struct oc_span error = result->declined ? result->text : OC_SPAN_EMPTY;
    struct oc_svc_line *line = oc_svc_line_new(64 + 6 * error.len);

    if (line != NULL) {
        add(line, result->declined ? "{\"success\":false,\"error\":\""
                                   : "{\"success\":true,\"error\":\"");
        add_text(line, error);
        add(line, "\"}");
    }
    write_line(h->call, 200, line);
}

/* Of a single node there is none, and a reason. */
void oc_svc_http_topology(struct oc_svc_http *h) {
    static const char alone[] = "{\"topology\":null,\"error\":\"" OC_SVC_NO_CLUSTER "\"}";
    const struct oc_ring_snapshot *view = oc_svc_view(h->op.w);

    if (h->svc->cluster && view == NULL) {
        oc_call_finish(h->call, OC_E_UNAVAILABLE, OC_SPAN_LIT(OC_SVC_NO_RING));
        return;
    }
    if (view != NULL) {
        write_line(h->call, 200, oc_svc_topology_line(view->topology));
    } else {
        oc_svc_http_begin_json(h->call, 200, sizeof alone - 1);
        (void)oc_http_call_write_copy(h->call, OC_SPAN_LIT(alone)); /* the last bytes */
    }
    oc_call_finish(h->call, 0, OC_SPAN_EMPTY);
}

/* ---- list pages ---- */

static void pump_page(struct oc_svc_http *h) {
    bool more = true;

    while (more && h->page != NULL) {
        struct oc_svc_line *line = oc_svc_line_new(PAGE_PIECE);

        if (line == NULL) {
            oc_http_call_reset(h->call);
            return;
        }
        line->len = oc_svc_page_next(h->page, line->bytes, PAGE_PIECE);
        if (line->len == 0) {
            oc_ref_put(&line->ref);
            oc_svc_page_free(OC_TAKE(h->page));
            oc_http_call_end(h->call);
            return;
        }
        more = oc_svc_line_write(h->call, line);
    }
}

/* ---- the sink ---- */

static struct oc_svc_http *http_of(struct oc_op *op) {
    return OC_CONTAINER(op, struct oc_svc_http, op);
}

static void on_found(struct oc_op *op, const struct oc_op_value *value) {
    struct oc_svc_http *h = http_of(op);
    struct oc_span type = value->content_type;

    h->found = true;
    h->value = *value;
    /* It may come from another node. */
    bool valid = type.len <= OC_OP_TYPE_MAX && oc_http_type_valid(type);
    h->value.content_type = oc_op_copy_type(h->type, valid ? type : OC_SPAN_EMPTY);
}

static bool on_data(struct oc_op *op, const struct oc_op_data *data) {
    struct oc_svc_http *h = http_of(op);

    if (oc_call_finished(h->call)) { /* reset; `closed` is due */
        return false;
    }
    return h->kind == OC_SVC_HTTP_GET_RAW ? send_raw(h, data) : send_base64(h, data);
}

static void on_page(struct oc_op *op, const struct oc_op_page *page) {
    struct oc_svc_http *h = http_of(op);

    if (!oc_svc_tell_missing(op, h->call, page->missing)) {
        return;
    }
    if (oc_svc_page_new(page->slices, page->count, h->kind == OC_SVC_HTTP_ENTRIES, &h->page) < 0) {
        oc_http_call_reset(h->call);
        return;
    }
    oc_svc_http_begin_json(h->call, 200, oc_svc_page_len(h->page));
}

static void on_end(struct oc_op *op, const struct oc_op_result *result) {
    struct oc_svc_http *h = http_of(op);

    if (result->declined || (result->code == 0 && h->kind == OC_SVC_HTTP_RESULT)) {
        send_result(h, result);
        oc_call_finish(h->call, 0, OC_SPAN_EMPTY);
    } else {
        oc_call_finish(h->call, result->code, result->text);
    }
}

const struct oc_op_sink oc_svc_http_sink = {
    .found = on_found,
    .data = on_data,
    .page = on_page,
    .writable = oc_svc_http_put_writable,
    .end = on_end,
};

/* ---- the callbacks ---- */

/* As the gateway maps codes. */
int oc_svc_http_status(int code, struct oc_span text) {
    switch (code) {
    case OC_OK:
        return 200;
    case OC_E_CANCELLED:
        return 499;
    case OC_E_INVALID:
    case OC_E_PRECONDITION:
    case OC_E_RANGE:
        return 400;
    case OC_E_DEADLINE:
        return 504;
    case OC_E_NOT_FOUND:
        return 404;
    case OC_E_EXISTS:
    case OC_E_ABORTED:
        return 409;
    case OC_E_PERMISSION:
        return 403;
    case OC_E_UNAUTHENTICATED:
        return 401;
    case OC_E_EXHAUSTED:
        /* The text may come from the key's owner. A retry of this one cannot succeed. */
        if (oc_span_starts_with(text, OC_SPAN_LIT(OC_SVC_TOO_LARGE)) ||
            oc_span_starts_with(text, OC_SPAN_LIT(OC_SVC_NEVER_FITS))) {
            return 413;
        }
        return 429;
    case OC_E_UNIMPLEMENTED:
        return 501;
    case OC_E_UNAVAILABLE:
        return 503;
    default:
        return 500;
    }
}

static struct oc_svc_line *error_line(int code, struct oc_span text, bool streamed) {
    struct oc_svc_line *line = oc_svc_line_new(128 + 6 * TEXT_MAX);
    char head[64];

    if (line == NULL) {
        return NULL;
    }
    text.len = text.len < TEXT_MAX ? text.len : TEXT_MAX;
    (void)snprintf(head, sizeof head, "%s{\"code\":%d,\"message\":\"",
                   streamed ? "{\"error\":" : "", -code);
    add(line, head);
    /* A key in it may have been cut in the middle of a character. */
    while (text.len > 0 && !oc_utf8_valid(text)) {
        text.len--;
    }
    add_text(line, text);
    add(line, "\",\"details\":[]}");
    add(line, streamed ? "}\n" : "");
    return line;
}

static void finish_well(struct oc_svc_http *h) {
    struct oc_call *call = h->call;

    if (h->page != NULL) {
        pump_page(h);
        return; /* it ends itself */
    }
    if (!oc_http_call_begun(call)) {
        if (h->kind == OC_SVC_HTTP_GET_RAW && h->value.unsized) {
            begin_unsized(h, true);
        } else if (h->kind == OC_SVC_HTTP_GET_RAW) {
            begin_raw(h);
        } else {
            oc_svc_http_begin_json(call, 200, 0); /* an empty value: a stream without messages */
        }
    }
    if (!OC_COUNT(h->kind != OC_SVC_HTTP_GET_RAW || h->raw_left == 0)) {
        oc_http_call_reset(call);
        return;
    }
    oc_http_call_end(call);
}

void oc_svc_http_finish(struct oc_call *call, int code, struct oc_span text) {
    struct oc_svc_http *h = oc_svc_http_of(call);

    if (h == NULL) { /* out of memory from the beginning */
        oc_http_call_begin(call, 503, 0);
        oc_http_call_end(call);
        return;
    }
    if (code == OC_OK && precondition_failed(h)) {
        text = OC_SPAN_LIT("the value does not match If-Match or If-Unmodified-Since");
        write_line(call, 412, error_line(OC_E_PRECONDITION, text, h->streamed_errors));
        oc_http_call_end(call);
        return;
    }
    if (code == OC_OK) {
        finish_well(h);
        return;
    }
    if (oc_http_call_begun(call) && h->kind != OC_SVC_HTTP_GET_JSON) {
        oc_http_call_reset(call); /* its length was promised, or its end not reached */
        return;
    }
    int status = h->error_status != 0 ? h->error_status : oc_svc_http_status(code, text);
    write_line(call, status, error_line(code, text, h->streamed_errors));
    oc_http_call_end(call);
}

void oc_svc_http_writable(struct oc_call *call) {
    struct oc_svc_http *h = oc_svc_http_of(call);

    if (h == NULL) {
        return;
    }
    if (h->page != NULL) {
        pump_page(h);
    } else {
        oc_op_resume(&h->op);
    }
}

void oc_svc_http_closed(struct oc_call *call, int code) {
    struct oc_svc_http *h = oc_svc_http_of(call);

    (void)code; /* whatever ended it: nobody hears the answer */
    if (h != NULL) {
        oc_svc_page_free(OC_TAKE(h->page));
        oc_op_cancel(&h->op);
        oc_svc_http_batch_done(h);
        oc_svc_http_digest_done(h);
        oc_buf_done(&h->held);
    }
}
