/* HTTP/1.1 on llhttp, its input. A page's route is asked when the request is complete; its body was
 * read and dropped up to a bound. A request that is a call begins with its head, and nothing behind
 * it is parsed until it was answered. Replies are queued in order; while too much is queued nothing
 * more is parsed or read. Whatever could be read in two ways is refused: the parser
 * is strict (both Content-Length and Transfer-Encoding, two lengths, bare carriage returns), and a
 * request must have one Host. */
#include <stdio.h>
#include <stdlib.h>

#include "rpc/http1_internal.h"

#define TEXT_PLAIN "text/plain; charset=utf-8"
#define NO_NAME    "a header field has no name"

static struct http1 *self(llhttp_t *parser) {
    return parser->data;
}

/* ---- replies ---- */

static const char *challenges(const struct http1 *h1) {
    struct oc_span agent = OC_SPAN_EMPTY;

    (void)http1_header_lines(h1, "user-agent", &agent, 1); /* the first, or none */
    return server_http_offers_basic(agent)
               ? "WWW-Authenticate: Bearer\r\nWWW-Authenticate: " SERVER_BASIC "\r\n"
               : "WWW-Authenticate: Bearer\r\n";
}

/* False: out of memory or beyond the bound; the connection cannot go on. */
static bool append_reply(struct http1 *h1, int status, const char *content_type,
                         const struct oc_http_field *fields, size_t count, struct oc_span body,
                         bool head_only) {
    const char *connection = h1->close                    ? "Connection: close\r\n"
                             : h1->parser.http_minor == 0 ? "Connection: keep-alive\r\n"
                                                          : "";
    int r = oc_buf_printf(&h1->out, "HTTP/1.1 %d %s\r\nDate: %s\r\n%s%s", status,
                          server_http_reason(status), server_date(h1->conn->w), connection,
                          status == 401 ? challenges(h1) : "");

    if (r == OC_OK && !server_http_has_cache_control(fields, count)) {
        r = oc_buf_printf(&h1->out, "Cache-Control: no-store\r\n");
    }
    for (size_t i = 0; i < count && r == OC_OK; i++) {
        r = oc_buf_printf(&h1->out, "%s: %s\r\n", fields[i].name, fields[i].value);
    }
    if (server_http_no_body(status)) {
        return r == OC_OK && oc_buf_append(&h1->out, "\r\n", 2) == OC_OK;
    }
    if (r == OC_OK) {
        r = oc_buf_printf(&h1->out, "Content-Type: %s\r\nContent-Length: %zu\r\n\r\n", content_type,
                          body.len);
    }
    if (r == OC_OK && !head_only) {
        r = oc_buf_append(&h1->out, body.p, body.len);
    }
    return r == OC_OK;
}

void http1_reply(struct http1 *h1, int status, const char *content_type,
                 const struct oc_http_field *fields, size_t count, struct oc_span body) {
    bool head_only = h1->parser.method == HTTP_HEAD;

    if (!append_reply(h1, status, content_type, fields, count, body, head_only)) {
        h1->failed = true;
        server_conn_kill(h1->conn, true);
    }
}

/* A request that is not served: say why, then close, because what follows it cannot be trusted. */
static int fail(struct http1 *h1, int status, const char *text) {
    if (h1->failed) {
        return HPE_USER;
    }
    h1->failed = true;
    h1->close = true;
    if (h1->call != NULL) {
        bool begun = h1->call->responded;

        http1_call_done(h1, false); /* whatever it was doing: its request is none */
        if (begun) {
            server_conn_kill(h1->conn, true);
            return HPE_USER;
        }
    } else if (h1->is_call && h1->in_message) {
        server_conn_end(h1->conn); /* it has its answer */
        return HPE_USER;
    }
    if (status == 400) {
        server_count(&h1->conn->w->counts.protocol_errors, 1);
    }
    if (append_reply(h1, status, TEXT_PLAIN, NULL, 0, oc_span_str(text), false)) {
        server_conn_end(h1->conn);
    } else {
        server_conn_kill(h1->conn, true);
    }
    return HPE_USER;
}

