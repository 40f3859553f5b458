/* The commands that write. What needs to read the key first goes on in update.c. */
#include "base/minmax.h"
#include "object/resp/commands.h"

#define PIECE_BYTES ((size_t)256 << 10)  /* given to a put at once */
#define COLLECT_MAX ((uint64_t)32 << 20) /* see is_late */

/* ---- arguments ---- */

static uint64_t now_ms(const struct oc_resp_conn *c) {
    return oc_objects_time_ms(c->svc->cfg.objects);
}

static bool has_ttl_first(enum oc_resp_command command) {
    return command == OC_RESP_SETEX || command == OC_RESP_PSETEX;
}

static bool is_over(struct oc_lifetime lifetime, uint64_t at_ms) {
    return oc_lifetime_end_ms(lifetime, at_ms) <= (int64_t)at_ms;
}

/* Whether a put does it without a read. */
static bool is_put(const struct oc_change *change, uint64_t at_ms) {
    return change->action == OC_CHANGE_PUT && !change->get && change->only != OC_ONLY_EQ &&
           change->lifetime.kind != OC_LIFETIME_KEEP && !is_over(change->lifetime, at_ms);
}

static struct oc_op_meta meta_of(const struct oc_change *set) {
    struct oc_op_meta meta = oc_update_meta(set->lifetime);

    if (set->only != 0) {
        meta.condition = set->only == OC_ONLY_NX ? OC_IF_ABSENT : OC_IF_PRESENT;
    }
    return meta;
}

/* ---- puts ---- */

