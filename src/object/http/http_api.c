/* The routes under /v1: which method a request means, and what it asks of it. */
#include <stdio.h>

#include "base/parse.h"
#include "object/http/http_objects.h"

#define CACHE_PREFIX  "/v1/cache/"
#define TOPOLOGY_PATH "/v1/topology"
/* More than a flow-control window, which is all that can come before a put begins. */
#define HELD_MAX ((size_t)16 << 20)

static const char json_type[] = "application/json", raw_type[] = "application/octet-stream";

void oc_svc_http_refuse(struct oc_svc_http *h, int code, const char *text) {
    oc_svc_refuse(oc_svc_worker_of(h->call), h->call, code, text);
}

void oc_svc_http_set_method(struct oc_svc_http *h, enum oc_svc_method which,
                            enum oc_svc_http_kind kind) {
    oc_http_call_set_method(h->call, &h->svc->methods[which]);
    oc_op_init_call(&h->op, h->call, &oc_svc_http_sink);
    h->kind = kind;
}

bool oc_svc_http_is(const struct oc_svc_http *h, const char *verb) {
    return oc_span_equal(oc_http_call_verb(h->call), oc_span_str(verb));
}

void oc_svc_http_header(struct oc_svc_http *h, const char *name, const char *value) {
    (void)oc_call_add_header(h->call, name, oc_span_str(value)); /* fails if it was answered */
}

void oc_svc_http_warn(struct oc_svc_http *h, const char *text) {
    char value[160];

    if (!h->warned) {
        h->warned = true;
        (void)snprintf(value, sizeof value, "299 - \"%s\"", text);
        oc_svc_http_header(h, "warning", value);
    }
}

static void warn_of_unknown(struct oc_svc_http *h, const struct oc_http_param *params,
                            unsigned count) {
    struct oc_span query = oc_http_call_query(h->call), name;
    char shown[41], text[96];
    size_t n = 0;

    if (!oc_http_query_unknown(&query, params, count, &name)) {
        return;
    }
    for (; n < name.len && n < sizeof shown - 1; n++) {
        uint8_t c = name.p[n];

        shown[n] = c > '"' && c < 0x7f && c != '\\' ? (char)c : '?';
    }
    shown[n] = '\0';
    (void)snprintf(text, sizeof text, "query parameter %s is ignored", shown);
    oc_svc_http_warn(h, text);
}

/* False: refused. Texts lie in the call's arena. */
bool oc_svc_http_read_query(struct oc_svc_http *h, struct oc_http_param *params, unsigned count) {
    struct oc_span query = oc_http_call_query(h->call);
    uint8_t *room = (uint8_t *)oc_arena_alloc(oc_call_arena(h->call), query.len + 1);
    struct oc_error err;

    if (room == NULL) {
        oc_svc_http_refuse(h, OC_E_EXHAUSTED, "out of memory");
        return false;
    }
    if (oc_http_query_read(query, params, count, room, &err) != 0) {
        oc_svc_http_refuse(h, OC_E_INVALID, err.msg);
        return false;
    }
    warn_of_unknown(h, params, count);
    return true;
}

/* ---- one key ---- */

static bool wants_raw(const struct oc_svc_http *h) {
    struct oc_span accept = oc_call_header_list(h->call, "accept");

    return oc_svc_http_is(h, "HEAD") ||
           (oc_http_accepts(accept, raw_type) && !oc_http_accepts(accept, json_type));
}

static void get(struct oc_svc_http *h) {
    oc_svc_want_preconditions(&h->read.want, oc_call_header_list(h->call, "if-match"),
                              oc_call_header_list(h->call, "if-unmodified-since"),
                              oc_svc_http_now_s(h));
    h->svc->ops->get(&h->op, h->key, &h->read);
}

void oc_svc_http_get_raw(struct oc_svc_http *h) {
    oc_svc_http_set_method(h, OC_SVC_M_GET, OC_SVC_HTTP_GET_RAW);
    h->read.want = (struct oc_svc_want){
        .kind = OC_SVC_WANT_WHOLE, .head = oc_svc_http_is(h, "HEAD"), .details = h->plain};
    oc_svc_want_fields(&h->read.want, oc_call_header(h->call, "range"),
                       oc_call_header(h->call, "if-range"),
                       oc_call_header_list(h->call, "if-none-match"));
    warn_of_unknown(h, NULL, 0);
    get(h);
}

static void get_json(struct oc_svc_http *h) {
    struct oc_http_param params[] = {{"start", "start", OC_HTTP_INT64, false, 0, OC_SPAN_EMPTY},
                                     {"end", "end", OC_HTTP_INT64, false, 0, OC_SPAN_EMPTY}};

    oc_svc_http_set_method(h, OC_SVC_M_GET, OC_SVC_HTTP_GET_JSON);
    h->streamed_errors = false; /* what is wrong with the query is said before there is a stream */
    if (!oc_svc_http_read_query(h, params, OC_ARRAY_LEN(params))) {
        return;
    }
    h->streamed_errors = true;
    h->read.want = (struct oc_svc_want){
        .kind = OC_SVC_WANT_CALL, .start = params[0].number, .end = params[1].number};
    get(h);
}

