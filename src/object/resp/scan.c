/* SCAN, KEYS and DBSIZE. They run alone on their connection, so they see its earlier writes and
 * none of its later ones. A position is a stored name, never a list's continuation token, whose
 * form depends on the number of nodes. */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/minmax.h"
#include "base/parse.h"
#include "core/codec/cache_pb.h"
#include "core/route/list_merge.h"
#include "object/resp/commands.h"

#define DEFAULT_COUNT 100
#define PAGE_BYTES    ((uint64_t)256 << 10) /* it is matched on the worker */
#define CURSOR_DIGITS 32u
#define ERROR_BYTES   256u
#define KEYS_BYTES    ((uint64_t)16 << 20) /* of the reply to KEYS */
#define KEYS_MAX      1000000              /* so that one DEL takes them */

#define TOO_LONG                                                                                   \
    "ERR the pattern is too long: at most 65535 bytes, and 256 after its literal prefix"
#define UNKNOWN_CURSOR                                                                             \
    "ERR invalid cursor: it is outdated, or its node has stopped; start again with 0"

struct options {
    struct oc_span pattern;
    uint64_t cursor;
    int64_t count;
    bool other_type; /* no key matches */
};

struct scan_task {
    struct oc_resp_task task;
    struct options options;
    struct oc_span prefix; /* of the pattern */
    int64_t matches;       /* in the request's reply */
    bool more;
    char incomplete[OC_SVC_MISSING_BYTES]; /* not empty: why the command fails */
    uint8_t bytes[];                       /* the pattern, and then its prefix */
};

/* ---- positions ---- */

bool oc_resp_list_from(struct oc_resp_task *task, struct oc_span name) {
    task->after.len = 0;
    if (oc_buf_append(&task->after, name.p, name.len) != 0) {
        task->rq->conn->out.failed = true;
    }
    return !task->rq->conn->out.failed;
}

bool oc_resp_list_page(struct oc_resp_task *task, const struct oc_op_page *page,
                       struct oc_span prefix, void (*each)(void *arg, struct oc_span name),
                       void *arg) {
    struct oc_span token = OC_SPAN_EMPTY, last = OC_SPAN_EMPTY, name;
    uint8_t *room = NULL;

    for (unsigned i = 0; i < page->count; i++) {
        struct oc_cache_list_reader r =
            oc_cache_list_reader(oc_span(page->slices[i].p, page->slices[i].len));

        while (oc_cache_list_next_key(&r, &name) == 1) {
            each(arg, name);
            last = name;
        }
        if (r.continuation_token.len > 0) {
            token = r.continuation_token;
        }
    }
    if (last.len == 0 && token.len > 0) { /* only a cluster's page is empty before the end */
        room = malloc(token.len + 4);
        if (room == NULL || oc_list_token(token, prefix, room, &last) != 0) {
            task->rq->conn->out.failed = true;
        }
    }
    if (task->rq->conn->db == 0 && oc_span_starts_with(last, OC_SPAN_LIT(OC_RESP_OTHERS))) {
        last = OC_SPAN_LIT(OC_RESP_PAST_OTHERS);
    }
    bool more = oc_resp_list_from(task, last) && token.len > 0;

    free(room);
    return more;
}

/* ---- SCAN and KEYS ---- */

struct matching {
    struct scan_task *scan;
    struct oc_resp_glob glob;
};

static void match(void *arg, struct oc_span name) {
    struct matching *m = arg;
    struct oc_resp_request *rq = m->scan->task.rq;
    struct oc_span key;

    if (!m->scan->options.other_type &&
        oc_resp_key_decode(rq->conn->db, name, rq->conn->w->key_room, &key) &&
        oc_resp_glob_run(&m->glob, key)) {
        oc_resp_put_bulk(&rq->out, key);
        m->scan->matches++;
    }
}

static struct oc_span stored_prefix(const struct scan_task *scan) {
    const struct oc_resp_conn *c = scan->task.rq->conn;

    return oc_resp_key_prefix(c->db, scan->prefix, c->w->name_room);
}

static void scan_page(struct oc_op *op, const struct oc_op_page *page) {
    struct matching m = {.scan = (struct scan_task *)oc_resp_request_of(op)->task};

    /* A reply cannot say that it is partial, and a client that deletes what it finds must know. */
    if (page->missing.len > 0) {
        (void)oc_svc_missing_text(m.scan->incomplete, page->missing);
        return;
    }
    oc_resp_glob_compile(m.scan->options.pattern, m.scan->prefix, &m.glob);
    m.scan->more = oc_resp_list_page(&m.scan->task, page, stored_prefix(m.scan), match, &m) &&
                   !m.scan->options.other_type;
    oc_resp_conn_dirty(m.scan->task.rq->conn); /* which charges the reply */
}

