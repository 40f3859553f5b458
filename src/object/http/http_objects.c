/* /v1/objects: values as plain bytes, with the status codes and conditions of RFC 9110. */
#include "object/http/http_objects.h"

#include <inttypes.h>
#include <stdio.h>

#include "base/parse.h"
#include "object/op/guard.h"

#define KEY_METHODS "GET, HEAD, PUT, PATCH, DELETE"
#define TURBO_PATH  "v8/artifacts/"

static struct oc_svc_http *http_of(struct oc_op *op) {
    return OC_CONTAINER(op, struct oc_svc_http, op);
}

static void refuse_as(struct oc_svc_http *h, int status, int code, const char *text) {
    h->error_status = status;
    oc_svc_http_refuse(h, code, text);
}

void oc_svc_http_wrong_method(struct oc_svc_http *h, const char *allowed) {
    oc_svc_http_header(h, "allow", allowed);
    refuse_as(h, 405, OC_E_UNIMPLEMENTED, "Method Not Allowed");
}

bool oc_svc_http_strict_query(struct oc_svc_http *h, struct oc_http_param *params, unsigned count) {
    struct oc_span query = oc_http_call_query(h->call), name;
    char text[96];

    if (!oc_http_query_unknown(&query, params, count, &name)) {
        return oc_svc_http_read_query(h, params, count);
    }
    (void)snprintf(text, sizeof text, "unknown query parameter \"%.*s\"",
                   name.len < 64 ? (int)name.len : 64, (const char *)name.p);
    oc_svc_http_refuse(h, OC_E_INVALID, text);
    return false;
}

void oc_svc_http_reply(struct oc_svc_http *h, int status, const char *type, struct oc_span body) {
    if (type != NULL) {
        oc_svc_http_header(h, "content-type", type);
    }
    oc_http_call_begin(h->call, status, body.len);
    (void)oc_http_call_write_copy(h->call, body); /* the last bytes */
    oc_call_finish(h->call, 0, OC_SPAN_EMPTY);
}

/* ---- reads ---- */

static void number_header(struct oc_svc_http *h, const char *name, uint32_t number) {
    char text[16];

    (void)snprintf(text, sizeof text, "%" PRIu32, number);
    oc_svc_http_header(h, name, text);
}

void oc_svc_http_object_headers(struct oc_svc_http *h) {
    uint32_t at_s = oc_expiry_seconds(h->value.expires_at_ms);

    if (at_s != 0) {
        uint32_t now_s = oc_objects_time_s(h->svc->cfg.objects);

        number_header(h, "x-expires-at", at_s);
        number_header(h, "x-ttl-seconds", at_s > now_s ? at_s - now_s : 1);
    }
}

/* The sandbox covers a value that a browser opens as a document, but not one that a page loads as
 * code. The policy of /ui trusts any script or style sheet of this origin. */
static bool is_loaded_as_code(const struct oc_svc_http *h) {
    static const char *const code[] = {"script",       "style",        "worker",
                                       "xslt",         "sharedworker", "audioworklet",
                                       "paintworklet", "serviceworker"};

    if (!oc_span_equal(oc_call_header(h->call, "sec-fetch-site"), OC_SPAN_LIT("same-origin"))) {
        return false;
    }
    for (size_t i = 0; i < OC_ARRAY_LEN(code); i++) {
        if (oc_span_equal(oc_call_header(h->call, "sec-fetch-dest"), oc_span_str(code[i]))) {
            return true;
        }
    }
    return false;
}

static void get(struct oc_svc_http *h) {
    oc_svc_http_header(h, "x-content-type-options", "nosniff");
    oc_svc_http_header(h, "content-security-policy",
                       "sandbox; default-src 'none'; style-src 'unsafe-inline'");
    if (is_loaded_as_code(h)) {
        oc_svc_http_refuse(h, OC_E_PERMISSION, "a stored value cannot run on this origin");
    } else {
        oc_svc_http_get_raw(h);
    }
}

/* ---- writes ---- */