static void delete_key(struct oc_svc_http *h) {
    oc_svc_http_set_method(h, OC_SVC_M_DELETE, OC_SVC_HTTP_RESULT);
    h->svc->ops->del(&h->op, h->key, &(struct oc_op_meta){0});
}

void oc_svc_http_take_ttl(struct oc_svc_http *h, int64_t ttl_seconds) {
    if (ttl_seconds < 0) {
        oc_svc_http_warn(h, "a negative TTL means the server's default");
    } else if (h->meta.ttl_s != 0 && h->meta.ttl_s != ttl_seconds) {
        oc_svc_http_warn(h, "several TTLs: the body overrides the query, and that the header");
    }
    h->meta.ttl_s = ttl_seconds;
}

/* False: refused. A TTL that is not understood must not leave a value that never expires. */
static bool read_ttl(struct oc_svc_http *h) {
    static const char *const headers[] = {"x-ttl", "x-ttl-seconds"};
    struct oc_http_param p[] = {
        {"ttl", "ttl", OC_HTTP_TTL, false, 0, OC_SPAN_EMPTY},
        {"ttl_seconds", "ttlSeconds", OC_HTTP_INT64, false, 0, OC_SPAN_EMPTY}};
    struct oc_span query = oc_http_call_query(h->call), name;

    while (oc_http_query_unknown(&query, p, OC_ARRAY_LEN(p), &name)) {
        if (oc_http_names_expiry(name)) {
            oc_svc_http_refuse(h, OC_E_INVALID,
                               "unknown query parameter: set the TTL with ttl_seconds");
            return false;
        }
    }
    if (!oc_svc_http_read_query(h, p, OC_ARRAY_LEN(p))) {
        return false;
    }
    for (size_t i = 0; i < OC_ARRAY_LEN(headers); i++) {
        struct oc_span field = oc_call_header(h->call, headers[i]);
        int64_t seconds;

        if (field.len > 0 && oc_parse_int64(field, &seconds) == 0) {
            oc_svc_http_take_ttl(h, seconds);
        } else if (field.len > 0 && !p[1].set) {
            oc_svc_http_refuse(h, OC_E_INVALID, "X-Ttl-Seconds must be a number of seconds");
            return false;
        }
    }
    for (size_t i = 0; i < OC_ARRAY_LEN(p); i++) {
        if (p[i].set) {
            oc_svc_http_take_ttl(h, p[i].number);
        }
    }
    return true;
}

void oc_svc_http_warn_of_coding(struct oc_svc_http *h) {
    struct oc_span coding = oc_call_header(h->call, "content-encoding");

    if (coding.len > 0 && !oc_http_is_type(coding, "identity")) {
        oc_svc_http_warn(h, "Content-Encoding is not decoded or stored");
    }
}

static void put_key(struct oc_svc_http *h) {
    struct oc_span type = oc_call_header(h->call, "content-type");
    bool raw = oc_svc_http_is(h, "PUT") ? !oc_http_is_type(type, json_type)
                                        : oc_http_is_type(type, raw_type);

    oc_svc_http_set_method(h, raw ? OC_SVC_M_PUT : OC_SVC_M_PUT_OBJECT,
                           raw ? OC_SVC_HTTP_PUT_RAW : OC_SVC_HTTP_PUT_JSON);
    oc_svc_http_warn_of_coding(h);
    if (read_ttl(h)) {
        oc_svc_http_put(h);
    }
}

/* Refuses writes with conditions, or of a part of a value. Without them they would mean something
 * else: a put that is only for a new key would replace what is there, a part the whole. */
static bool may_write(struct oc_svc_http *h) {
    static const char *const conditions[] = {"if-match", "if-none-match", "if-unmodified-since"};

    for (size_t i = 0; i < OC_ARRAY_LEN(conditions); i++) {
        if (oc_call_header(h->call, conditions[i]).len > 0) {
            oc_svc_http_refuse(h, OC_E_UNIMPLEMENTED, "conditional writes are not supported");
            return false;
        }
    }
    if (oc_call_header(h->call, "content-range").len > 0) {
        oc_svc_http_refuse(h, OC_E_INVALID, "partial writes (Content-Range) are not supported");
        return false;
    }
    return true;
}

