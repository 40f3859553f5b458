/* Plain HTTP over either protocol: pages that are answered at once. Requests that are calls are in
 * http_call.c. */
#include <stdio.h>
#include <strings.h>

#include "rpc/server_internal.h"

static const struct {
    int status;
    const char *reason;
} reasons[] = {
    {200, "OK"},
    {201, "Created"},
    {204, "No Content"},
    {206, "Partial Content"},
    {207, "Multi-Status"},
    {301, "Moved Permanently"},
    {304, "Not Modified"},
    {400, "Bad Request"},
    {401, "Unauthorized"},
    {403, "Forbidden"},
    {404, "Not Found"},
    {405, "Method Not Allowed"},
    {408, "Request Timeout"},
    {409, "Conflict"},
    {411, "Length Required"},
    {412, "Precondition Failed"},
    {413, "Content Too Large"},
    {414, "URI Too Long"},
    {415, "Unsupported Media Type"},
    {416, "Range Not Satisfiable"},
    {417, "Expectation Failed"},
    {429, "Too Many Requests"},
    {431, "Request Header Fields Too Large"},
    {499, "Client Closed Request"},
    {500, "Internal Server Error"},
    {501, "Not Implemented"},
    {503, "Service Unavailable"},
    {504, "Gateway Timeout"},
    {505, "HTTP Version Not Supported"},
};

const char *server_http_reason(int status) {
    for (size_t i = 0; i < OC_ARRAY_LEN(reasons); i++) {
        if (reasons[i].status == status) {
            return reasons[i].reason;
        }
    }
    return "Status";
}

bool server_http_no_body(int status) {
    return status == 204 || status == 304;
}

bool server_http_has_cache_control(const struct oc_http_field *fields, size_t count) {
    for (size_t i = 0; i < count; i++) {
        if (strcasecmp(fields[i].name, "cache-control") == 0) {
            return true;
        }
    }
    return false;
}

/* Of "http://host/path" (RFC 9112, 3.2.2). `p` is NULL for a target of another form. */
struct oc_span server_http_authority(struct oc_span url) {
    static const char *const schemes[] = {"http://", "https://"};

    for (size_t i = 0; i < OC_ARRAY_LEN(schemes); i++) {
        size_t n = strlen(schemes[i]), at = 0;

        while (at < n && at < url.len && (url.p[at] | 0x20) == (schemes[i][at] | 0x20)) {
            at++;
        }
        if (at < n) {
            continue;
        }
        while (at < url.len && url.p[at] != '/' && url.p[at] != '?') {
            at++;
        }
        return oc_span(url.p + n, at - n);
    }
    return OC_SPAN_EMPTY;
}

struct oc_span server_http_target(struct oc_span url) {
    struct oc_span host = server_http_authority(url);

    if (host.p == NULL) {
        return url;
    }
    size_t at = (size_t)(host.p - url.p) + host.len;

    return at == url.len ? OC_SPAN_LIT("/") : oc_span(url.p + at, url.len - at);
}

/* Many clients send a password only when they are asked for Basic. A browser is not asked: it would
 * show a login dialog over /ui, and then add the password to the requests of other pages. */
bool server_http_offers_basic(struct oc_span user_agent) {
    return !oc_span_starts_with(user_agent, OC_SPAN_LIT("Mozilla/"));
}

void server_http_dispatch(struct oc_http *req) {
    struct oc_rpc_server *s = req->conn->w->s;
    const struct oc_http_route *route = server_route_find(s, req->path);

    if (req->refused != 0 && req->call != NULL && server_two_tokens(req->call)) {
        oc_http_reply(req, 400, "text/plain; charset=utf-8", OC_SPAN_LIT(SERVER_TWO_TOKENS));
    } else if (req->refused != 0) {
        oc_http_reply(req, server_refusal_status(req->refused), "text/plain; charset=utf-8",
                      oc_span_str(server_refusal_text(req->refused)));
    } else if (route != NULL && req->too_large) {
        oc_http_reply(req, 413, "text/plain; charset=utf-8",
                      OC_SPAN_LIT("the request body is too large"));
    } else if (route != NULL) {
        route->handle(req, s->cfg.service);
    } else if (s->cfg.not_found != NULL) {
        s->cfg.not_found(req, s->cfg.service);
    } else {
        oc_http_reply(req, 404, "text/plain; charset=utf-8", OC_SPAN_LIT("not found"));
    }
    if (!OC_COUNT(req->replied)) {
        oc_http_reply(req, 500, "text/plain; charset=utf-8", OC_SPAN_LIT("no answer"));
    }
}