/* ---- llhttp's callbacks; 0 goes on ---- */

static int on_begin(llhttp_t *parser) {
    struct http1 *h1 = self(parser);

    h1->url.len = h1->fields.len = 0;
    h1->head_bytes = 0;
    h1->body_bytes = h1->extension_bytes = 0;
    h1->continued = h1->close = h1->is_call = false;
    h1->hosts = 0;
    h1->name_len = h1->value_len = 0;
    h1->in_message = true;
    h1->head_done = h1->expect = h1->expect_unknown = false;
    h1->conn->head_ns = h1->conn->w->now_ns;
    return 0;
}

static int count_head(struct http1 *h1, size_t len) {
    h1->head_bytes += len;
    if (h1->head_bytes > h1->conn->w->s->cfg.max_header_bytes) {
        return fail(h1, 431, "the request's header fields are too large");
    }
    return 0;
}

static int on_url(llhttp_t *parser, const char *at, size_t len) {
    struct http1 *h1 = self(parser);

    size_t room = H1_URL_BYTES - h1->url.len;

    /* Of the two limits, the one that is passed first answers. */
    if (count_head(h1, len <= room ? len : room) != 0) {
        return HPE_USER;
    }
    return oc_buf_append(&h1->url, at, len) < 0 ? fail(h1, 414, "the request's path is too long")
                                                : 0;
}

static void keep_cut(char *dst, size_t cap, size_t have, const char *at, size_t len) {
    if (have < cap) {
        memcpy(dst + have, at, len < cap - have ? len : cap - have);
    }
}

/* A field that goes on in the next line is joined by some recipients and not by others. The parser
 * joins; it shows by a gap between the parts that it hands out. */
static void see_gap(struct http1 *h1, const char *upto) {
    size_t len = (size_t)(upto - h1->field_end);

    h1->line_ended |= len > 0 && memchr(h1->field_end, '\n', len) != NULL;
}

static void see_part(struct http1 *h1, const char *at, size_t len) {
    h1->field_end = at + len;
    h1->field_cut = h1->field_end == h1->input_end;
}

/* Of the head, not of trailers: those only count. */
static int keep_field(struct http1 *h1, const char *at, size_t len, bool name) {
    if (h1->head_done) {
        return 0;
    }
    if (oc_buf_append(&h1->fields, at, len) < 0) {
        return fail(h1, 431, "the request's header fields are too large");
    }
    for (uint8_t *c = h1->fields.data + h1->fields.len - len; name && len > 0; c++, len--) {
        *c = *c >= 'A' && *c <= 'Z' ? (uint8_t)(*c | 0x20) : *c;
    }
    return 0;
}

static int on_field(llhttp_t *parser, const char *at, size_t len) {
    struct http1 *h1 = self(parser);

    if (h1->name_len == 0 && keep_field(h1, "\n", 1, false) != 0) {
        return HPE_USER;
    }
    h1->value_begun = false;
    if (h1->value_len > 0 || h1->name_len == 0) {
        h1->name_len = h1->value_len = 0;
    }
    keep_cut(h1->name, sizeof h1->name, h1->name_len, at, len);
    h1->name_len += len;
    h1->line_ended = false;
    see_part(h1, at, len);
    return count_head(h1, len) != 0 ? HPE_USER : keep_field(h1, at, len, true);
}

static int begin_value(struct http1 *h1) {
    bool begun = h1->value_begun;

    h1->value_begun = true;
    return begun ? 0 : keep_field(h1, ":", 1, false);
}