bool oc_svc_http_read_key(struct oc_svc_http *h, struct oc_span encoded) {
    uint8_t *room = (uint8_t *)oc_arena_alloc(oc_call_arena(h->call), encoded.len + 1);
    struct oc_error err;

    if (room == NULL) {
        oc_svc_http_refuse(h, OC_E_EXHAUSTED, "out of memory");
        return false;
    }
    if (oc_http_key(encoded, room, &h->key, &err) != 0) {
        oc_svc_http_refuse(h, OC_E_INVALID, err.msg);
        return false;
    }
    return true;
}

/* A key is one segment. The exception is for Nx, which appends /v1/cache/HASH to its URL, and fails
 * on the 204 of /v1/objects. */
static bool is_key_path(struct oc_span path) {
    return path.len == 0 || memchr(path.p, '/', path.len) == NULL ||
           memmem(path.p, path.len, CACHE_PREFIX, strlen(CACHE_PREFIX)) != NULL;
}

static void key_route(struct oc_svc_http *h, struct oc_span segment) {
    if (!is_key_path(segment)) {
        oc_svc_http_refuse(h, OC_E_NOT_FOUND, "Not Found");
    } else if (!oc_svc_http_read_key(h, segment)) {
        return;
    } else if (oc_svc_http_is(h, "GET") || oc_svc_http_is(h, "HEAD")) {
        h->streamed_errors = true;
        oc_svc_http_header(h, "vary", "accept");
        if (wants_raw(h)) {
            oc_svc_http_get_raw(h);
        } else {
            get_json(h);
        }
    } else if (oc_svc_http_is(h, "POST") || oc_svc_http_is(h, "PUT")) {
        if (may_write(h)) {
            put_key(h);
        }
    } else if (oc_svc_http_is(h, "DELETE")) {
        if (may_write(h)) {
            delete_key(h);
        }
    } else {
        oc_svc_http_refuse(h, OC_E_UNIMPLEMENTED, "Method Not Allowed");
    }
}

/* ---- lists and the topology ---- */

void oc_svc_http_list(struct oc_svc_http *h, bool entries) {
    struct oc_http_param p[] = {
        {"prefix", "prefix", OC_HTTP_STRING, false, 0, OC_SPAN_EMPTY},
        {"start_key", "startKey", OC_HTTP_STRING, false, 0, OC_SPAN_EMPTY},
        {"limit", "limit", OC_HTTP_INT32, false, 0, OC_SPAN_EMPTY},
        {"continuation_token", "continuationToken", OC_HTTP_STRING, false, 0, OC_SPAN_EMPTY},
    };

    oc_svc_http_set_method(h, entries ? OC_SVC_M_LIST_VALUES : OC_SVC_M_LIST,
                           entries ? OC_SVC_HTTP_ENTRIES : OC_SVC_HTTP_KEYS);
    if (!oc_svc_http_read_query(h, p, OC_ARRAY_LEN(p))) {
        return;
    }
    struct oc_op_scan scan = {.prefix = p[0].text,
                              .after = p[1].text,
                              .limit = (int32_t)p[2].number,
                              .token = p[3].text,
                              .values = entries};
    oc_svc_scan_headers(h->call, &scan);
    h->svc->ops->scan(&h->op, &scan);
}

static void topology(struct oc_svc_http *h) {
    oc_svc_http_set_method(h, OC_SVC_M_TOPOLOGY, OC_SVC_HTTP_TOPOLOGY);
    oc_svc_http_topology(h);
}

/* ---- the callbacks ---- */

/* Which of two lines counts nobody can say, so neither does (RFC 9110, 5.3). */
static bool has_twice(const struct oc_svc_http *h, const char **ret_name) {
    static const char *const single[] = {"range", "if-range", "content-type", "content-range",
                                         "x-ttl-seconds"};

    for (size_t i = 0; i < OC_ARRAY_LEN(single); i++) {
        *ret_name = single[i];
        if (oc_call_header_lines(h->call, single[i], NULL, 0) > 1) {
            return true;
        }
    }
    return false;
}

static bool may_begin(struct oc_svc_http *h) {
    const char *twice;
    char text[64];

    if (has_twice(h, &twice)) {
        (void)snprintf(text, sizeof text, "duplicate header %s", twice);
        oc_svc_http_refuse(h, OC_E_INVALID, text);
        return false;
    }
    /* Every other method that writes needs a preflight, which the node never grants. */
    if (oc_svc_http_is(h, "POST") && oc_http_call_is_cross_origin(h->call)) {
        oc_svc_http_refuse(h, OC_E_PERMISSION, "a page of another origin may not send a POST");
        return false;
    }
    if (oc_http_call_bad_timeout(h->call)) {
        oc_svc_http_refuse(h, OC_E_INVALID, "invalid grpc-timeout");
        return false;
    }
    const char *closed = oc_svc_closed_for_calls(h->svc);
    if (closed != NULL && !oc_span_equal(oc_http_call_path(h->call), OC_SPAN_LIT(TOPOLOGY_PATH))) {
        h->streamed_errors =
            oc_svc_http_is(h, "GET") &&
            oc_span_starts_with(oc_http_call_path(h->call), OC_SPAN_LIT(CACHE_PREFIX));
        oc_svc_http_refuse(h, OC_E_UNAVAILABLE, closed);
        return false;
    }
    return !(oc_svc_http_is(h, "PUT") || oc_svc_http_is(h, "POST")) || oc_svc_http_digest_begin(h);
}

