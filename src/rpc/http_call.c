/* HTTP requests that are calls, over either protocol. They share everything with gRPC calls but the
 * form of the request and of the answer: windows, budgets, stalls, deadlines, the send queue. */
#include <stdio.h>

#include "core/codec/grpc_frame.h"
#include "core/codec/http_origin.h"
#include "rpc/server_internal.h"

static bool is_h1(const struct oc_call *call) {
    return call->conn->proto == PROTO_H1;
}

/* ---- what was asked ---- */

bool oc_call_is_http(const struct oc_call *call) {
    return call->http != NULL;
}

static struct oc_span rcbuf_span(nghttp2_rcbuf *b) {
    if (b == NULL) {
        return OC_SPAN_EMPTY;
    }
    nghttp2_vec v = nghttp2_rcbuf_get_buf(b);
    return oc_span(v.base, v.len);
}

struct oc_span oc_http_call_verb(const struct oc_call *call) {
    return is_h1(call) ? http1_call_verb(call) : rcbuf_span(call->verb);
}

static void target(const struct oc_call *call, struct oc_span *path, struct oc_span *query) {
    struct oc_span all = is_h1(call) ? http1_call_target(call) : rcbuf_span(call->path);
    const uint8_t *mark = all.len > 0 ? memchr(all.p, '?', all.len) : NULL;
    size_t n = mark != NULL ? (size_t)(mark - all.p) : all.len;

    *path = oc_span(all.p, n);
    *query = mark != NULL ? oc_span(mark + 1, all.len - n - 1) : OC_SPAN_EMPTY;
}

struct oc_span oc_http_call_path(const struct oc_call *call) {
    struct oc_span path, query;

    target(call, &path, &query);
    return path;
}

struct oc_span oc_http_call_query(const struct oc_call *call) {
    struct oc_span path, query;

    target(call, &path, &query);
    return query;
}

struct oc_span server_call_host(const struct oc_call *call) {
    if (is_h1(call)) {
        return http1_host(call->conn->h1);
    }
    return call->authority != NULL ? rcbuf_span(call->authority) : oc_call_header(call, "host");
}

bool oc_http_call_is_cross_origin(const struct oc_call *call) {
    return oc_http_is_cross_origin(&(struct oc_http_source){
        .origin = oc_call_header(call, "origin"),
        .fetch_site = oc_call_header(call, "sec-fetch-site"),
        .host = server_call_host(call),
        .forwarded_host = oc_call_header(call, "x-forwarded-host"),
    });
}

bool oc_http_call_lacks_length(const struct oc_call *call) {
    return is_h1(call) && oc_call_header(call, "content-length").len == 0 &&
           oc_call_header(call, "transfer-encoding").len == 0;
}

bool oc_http_call_bad_timeout(const struct oc_call *call) {
    return call->bad_timeout;
}

void oc_http_call_set_method(struct oc_call *call, const struct oc_method *method) {
    call->method = method;
}

void oc_http_call_set_front(struct oc_call *call, void *front) {
    call->front = front;
}

void *oc_http_call_front(const struct oc_call *call) {
    return call->front;
}

/* ---- the request ---- */

/* RFC 9110, 10.1.1: who asks first is told to go on, unless it was answered already. */
static void wants_body(struct oc_call *call) {
    static const char name[] = ":status", value[] = "100";
    nghttp2_nv nv = {.name = server_unconst(name),
                     .namelen = sizeof name - 1,
                     .value = server_unconst(value),
                     .valuelen = sizeof value - 1,
                     .flags = NGHTTP2_NV_FLAG_NO_COPY_NAME | NGHTTP2_NV_FLAG_NO_COPY_VALUE};

    if (call->responded || call->finished || call->remote_closed) {
        return;
    }
    if (is_h1(call)) {
        http1_call_wants_body(call);
        return;
    }
    if (oc_span_equal(oc_call_header(call, "expect"), OC_SPAN_LIT("100-continue"))) {
        if (nghttp2_submit_headers(call->conn->h2, NGHTTP2_FLAG_NONE, call->stream_id, NULL, &nv, 1,
                                   NULL) < 0) {
            server_conn_kill(call->conn, true);
            return;
        }
        server_conn_dirty(call->conn);
    }
}

void server_http_call_start(struct oc_call *call, const struct oc_http_calls *calls) {
    struct oc_rpc_worker *w = call->conn->w;

    call->http = calls;
    call->started = true;
    if (w->s->cfg.begun != NULL) {
        w->s->cfg.begun(call);
    }
    server_count(&w->counts.calls_total, 1);
    if (server_deadline_add(call) < 0) {
        server_call_abort(call, OC_E_EXHAUSTED, "out of memory");
        return;
    }
    calls->start(call, w->s->cfg.service);
    if (!call->finished && server_send_refuses(call->conn)) {
        server_call_abort(call, OC_E_EXHAUSTED,
                          "too many unread response bytes on this connection");
    }
    wants_body(call);
}

