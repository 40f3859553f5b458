/* The queue of a connection's requests. They run concurrently, so that the writes of a pipeline
 * share a commit and its gets share their waits for memory. Two rules keep the client's order: a
 * request waits for earlier ones on its key unless all only read, and replies leave in order. */
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/minmax.h"
#include "base/hash.h"
#include "object/resp/commands.h"

#define WRITE_BYTES_MAX ((uint64_t)4 << 20) /* of the puts in progress */
/* Many clients send a whole pipeline before they read, so commands with short replies go on. */
#define REPLY_BYTES_MAX ((uint64_t)16 << 20)
#define SHORT_DEPTH     2u /* requests in progress while memory is short */

/* ---- starting ---- */

bool oc_resp_may_start(const struct oc_resp_conn *c) {
    if (c->barrier != NULL || c->depth >= OC_RESP_DEPTH || c->write_bytes >= WRITE_BYTES_MAX ||
        (c->depth >= SHORT_DEPTH && oc_resp_memory_short(c->w->server))) {
        return false;
    }
    return c->out.len < OC_RESP_SEND_AHEAD ||
           (c->out.len < REPLY_BYTES_MAX && oc_resp_may_buffer(c));
}

static uint64_t conn_untaken(void *conn) {
    const struct oc_resp_conn *c = conn;

    return c->state == OC_RESP_CLOSED ? 0 : c->out.len + oc_tcp_untaken(c->tcp);
}

void oc_resp_op_init(struct oc_resp_conn *c, struct oc_op *op, const struct oc_op_sink *sink) {
    oc_op_init(op, c->w->svc, sink);
    op->waiting = &c->waiting;
    op->client = (struct oc_op_client){conn_untaken, c};
    op->holder = c->holder;
}

void oc_resp_request_again(struct oc_resp_request *rq, const struct oc_op_sink *sink) {
    oc_resp_op_init(rq->conn, &rq->op, sink);
}

struct oc_resp_request *oc_resp_request_new(struct oc_resp_conn *c, enum oc_resp_reply reply,
                                            const struct oc_op_sink *sink) {
    struct oc_resp_request *rq = oc_pool_get_raw(&c->w->requests);

    if (rq == NULL) {
        c->out.failed = true;
        return NULL;
    }
    memset(rq, 0, offsetof(struct oc_resp_request, op));
    rq->conn = c;
    rq->command = c->command;
    rq->reply = reply;
    rq->last = true;
    rq->resp3 = c->resp3;
    rq->began_ns = c->active_ns;
    oc_resp_request_again(rq, sink);
    if (c->first == NULL) {
        c->first = rq;
    } else {
        c->last->next = rq;
    }
    c->last = rq;
    c->depth++;
    return rq;
}

static void release_key(struct oc_resp_request *rq) {
    struct oc_resp_conn *c = rq->conn;

    if (rq->access != OC_RESP_NO_KEY) {
        c->in_use[rq->hash % OC_RESP_BUCKETS]--;
        if (rq->access == OC_RESP_WRITE) {
            c->writes--;
        }
        c->write_bytes -= rq->weight;
        rq->access = OC_RESP_NO_KEY;
    }
    if (rq->key.len > sizeof rq->short_key) {
        free((void *)(uintptr_t)rq->key.p);
    }
    rq->key = OC_SPAN_EMPTY;
    if (c->barrier == rq) {
        c->barrier = NULL;
    }
}

/* Whether an earlier request on this key must be done first. */
static bool has_conflict(const struct oc_resp_conn *c, uint64_t hash, enum oc_resp_access access) {
    if ((access == OC_RESP_READ && c->writes == 0) || c->in_use[hash % OC_RESP_BUCKETS] == 0) {
        return false;
    }
    for (struct oc_resp_request *rq = c->first; rq != NULL; rq = rq->next) {
        if (rq->hash == hash && rq->access != OC_RESP_NO_KEY &&
            (access == OC_RESP_WRITE || rq->access == OC_RESP_WRITE)) {
            return true;
        }
    }
    return false;
}