static void start(struct oc_call *call, void *service) {
    struct oc_span path = oc_http_call_path(call), prefix = OC_SPAN_LIT(CACHE_PREFIX);
    struct oc_span objects = OC_SPAN_LIT(OC_SVC_HTTP_OBJECTS);
    struct oc_span batches = OC_SPAN_LIT(OC_SVC_HTTP_BATCHES);
    struct oc_svc_http *h = (struct oc_svc_http *)oc_arena_alloc(oc_call_arena(call), sizeof *h);

    if (h == NULL) {
        oc_call_finish(call, OC_E_EXHAUSTED, OC_SPAN_EMPTY);
        return;
    }
    *h = (struct oc_svc_http){.svc = (struct oc_svc *)service, .call = call};
    oc_buf_init(&h->held, HELD_MAX);
    oc_http_call_set_front(call, h);
    /* Any value, miss or list may change at once: caches must ask again (RFC 9111, 5.2.2.4). */
    oc_svc_http_header(h, "cache-control", "no-cache");
    if (!may_begin(h)) {
        return;
    }
    if (oc_span_starts_with(path, prefix)) {
        key_route(h, oc_span(path.p + prefix.len, path.len - prefix.len));
    } else if (oc_span_starts_with(path, objects)) {
        oc_svc_http_objects(h, oc_span(path.p + objects.len, path.len - objects.len));
    } else if (oc_span_starts_with(path, batches)) {
        oc_svc_http_batch(h, oc_span(path.p + batches.len, path.len - batches.len));
    } else if (!oc_svc_http_is(h, "GET")) {
        oc_svc_http_refuse(h, OC_E_UNIMPLEMENTED, "Method Not Allowed");
    } else if (oc_span_equal(path, OC_SPAN_LIT(TOPOLOGY_PATH))) {
        topology(h);
    } else {
        oc_svc_http_list(h, oc_span_equal(path, OC_SPAN_LIT("/v1/cache-entries")));
    }
}

static bool is_put(const struct oc_svc_http *h) {
    return h->kind == OC_SVC_HTTP_PUT_JSON || h->kind == OC_SVC_HTTP_PUT_RAW;
}

static void piece(struct oc_call *call, struct oc_span bytes) {
    struct oc_svc_http *h = oc_svc_http_of(call);

    h->body += bytes.len;
    oc_svc_http_digest_piece(h, bytes);
    if (is_put(h) && !oc_call_finished(call)) {
        h->body_out += bytes.len;
        oc_svc_http_put_piece(h, bytes);
    } else if (h->kind == OC_SVC_HTTP_CHECK && oc_svc_http_is(h, "PUT") &&
               !oc_call_finished(call)) {
        h->body_out += bytes.len;
        if (oc_buf_append(&h->held, bytes.p, bytes.len) != 0) {
            oc_op_cancel(&h->op);
            oc_svc_http_refuse(h, OC_E_EXHAUSTED, oc_svc_no_upload_buffer);
        }
    } else if (h->kind == OC_SVC_HTTP_BATCH && !oc_call_finished(call)) {
        oc_svc_http_batch_piece(h, bytes);
        oc_http_call_consumed(call, bytes.len);
    } else {
        oc_http_call_consumed(call, bytes.len); /* of no interest */
    }
}

static void announced(struct oc_call *call, uint64_t len) {
    oc_svc_http_put_announced(oc_svc_http_of(call), len);
}

static void half_closed(struct oc_call *call) {
    struct oc_svc_http *h = oc_svc_http_of(call);

    h->body_ended = true;
    if (!oc_svc_http_digest_matches(h)) {
        oc_op_cancel(&h->op);
        oc_svc_http_refuse(h, OC_E_INVALID, "the body does not match its digest: send it again");
    } else if (is_put(h) && !oc_call_finished(call)) {
        oc_svc_http_put_end(h);
    } else if (h->kind == OC_SVC_HTTP_BATCH && !oc_call_finished(call)) {
        oc_svc_http_batch_end(h);
    }
}

const struct oc_http_calls oc_svc_http_calls = {
    .start = start,
    .piece = piece,
    .announced = announced,
    .half_closed = half_closed,
    .finish = oc_svc_http_finish,
    .writable = oc_svc_http_writable,
    .closed = oc_svc_http_closed,
};