static int on_value(llhttp_t *parser, const char *at, size_t len) {
    struct http1 *h1 = self(parser);

    if (h1->name_len == 0) {
        return fail(h1, 400, NO_NAME);
    }
    bool goes_on =
        h1->field_end == h1->input ? h1->goes_on && at == h1->input : at == h1->field_end;
    if (len > 0) {
        see_gap(h1, at);
        if (h1->line_ended || (h1->value_len > 0 && !goes_on)) {
            return fail(h1, 400, "folded header lines are not supported");
        }
        see_part(h1, at, len);
    }
    keep_cut(h1->value, sizeof h1->value, h1->value_len, at, len);
    h1->value_len += len;
    if (count_head(h1, len) != 0 || begin_value(h1) != 0) {
        return HPE_USER;
    }
    return keep_field(h1, at, len, false);
}

static bool same_nocase(const char *p, size_t len, const char *lower) {
    size_t n = strlen(lower);

    if (len != n) {
        return false;
    }
    for (size_t i = 0; i < n; i++) {
        char c = p[i] >= 'A' && p[i] <= 'Z' ? (char)(p[i] | 0x20) : p[i];
        if (c != lower[i]) {
            return false;
        }
    }
    return true;
}

static int on_value_complete(llhttp_t *parser) {
    struct http1 *h1 = self(parser);

    if (h1->name_len == 0) {
        return fail(h1, 400, NO_NAME);
    }
    if (begin_value(h1) != 0) {
        return HPE_USER;
    }
    if (!h1->head_done) { /* trailers only count */
        if (same_nocase(h1->name, h1->name_len, "host")) {
            h1->hosts++;
        } else if (same_nocase(h1->name, h1->name_len, "expect")) {
            h1->expect = same_nocase(h1->value, h1->value_len, "100-continue");
            h1->expect_unknown |= !h1->expect;
        }
    }
    h1->name_len = h1->value_len = 0;
    return count_head(h1, 4); /* colon, blank, end of line */
}

/* The parser removes the chunked framing and passes any other coding on as if it were the content
 * (RFC 9112, 6.1 and 6.3). */
static int check_codings(struct http1 *h1) {
    struct oc_span lines[4];
    unsigned count = http1_header_lines(h1, "transfer-encoding", lines, OC_ARRAY_LEN(lines));
    unsigned chunked = 0;
    bool other = count > OC_ARRAY_LEN(lines);

    for (unsigned i = 0; i < count && i < OC_ARRAY_LEN(lines); i++) {
        for (size_t at = 0; at < lines[i].len;) {
            const uint8_t *p = lines[i].p + at, *comma = memchr(p, ',', lines[i].len - at);
            size_t n = comma != NULL ? (size_t)(comma - p) : lines[i].len - at;
            struct oc_span coding = oc_span_trim(oc_span(p, n));

            if (same_nocase((const char *)coding.p, coding.len, "chunked")) {
                chunked++;
            } else if (coding.len > 0) {
                other = other || !same_nocase((const char *)coding.p, coding.len, "identity");
            }
            at += n + 1;
        }
    }
    if (chunked != 1 || (h1->parser.flags & F_CHUNKED) == 0) {
        return fail(h1, 400, "Transfer-Encoding must end with chunked, and name it once");
    }
    return other ? fail(h1, 501, "only Transfer-Encoding: chunked is supported") : 0;
}

static int check_head(struct http1 *h1) {
    const llhttp_t *p = &h1->parser;
    bool minor_1 = p->http_minor == 1;

    if (p->http_major != 1 || p->http_minor > 1) {
        return fail(h1, 505, "this server speaks HTTP/1.1, HTTP/1.0 and HTTP/2");
    }
    if (minor_1 ? h1->hosts != 1 : h1->hosts > 1) {
        return fail(h1, 400, "exactly one Host header is required");
    }
    if (!minor_1 && (p->flags & F_TRANSFER_ENCODING) != 0) {
        return fail(h1, 400, "Transfer-Encoding is not allowed in HTTP/1.0");
    }
    if (p->method == HTTP_CONNECT) {
        return fail(h1, 405, "CONNECT is not supported");
    }
    if (h1->expect_unknown) {
        return fail(h1, 417, "only Expect: 100-continue is supported");
    }
    return (p->flags & F_TRANSFER_ENCODING) != 0 ? check_codings(h1) : 0;
}