void server_http_call_data(struct oc_call *call, struct oc_span bytes) {
    if (call->finished || call->stream_gone || !call->started || bytes.len == 0) {
        return;
    }
    call->unconsumed += bytes.len;
    call->http->piece(call, bytes);
    if (!call->finished && !server_window_hold(call)) {
        server_call_abort(call, OC_E_EXHAUSTED, "the server's receive buffer is full");
    }
}

void server_http_call_half_closed(struct oc_call *call) {
    if (call->started && !call->finished) {
        call->http->half_closed(call);
    }
}

void oc_http_call_consumed(struct oc_call *call, size_t n) {
    if (!call->finished && !call->stream_gone && n > 0) {
        server_window_consumed(call, n);
    }
}

/* ---- the answer ---- */

void server_http_call_finish(struct oc_call *call, int code, struct oc_span text) {
    if (call->answered) {
        return;
    }
    call->answered = true;
    call->status = code;
    server_deadline_remove(call);
    call->http->finish(call, code, text);
}

void server_http_call_abort(struct oc_call *call, int code, const char *text) {
    if (call->answered) {
        oc_http_call_reset(call); /* the answer is under way and will not be completed */
    } else {
        server_http_call_finish(call, code, oc_span_str(text));
        if (!call->finished) {
            oc_http_call_end(call); /* whatever the route had in mind to send later */
        }
    }
    server_call_closed(call, code);
}

static nghttp2_nv nv_copied(struct oc_span name, struct oc_span value) {
    return (nghttp2_nv){.name = server_unconst(name.p),
                        .namelen = name.len,
                        .value = server_unconst(value.p),
                        .valuelen = value.len,
                        .flags = NGHTTP2_NV_FLAG_NONE};
}

static void begin_h2(struct oc_call *call, int status, uint64_t length) {
    nghttp2_nv nv[3 + SERVER_REPLY_HEADERS];
    char digits[4], number[24];
    size_t n = 0;

    (void)snprintf(digits, sizeof digits, "%03d", status >= 100 && status <= 999 ? status : 500);
    nv[n++] = nv_copied(OC_SPAN_LIT(":status"), oc_span(digits, 3));
    nv[n++] = nv_copied(OC_SPAN_LIT("date"), oc_span_str(server_date(call->conn->w)));
    for (unsigned i = 0; i < call->reply_count; i++) {
        nv[n++] = nv_copied(call->reply_headers[i].name, call->reply_headers[i].value);
    }
    if (length != OC_HTTP_STREAMED && !server_http_no_body(status)) {
        int len = snprintf(number, sizeof number, "%llu", (unsigned long long)length);

        nv[n++] = nv_copied(OC_SPAN_LIT("content-length"), oc_span(number, (size_t)len));
    }
    server_call_respond(call, nv, n, !call->no_body);
}

void oc_http_call_begin(struct oc_call *call, int status, uint64_t length) {
    if (call->finished || call->stream_gone || !OC_COUNT(!call->responded)) {
        return;
    }
    call->no_body = length == 0 || server_http_no_body(status) ||
                    oc_span_equal(oc_http_call_verb(call), OC_SPAN_LIT("HEAD"));
    if (is_h1(call)) {
        call->responded = true;
        http1_call_begin(call, status, length);
    } else {
        begin_h2(call, status, length);
    }
}

bool oc_http_call_begun(const struct oc_call *call) {
    return call->responded;
}

static bool writes(const struct oc_call *call) {
    return call->responded && !call->finished && !call->stream_gone && !call->conn->dead &&
           !call->no_body;
}

static void wrote(struct oc_call *call) {
    if (is_h1(call)) {
        server_conn_dirty(call->conn);
    } else {
        server_call_resume(call);
    }
}

bool oc_http_call_write(struct oc_call *call, const struct oc_slice *slices, size_t count) {
    if (!writes(call)) {
        return true;
    }
    bool more = server_send_slices(call, slices, count, false);
    wrote(call);
    return more;
}

bool oc_http_call_write_copy(struct oc_call *call, struct oc_span bytes) {
    if (!writes(call)) {
        return true;
    }
    bool more = server_send_copy(call, bytes, false);
    wrote(call);
    return more;
}

void oc_http_call_end(struct oc_call *call) {
    if (call->finished || call->stream_gone) {
        return;
    }
    call->finished = true;
    server_deadline_remove(call);
    server_window_release(call);
    if (call->conn->dead) {
        return;
    }
    if (!OC_COUNT(call->responded)) {
        server_h2_reset(call, NGHTTP2_INTERNAL_ERROR);
        return;
    }
    wrote(call);
}

void oc_http_call_reset(struct oc_call *call) {
    if (call->finished || call->stream_gone) {
        return;
    }
    call->finished = true;
    server_deadline_remove(call);
    server_window_release(call);
    server_h2_reset(call, NGHTTP2_INTERNAL_ERROR);
}
