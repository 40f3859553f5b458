/* SET and its variants, MSET, DEL, and the commands that change a TTL. */
#include "object/resp/commands.h"

#define PIECE_BYTES ((size_t)256 << 10)  /* given to a put at once */
#define REPLACE_MAX 16384u               /* bytes of a value that may replace a put in progress */
#define COLLECT_MAX ((uint64_t)32 << 20) /* see must_collect */

/* ---- expiry ---- */

/* The store counts whole seconds from the start of the current one. With one more, a value never
 * expires early. */
static int64_t ttl_s_of(int64_t ttl_ms) {
    return ttl_ms > 0 ? (ttl_ms - 1) / 1000 + 2 : 0;
}

enum verdict { VALID, BAD_SYNTAX, BAD_INTEGER, BAD_TTL, UNSUPPORTED };

static enum verdict parse_ttl(struct oc_span text, bool seconds, int64_t *ret_ms) {
    int64_t number;

    if (!oc_resp_integer(text, &number)) {
        return BAD_INTEGER;
    }
    if (__builtin_mul_overflow(number, seconds ? 1000 : 1, ret_ms)) {
        return BAD_TTL;
    }
    /* As in Valkey, the unix time of the expiry must fit, in milliseconds. */
    return *ret_ms > INT64_MAX / 2 && (uint64_t)(INT64_MAX - *ret_ms) <
                                          oc_clock_now(oc_clock_real()).wall_ns / OC_NS_PER_MS
               ? BAD_TTL
               : VALID;
}

static bool refuse(struct oc_resp_conn *c, enum verdict verdict) {
    const char *name = oc_resp_command_name(c->command);

    switch (verdict) {
    case BAD_INTEGER:
        return oc_resp_refuse(c, OC_RESP_NOT_INTEGER);
    case BAD_TTL:
        return oc_resp_refuse(c, "ERR invalid expire time in '%s' command", name);
    case UNSUPPORTED:
        return oc_resp_refuse(c, "ERR unsupported option: SET takes NX, XX, EX and PX");
    default:
        return oc_resp_refuse(c, OC_RESP_SYNTAX);
    }
}

/* ---- puts ---- */

struct set {
    struct oc_span key;
    enum oc_op_if condition;
    int64_t ttl_ms; /* 0: none */
};

static bool has_ttl_first(enum oc_resp_command command) {
    return command == OC_RESP_SETEX || command == OC_RESP_PSETEX;
}

static enum verdict parse_lifetime(struct oc_span text, bool seconds, struct set *set) {
    enum verdict verdict = parse_ttl(text, seconds, &set->ttl_ms);

    return verdict == VALID && set->ttl_ms <= 0 ? BAD_TTL : verdict;
}

/* Takes the arguments before the value. */
static enum verdict parse_head(enum oc_resp_command command, struct oc_resp_args *args,
                               struct set *ret) {
    *ret = (struct set){.key = oc_resp_next(args),
                        .condition = command == OC_RESP_SETNX ? OC_IF_ABSENT : OC_IF_ALWAYS};
    return has_ttl_first(command)
               ? parse_lifetime(oc_resp_next(args), command == OC_RESP_SETEX, ret)
               : VALID;
}

static enum verdict parse_options(struct oc_resp_args args, struct set *set) {
    struct oc_span ttl = OC_SPAN_EMPTY;
    bool ex = false, px = false;

    while (args.left > 0) {
        struct oc_span option = oc_resp_next(&args);

        if (oc_resp_is(option, "nx") && set->condition != OC_IF_PRESENT) {
            set->condition = OC_IF_ABSENT;
        } else if (oc_resp_is(option, "xx") && set->condition != OC_IF_ABSENT) {
            set->condition = OC_IF_PRESENT;
        } else if (oc_resp_is(option, "ex") && !px && args.left > 0) {
            ex = true;
            ttl = oc_resp_next(&args);
        } else if (oc_resp_is(option, "px") && !ex && args.left > 0) {
            px = true;
            ttl = oc_resp_next(&args);
        } else if (oc_resp_is(option, "get") || oc_resp_is(option, "keepttl") ||
                   oc_resp_is(option, "exat") || oc_resp_is(option, "pxat") ||
                   oc_resp_is(option, "ifeq")) {
            return UNSUPPORTED;
        } else {
            return BAD_SYNTAX;
        }
    }
    return ex || px ? parse_lifetime(ttl, ex, set) : VALID;
}