static struct oc_span path_of(struct oc_span target) {
    const uint8_t *mark = target.len > 0 ? memchr(target.p, '?', target.len) : NULL;

    return mark != NULL ? oc_span(target.p, (size_t)(mark - target.p)) : target;
}

static int begin_call(struct http1 *h1, const struct oc_http_calls *calls,
                      const struct oc_grant *grant) {
    struct oc_call *call = server_call_new(h1->conn, 0);

    if (call == NULL) {
        return fail(h1, 503, "out of memory");
    }
    h1->call = call;
    h1->is_call = true;
    if (server_call_keep_grant(call, grant) != 0) {
        return fail(h1, 503, "out of memory");
    }
    call->remote_closed = h1->body_len == 0;
    struct oc_span timeout = oc_call_header(call, "grpc-timeout");
    uint64_t ns;
    if (timeout.len > 0) {
        call->bad_timeout = oc_grpc_timeout_parse(timeout, &ns) < 0;
        if (call->bad_timeout || !oc_add_ok(call->start_ns, ns, &call->deadline_ns)) {
            call->deadline_ns = UINT64_MAX;
        }
    }
    server_count(&h1->conn->w->counts.http1_requests, 1);
    server_http_call_start(call, calls);
    return 0;
}

/* Before the message is complete, when llhttp_should_keep_alive knows it. */
static bool keeps_alive(const llhttp_t *p) {
    return p->http_minor == 1 ? (p->flags & F_CONNECTION_CLOSE) == 0
                              : (p->flags & F_CONNECTION_KEEP_ALIVE) != 0;
}

static void serve(struct http1 *h1, bool too_large) {
    struct oc_span url = server_http_target(oc_buf_span(&h1->url));
    struct oc_span path = path_of(url);
    struct oc_http req = {
        .conn = h1->conn,
        .method = oc_span_str(llhttp_method_name((llhttp_method_t)h1->parser.method)),
        .path = path,
        .refused = h1->refused,
        .too_large = too_large,
        .query = path.len < url.len ? oc_span(url.p + path.len + 1, url.len - path.len - 1)
                                    : OC_SPAN_EMPTY,
    };

    server_count(&h1->conn->w->counts.http1_requests, 1);
    server_http_dispatch(&req);
}

/* It is answered in the middle of its body, of which nothing more is read. */
static int too_large(struct http1 *h1) {
    h1->close = true;
    serve(h1, true);
    if (!h1->failed) {
        h1->failed = true;
        server_conn_end(h1->conn);
    }
    return HPE_USER;
}

static int on_headers_complete(llhttp_t *parser) {
    struct http1 *h1 = self(parser);
    int r = check_head(h1);

    if (r != 0) {
        return -1;
    }
    h1->head_done = true;
    h1->head_done_ns = h1->conn->w->now_ns;
    parser->upgrade = 0; /* no other protocol is on offer: the request is served as it is */
    h1->close = h1->draining || !keeps_alive(parser);
    h1->body_len = (parser->flags & F_CHUNKED) != 0 ? UINT64_MAX : parser->content_length;
    struct oc_span path = path_of(server_http_target(oc_buf_span(&h1->url)));
    struct oc_span shown = OC_SPAN_EMPTY;
    if (http1_header_lines(h1, "authorization", &shown, 1) > 1) {
        (void)fail(h1, 400, SERVER_TWO_TOKENS);
        return -1;
    }
    struct oc_grant grant;
    h1->refused = server_check_host(h1->conn->w->s, http1_host(h1), path);
    if (h1->refused == 0) {
        h1->refused = server_authorize(h1->conn, path, shown, &grant);
    }
    h1->close = h1->close || h1->refused == SERVER_E_SHARE;
    if (h1->refused != 0 && h1->body_len > 0) { /* it is not read to keep the connection */
        (void)fail(h1, server_refusal_status(h1->refused), server_refusal_text(h1->refused));
        return -1;
    }
    const struct oc_http_route *route = server_route_find(h1->conn->w->s, path);
    if (h1->refused == 0 && route != NULL && route->calls != NULL) {
        return begin_call(h1, route->calls, &grant) != 0 ? -1 : 0;
    }
    if ((parser->flags & F_CHUNKED) == 0 && h1->body_len > SERVER_BODY_MAX) {
        (void)too_large(h1);
        return -1;
    }
    bool body = (parser->flags & F_CHUNKED) != 0 || parser->content_length > 0;
    if (h1->expect && body && parser->http_minor == 1 &&
        oc_buf_append(&h1->out, "HTTP/1.1 100 Continue\r\n\r\n", 25) < 0) {
        server_conn_kill(h1->conn, true);
        return -1;
    }
    return 0;
}