static void put_cursor(struct oc_resp_conn *c, const struct scan_task *scan) {
    struct oc_cursors *cursors = c->svc->cursors;
    uint64_t next = 0;
    char text[24];

    if (scan->more) {
        next = oc_cursors_next(cursors, c->login != NULL ? c->login->grant.token_id : 0,
                               scan->options.cursor, oc_buf_span(&scan->task.after));
        if (next == 0) {
            c->out.failed = true;
        }
    } else {
        oc_cursors_end(cursors, scan->options.cursor);
    }
    (void)snprintf(text, sizeof text, "%" PRIu64, next);
    oc_resp_put(&c->out, "*2\r\n");
    oc_resp_put_bulk(&c->out, oc_span_str(text));
}

static void ask(struct oc_resp_task *task);

static void scan_end(struct oc_op *op, const struct oc_op_result *result) {
    struct oc_resp_request *rq = oc_resp_request_of(op);
    struct scan_task *scan = (struct scan_task *)rq->task;

    if (result->code != 0) {
        oc_resp_fail(rq, result);
    } else if (scan->incomplete[0] != '\0') {
        oc_resp_fail_text(rq, OC_E_UNAVAILABLE, scan->incomplete);
    } else if (rq->out.len > KEYS_BYTES || scan->matches > KEYS_MAX) {
        oc_resp_fail_text(rq, OC_E_EXHAUSTED,
                          "KEYS returns at most 1000000 keys and 16 MiB: use SCAN");
    } else if (rq->command == OC_RESP_KEYS && scan->more) {
        oc_resp_task_later(&scan->task, ask, 0);
    } else { /* it is the first request, so its keys follow what is written here */
        if (rq->command == OC_RESP_SCAN) {
            put_cursor(rq->conn, scan);
        }
        oc_resp_put_number(&rq->conn->out, '*', scan->matches);
        oc_resp_done(rq, 0);
    }
}

static void ask(struct oc_resp_task *task) {
    static const struct oc_op_sink sink = {.page = scan_page, .end = scan_end};
    struct scan_task *scan = (struct scan_task *)task;
    uint64_t count = oc_min((uint64_t)scan->options.count, OC_OP_KEYS_MAX);

    scan->more = false;
    scan->incomplete[0] = '\0';
    oc_resp_request_again(task->rq, &sink);
    task->rq->conn->svc->ops->scan(&task->rq->op,
                                   &(struct oc_op_scan){.prefix = stored_prefix(scan),
                                                        .after = oc_buf_span(&task->after),
                                                        .limit = (int32_t)count,
                                                        .page_bytes = PAGE_BYTES});
}

static bool take_position(struct oc_op *op, const struct oc_op_data *data) {
    return oc_resp_list_from(oc_resp_request_of(op)->task, oc_span(data->slices[0].p, data->len));
}

static void cursor_found(struct oc_op *op, const struct oc_op_result *result) {
    struct oc_resp_request *rq = oc_resp_request_of(op);

    if (result->code == 0) {
        oc_resp_task_later(rq->task, ask, 0);
    } else if (result->code == OC_E_NOT_FOUND) {
        oc_resp_reject(rq, OC_E_INVALID, UNKNOWN_CURSOR);
    } else {
        oc_resp_fail(rq, result);
    }
}

/* A cursor gives only a position. The keys after it are listed with this client's own rights. */
static void resume_scan(struct scan_task *scan) {
    static const struct oc_op_sink sink = {.data = take_position, .end = cursor_found};
    struct oc_resp_request *rq = scan->task.rq;
    const struct oc_resp_config *cfg = &rq->conn->w->server->cfg;
    uint64_t cursor = scan->options.cursor;

    if (cursor == 0 || oc_cursors_find(rq->conn->svc->cursors, cursor, &scan->task.after) == 0) {
        ask(&scan->task);
    } else if (cfg->find_cursor != NULL) {
        oc_resp_request_again(rq, &sink);
        cfg->find_cursor(&rq->op, cursor);
    } else {
        oc_resp_reject(rq, OC_E_INVALID, UNKNOWN_CURSOR);
    }
}

static enum oc_resp_outcome check_pattern(struct oc_resp_conn *c, struct oc_span pattern,
                                          struct oc_span *ret_prefix) {
    if (pattern.len > OC_KEY_MAX) {
        return oc_resp_refuse(c, TOO_LONG);
    }
    *ret_prefix = oc_span(c->w->key_room, oc_resp_glob_prefix(pattern, c->w->key_room));
    if (pattern.len - ret_prefix->len > OC_RESP_GLOB_MAX) {
        return oc_resp_refuse(c, TOO_LONG);
    }
    return oc_resp_check_prefix(c, *ret_prefix);
}

static enum oc_resp_outcome start_scan(struct oc_resp_conn *c, const struct options *o) {
    struct oc_span prefix = OC_SPAN_LIT("");

    if (check_pattern(c, o->pattern, &prefix) == OC_RESP_REFUSED) {
        return OC_RESP_REFUSED;
    }
    struct scan_task *scan =
        oc_resp_task_alone(c, OC_RESP_REPLY_BYTES, sizeof *scan, 2 * o->pattern.len);

