/* SET and its variants, MSET and DEL. What needs to read the key first goes on in update.c. */
#include "object/resp/commands.h"

#define PIECE_BYTES ((size_t)256 << 10)  /* given to a put at once */
#define REPLACE_MAX 16384u               /* bytes of a value that may replace a put in progress */
#define COLLECT_MAX ((uint64_t)32 << 20) /* see is_late */

/* ---- arguments ---- */

/* False: the command was refused. */
static bool parse(struct oc_resp_conn *c, struct oc_resp_args args, struct oc_resp_change *ret) {
    uint64_t now_ms = oc_loop_now(c->w->svc->loop).wall_ns / OC_NS_PER_MS;
    struct oc_error err;

    return oc_resp_change_parse(c->command, args, now_ms, ret, &err) == 0 ||
           !oc_resp_refuse(c, "%s", err.msg);
}

static bool has_ttl_first(enum oc_resp_command command) {
    return command == OC_RESP_SETEX || command == OC_RESP_PSETEX;
}

static bool needs_update(const struct oc_resp_change *set) {
    return set->get || set->expiry.kind == OC_RESP_EXPIRY_KEEP ||
           set->expiry.kind == OC_RESP_EXPIRY_PAST;
}

struct oc_op_meta oc_resp_meta(struct oc_resp_expiry expiry) {
    return (struct oc_op_meta){
        .ttl_s = expiry.kind == OC_RESP_EXPIRY_IN ? expiry.seconds : 0,
        .expires_at_ms = expiry.kind == OC_RESP_EXPIRY_AT ? (uint64_t)expiry.seconds * 1000 : 0,
        .never_expires = expiry.kind == OC_RESP_EXPIRY_NEVER};
}

static struct oc_op_meta meta_of(const struct oc_resp_change *set) {
    struct oc_op_meta meta = oc_resp_meta(set->expiry);

    meta.condition = set->only == 0            ? OC_IF_ALWAYS
                     : set->only == OC_RESP_NX ? OC_IF_ABSENT
                                               : OC_IF_PRESENT;
    return meta;
}

/* ---- puts ---- */

/* Counts 1 for a write that took place. */
static void write_end(struct oc_op *op, const struct oc_op_result *result) {
    struct oc_resp_request *rq = oc_resp_request_of(op);

    if (result->code == 0 || result->code == OC_E_PRECONDITION || result->code == OC_E_NOT_FOUND) {
        oc_resp_done(rq, result->code == 0);
    } else {
        oc_resp_fail(rq, result);
    }
}

static void put_writable(struct oc_op *op) {
    struct oc_resp_request *rq = oc_resp_request_of(op);

    rq->paused = false;
    oc_resp_conn_dirty(rq->conn);
}

/* Makes c->upload, for a value of meta->size_hint bytes. `whole`: the command has arrived and was
 * checked. False: not yet. */
static bool put_begin(struct oc_resp_conn *c, struct oc_span name, const struct oc_op_meta *meta,
                      bool whole) {
    static const struct oc_op_sink sink = {.writable = put_writable, .end = write_end};
    enum oc_resp_reply reply = c->command == OC_RESP_SETNX ? OC_RESP_REPLY_SUM : OC_RESP_REPLY_OK;
    uint64_t limit = c->svc->cfg.max_value_bytes, len = meta->size_hint;
    /* An earlier put that it replaces shares its result, so it must not be one that is refused. */
    bool plain = whole && meta->condition == OC_IF_ALWAYS && len <= REPLACE_MAX &&
                 (limit == 0 || len <= limit);
    struct oc_resp_request *rq = oc_resp_request_for(c, reply, &sink, name, OC_RESP_WRITE, plain);

    if (rq == NULL) {
        return false;
    }
    rq->replaceable = plain && name.len <= sizeof rq->short_key && oc_resp_keep_key(rq, name);
    rq->weight = rq->left = len;
    rq->held = true;
    c->write_bytes += len;
    c->upload = rq;
    if (whole || oc_resp_keep_key(rq, name)) { /* its options may make it an update */
        c->svc->ops->put(&rq->op, name, meta);
    }
    return true;
}

size_t oc_resp_stream_write(struct oc_resp_conn *c, struct oc_span bytes, uint64_t more) {
    struct oc_resp_request *rq = c->upload;
    size_t taken = 0;

    if (rq == NULL) {
        return bytes.len;
    }
    while (taken < bytes.len && !rq->paused) {
        size_t n = bytes.len - taken < PIECE_BYTES ? bytes.len - taken : PIECE_BYTES;
        bool go_on =
            oc_op_write(&rq->op, oc_span(bytes.p + taken, n), bytes.len - taken - n + more);

        rq->paused = !go_on && !rq->done;
        taken += n;
    }
    rq->left -= taken;
    return taken;
}

