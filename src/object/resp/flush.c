/* FLUSHDB and FLUSHALL, as deletes by prefix. Database 0 has no prefix of its own, so its flush is
 * one inverse purge.
 *
 * If a node of the cluster cannot do that, the database is deleted one first character at a time,
 * each found by a list that begins after the one before. There may be copies that no list shows, so
 * every ASCII character and the escape are deleted whether or not a key is seen to begin with them.
 */
#include "object/resp/commands.h"
#include "core/replica/purge.h"

#define ASCII 128u

struct flush {
    struct oc_resp_task task;
    unsigned fixed; /* how many of the prefixes that need no list were deleted */
    bool more;      /* the last list has not ended */
    bool found;     /* it has found a name of database 0, and that is task.after */
};

static void step(struct oc_resp_task *task);

static void on_last_deleted(struct oc_op *op, const struct oc_op_result *result) {
    if (result->code == 0) {
        oc_resp_done(oc_resp_request_of(op), 1);
    } else {
        oc_resp_fail(oc_resp_request_of(op), result);
    }
}

static void on_deleted(struct oc_op *op, const struct oc_op_result *result) {
    if (result->code == 0) {
        oc_resp_task_later(oc_resp_request_of(op)->task, step, 0);
    } else {
        oc_resp_fail(oc_resp_request_of(op), result);
    }
}

static const struct oc_op_sink last_sink = {.end = on_last_deleted},
                               delete_sink = {.end = on_deleted};

static void delete_prefix(struct oc_resp_request *rq, struct oc_span prefix,
                          const struct oc_op_sink *sink) {
    const struct oc_op_prefix what = {.prefix = prefix, .flush = true};

    oc_resp_request_again(rq, sink);
    rq->conn->svc->ops->delete_prefix(&rq->op, &what);
}

/* ---- database 0 ---- */

static void on_purged(struct oc_op *op, const struct oc_op_result *result) {
    struct flush *f = (struct flush *)oc_resp_request_of(op)->task;

    if (result->code != OC_E_UNIMPLEMENTED) {
        on_last_deleted(op, result);
    } else if (f->fixed == 0) {
        oc_resp_task_later(&f->task, step, 0);
    } else {
        oc_resp_done(f->task.rq, 1);
    }
}

/* A purge that only some nodes do must come last, as it hides the others' copies from the lists. */
static void purge(struct flush *f) {
    static const struct oc_op_sink sink = {.end = on_purged};

    delete_prefix(f->task.rq, OC_SPAN_LIT(OC_PURGE_ALL_BUT OC_RESP_OTHERS), &sink);
}

static void note_name(void *arg, struct oc_span name) {
    ((struct flush *)arg)->found = !oc_span_starts_with(name, OC_SPAN_LIT(OC_RESP_OTHERS));
}

static void on_page(struct oc_op *op, const struct oc_op_page *page) {
    struct flush *f = (struct flush *)oc_resp_request_of(op)->task;

    f->more = oc_resp_list_page(&f->task, page, OC_SPAN_EMPTY, note_name, f);
}

static void on_listed(struct oc_op *op, const struct oc_op_result *result) {
    static const char past[] = OC_RESP_LAST_CHAR OC_RESP_LAST_CHAR;
    struct oc_resp_request *rq = oc_resp_request_of(op);
    struct flush *f = (struct flush *)rq->task;
    struct oc_span name = oc_buf_span(&f->task.after), prefix = oc_resp_key_apart(name);
    uint8_t next[sizeof OC_RESP_OTHERS + 2 * sizeof past];
    bool ended = !f->found && !f->more;

    if (result->code != 0 || rq->conn->out.failed) {
        on_last_deleted(op, result);
    } else if (ended) {
        purge(f);
    } else if (!f->found) {
        on_deleted(op, result);
    } else if (prefix.len == 0) {
        oc_resp_request_again(rq, &delete_sink);
        rq->conn->svc->ops->del(op, name, &(struct oc_op_meta){0});
    } else { /* the list goes on after the prefix, so that new keys cannot prolong the flush */
        prefix.p = memcpy(next, prefix.p, prefix.len);
        memcpy(next + prefix.len, past, sizeof past);
        (void)oc_resp_list_from(&f->task, oc_span(next, prefix.len + sizeof past - 1)); /* sticky */
        delete_prefix(rq, prefix, &delete_sink);
    }
}

static void step(struct oc_resp_task *task) {
    static const struct oc_op_sink sink = {.page = on_page, .end = on_listed};
    struct flush *f = (struct flush *)task;
    struct oc_resp_request *rq = task->rq;

    if (f->fixed <= ASCII) {
        uint8_t first = (uint8_t)f->fixed++;

        delete_prefix(rq, first < ASCII ? oc_span(&first, 1) : OC_SPAN_LIT(OC_RESP_ESCAPE),
                      &delete_sink);
        return;
    }
    f->found = f->more = false;
    oc_resp_request_again(rq, &sink);
    rq->conn->svc->ops->scan(&rq->op,
                             &(struct oc_op_scan){.after = oc_buf_span(&task->after), .limit = 1});
}

enum oc_resp_outcome oc_resp_flush(struct oc_resp_conn *c, struct oc_resp_args args) {
    struct oc_span mode = args.left > 0 ? oc_resp_next(&args) : OC_SPAN_LIT("sync");

    if (args.left > 0 || (!oc_resp_is(mode, "sync") && !oc_resp_is(mode, "async"))) {
        return oc_resp_refuse(c, OC_RESP_SYNTAX);
    }
    if (oc_resp_check_prefix(c, OC_SPAN_EMPTY) == OC_RESP_REFUSED) {
        return OC_RESP_REFUSED;
    }
    struct flush *f = oc_resp_task_alone(c, OC_RESP_REPLY_OK, sizeof *f, 0);

    if (f == NULL) {
        return OC_RESP_SERVED;
    }
    struct oc_resp_request *rq = f->task.rq;

    if (c->command == OC_RESP_FLUSHALL) {
        delete_prefix(rq, OC_SPAN_EMPTY, &last_sink);
    } else if (c->db > 0) {
        delete_prefix(rq, oc_resp_key_prefix(c->db, OC_SPAN_EMPTY, c->w->name_room), &last_sink);
    } else {
        purge(f);
    }
    return OC_RESP_SERVED;
}