static int on_body(llhttp_t *parser, const char *at, size_t len) {
    struct http1 *h1 = self(parser);

    h1->body_bytes += len;
    if (h1->call != NULL && !h1->call->finished) {
        server_call_data(h1->call, oc_span(at, len), false);
        return 0;
    }
    if (!h1->is_call && h1->body_bytes > SERVER_BODY_MAX && h1->body_len == UINT64_MAX) {
        return too_large(h1);
    }
    return 0; /* dropped: what is left of a length that was found small enough */
}

static int on_chunk_header(llhttp_t *parser) {
    struct oc_call *call = self(parser)->call;

    if (call != NULL && call->started && !call->finished && !call->stream_gone &&
        call->http->announced != NULL) {
        call->http->announced(call, parser->content_length);
    }
    return 0;
}

/* Chunk extensions say nothing and are as good at keeping us busy as a body: no more of them than
 * of it. */
static int on_extension(llhttp_t *parser, const char *at, size_t len) {
    struct http1 *h1 = self(parser);

    (void)at;
    h1->extension_bytes += len;
    if (h1->extension_bytes > SERVER_BODY_MAX / 8 + h1->body_bytes) {
        return fail(h1, 413, "the request's chunk extensions are too large");
    }
    return 0;
}

static int on_complete(llhttp_t *parser) {
    struct http1 *h1 = self(parser);

    h1->close = h1->close || h1->draining || !llhttp_should_keep_alive(parser);
    h1->in_message = false;
    h1->conn->head_ns = 0;
    h1->conn->active_ns = h1->conn->w->now_ns;
    if (h1->call != NULL) {
        server_call_half_closed(h1->call);
        h1->paused = true; /* until it was answered */
        return HPE_PAUSED;
    }
    if (!h1->is_call) {
        serve(h1, false);
    }
    if (h1->failed) {
        return HPE_USER;
    }
    if (h1->close) {
        server_conn_end(h1->conn); /* what follows is not looked at */
        return HPE_PAUSED;
    }
    if (h1->out.len - h1->out_sent > H1_OUT_HIGH) {
        h1->paused = true;
        return HPE_PAUSED;
    }
    return 0;
}

static const llhttp_settings_t settings = {
    .on_message_begin = on_begin,
    .on_url = on_url,
    .on_header_field = on_field,
    .on_header_value = on_value,
    .on_header_value_complete = on_value_complete,
    .on_headers_complete = on_headers_complete,
    .on_body = on_body,
    .on_chunk_header = on_chunk_header,
    .on_chunk_extension_name = on_extension,
    .on_chunk_extension_value = on_extension,
    .on_message_complete = on_complete,
};

/* ---- input ---- */

/* The parser hands out a part of a target or field at the end of each read, but not at an error.
 * Without it, a fault before the parser's would be found only if a read ends between the two. */