static struct oc_op_meta meta_of(const struct set *set) {
    return (struct oc_op_meta){.condition = set->condition, .ttl_s = ttl_s_of(set->ttl_ms)};
}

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

/* Makes c->upload. `whole`: the command has arrived and was checked. False: not yet. */
static bool put_begin(struct oc_resp_conn *c, const struct set *set, uint64_t len, bool whole) {
    static const struct oc_op_sink sink = {.writable = put_writable, .end = write_end};
    enum oc_resp_reply reply = c->command == OC_RESP_SETNX ? OC_RESP_REPLY_SUM : OC_RESP_REPLY_OK;
    uint64_t limit = c->svc->cfg.max_value_bytes;
    /* An earlier put that it replaces shares its result, so it must not be one that is refused. */
    bool plain = whole && set->condition == OC_IF_ALWAYS && len <= REPLACE_MAX &&
                 (limit == 0 || len <= limit);
    struct oc_resp_request *rq =
        oc_resp_request_for(c, reply, &sink, set->key, OC_RESP_WRITE, plain);

    if (rq == NULL) {
        return false;
    }
    struct oc_op_meta meta = meta_of(set);

    meta.size_hint = len;
    rq->replaceable =
        plain && set->key.len <= sizeof rq->short_key && oc_resp_keep_key(rq, set->key);
    rq->weight = rq->left = len;
    c->write_bytes += len;
    c->upload = rq;
    c->svc->ops->put(&rq->op, set->key, &meta);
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
    if (rq->done) {
        oc_resp_settle(c);
    }
}

