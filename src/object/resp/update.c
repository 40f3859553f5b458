/* A command whose effect depends on what the key holds, as an update with one change. */
#include "base/minmax.h"
#include "object/resp/commands.h"

#define OLD_VALUE_MAX ((uint64_t)16 << 20) /* it is held until the write has succeeded */
#define PIECE_BYTES   ((size_t)256 << 10)  /* copied at once */

struct update_task {
    struct oc_resp_task task;
    struct oc_resp_change asked;
    struct oc_update update;
    size_t held;     /* for the old value */
    uint8_t bytes[]; /* the expected value, the new one, and the update's room */
};

static struct update_task *command_of(struct oc_op *op) {
    return (struct update_task *)oc_resp_request_of(op)->task;
}

/* ---- replies ---- */

enum oc_resp_reply oc_resp_reply_kind(enum oc_resp_form form) {
    switch (form) {
    case OC_RESP_OK_OR_NULL:
        return OC_RESP_REPLY_OK;
    case OC_RESP_ONE_OR_ZERO:
    case OC_RESP_OLD_STAT:
        return OC_RESP_REPLY_SUM;
    default:
        return OC_RESP_REPLY_BYTES;
    }
}

/* The replies that tell of the key before the change. */
static void put_old(struct oc_resp_request *rq, const struct oc_resp_change *asked,
                    const struct oc_key_state *key) {
    struct oc_resp_out *out = oc_resp_out_of(rq);
    uint64_t begin, end;

    if (asked->form == OC_RESP_OLD_VALUE && key->version == 0) {
        oc_resp_put_null(out, rq->resp3);
    } else if (asked->form == OC_RESP_OLD_VALUE) {
        oc_resp_put_bulk(out, key->value);
    } else if (asked->form == OC_RESP_OLD_RANGE) {
        oc_resp_range(asked->start, asked->end, key->value.len, &begin, &end);
        oc_resp_put_bulk(out, oc_span_part(key->value, begin, end - begin));
    } else {
        oc_resp_put_bytes(out, oc_span_str(key->version != 0 ? "+string\r\n" : "+none\r\n"));
    }
}

void oc_resp_answer(struct oc_resp_request *rq, const struct oc_resp_change *asked,
                    struct oc_update *u) {
    const struct oc_key_state old = u->key;
    struct oc_change_result result = oc_change_apply(&asked->change, &u->key, u->now_ms, u->room);
    struct oc_resp_out *out = oc_resp_out_of(rq);
    int64_t number = 0;

    oc_resp_watch_saw(rq, old.version);
    oc_resp_watch_saw(rq, u->key.version);
    if (result.error != NULL) {
        oc_resp_reject(rq, OC_E_INVALID, result.error);
        return;
    }
    switch (asked->form) {
    case OC_RESP_OK_OR_NULL:
    case OC_RESP_ONE_OR_ZERO:
        if (result.applied) {
            number = 1;
        }
        break;
    case OC_RESP_OK_OR_ZERO:
        oc_resp_put_bytes(out, oc_span_str(result.applied ? "+OK\r\n" : ":0\r\n"));
        break;
    case OC_RESP_NUMBER_OR_NULL:
        if (result.applied) {
            oc_resp_put_number(out, ':', result.number);
        } else {
            oc_resp_put_null(out, rq->resp3);
        }
        break;
    case OC_RESP_NEW_VALUE:
        oc_resp_put_bulk(out, u->key.value);
        break;
    case OC_RESP_OLD_STAT:
        number = oc_resp_stat_number(rq->command, &old, u->now_ms);
        break;
    case OC_RESP_OLD_VALUE:
    case OC_RESP_OLD_RANGE:
    case OC_RESP_OLD_TYPE:
        put_old(rq, asked, &old);
        break;
    }
    oc_resp_done(rq, number);
}

/* ---- the update ---- */

static void next_change(struct oc_update *u, uint32_t *cursor, struct oc_change *ret) {
    *ret = OC_CONTAINER(u, struct update_task, update)->asked.change;
    ++*cursor;
}

static bool charge(struct oc_update *u, size_t bytes) {
    struct update_task *cmd = OC_CONTAINER(u, struct update_task, update);

    return oc_resp_hold(cmd->task.rq->conn, &cmd->held, bytes);
}

static void stop(struct oc_resp_task *task) {
    struct update_task *cmd = (struct update_task *)task;

    oc_update_done(&cmd->update);
    oc_resp_release(task->rq->conn, &cmd->held);
}

static void on_updated(struct oc_update *u, const struct oc_op_result *result) {
    struct update_task *cmd = OC_CONTAINER(u, struct update_task, update);
    struct oc_resp_request *rq = cmd->task.rq;

    rq->held = true;
    if (result->code == 0) {
        oc_resp_answer(rq, &cmd->asked, u);
    } else {
        oc_resp_fail(rq, result);
    }
    oc_resp_task_stop(&cmd->task);
    rq->held = false;
    oc_resp_settle(rq->conn);
}

/* ---- EXPIRE without a condition: the owner makes the update, which saves a round trip ---- */