struct oc_resp_request *oc_resp_request_for(struct oc_resp_conn *c, enum oc_resp_reply reply,
                                            const struct oc_op_sink *sink, struct oc_span key,
                                            enum oc_resp_access access) {
    if (!oc_resp_may_start(c)) {
        return NULL;
    }
    uint64_t hash = oc_hash_seeded(key, c->w->server->hash_seed);

    if (has_conflict(c, hash, access)) {
        return NULL;
    }
    struct oc_resp_request *rq = oc_resp_request_new(c, reply, sink);

    if (rq == NULL) {
        return NULL;
    }
    rq->hash = hash;
    rq->access = access;
    c->in_use[hash % OC_RESP_BUCKETS]++;
    if (access == OC_RESP_WRITE) {
        c->writes++;
    }
    return rq;
}

bool oc_resp_keep_key(struct oc_resp_request *rq, struct oc_span key) {
    uint8_t *copy = rq->short_key;

    if (key.len > sizeof rq->short_key) {
        copy = malloc(key.len);
        if (copy == NULL) {
            oc_resp_fail_text(rq, OC_E_EXHAUSTED, oc_svc_no_memory);
            return false;
        }
    }
    rq->key = oc_span(memcpy(copy, key.p, key.len), key.len);
    return true;
}

/* ---- tasks ---- */

static void on_timer(struct oc_timer *timer) {
    struct oc_resp_task *task = OC_CONTAINER(timer, struct oc_resp_task, timer);

    task->step(task);
}

void *oc_resp_task_new(struct oc_resp_request *rq, size_t size, size_t extra) {
    struct oc_resp_task *task = malloc(size + extra);

    if (task == NULL) {
        oc_op_cancel(&rq->op);
        oc_resp_fail_text(rq, OC_E_EXHAUSTED, oc_svc_no_memory);
        return NULL;
    }
    memset(task, 0, size);
    task->rq = rq;
    task->bytes = size + extra;
    oc_timer_init(&task->timer, rq->conn->w->svc->loop, on_timer);
    oc_buf_init(&task->after, OC_SCANS_BYTES_MAX);
    rq->task = task;
    oc_resp_conn_dirty(rq->conn); /* which charges it */
    return task;
}

void *oc_resp_task_alone(struct oc_resp_conn *c, enum oc_resp_reply reply, size_t size,
                         size_t extra) {
    struct oc_resp_request *rq = oc_resp_request_new(c, reply, NULL);

    c->barrier = rq;
    if (rq == NULL) {
        return NULL;
    }
    return oc_resp_task_new(rq, size, extra);
}

void oc_resp_task_later(struct oc_resp_task *task, void (*step)(struct oc_resp_task *task),
                        uint64_t delay_ms) {
    task->step = step;
    if (oc_timer_start(&task->timer, delay_ms, 0) != 0) { /* no memory: the connection closes */
        task->rq->conn->out.failed = true;
        oc_resp_conn_dirty(task->rq->conn);
    }
}

void oc_resp_task_stop(struct oc_resp_task *task) {
    oc_op_cancel(&task->rq->op);
    oc_timer_stop(&task->timer);
    if (task->stop != NULL) {
        task->stop(task);
    }
}

/* ---- replying ---- */

static void request_free(struct oc_resp_request *rq) {
    struct oc_resp_conn *c = rq->conn;

    c->depth--;
    if (rq->is_get) {
        c->gets--;
    }
    if (rq->task != NULL) {
        oc_timer_done(&rq->task->timer);
        oc_buf_done(&rq->task->after);
        free(rq->task);
    }
    oc_pool_put(&c->w->requests, rq);
}

#define METHOD_ROW(id, name, arity, keys) {.path = "/resp/" #id},