struct oc_span oc_http_method(const struct oc_http *req) {
    return req->method;
}
struct oc_span oc_http_path(const struct oc_http *req) {
    return req->path;
}
struct oc_span oc_http_query(const struct oc_http *req) {
    return req->query;
}

static nghttp2_nv nv_str(const char *name, struct oc_span value) {
    return (nghttp2_nv){.name = server_unconst(name),
                        .namelen = strlen(name),
                        .value = server_unconst(value.p),
                        .valuelen = value.len,
                        .flags = NGHTTP2_NV_FLAG_NONE}; /* copied by nghttp2 */
}

static void h2_reply(struct oc_call *call, int status, const char *content_type,
                     const struct oc_http_field *fields, size_t field_count, struct oc_span body) {
    char status_text[4], length_text[24];
    nghttp2_nv nv[7 + OC_HTTP_FIELDS];
    bool head = call->verb != NULL && nghttp2_rcbuf_get_buf(call->verb).len == 4 &&
                memcmp(nghttp2_rcbuf_get_buf(call->verb).base, "HEAD", 4) == 0;
    bool data = body.len > 0 && !head && !server_http_no_body(status);
    size_t count = 0;

    if (call->finished || call->stream_gone) {
        return;
    }
    (void)snprintf(status_text, sizeof status_text, "%03d",
                   status >= 100 && status <= 999 ? status : 500);
    int n = snprintf(length_text, sizeof length_text, "%zu", body.len);
    nv[count++] = nv_str(":status", oc_span(status_text, 3));
    nv[count++] = nv_str("date", oc_span_str(server_date(call->conn->w)));
    if (!server_http_no_body(status)) {
        nv[count++] = nv_str("content-type", oc_span_str(content_type));
        nv[count++] = nv_str("content-length", oc_span(length_text, (size_t)n));
    }
    if (status == 401) {
        nv[count++] = nv_str("www-authenticate", OC_SPAN_LIT("Bearer"));
        if (server_http_offers_basic(oc_call_header(call, "user-agent"))) {
            nv[count++] = nv_str("www-authenticate", OC_SPAN_LIT(SERVER_BASIC));
        }
    }
    if (!server_http_has_cache_control(fields, field_count)) {
        nv[count++] = nv_str("cache-control", OC_SPAN_LIT("no-store"));
    }
    for (size_t i = 0; i < field_count; i++) {
        nv[count++] = nv_str(fields[i].name, oc_span_str(fields[i].value));
    }
    call->finished = true;
    server_window_release(call);
    if (data) {
        (void)server_send_copy(call, body, false); /* one reply: no one waits for `writable` */
    }
    server_call_respond(call, nv, count, data);
}

void server_http_h2_reply(struct oc_call *call, int status, const char *content_type,
                          struct oc_span body) {
    h2_reply(call, status, content_type, NULL, 0, body);
}

void oc_http_reply(struct oc_http *req, int status, const char *content_type, struct oc_span body) {
    oc_http_reply_with(req, status, content_type, NULL, 0, body);
}

void oc_http_reply_with(struct oc_http *req, int status, const char *content_type,
                        const struct oc_http_field *fields, size_t count, struct oc_span body) {
    if (!OC_COUNT(!req->replied)) {
        return;
    }
    OC_CHECK(count <= OC_HTTP_FIELDS);
    req->replied = true;
    if (req->call != NULL) {
        h2_reply(req->call, status, content_type, fields, count, body);
    } else {
        http1_reply(req->conn->h1, status, content_type, fields, count, body);
    }
}