/* `meta` may be NULL. */
static void put_finish(struct oc_resp_conn *c, const struct oc_op_meta *meta) {
    struct oc_resp_request *rq = c->upload;

    if (rq->paused) { /* buffers are short, so more puts would only queue for them */
        c->barrier = rq;
    }
    oc_op_finish(&rq->op, meta);
    c->upload = NULL;
    rq->held = false;
    if (rq->done) {
        oc_resp_settle(c);
    }
}

static bool put_whole(struct oc_resp_conn *c, struct oc_span name, const struct oc_resp_change *set,
                      struct oc_span value, bool last) {
    struct oc_op_meta meta = meta_of(set);

    meta.size_hint = value.len;
    if (c->upload == NULL && !put_begin(c, name, &meta, true)) {
        return false;
    }
    c->upload->last = last;
    if (c->upload->left == value.len && oc_op_try_store(&c->upload->op, value)) {
        c->upload->left = 0;
    }
    size_t left = (size_t)c->upload->left;

    if (oc_resp_stream_write(c, oc_span(value.p + value.len - left, left), 0) < left) {
        return false;
    }
    put_finish(c, NULL);
    return true;
}

static const struct oc_resp_change plain_set;

bool oc_resp_set(struct oc_resp_conn *c, struct oc_resp_args args) {
    struct oc_span key = oc_resp_next(&args), value;
    struct oc_resp_args options = args;
    struct oc_resp_change set;

    if (has_ttl_first(c->command)) {
        (void)oc_resp_next(&args); /* it stays in `options` */
        value = oc_resp_next(&args);
    } else {
        value = oc_resp_next(&options);
    }
    if (c->upload != NULL) { /* it has begun, so its time must not be judged again */
        return put_whole(c, key, &plain_set, value, true);
    }
    if (c->resume_left > 0) {
        return oc_resp_update_resume(c, value);
    }
    if (!oc_resp_take_key(c, &key)) {
        return true;
    }
    if (c->command == OC_RESP_SET && options.left == 0) {
        return put_whole(c, key, &plain_set, value, true);
    }
    return !parse(c, options, &set) || (needs_update(&set) ? oc_resp_update(c, key, &set, value)
                                                           : put_whole(c, key, &set, value, true));
}

static bool start_pair(struct oc_resp_conn *c, struct oc_resp_args *args) {
    struct oc_span name = oc_resp_name(c, oc_resp_next(args));
    struct oc_span value = oc_resp_next(args);

    return put_whole(c, name, &plain_set, value, args->left == 0);
}

bool oc_resp_mset(struct oc_resp_conn *c, struct oc_resp_args args) {
    if (args.left % 2 != 0) {
        return oc_resp_refuse_arity(c);
    }
    return !oc_resp_check_keys(c, args) || oc_resp_each_key(c, args, start_pair);
}

/* ---- a value that is passed on as it arrives ---- */

/* SET's options come after its value. Other nodes must be told so, and Go nodes and earlier
 * releases refuse that, so it is done only for a value that there is no room to collect. */
static bool is_late(const struct oc_resp_conn *c, const struct oc_resp_frame *frame) {
    return c->svc->cluster && frame->missing > 1;
}

bool oc_resp_streams_next(const struct oc_resp_conn *c, const struct oc_resp_frame *frame) {
    struct oc_resp_args args = frame->args;
    enum oc_resp_command command = oc_resp_command_find(oc_resp_next(&args));

    if (c->transaction.state != OC_RESP_TX_NONE ||
        (is_late(c, frame) && frame->open_len <= COLLECT_MAX &&
         oc_resp_has_room(c, frame->open_len))) {
        return false;
    }
    return has_ttl_first(command)
               ? args.left == 2
               : (command == OC_RESP_SET || command == OC_RESP_SETNX) && args.left == 1;
}

bool oc_resp_stream_begin(struct oc_resp_conn *c, const struct oc_resp_frame *frame) {
    struct oc_resp_args args = frame->args;
    struct oc_span name = oc_resp_next(&args);
    struct oc_span key = oc_resp_next(&args);
    struct oc_resp_change set;

    if (!c->admitted) {
        if (!oc_resp_may_start(c)) {
            return false;
        }
        if (!oc_resp_admit(c, name, frame->args.left + frame->missing)) {
            return true;
        }
    }
    if (!oc_resp_take_key(c, &key) || !parse(c, args, &set)) {
        return true;
    }
    struct oc_op_meta meta = meta_of(&set);

    meta.size_hint = frame->open_len;
    meta.late = is_late(c, frame);
    return put_begin(c, key, &meta, false);
}