/* False: refused. */
static bool read_ttl(struct oc_svc_http *h) {
    struct oc_http_param p[] = {{"ttl", "ttl_seconds", OC_HTTP_STRING, false, 0, OC_SPAN_EMPTY},
                                {"slug", "slug", OC_HTTP_STRING, false, 0, OC_SPAN_EMPTY},
                                {"teamId", "teamId", OC_HTTP_STRING, false, 0, OC_SPAN_EMPTY}};
    struct oc_span field = oc_call_header(h->call, "x-ttl-seconds");
    unsigned known = 1;

    /* Turborepo always names its team, which has no effect here. */
    if (memmem(h->key.p, h->key.len, TURBO_PATH, strlen(TURBO_PATH)) != NULL) {
        known = OC_ARRAY_LEN(p);
    }
    if (!oc_svc_http_strict_query(h, p, known)) {
        return false;
    }
    field = field.len > 0 ? field : oc_call_header(h->call, "x-ttl");
    if (!p[0].set && field.len == 0) {
        return true;
    }
    if (p[0].set && field.len > 0 && !oc_span_equal(field, p[0].text)) {
        oc_svc_http_refuse(h, OC_E_INVALID, "the query and the header give different TTLs");
        return false;
    }
    field = p[0].set ? p[0].text : field;
    h->meta.never_expires = oc_span_equal(field, OC_SPAN_LIT("never"));
    if (!h->meta.never_expires && (oc_http_ttl(field, &h->meta.ttl_s) != 0 || h->meta.ttl_s <= 0)) {
        oc_svc_http_refuse(
            h, OC_E_INVALID,
            "a TTL is a positive number of seconds, a duration such as 1h, or \"never\"");
        return false;
    }
    return true;
}

int oc_svc_http_write_status(const struct oc_op_result *result, bool creates) {
    if (result->code == 0) {
        return creates ? 201 : 204;
    }
    return result->code == OC_E_PRECONDITION ? 412 : oc_svc_http_status(result->code, result->text);
}

static void on_written(struct oc_op *op, const struct oc_op_result *result) {
    struct oc_svc_http *h = http_of(op);
    int status = oc_svc_http_write_status(result, h->meta.condition == OC_IF_ABSENT &&
                                                      oc_svc_http_is(h, "PUT"));
    char tag[OC_SVC_TAG_BYTES + 1];

    if (result->code != 0) {
        h->error_status = status;
        oc_call_finish(h->call, result->code, result->text);
        return;
    }
    if (result->version != 0 && !oc_svc_http_is(h, "DELETE")) {
        oc_svc_tag_write(tag, result->version);
        oc_svc_http_header(h, "etag", tag);
    }
    oc_svc_http_reply(h, status, NULL, OC_SPAN_EMPTY);
}

static void start_write(struct oc_svc_http *h) {
    static const struct oc_op_sink sink = {.writable = oc_svc_http_put_writable, .end = on_written};

    oc_op_init_call(&h->op, h->call, &sink);
    h->op.want_version = true;
    h->kind = OC_SVC_HTTP_RESULT;
    if (oc_svc_http_is(h, "PUT")) {
        h->kind = OC_SVC_HTTP_PUT_RAW;
        oc_svc_http_put(h);
    } else if (oc_svc_http_is(h, "DELETE")) {
        h->svc->ops->del(&h->op, h->key, &h->meta);
    } else {
        h->svc->ops->set_ttl(&h->op, h->key, &h->meta);
    }
}

static void on_checked_value(struct oc_op *op, const struct oc_op_value *value) {
    http_of(op)->value = *value;
}

/* The write depends on what was seen, so it fails if the key changes in between. */
static void on_checked(struct oc_op *op, const struct oc_op_result *result) {
    struct oc_svc_http *h = http_of(op);
    bool found = result->code == 0;
    uint64_t begin, end;

    if (!found && (result->code != OC_E_NOT_FOUND || oc_svc_http_is(h, "PATCH"))) {
        oc_call_finish(h->call, result->code, result->text);
    } else if (found ? oc_svc_want_plan(&h->read.want, h->value.version, 0, &begin, &end) != 200
                     : oc_call_header(h->call, "if-match").len > 0) {
        refuse_as(h, 412, OC_E_PRECONDITION, "the condition does not hold");
    } else {
        h->meta.condition = found ? OC_IF_VERSION : OC_IF_ABSENT;
        h->meta.if_version = h->value.version;
        start_write(h);
    }
}