static void begin(struct update_task *cmd) {
    static const struct oc_op_sink sink = {.end = oc_resp_write_end};
    const struct oc_change *change = &cmd->asked.change;
    struct oc_resp_request *rq = cmd->task.rq;

    if (change->action == OC_CHANGE_EXPIRE && change->only == 0 &&
        cmd->asked.form == OC_RESP_ONE_OR_ZERO && !oc_update_is_busy(rq->op.w, rq->key)) {
        struct oc_op_meta meta = oc_update_meta(change->lifetime);

        rq->op.sink = &sink;
        rq->conn->svc->ops->set_ttl(&rq->op, rq->key, &meta);
    } else {
        oc_update_start(&cmd->update, rq->key);
    }
}

/* ---- the start ---- */

/* The bytes of `asked` are still to be copied. NULL: out of memory, and the request is done. */
static struct update_task *command_new(struct oc_resp_request *rq,
                                       const struct oc_resp_change *asked) {
    static const struct oc_update_source source = {
        .next = next_change, .charge = charge, .end = on_updated};
    size_t copied = asked->change.equals.len + asked->change.value.len;
    struct oc_change_needs needs = {0};

    oc_change_needs_add(&needs, &asked->change);
    struct update_task *cmd = oc_resp_task_new(rq, sizeof *cmd, copied + needs.room_bytes);

    if (cmd == NULL) {
        return NULL;
    }
    cmd->task.stop = stop;
    cmd->asked = *asked;
    cmd->asked.change.equals.p = cmd->bytes;
    cmd->asked.change.value.p = cmd->bytes + asked->change.equals.len;
    cmd->update = (struct oc_update){.source = &source,
                                     .parent = &rq->op,
                                     .ops = rq->conn->svc->ops,
                                     .needs = needs,
                                     .get_max_bytes = OLD_VALUE_MAX,
                                     .room = cmd->bytes + copied};
    rq->reply = oc_resp_reply_kind(asked->form);
    if (needs.get) { /* so that a connection holds one old value at a time */
        rq->conn->barrier = rq;
    }
    return cmd;
}

/* Copies what is left of a part that begins at `offset` of cmd->bytes. False: it has yielded. */
static bool copy_part(struct oc_resp_conn *c, struct update_task *cmd, size_t offset,
                      struct oc_span part) {
    while (c->resume_at < offset + part.len) {
        size_t at = c->resume_at - offset;
        size_t n = oc_min(part.len - at, PIECE_BYTES);

        if (oc_resp_must_yield(c)) {
            c->resume_left = 1;
            return false;
        }
        memcpy(cmd->bytes + c->resume_at, part.p + at, n);
        c->resume_at += n;
    }
    return true;
}

enum oc_resp_outcome oc_resp_update_resume(struct oc_resp_conn *c, const struct oc_change *change) {
    struct update_task *cmd = (struct update_task *)c->last->task;

    if (!copy_part(c, cmd, 0, change->equals) ||
        !copy_part(c, cmd, change->equals.len, change->value)) {
        return OC_RESP_WAITS;
    }
    begin(cmd);
    return OC_RESP_SERVED;
}

enum oc_resp_outcome oc_resp_update(struct oc_resp_conn *c, struct oc_span name,
                                    const struct oc_resp_change *asked) {
    if (asked->change.get && !oc_resp_may_copy_value(c)) {
        return OC_RESP_WAITS;
    }
    struct oc_resp_request *rq =
        oc_resp_request_for(c, OC_RESP_REPLY_BYTES, NULL, name, OC_RESP_WRITE);

    if (rq == NULL) {
        return OC_RESP_WAITS;
    }
    if (!oc_resp_keep_key(rq, name)) {
        return OC_RESP_REFUSED;
    }
    rq->weight = asked->change.value.len + asked->change.equals.len;
    c->write_bytes += rq->weight;
    c->resume_at = 0;
    if (command_new(rq, asked) == NULL) {
        return OC_RESP_REFUSED;
    }
    return oc_resp_update_resume(c, &asked->change);
}

/* ---- a value that was passed on as it arrived ---- */

static void on_upload_writable(struct oc_op *op) {
    (void)op; /* it has all its bytes */
}

static bool on_upload_unstored(struct oc_op *op, bool unmet) {
    return oc_update_upload_keep(&command_of(op)->update, unmet);
}

static void on_upload_end(struct oc_op *op, const struct oc_op_result *result) {
    oc_update_upload_end(&command_of(op)->update, result);
}

void oc_resp_update_streamed(struct oc_resp_request *rq, const struct oc_resp_change *asked) {
    static const struct oc_op_sink sink = {
        .writable = on_upload_writable, .keep = on_upload_unstored, .end = on_upload_end};
    struct update_task *cmd = command_new(rq, asked);

    if (cmd == NULL) {
        return;
    }
    if (asked->change.equals.len > 0) {
        memcpy(cmd->bytes, asked->change.equals.p, asked->change.equals.len);
    }
    rq->op.sink = &sink;
    cmd->update.upload = &rq->op;
    begin(cmd);
}