    if (scan == NULL) {
        return OC_RESP_SERVED;
    }
    scan->options = *o;
    if (o->pattern.len > 0) {
        scan->options.pattern.p = memcpy(scan->bytes, o->pattern.p, o->pattern.len);
    }
    scan->prefix = oc_span(memcpy(scan->bytes + o->pattern.len, prefix.p, prefix.len), prefix.len);
    resume_scan(scan);
    return OC_RESP_SERVED;
}

/* Returns an error, or NULL. */
static const char *parse_options(struct oc_resp_args args, struct options *ret) {
    struct oc_span digits = oc_resp_next(&args);

    *ret = (struct options){.pattern = OC_SPAN_LIT("*"), .count = DEFAULT_COUNT};
    if (digits.len > CURSOR_DIGITS || oc_parse_uint64(digits, &ret->cursor) != 0) {
        return "ERR invalid cursor";
    }
    while (args.left >= 2) {
        struct oc_span name = oc_resp_next(&args), value = oc_resp_next(&args);

        if (oc_resp_is(name, "match")) {
            ret->pattern = value;
        } else if (oc_resp_is(name, "type")) {
            ret->other_type = !oc_resp_is(value, "string");
        } else if (!oc_resp_is(name, "count")) {
            return OC_RESP_SYNTAX;
        } else if (!oc_number_parse_integer(value, &ret->count)) {
            return OC_RESP_NOT_INTEGER;
        }
    }
    if (args.left > 0 || ret->count < 1) {
        return OC_RESP_SYNTAX;
    }
    return NULL;
}

enum oc_resp_outcome oc_resp_check_scan(struct oc_resp_conn *c, struct oc_resp_args args) {
    struct oc_span prefix;
    struct options o;

    if (c->command != OC_RESP_SCAN) {
        return check_pattern(c, oc_resp_next(&args), &prefix);
    }
    if (parse_options(args, &o) != NULL) {
        return OC_RESP_PASSED; /* Valkey reports a bad option only when the command runs */
    }
    return check_pattern(c, o.pattern, &prefix);
}

enum oc_resp_outcome oc_resp_scan(struct oc_resp_conn *c, struct oc_resp_args args) {
    struct options o;
    const char *error = parse_options(args, &o);

    if (error != NULL) {
        return oc_resp_refuse(c, "%s", error);
    }
    return start_scan(c, &o);
}

enum oc_resp_outcome oc_resp_keys(struct oc_resp_conn *c, struct oc_resp_args args) {
    if (c->out.len >= OC_RESP_SEND_AHEAD) {
        return OC_RESP_WAITS;
    }
    return start_scan(c,
                      &(struct options){.pattern = oc_resp_next(&args), .count = OC_OP_KEYS_MAX});
}

/* ---- DBSIZE ---- */

/* The count is exact, but it visits every key. */
static void count(struct oc_resp_request *rq, struct oc_span prefix,
                  const struct oc_op_sink *sink) {
    oc_resp_request_again(rq, sink);
    rq->conn->svc->ops->delete_prefix(&rq->op,
                                      &(struct oc_op_prefix){.prefix = prefix, .dry_run = true});
}

static void counted(struct oc_op *op, const struct oc_op_result *result) {
    struct oc_resp_request *rq = oc_resp_request_of(op);
    int64_t keys = (int64_t)result->deleted - rq->number;

    if (result->code == 0) {
        oc_resp_done(rq, keys > 0 ? keys : 0);
    } else {
        oc_resp_fail(rq, result);
    }
}

static const struct oc_op_sink count_sink = {.end = counted};

/* Database 0 has all keys that the others do not have. */
static void counted_others(struct oc_op *op, const struct oc_op_result *result) {
    struct oc_resp_request *rq = oc_resp_request_of(op);
    struct oc_objects_stats stats;

    if (result->code != 0) {
        oc_resp_fail(rq, result);
    } else if (rq->conn->svc->cluster || result->deleted > 0) {
        rq->number = (int64_t)result->deleted;
        count(rq, OC_SPAN_EMPTY, &count_sink);
    } else {
        oc_objects_stats(rq->conn->svc->cfg.objects, &stats);
        oc_resp_done(rq, (int64_t)stats.keys);
    }
}

enum oc_resp_outcome oc_resp_dbsize(struct oc_resp_conn *c, struct oc_resp_args args) {
    static const struct oc_op_sink others_sink = {.end = counted_others};

    (void)args; /* there are none */
    if (oc_resp_check_prefix(c, OC_SPAN_EMPTY) == OC_RESP_REFUSED) {
        return OC_RESP_REFUSED;
    }
    struct oc_resp_request *rq = oc_resp_request_new(c, OC_RESP_REPLY_SUM, NULL);

    c->barrier = rq;
    if (rq != NULL && c->db == 0) {
        count(rq, OC_SPAN_LIT(OC_RESP_OTHERS), &others_sink);
    } else if (rq != NULL) {
        count(rq, oc_resp_key_prefix(c->db, OC_SPAN_EMPTY, c->w->name_room), &count_sink);
    }
    return OC_RESP_SERVED;
}
