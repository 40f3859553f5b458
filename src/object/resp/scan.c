/* SCAN and DBSIZE. Both run alone on their connection, so they see its earlier writes and none of
 * its later ones. */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/parse.h"
#include "core/codec/cache_pb.h"
#include "object/resp/commands.h"

#define DEFAULT_COUNT 100
#define PAGE_BYTES    ((uint64_t)256 << 10) /* it is matched on the worker */
#define CURSOR_DIGITS 32u

#define TOO_LONG                                                                                   \
    "ERR the pattern is too long: at most 65535 bytes, and 256 after its literal prefix"

struct oc_resp_scan {
    uint64_t cursor;
    bool other_type; /* no key matches */
    size_t pattern_len, prefix_len;
    uint8_t bytes[]; /* the pattern, and then its prefix */
};

struct options {
    struct oc_span pattern;
    int64_t count;
    bool other_type;
};

/* Returns an error, or NULL. */
static const char *parse_options(struct oc_resp_args args, struct options *ret) {
    *ret = (struct options){.pattern = OC_SPAN_LIT("*"), .count = DEFAULT_COUNT};
    while (args.left >= 2) {
        struct oc_span name = oc_resp_next(&args), value = oc_resp_next(&args);

        if (oc_resp_is(name, "match")) {
            ret->pattern = value;
        } else if (oc_resp_is(name, "type")) {
            ret->other_type = !oc_resp_is(value, "string");
        } else if (!oc_resp_is(name, "count")) {
            return OC_RESP_SYNTAX;
        } else if (!oc_resp_integer(value, &ret->count)) {
            return OC_RESP_NOT_INTEGER;
        }
    }
    return args.left > 0 || ret->count < 1 ? OC_RESP_SYNTAX : NULL;
}

static void scan_page(struct oc_op *op, const struct oc_op_page *page) {
    struct oc_resp_request *rq = oc_resp_request_of(op);
    struct oc_resp_cursors *cursors = rq->conn->w->server->cursors;
    const struct oc_resp_scan *scan = rq->scan;
    const struct oc_resp_login *login = rq->conn->login;
    struct oc_span token = OC_SPAN_EMPTY, key;
    struct oc_resp_out keys = {0};
    int64_t count = 0;
    char text[24];
    struct oc_resp_glob glob;

    oc_resp_glob_compile(oc_span(scan->bytes, scan->pattern_len),
                         oc_span(scan->bytes + scan->pattern_len, scan->prefix_len), &glob);
    for (unsigned i = 0; i < page->count; i++) {
        struct oc_cache_list_reader r =
            oc_cache_list_reader(oc_span(page->slices[i].p, page->slices[i].len));

        while (oc_cache_list_next_key(&r, &key) == 1) {
            if (!scan->other_type && oc_resp_glob_run(&glob, key)) {
                oc_resp_put_bulk(&keys, key);
                count++;
            }
        }
        token = r.continuation_token.len > 0 ? r.continuation_token : token;
    }
    uint64_t next = 0;

    if (token.len > 0 && !scan->other_type) {
        next = oc_resp_cursors_next(cursors, login != NULL ? login->grant.token_id : 0,
                                    scan->cursor, token);
        keys.failed = keys.failed || next == 0;
    } else {
        oc_resp_cursors_end(cursors, scan->cursor);
    }
    (void)snprintf(text, sizeof text, "%" PRIu64, next);
    oc_resp_put(&rq->out, "*2\r\n");
    oc_resp_put_bulk(&rq->out, oc_span_str(text));
    oc_resp_put_number(&rq->out, '*', count);
    oc_resp_out_move(&rq->out, &keys);
}

/* Also of the count behind DBSIZE. */
static void scan_end(struct oc_op *op, const struct oc_op_result *result) {
    if (result->code == 0) {
        oc_resp_done(oc_resp_request_of(op), (int64_t)result->deleted);
    } else {
        oc_resp_fail(oc_resp_request_of(op), result);
    }
}