void oc_resp_stream_abort(struct oc_resp_conn *c) {
    struct oc_resp_request *rq = OC_TAKE(c->upload);

    if (rq != NULL) { /* it replies nothing */
        oc_op_cancel(&rq->op);
        oc_resp_out_done(&rq->out);
        rq->last = rq->held = false;
        rq->code = 0;
        oc_resp_done(rq, 0);
    }
}

void oc_resp_stream_end(struct oc_resp_conn *c, struct oc_resp_args options) {
    uint64_t now_ms = oc_loop_now(c->w->svc->loop).wall_ns / OC_NS_PER_MS;
    struct oc_resp_request *rq = c->upload;
    struct oc_resp_change set;
    struct oc_error err;

    if (rq == NULL) {
        return;
    }
    if (options.left == 0) {
        put_finish(c, NULL);
    } else if (oc_resp_change_parse(c->command, options, now_ms, &set, &err) != 0) {
        oc_resp_stream_abort(c);
        (void)oc_resp_refuse(c, "%s", err.msg);
    } else if (needs_update(&set) && !rq->done) {
        c->upload = NULL;
        c->barrier = rq;
        rq->held = false;
        oc_resp_update_streamed(rq, &set);
    } else {
        struct oc_op_meta meta = meta_of(&set);

        put_finish(c, &meta);
    }
}

/* ---- DEL ---- */

static void delete_end(struct oc_op *op, const struct oc_op_result *result) {
    static const struct oc_op_sink sink = {.end = write_end};
    struct oc_resp_request *rq = oc_resp_request_of(op);

    if (result->code == OC_E_UNIMPLEMENTED && rq->key.len > 0) { /* a Go node has no conditions */
        oc_resp_request_again(rq, &sink);
        rq->conn->svc->ops->del(op, rq->key, &(struct oc_op_meta){0});
    } else {
        write_end(op, result);
    }
}

static bool start_delete(struct oc_resp_conn *c, struct oc_span key, bool last) {
    static const struct oc_op_sink sink = {.end = delete_end};
    struct oc_resp_request *rq =
        oc_resp_request_for(c, OC_RESP_REPLY_SUM, &sink, key, OC_RESP_WRITE, false);

    if (rq == NULL) {
        return false;
    }
    rq->last = last;
    if (!c->svc->cluster || oc_resp_keep_key(rq, key)) {
        c->svc->ops->del(&rq->op, key, &(struct oc_op_meta){.condition = OC_IF_PRESENT});
    }
    return true;
}

static bool start_next_delete(struct oc_resp_conn *c, struct oc_resp_args *args) {
    struct oc_span key = oc_resp_name(c, oc_resp_next(args));

    return start_delete(c, key, args->left == 0);
}

bool oc_resp_del(struct oc_resp_conn *c, struct oc_resp_args args) {
    return !oc_resp_check_keys(c, args) || oc_resp_each_key(c, args, start_next_delete);
}

/* ---- counters, expiry, GETEX and GETDEL ---- */

bool oc_resp_modify(struct oc_resp_conn *c, struct oc_resp_args args) {
    struct oc_resp_args all = args;
    struct oc_span key = oc_resp_next(&args);
    struct oc_resp_change change;

    if (!oc_resp_take_key(c, &key) || !parse(c, args, &change)) {
        return true;
    }
    if (c->command == OC_RESP_GETEX && args.left == 0) {
        return oc_resp_get(c, all);
    }
    return change.expiry.kind == OC_RESP_EXPIRY_PAST && change.only == 0 && !change.get
               ? start_delete(c, key, true)
               : oc_resp_update(c, key, &change, OC_SPAN_EMPTY);
}

bool oc_resp_eval(struct oc_resp_conn *c, struct oc_resp_args args) {
    struct oc_resp_change change;
    struct oc_error err;
    struct oc_span key;

    if (oc_resp_change_parse_script(args, &key, &change, &err) != 0) {
        return oc_resp_refuse(c, "%s", err.msg);
    }
    return !oc_resp_take_key(c, &key) || oc_resp_update(c, key, &change, OC_SPAN_EMPTY);
}