static void observe(const struct oc_resp_request *rq, int code) {
    static const struct oc_method methods[] = {OC_RESP_COMMANDS(METHOD_ROW)};
    const struct oc_resp_conn *c = rq->conn;
    const struct oc_svc_config *cfg = &c->svc->cfg;
    uint64_t duration_ns = oc_resp_now_ns(c->w) - rq->began_ns;

    oc_metrics_observe(c->svc->metrics, OC_SVC_X_resp_duration, 0, duration_ns);
    if (code != 0) {
        oc_svc_count(c->svc, OC_SVC_X_resp_errors, 1);
    }
    if (code != 0 && code != OC_E_INVALID && code != OC_E_PERMISSION) {
        oc_svc_count(c->svc, OC_SVC_X_resp_failures, 1);
    }
    if (cfg->on_call != NULL) {
        cfg->on_call(cfg->on_call_user, &methods[rq->command], oc_tcp_peer(c->tcp), code,
                     duration_ns);
    }
}

/* Adds the first request, which is done, to the reply of its command. */
static void add_to_reply(struct oc_resp_conn *c, struct oc_resp_request *rq) {
    if (rq->out.cap > 0 || rq->out.refs_cap > 0 || rq->out.failed) {
        if (rq->reply == OC_RESP_REPLY_BYTES) {
            oc_resp_out_move(&c->out, &rq->out);
        } else if (c->code == 0) { /* the command's first error is its reply */
            oc_resp_out_move(&c->error, &rq->out);
        }
        oc_resp_out_done(&rq->out);
    }
    if (c->code == 0) {
        c->code = rq->code;
    }
    c->sum += rq->number;
    if (!rq->last) {
        return;
    }
    if (rq->reply != OC_RESP_REPLY_BYTES && c->code != 0) {
        oc_resp_out_move(&c->out, &c->error);
    } else if (rq->reply == OC_RESP_REPLY_SUM) {
        oc_resp_put_number(&c->out, ':', c->sum);
    } else if (rq->reply == OC_RESP_REPLY_OK && c->sum > 0) {
        oc_resp_put(&c->out, "+OK\r\n");
    } else if (rq->reply == OC_RESP_REPLY_OK) {
        oc_resp_put_null(&c->out, rq->resp3);
    }
    observe(rq, c->code);
    c->code = 0;
    c->sum = 0;
}

void oc_resp_settle(struct oc_resp_conn *c) {
    struct oc_resp_request *rq;

    if (c->state == OC_RESP_CLOSED) {
        return;
    }
    while ((rq = c->first) != NULL && rq->done && !rq->held) {
        c->first = rq->next;
        add_to_reply(c, rq);
        request_free(rq);
    }
    if (rq != NULL && rq->begun && !rq->unsized) { /* from now on it writes there itself */
        oc_resp_out_move(&c->out, &rq->out);
    }
    oc_resp_conn_dirty(c);
}

void oc_resp_done(struct oc_resp_request *rq, int64_t number) {
    release_key(rq);
    rq->number = number;
    rq->paused = false;
    rq->done = true;
    oc_resp_settle(rq->conn);
}

void oc_resp_format_failure(char dst[OC_RESP_ERROR_BYTES], const char *prefix,
                            const struct oc_op_result *result) {
    int shown = (int)oc_min(result->text.len, 400);
    const char *text = shown > 0 ? (const char *)result->text.p : "";

    if (result->code == OC_E_PERMISSION) {
        (void)snprintf(dst, OC_RESP_ERROR_BYTES, "NOPERM %.*s", shown, text);
    } else {
        (void)snprintf(dst, OC_RESP_ERROR_BYTES, "%s %s: %.*s", prefix, oc_err_name(result->code),
                       shown, text);
    }
}

/* The known scripts are django-redis's increments. After ERR it falls back on GET and SET, which
 * can lose an increment, whereas redis-py raises LOADING as a connection error. Other commands keep
 * ERR, because clients retry after LOADING, and the write may have taken effect. */