void oc_resp_write_end(struct oc_op *op, const struct oc_op_result *result) {
    struct oc_resp_request *rq = oc_resp_request_of(op);

    /* A put with NX that fails has seen a value, too. */
    if (result->code == 0 ||
        (result->code == OC_E_PRECONDITION && rq->if_absent && rq->conn->watch.version == 0)) {
        oc_resp_watch_saw(rq, OC_VERSION_UNSTORED);
    }
    if (result->code == 0) {
        oc_resp_done(rq, 1);
    } else if (result->code == OC_E_PRECONDITION || result->code == OC_E_NOT_FOUND) {
        oc_resp_done(rq, 0);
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
 * checked. */
static enum oc_resp_outcome put_begin(struct oc_resp_conn *c, struct oc_span name,
                                      const struct oc_op_meta *meta, bool whole) {
    static const struct oc_op_sink sink = {.writable = put_writable, .end = oc_resp_write_end};
    enum oc_resp_reply reply = c->command == OC_RESP_SETNX ? OC_RESP_REPLY_SUM : OC_RESP_REPLY_OK;
    uint64_t len = meta->size_hint;
    struct oc_resp_request *rq = oc_resp_request_for(c, reply, &sink, name, OC_RESP_WRITE);

    if (rq == NULL) {
        return OC_RESP_WAITS;
    }
    rq->if_absent = meta->condition == OC_IF_ABSENT;
    rq->weight = rq->left = len;
    rq->held = true;
    c->write_bytes += len;
    c->upload = rq;
    if (whole || oc_resp_keep_key(rq, name)) { /* its options may make it an update */
        c->svc->ops->put(&rq->op, name, meta);
    }
    return OC_RESP_SERVED;
}

size_t oc_resp_stream_write(struct oc_resp_conn *c, struct oc_span bytes, uint64_t more) {
    struct oc_resp_request *rq = c->upload;
    size_t taken = 0;

    if (rq == NULL) {
        return bytes.len;
    }
    while (taken < bytes.len && !rq->paused) {
        size_t n = oc_min(bytes.len - taken, PIECE_BYTES);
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

static enum oc_resp_outcome put_whole(struct oc_resp_conn *c, struct oc_span name,
                                      const struct oc_change *set, struct oc_span value,
                                      bool last) {
    struct oc_op_meta meta = meta_of(set);

    meta.size_hint = value.len;
    if (c->upload == NULL && put_begin(c, name, &meta, true) == OC_RESP_WAITS) {
        return OC_RESP_WAITS;
    }
    c->upload->last = last;
    if (c->upload->left == value.len && oc_op_try_store(&c->upload->op, value)) {
        c->upload->left = 0;
    }
    size_t left = (size_t)c->upload->left;

    if (oc_resp_stream_write(c, oc_span(value.p + value.len - left, left), 0) < left) {
        return OC_RESP_WAITS;
    }
    put_finish(c, NULL);
    return OC_RESP_SERVED;
}

static const struct oc_change plain_set;

static enum oc_resp_outcome start_pair(struct oc_resp_conn *c, struct oc_resp_args *args) {
    struct oc_span name = oc_resp_name(c, oc_resp_next(args));
    struct oc_span value = oc_resp_next(args);

    return put_whole(c, name, &plain_set, value, args->left == 0);
}

enum oc_resp_outcome oc_resp_mset(struct oc_resp_conn *c, struct oc_resp_args args) {
    if (args.left % 2 != 0) {
        return oc_resp_refuse_arity(c);
    }
    enum oc_resp_outcome outcome = oc_resp_check_keys(c, args);

    if (outcome != OC_RESP_PASSED) {
        return outcome;
    }
    return oc_resp_each_key(c, args, start_pair);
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
         oc_resp_has_room(c, frame->open_len) && oc_resp_value_fits(c, frame->open_len))) {
        return false;
    }
    if (has_ttl_first(command)) {
        return args.left == 2;
    }
    return (command == OC_RESP_SET || command == OC_RESP_SETNX) && args.left == 1;
}

enum oc_resp_outcome oc_resp_stream_begin(struct oc_resp_conn *c,
                                          const struct oc_resp_frame *frame) {
    struct oc_resp_args args = frame->args;
    struct oc_span name = oc_resp_next(&args);
    struct oc_span key = oc_resp_next(&args);
    struct oc_resp_change set;
    struct oc_error err;

    if (!c->admitted) {
        if (!oc_resp_may_start(c)) {
            return OC_RESP_WAITS;
        }
        if (oc_resp_admit(c, name, frame->args.left + frame->missing) == OC_RESP_REFUSED) {
            return OC_RESP_REFUSED;
        }
    }
    if (oc_resp_take_key(c, &key) == OC_RESP_REFUSED ||
        oc_resp_check_value(c, frame->open_len) == OC_RESP_REFUSED) {
        return OC_RESP_REFUSED;
    }
    if (oc_resp_change_parse_options(c->command, args, now_ms(c), &set, &err) != 0) {
        return oc_resp_refuse(c, "%s", err.msg);
    }
    struct oc_op_meta meta = meta_of(&set.change);

    meta.size_hint = frame->open_len;
    meta.late = is_late(c, frame);
    return put_begin(c, key, &meta, false);
}

void oc_resp_stream_report(struct oc_resp_conn *c) {
    if (c->upload != NULL && c->upload->done) {
        put_finish(c, NULL);
    }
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
    struct oc_resp_request *rq = c->upload;
    struct oc_resp_change set;
    struct oc_error err;

    if (rq == NULL) {
        return;
    }
    if (options.left == 0) {
        put_finish(c, NULL);
    } else if (oc_resp_change_parse_options(c->command, options, now_ms(c), &set, &err) != 0) {
        oc_resp_stream_abort(c);
        (void)oc_resp_refuse(c, "%s", err.msg);
    } else if (!is_put(&set.change, now_ms(c)) && !rq->done) {
        c->upload = NULL;
        c->barrier = rq;
        rq->held = false;
        oc_resp_update_streamed(rq, &set);
    } else {
        struct oc_op_meta meta = meta_of(&set.change);

        rq->if_absent = meta.condition == OC_IF_ABSENT;
        put_finish(c, &meta);
    }
}

/* ---- DEL ---- */

static void delete_end(struct oc_op *op, const struct oc_op_result *result) {
    static const struct oc_op_sink sink = {.end = oc_resp_write_end};
    struct oc_resp_request *rq = oc_resp_request_of(op);

    if (result->code == OC_E_UNIMPLEMENTED && rq->key.len > 0) { /* a Go node has no conditions */
        oc_resp_request_again(rq, &sink);
        rq->conn->svc->ops->del(op, rq->key, &(struct oc_op_meta){0});
    } else {
        oc_resp_write_end(op, result);
    }
}

static enum oc_resp_outcome start_delete(struct oc_resp_conn *c, struct oc_span key, bool last) {
    static const struct oc_op_sink sink = {.end = delete_end};
    struct oc_resp_request *rq =
        oc_resp_request_for(c, OC_RESP_REPLY_SUM, &sink, key, OC_RESP_WRITE);

    if (rq == NULL) {
        return OC_RESP_WAITS;
    }
    rq->last = last;
    if (!c->svc->cluster || oc_resp_keep_key(rq, key)) {
        c->svc->ops->del(&rq->op, key, &(struct oc_op_meta){.condition = OC_IF_PRESENT});
    }
    return OC_RESP_SERVED;
}

static enum oc_resp_outcome start_next_delete(struct oc_resp_conn *c, struct oc_resp_args *args) {
    struct oc_span key = oc_resp_name(c, oc_resp_next(args));

    return start_delete(c, key, args->left == 0);
}

enum oc_resp_outcome oc_resp_del(struct oc_resp_conn *c, struct oc_resp_args args) {
    enum oc_resp_outcome outcome = oc_resp_check_keys(c, args);

    if (outcome != OC_RESP_PASSED) {
        return outcome;
    }
    return oc_resp_each_key(c, args, start_next_delete);
}

/* ---- the commands on one key ---- */

enum oc_resp_outcome oc_resp_write(struct oc_resp_conn *c, struct oc_resp_args args) {
    if (c->command == OC_RESP_SET && args.left == 2) {
        struct oc_span key = oc_resp_next(&args);

        if (oc_resp_take_key(c, &key) == OC_RESP_REFUSED) {
            return OC_RESP_REFUSED;
        }
        return put_whole(c, key, &plain_set, oc_resp_next(&args), true);
    }
    /* Once it has begun, its time must not be judged again. */
    bool begun = c->upload != NULL || c->resume_left > 0;
    uint64_t at_ms = begun ? 0 : now_ms(c);
    struct oc_resp_change asked;
    const struct oc_change *change = &asked.change;
    struct oc_error err;

    if (oc_resp_change_parse(c->command, args, at_ms, &asked, &err) != 0) {
        return oc_resp_refuse(c, "%s", err.msg);
    }
    if (c->resume_left > 0) {
        return oc_resp_update_resume(c, change);
    }
    struct oc_span name = asked.key;

    if (oc_resp_take_key(c, &name) == OC_RESP_REFUSED) {
        return OC_RESP_REFUSED;
    }
    if (is_put(change, at_ms)) {
        return put_whole(c, name, change, change->value, true);
    }
    if (change->action == OC_CHANGE_READ) { /* GETEX without options */
        return oc_resp_get(c, args);
    }
    if (change->action == OC_CHANGE_EXPIRE && change->only == 0 && !change->get &&
        is_over(change->lifetime, at_ms)) {
        return start_delete(c, name, true);
    }
    if (oc_resp_check_value(c, change->value.len) == OC_RESP_REFUSED) {
        return OC_RESP_REFUSED;
    }
    return oc_resp_update(c, name, &asked);
}