/* The three common conditions go to the coordinator as they are. Any other is evaluated here. */
static void write_if(struct oc_svc_http *h) {
    static const struct oc_op_sink sink = {.found = on_checked_value, .end = on_checked};
    struct oc_span match = oc_call_header_list(h->call, "if-match");
    struct oc_span none = oc_call_header_list(h->call, "if-none-match");
    struct oc_svc_want *want = &h->read.want;

    /* Such as an unset variable in a script; the write must not become unconditional. */
    if (match.len == 0 && oc_call_header_lines(h->call, "if-match", &match, 1) > 0) {
        oc_svc_http_refuse(h, OC_E_INVALID, "If-Match is empty");
        return;
    }
    want->kind = OC_SVC_WANT_WHOLE;
    oc_svc_want_fields(want, OC_SPAN_EMPTY, OC_SPAN_EMPTY, none);
    oc_svc_want_preconditions(want, match, oc_call_header_list(h->call, "if-unmodified-since"),
                              oc_svc_http_now_s(h));
    if (want->nones == OC_SVC_WANT_TAGS || want->matches == OC_SVC_WANT_TAGS) { /* or more */
        oc_svc_http_refuse(h, OC_E_INVALID, "a write takes at most 7 entity tags in a condition");
        return;
    }
    if (match.len > 0 && none.len == 0 && (!want->if_match || want->matches == 1)) {
        h->meta.condition = want->if_match ? OC_IF_VERSION : OC_IF_PRESENT;
        h->meta.if_version = want->match[0];
    } else if (match.len == 0 && want->none_any) {
        h->meta.condition = OC_IF_ABSENT;
    } else if (match.len > 0 || want->nones > 0 || want->if_unmodified) {
        h->kind = OC_SVC_HTTP_CHECK;
        oc_op_init_call(&h->op, h->call, &sink);
        if (oc_guard_allows(&h->op, OC_RIGHT_WRITE, h->key)) {
            h->svc->ops->get(&h->op, h->key, &(struct oc_op_read){.stat = true});
        }
        return;
    }
    start_write(h);
}

static void read_representation(struct oc_svc_http *h) {
    struct oc_representation given = {oc_call_header(h->call, "content-type"),
                                      oc_call_header_list(h->call, "content-encoding")};

    /* The defaults need not be stored. */
    if (oc_span_equal(given.type, OC_SPAN_LIT(OC_SVC_HTTP_RAW))) {
        given.type = OC_SPAN_EMPTY;
    }
    if (oc_http_is_type(given.encoding, "identity")) {
        given.encoding = OC_SPAN_EMPTY;
    }
    if (!oc_stored_type_join(given, h->type, &h->meta.content_type)) {
        oc_svc_http_warn_of_coding(h);
    }
}

static void put(struct oc_svc_http *h) {
    oc_svc_http_set_method(h, OC_SVC_M_PUT, OC_SVC_HTTP_NONE);
    if (oc_call_header(h->call, "content-range").len > 0) {
        oc_svc_http_refuse(h, OC_E_INVALID, "partial writes (Content-Range) are not supported");
    } else if (read_ttl(h)) {
        read_representation(h);
        write_if(h);
    }
}

static void patch(struct oc_svc_http *h) {
    oc_svc_http_set_method(h, OC_SVC_M_SET_TTL, OC_SVC_HTTP_NONE);
    if (!read_ttl(h)) {
        return;
    }
    if (h->meta.ttl_s == 0 && !h->meta.never_expires) {
        oc_svc_http_refuse(h, OC_E_INVALID,
                           "PATCH changes the TTL: add ?ttl=SECONDS or ?ttl=never");
    } else {
        write_if(h);
    }
}

/* WebDAV clients ask for a key's parent before a put. Keys need no folders, so every one exists. */
static void describe_folder(struct oc_svc_http *h) {
    static const char xml[] =
        "<?xml version=\"1.0\" encoding=\"utf-8\"?>\n<D:multistatus xmlns:D=\"DAV:\"><D:response>"
        "<D:href>" OC_SVC_HTTP_OBJECTS "/</D:href><D:propstat><D:prop>"
        "<D:resourcetype><D:collection/></D:resourcetype>"
        "<D:getlastmodified>Thu, 01 Jan 1970 00:00:00 GMT</D:getlastmodified></D:prop>"
        "<D:status>HTTP/1.1 200 OK</D:status></D:propstat></D:response></D:multistatus>\n";

    oc_svc_http_reply(h, 207, "application/xml; charset=utf-8", OC_SPAN_LIT(xml));
}