static bool put_whole(struct oc_resp_conn *c, const struct set *set, struct oc_span value,
                      bool last) {
    if (c->upload == NULL && !put_begin(c, set, value.len, true)) {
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

bool oc_resp_set(struct oc_resp_conn *c, struct oc_resp_args args) {
    struct set set;
    enum verdict verdict = parse_head(c->command, &args, &set);
    struct oc_span value = oc_resp_next(&args);

    verdict = verdict == VALID && args.left > 0 ? parse_options(args, &set) : verdict;
    if (verdict != VALID) {
        return refuse(c, verdict);
    }
    return !oc_resp_check_key(c, set.key) || put_whole(c, &set, value, true);
}

static bool start_pair(struct oc_resp_conn *c, struct oc_resp_args *args) {
    struct set set = {.key = oc_resp_next(args)};
    struct oc_span value = oc_resp_next(args);

    return put_whole(c, &set, value, args->left == 0);
}

bool oc_resp_mset(struct oc_resp_conn *c, struct oc_resp_args args) {
    if (args.left % 2 != 0) {
        return oc_resp_refuse_arity(c);
    }
    return !oc_resp_check_keys(c, args, 2, OC_RIGHT_WRITE) || oc_resp_each_key(c, args, start_pair);
}

/* ---- a value that is passed on as it arrives ---- */

/* Another node must get the condition before a large value, and SET's options come after it. */
static bool must_collect(const struct oc_resp_conn *c, const struct oc_resp_frame *frame) {
    return c->svc->cluster && frame->missing > 1;
}

bool oc_resp_streams_next(const struct oc_resp_conn *c, const struct oc_resp_frame *frame) {
    struct oc_resp_args args = frame->args;
    enum oc_resp_command command = oc_resp_command_find(oc_resp_next(&args));

    if (must_collect(c, frame) && frame->open_len <= COLLECT_MAX) {
        return false;
    }
    return has_ttl_first(command)
               ? args.left == 2
               : (command == OC_RESP_SET || command == OC_RESP_SETNX) && args.left == 1;
}

bool oc_resp_stream_begin(struct oc_resp_conn *c, const struct oc_resp_frame *frame) {
    struct oc_resp_args args = frame->args;
    struct oc_span name = oc_resp_next(&args);
    struct set set;

    if (!c->admitted) {
        if (!oc_resp_may_start(c) || !oc_resp_check_login(c)) {
            return false;
        }
        if (!oc_resp_admit(c, name, frame->args.left + frame->missing)) {
            return true;
        }
    }
    enum verdict verdict = parse_head(c->command, &args, &set);

    if (verdict != VALID) {
        return refuse(c, verdict);
    }
    if (must_collect(c, frame)) {
        return oc_resp_refuse(c, "ERR in a cluster, SET takes options only for values up to 32 "
                                 "MiB: use SETEX, PSETEX or SETNX");
    }
    c->value_ttl_ms = set.ttl_ms;
    return !oc_resp_check_key(c, set.key) || put_begin(c, &set, frame->open_len, false);
}

void oc_resp_stream_abort(struct oc_resp_conn *c) {
    struct oc_resp_request *rq = OC_TAKE(c->upload);

    if (rq != NULL) { /* it replies nothing */
        oc_op_cancel(&rq->op);
        oc_resp_out_done(&rq->out);
        rq->last = false;
        rq->code = 0;
        oc_resp_done(rq, 0);
    }
}

void oc_resp_stream_end(struct oc_resp_conn *c, struct oc_resp_args options) {
    struct set set = {.condition = c->command == OC_RESP_SETNX ? OC_IF_ABSENT : OC_IF_ALWAYS,
                      .ttl_ms = c->value_ttl_ms};

    if (c->upload == NULL) {
        return;
    }
    enum verdict verdict = parse_options(options, &set);

    if (verdict != VALID) {
        oc_resp_stream_abort(c);
        (void)refuse(c, verdict);
        return;
    }
    struct oc_op_meta meta = meta_of(&set);

    put_finish(c, &meta);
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
    struct oc_span key = oc_resp_next(args);

    return start_delete(c, key, args->left == 0);
}

bool oc_resp_del(struct oc_resp_conn *c, struct oc_resp_args args) {
    return !oc_resp_check_keys(c, args, 1, OC_RIGHT_WRITE) ||
           oc_resp_each_key(c, args, start_next_delete);
}

/* ---- EXPIRE and PERSIST ---- */

bool oc_resp_expire(struct oc_resp_conn *c, struct oc_resp_args args) {
    static const struct oc_op_sink sink = {.end = write_end};
    struct oc_span key = oc_resp_next(&args);
    int64_t ttl_ms = 0;
    enum verdict verdict = parse_ttl(oc_resp_next(&args), c->command == OC_RESP_EXPIRE, &ttl_ms);

    if (verdict != VALID) {
        return refuse(c, verdict);
    }
    if (args.left > 0) {
        return oc_resp_refuse(c, "ERR unsupported option: '%s' takes only a key and a time",
                              oc_resp_command_name(c->command));
    }
    if (!oc_resp_check_key(c, key)) {
        return true;
    }
    if (ttl_ms <= 0) {
        return start_delete(c, key, true);
    }
    struct oc_resp_request *rq =
        oc_resp_request_for(c, OC_RESP_REPLY_SUM, &sink, key, OC_RESP_WRITE, false);

    if (rq != NULL) {
        c->svc->ops->set_ttl(&rq->op, key, &(struct oc_op_meta){.ttl_s = ttl_s_of(ttl_ms)});
    }
    return rq != NULL;
}

/* The reply says whether the key had a TTL, so that is looked up first. */
static void persist_found(struct oc_op *op, const struct oc_op_value *value) {
    oc_resp_request_of(op)->number = value->expires_at_s != 0;
}

static void persist_looked_up(struct oc_op *op, const struct oc_op_result *result) {
    static const struct oc_op_sink sink = {.end = write_end};
    struct oc_resp_request *rq = oc_resp_request_of(op);

    if (result->code != 0) {
        write_end(op, result);
    } else if (rq->number == 0) {
        oc_resp_done(rq, 0);
    } else {
        oc_resp_request_again(rq, &sink);
        rq->conn->svc->ops->set_ttl(op, rq->key, &(struct oc_op_meta){.never_expires = true});
    }
}

bool oc_resp_persist(struct oc_resp_conn *c, struct oc_resp_args args) {
    static const struct oc_op_sink sink = {.found = persist_found, .end = persist_looked_up};

    if (!oc_resp_check_keys(c, args, 1, OC_RIGHT_WRITE)) {
        return true;
    }
    struct oc_span key = oc_resp_next(&args);
    struct oc_resp_request *rq =
        oc_resp_request_for(c, OC_RESP_REPLY_SUM, &sink, key, OC_RESP_WRITE, false);

    if (rq != NULL && oc_resp_keep_key(rq, key)) {
        c->svc->ops->get(&rq->op, key, &(struct oc_op_read){.stat = true});
    }
    return rq != NULL;
}