static const char *failure_prefix(const struct oc_resp_request *rq, int code) {
    bool script = rq->command == OC_RESP_EVAL || rq->command == OC_RESP_EVALSHA;
    bool can_never_run = code == OC_E_UNIMPLEMENTED || code == OC_E_INVALID;

    return script && !can_never_run ? "LOADING" : "ERR";
}

void oc_resp_fail(struct oc_resp_request *rq, const struct oc_op_result *result) {
    char line[OC_RESP_ERROR_BYTES];

    oc_resp_format_failure(line, failure_prefix(rq, result->code), result);
    oc_resp_reject(rq, result->code, line);
}

void oc_resp_reject(struct oc_resp_request *rq, int code, const char *line) {
    oc_resp_out_done(&rq->out);
    oc_resp_put_error(&rq->out, oc_span_str(line));
    rq->code = code;
    oc_resp_done(rq, 0);
}

void oc_resp_fail_text(struct oc_resp_request *rq, int code, const char *text) {
    oc_resp_fail(rq, &(struct oc_op_result){.code = code, .text = oc_span_str(text)});
}

struct oc_resp_out *oc_resp_reply(struct oc_resp_conn *c) {
    if (c->first == NULL) {
        return &c->out;
    }
    struct oc_resp_request *rq = oc_resp_request_new(c, OC_RESP_REPLY_BYTES, NULL);

    if (rq == NULL) {
        return &c->out;
    }
    rq->last = false;
    rq->done = true;
    return &rq->out;
}

void oc_resp_count_refusal(struct oc_resp_conn *c, struct oc_span command, struct oc_span sub) {
    if (oc_resp_authenticated(c)) { /* a stranger gets no line in the log */
        oc_svc_count_refusal(c->svc, command, sub);
    }
}

enum oc_resp_outcome oc_resp_refuse(struct oc_resp_conn *c, const char *format, ...) {
    char line[OC_RESP_ERROR_BYTES];
    va_list args;

    va_start(args, format);
    (void)vsnprintf(line, sizeof line, format, args);
    va_end(args);
    oc_resp_put_error(oc_resp_reply(c), oc_span_str(line));
    oc_svc_count(c->svc, OC_SVC_X_resp_errors, 1);
    if (strcmp(line, OC_RESP_NO_MEMORY) == 0) {
        oc_svc_count(c->svc, OC_SVC_X_resp_failures, 1);
    }
    /* An unknown option is a syntax error. */
    if (c->command != OC_RESP_UNKNOWN &&
        (oc_span_starts_with(oc_span_str(line), OC_SPAN_LIT("UNSUPPORTED")) ||
         strcmp(line, OC_RESP_SYNTAX) == 0)) {
        oc_resp_count_refusal(c, oc_span_str(oc_resp_command_name(c->command)), OC_SPAN_EMPTY);
    }
    return OC_RESP_REFUSED;
}

uint64_t oc_resp_request_bytes(const struct oc_resp_conn *c) {
    uint64_t bytes = 0;

    for (const struct oc_resp_request *rq = c->first; rq != NULL; rq = rq->next) {
        bytes += sizeof *rq + oc_resp_out_bytes(&rq->out) + rq->key.len;
        if (rq->task != NULL) {
            bytes += rq->task->bytes + rq->task->after.cap;
        }
    }
    return bytes;
}

/* ---- closing ---- */

void oc_resp_cancel_all(struct oc_resp_conn *c) {
    for (struct oc_resp_request *rq = c->first; rq != NULL; rq = rq->next) {
        oc_op_cancel(&rq->op);
        if (rq->task != NULL) {
            oc_resp_task_stop(rq->task);
        }
    }
}

void oc_resp_free_all(struct oc_resp_conn *c) {
    while (c->first != NULL) {
        struct oc_resp_request *rq = c->first;

        c->first = rq->next;
        release_key(rq);
        oc_resp_out_done(&rq->out);
        request_free(rq);
    }
    oc_resp_out_done(&c->error);
}