static void finish_part(struct http1 *h1) {
    const char *from = h1->parser._span_pos0, *to = llhttp_get_error_pos(&h1->parser);
    int (*callback)(llhttp_t *, const char *, const char *) = h1->parser._span_cb0;

    if (from != NULL && to > from) {
        (void)callback(&h1->parser, from, to); /* it answers if it fails */
    }
}

static void parser_failed(struct http1 *h1, llhttp_errno_t e) {
    char text[160];

    finish_part(h1);
    switch (e) {
    case HPE_INVALID_VERSION:
        (void)fail(h1, 505,
                   "this server speaks HTTP/1.1, HTTP/1.0 and HTTP/2; end lines with CRLF");
        break;
    case HPE_PAUSED_H2_UPGRADE:
        (void)fail(h1, 400, "bad HTTP/2 preface");
        break;
    default:
        (void)snprintf(text, sizeof text, "bad request: %s", llhttp_errno_name(e));
        (void)fail(h1, 400, text);
        break;
    }
}

/* Parse until the end or a pause; returns what is left then. */
static struct oc_span parse(struct http1 *h1, struct oc_span bytes) {
    static const uint8_t nothing; /* of no bytes, but somewhere */
    struct server_conn *conn = h1->conn;

    bytes.p = bytes.p == NULL ? &nothing : bytes.p;
    h1->input = h1->field_end = (const char *)bytes.p;
    h1->input_end = h1->input + bytes.len;
    h1->goes_on = h1->field_cut;
    h1->field_cut = false;
    conn->in_recv = true;
    llhttp_errno_t e = llhttp_execute(&h1->parser, (const char *)bytes.p, bytes.len);
    conn->in_recv = false;
    if (e == HPE_OK && h1->name_len > 0 && h1->value_len == 0) {
        see_gap(h1, h1->input_end);
    }
    if (e == HPE_OK || h1->failed || conn->ending) {
        return OC_SPAN_EMPTY;
    }
    if (e != HPE_PAUSED) {
        parser_failed(h1, e);
        return OC_SPAN_EMPTY;
    }
    const uint8_t *at = (const uint8_t *)llhttp_get_error_pos(&h1->parser);
    size_t left = (size_t)(bytes.p + bytes.len - at);
    if (!OC_COUNT(left <= bytes.len)) {
        server_conn_kill(conn, true);
        return OC_SPAN_EMPTY;
    }
    return oc_span(at, left);
}

void http1_window(struct http1 *h1) {
    const struct oc_call *call = h1->call;
    bool full = call != NULL && !call->finished && call->unconsumed >= server_window_h1(call);
    bool unread = h1->paused && h1->out.len - h1->out_sent > H1_OUT_HIGH;
    bool want = !full && !unread && h1->pending.len - h1->pending_at < H1_PENDING_OFF;

    if (want != h1->reading && !h1->conn->lingering && !h1->conn->closing) {
        h1->reading = want;
        h1->conn->io->read(h1->conn->io_ctx, want);
    }
}

static void keep_pending(struct http1 *h1, struct oc_span bytes) {
    struct oc_buf *p = &h1->pending;

    if (h1->pending_at > 0) {
        p->len -= h1->pending_at;
        memmove(p->data, p->data + h1->pending_at, p->len);
        h1->pending_at = 0;
    }
    if (bytes.len > 0 && oc_buf_append(p, bytes.p, bytes.len) < 0) {
        server_conn_kill(h1->conn, true);
    }
}

void http1_input(struct http1 *h1, struct oc_span bytes) {
    keep_pending(h1, h1->paused ? bytes : parse(h1, bytes));
    http1_window(h1);
}

static void shrink(struct oc_buf *b) {
    if (b->cap > H1_KEEP_BYTES) {
        oc_buf_done(b);
    }
    b->len = 0;
}

void http1_unpause(struct http1 *h1) {
    struct oc_buf *p = &h1->pending;

    h1->paused = false;
    llhttp_resume(&h1->parser);
    struct oc_span left =
        parse(h1, oc_span_part(oc_buf_span(p), h1->pending_at, p->len - h1->pending_at));
    h1->pending_at = p->len - left.len;
    if (left.len == 0) {
        h1->pending_at = 0;
        shrink(p);
    }
    http1_window(h1);
}