/* Takes over `scan`. */
static void start_scan(struct oc_resp_conn *c, struct oc_resp_scan *scan, struct oc_op_scan *what) {
    static const struct oc_op_sink sink = {.page = scan_page, .end = scan_end};
    struct oc_resp_request *rq = oc_resp_request_new(c, OC_RESP_REPLY_BYTES, &sink);

    if (rq == NULL) {
        free(scan);
        return;
    }
    /* The pattern may end a character early, and other nodes take only UTF-8. */
    for (int cut = 0; !oc_utf8_valid(what->prefix); cut++) {
        what->prefix.len = cut < 3 ? what->prefix.len - 1 : 0;
    }
    rq->scan = scan;
    c->barrier = rq;
    c->svc->ops->scan(&rq->op, what);
}

bool oc_resp_scan(struct oc_resp_conn *c, struct oc_resp_args args) {
    struct options o;
    struct oc_span digits = oc_resp_next(&args);
    uint64_t cursor;

    if (digits.len > CURSOR_DIGITS || oc_parse_uint64(digits, &cursor) != 0) {
        return oc_resp_refuse(c, "ERR invalid cursor");
    }
    const char *error = parse_options(args, &o);

    if (error != NULL) {
        return oc_resp_refuse(c, "%s", error);
    }
    if (o.pattern.len > OC_KEY_MAX) {
        return oc_resp_refuse(c, TOO_LONG);
    }
    struct oc_resp_scan *scan = malloc(sizeof *scan + 2 * o.pattern.len);

    if (scan == NULL) {
        return oc_resp_refuse(c, "ERR %s", oc_svc_no_memory);
    }
    *scan = (struct oc_resp_scan){cursor, o.other_type, o.pattern.len, 0};
    uint8_t *prefix = (uint8_t *)memcpy(scan->bytes, o.pattern.p, o.pattern.len) + o.pattern.len;
    struct oc_op_scan what = {.prefix = oc_span(prefix, oc_resp_glob_prefix(o.pattern, prefix)),
                              .limit = o.count < OC_OP_KEYS_MAX ? (int32_t)o.count
                                                                : (int32_t)OC_OP_KEYS_MAX,
                              .page_bytes = PAGE_BYTES};
    struct oc_buf token;

    scan->prefix_len = what.prefix.len;
    oc_buf_init(&token, OC_RESP_SCANS_BYTES_MAX);
    if (o.pattern.len - what.prefix.len > OC_RESP_GLOB_MAX) {
        error = TOO_LONG;
    } else if (cursor != 0 && oc_resp_cursors_find(c->w->server->cursors, cursor, &token) != 0) {
        error = "ERR invalid cursor: it is outdated or from another node; start again with 0";
    } else {
        what.token = oc_buf_span(&token);
        start_scan(c, OC_TAKE(scan), &what);
    }
    oc_buf_done(&token);
    free(scan);
    return error == NULL || oc_resp_refuse(c, "%s", error);
}

bool oc_resp_dbsize(struct oc_resp_conn *c, struct oc_resp_args args) {
    static const struct oc_op_sink sink = {.end = scan_end};
    struct oc_resp_request *rq = oc_resp_request_new(c, OC_RESP_REPLY_SUM, &sink);

    (void)args; /* there are none */
    if (rq == NULL) {
        return true;
    }
    /* The count is exact and checks the token's scope, but it visits every key. */
    if (c->svc->cluster || !oc_grant_has(oc_resp_grant(c), OC_RIGHT_READ) ||
        !oc_grant_covers(oc_resp_grant(c), OC_SPAN_EMPTY)) {
        c->barrier = rq;
        c->svc->ops->delete_prefix(&rq->op, &(struct oc_op_prefix){.dry_run = true});
        return true;
    }
    struct oc_objects_stats stats;

    oc_objects_stats(c->svc->cfg.objects, &stats);
    oc_resp_done(rq, (int64_t)stats.keys);
    return true;
}