static void key_route(struct oc_svc_http *h) {
    bool folder = h->key.len == 0 || h->key.p[h->key.len - 1] == '/';

    if (folder && oc_svc_http_is(h, "PROPFIND")) {
        describe_folder(h);
    } else if (h->key.len == 0) {
        oc_svc_http_refuse(h, OC_E_INVALID, "missing key");
    } else if (oc_svc_http_is(h, "GET") || oc_svc_http_is(h, "HEAD")) {
        get(h);
    } else if (oc_svc_http_is(h, "PUT")) {
        put(h);
    } else if (oc_svc_http_is(h, "PATCH")) {
        patch(h);
    } else if (oc_svc_http_is(h, "DELETE")) {
        oc_svc_http_set_method(h, OC_SVC_M_DELETE, OC_SVC_HTTP_NONE);
        if (oc_svc_http_strict_query(h, NULL, 0)) {
            write_if(h);
        }
    } else {
        oc_svc_http_wrong_method(h, KEY_METHODS);
    }
}

/* ---- all keys under a prefix ---- */

static void on_prefix_deleted(struct oc_op *op, const struct oc_op_result *result) {
    char text[40];

    if (result->code != 0) {
        oc_call_finish(http_of(op)->call, result->code, result->text);
        return;
    }
    (void)snprintf(text, sizeof text, "{\"deleted\":%" PRIu64 "}\n", result->deleted);
    oc_svc_http_reply(http_of(op), 200, "application/json", oc_span_str(text));
}

static bool is_true(const struct oc_http_param *p) {
    return oc_span_equal(p->text, OC_SPAN_LIT("true"));
}

static bool is_boolean(const struct oc_http_param *p) {
    return !p->set || is_true(p) || oc_span_equal(p->text, OC_SPAN_LIT("false"));
}

static void delete_prefix(struct oc_svc_http *h) {
    static const struct oc_op_sink sink = {.end = on_prefix_deleted};
    struct oc_http_param p[] = {{"prefix", "prefix", OC_HTTP_STRING, false, 0, OC_SPAN_EMPTY},
                                {"all", "all", OC_HTTP_STRING, false, 0, OC_SPAN_EMPTY},
                                {"dry_run", "dryRun", OC_HTTP_STRING, false, 0, OC_SPAN_EMPTY}};

    oc_svc_http_set_method(h, OC_SVC_M_DELETE_PREFIX, OC_SVC_HTTP_RESULT);
    if (!oc_svc_http_strict_query(h, p, OC_ARRAY_LEN(p))) {
        return;
    }
    if (!is_boolean(&p[1]) || !is_boolean(&p[2])) {
        oc_svc_http_refuse(h, OC_E_INVALID, "all and dry_run must be true or false");
    } else if (oc_call_header(h->call, "if-match").len > 0 ||
               oc_call_header(h->call, "if-none-match").len > 0) {
        oc_svc_http_refuse(h, OC_E_INVALID, "a delete by prefix takes no condition");
    } else if (is_true(&p[1]) ? p[0].set : p[0].text.len == 0) {
        oc_svc_http_refuse(h, OC_E_INVALID,
                           "give either a prefix that is not empty, or all=true for every key");
    } else {
        h->op.sink = &sink;
        h->svc->ops->delete_prefix(
            &h->op, &(struct oc_op_prefix){.prefix = p[0].text, .dry_run = is_true(&p[2])});
    }
}

void oc_svc_http_objects(struct oc_svc_http *h, struct oc_span rest) {
    h->plain = true;
    if (rest.len > 0) {
        if (oc_svc_http_read_key(h, oc_span(rest.p + 1, rest.len - 1))) {
            key_route(h);
        }
    } else if (oc_svc_http_is(h, "GET") || oc_svc_http_is(h, "HEAD")) {
        oc_svc_http_list(h, false);
    } else if (oc_svc_http_is(h, "DELETE")) {
        delete_prefix(h);
    } else {
        oc_svc_http_wrong_method(h, "GET, HEAD, DELETE");
    }
}