/* ---- state ---- */

int http1_new(struct server_conn *conn, struct http1 **ret) {
    struct http1 *h1 = calloc(1, sizeof *h1);

    if (h1 == NULL) {
        return OC_E_EXHAUSTED;
    }
    h1->conn = conn;
    llhttp_init(&h1->parser, HTTP_REQUEST, &settings);
    h1->parser.data = h1;
    h1->reading = true;
    oc_buf_init(&h1->url, H1_URL_BYTES);
    oc_buf_init(&h1->fields, (size_t)conn->w->s->cfg.max_header_bytes + 4096);
    oc_buf_init(&h1->out, H1_OUT_MAX);
    oc_buf_init(&h1->pending, H1_PENDING_MAX);
    *ret = h1;
    return OC_OK;
}

void http1_free(struct http1 *h1) {
    if (h1 != NULL) {
        oc_buf_done(&h1->url);
        oc_buf_done(&h1->fields);
        oc_buf_done(&h1->out);
        oc_buf_done(&h1->pending);
        free(h1);
    }
}

bool http1_idle(const struct http1 *h1) {
    return !h1->in_message && !http1_pending(h1);
}

bool http1_mid_head(const struct http1 *h1) {
    return h1->in_message && !h1->head_done;
}

uint64_t http1_body_since_ns(const struct http1 *h1) {
    return h1->in_message && h1->head_done ? h1->head_done_ns : UINT64_MAX;
}

void http1_timeout(struct http1 *h1) {
    (void)fail(h1, 408, "the request took too long");
}

void http1_drain(struct http1 *h1) {
    h1->draining = true;
    if (http1_idle(h1)) {
        server_conn_end(h1->conn);
    }
}

bool http1_busy(const struct http1 *h1) {
    return h1->call != NULL;
}

bool http1_ended(struct http1 *h1) {
    const struct oc_call *call = h1->call;

    /* A request that was cut off is none: what came of it is dropped, unless it was answered. */
    if (!http1_pending(h1) || (call != NULL && !call->remote_closed && !call->responded)) {
        return false;
    }
    h1->input_over = true;
    return true;
}

/* ---- what a call asks of its request ---- */

struct oc_span http1_call_target(const struct oc_call *call) {
    return server_http_target(oc_buf_span(&call->conn->h1->url));
}

struct oc_span http1_host(const struct http1 *h1) {
    struct oc_span host = server_http_authority(oc_buf_span(&h1->url));

    if (host.len == 0) {
        (void)http1_header_lines(h1, "host", &host, 1); /* at most one */
    }
    return host;
}

struct oc_span http1_call_verb(const struct oc_call *call) {
    return oc_span_str(llhttp_method_name((llhttp_method_t)call->conn->h1->parser.method));
}

unsigned http1_header_lines(const struct http1 *h1, const char *name, struct oc_span *dst,
                            unsigned max) {
    size_t n = strlen(name);
    struct oc_span rest = oc_buf_span(&h1->fields);
    unsigned count = 0;

    while (rest.len > 0) { /* at the line feed in front of a field */
        const uint8_t *next = memchr(rest.p + 1, '\n', rest.len - 1);
        size_t len = next == NULL ? rest.len : (size_t)(next - rest.p);

        if (len >= n + 2 && memcmp(rest.p + 1, name, n) == 0 && rest.p[1 + n] == ':') {
            struct oc_span value = oc_span(rest.p + n + 2, len - n - 2);

            while (value.len > 0 &&
                   (value.p[value.len - 1] == ' ' || value.p[value.len - 1] == '\t')) {
                value.len--;
            }
            if (count < max) {
                dst[count] = value;
            }
            count++;
        }
        rest = oc_span(rest.p + len, rest.len - len);
    }
    return count;
}
