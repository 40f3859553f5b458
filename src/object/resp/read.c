/* GET, MGET and GETRANGE, and the commands that read only a key's metadata. */
#include "base/minmax.h"
#include "object/resp/commands.h"

/* What the gets of a connection may have read before their turn, judging by the last value. */
#define WINDOW_BYTES ((uint64_t)1 << 20)
#define WINDOW_MIN   2u
/* Of a value whose owner does not report the length first, so that it must be collected. */
#define UNSIZED_MAX ((uint64_t)64 << 20)

/* ---- values ---- */

static void adapt_window(struct oc_resp_conn *c, uint64_t len) {
    if (len > WINDOW_BYTES / OC_RESP_READS_MAX && len > WINDOW_BYTES / c->get_window) {
        c->get_window = (unsigned)oc_max(WINDOW_BYTES / len, WINDOW_MIN);
    } else if (c->get_window < OC_RESP_READS_MAX) {
        c->get_window++;
    }
}

static void value_found(struct oc_op *op, const struct oc_op_value *value) {
    struct oc_resp_request *rq = oc_resp_request_of(op);
    uint64_t begin = 0, end = value->len;

    rq->begun = true;
    oc_resp_watch_saw(rq, value->version);
    if (value->unsized) {
        rq->unsized = true;
        rq->left = UINT64_MAX;
        if (rq->start == 0 && rq->end == 0) {
            rq->left = 1; /* want_of has had to ask for two bytes */
        }
        return;
    }
    if (rq->command == OC_RESP_GETRANGE) {
        oc_resp_range(rq->start, rq->end, value->len, &begin, &end);
    }
    rq->left = end - begin;
    oc_resp_put_number(oc_resp_out_of(rq), '$', (int64_t)rq->left);
    adapt_window(rq->conn, rq->left);
}

static bool value_data(struct oc_op *op, const struct oc_op_data *data) {
    struct oc_resp_request *rq = oc_resp_request_of(op);
    struct oc_resp_out *out = oc_resp_out_of(rq);

    for (unsigned i = 0; i < data->count; i++) {
        struct oc_slice slice = data->slices[i];

        slice.len = oc_min(slice.len, rq->left);
        rq->left -= slice.len;
        oc_resp_put_slice(out, slice);
        if (rq->unsized && out->len > UNSIZED_MAX) {
            oc_resp_out_done(out);
            rq->code = OC_E_EXHAUSTED;
            rq->left = 0;
        }
    }
    if (rq->left == 0 || rq->unsized) {
        return true;
    }
    rq->paused = out != &rq->conn->out || out->len >= OC_RESP_SEND_AHEAD;
    oc_resp_conn_dirty(rq->conn);
    return !rq->paused;
}

static void end_unsized(struct oc_resp_request *rq) {
    struct oc_resp_out value = rq->out;

    if (rq->code != 0 || rq->start < 0 || rq->end < -1) {
        oc_resp_fail_text(rq, OC_E_UNIMPLEMENTED,
                          "a Go node owns this key, which rules out values over 64 MiB and "
                          "ranges that count from the end");
        return;
    }
    rq->out = (struct oc_resp_out){0};
    oc_resp_put_number(&rq->out, '$', (int64_t)value.len);
    oc_resp_out_move(&rq->out, &value);
    oc_resp_put(&rq->out, "\r\n");
    oc_resp_done(rq, 0);
}

static void value_end(struct oc_op *op, const struct oc_op_result *result) {
    struct oc_resp_request *rq = oc_resp_request_of(op);
    struct oc_resp_out *out = oc_resp_out_of(rq);

    if (result->code == 0 && rq->unsized) {
        end_unsized(rq);
    } else if (result->code == 0 && rq->begun && rq->left == 0) {
        oc_resp_put(out, "\r\n");
        oc_resp_done(rq, 0);
    } else if (rq->begun && out == &rq->conn->out) {
        /* The length is on its way, and the protocol cannot take it back. */
        oc_resp_count_close(rq->conn, OC_SVC_RESP_BROKEN);
        oc_resp_conn_close(rq->conn, true);
    } else if (result->code == OC_E_NOT_FOUND && !rq->begun) {
        if (rq->command == OC_RESP_GETRANGE) {
            oc_resp_put_bulk(out, OC_SPAN_EMPTY);
        } else {
            oc_resp_put_null(out, rq->resp3);
        }
        oc_resp_done(rq, 0);
    } else if (result->code == 0) {
        oc_resp_fail_text(rq, OC_E_DATA_LOSS, "the key's owner sent too few bytes");
    } else {
        oc_resp_fail(rq, result);
    }
}

/* NULL: not yet. */
static struct oc_resp_request *get_new(struct oc_resp_conn *c, struct oc_span key) {
    static const struct oc_op_sink sink = {
        .found = value_found, .data = value_data, .end = value_end};

    if (c->gets >= c->get_window || c->out.len >= OC_RESP_SEND_AHEAD ||
        (c->waiting > 0 && c->gets > 0)) { /* more gets would only queue for buffers */
        return NULL;
    }
    struct oc_resp_request *rq =
        oc_resp_request_for(c, OC_RESP_REPLY_BYTES, &sink, key, OC_RESP_READ);

    if (rq != NULL) {
        rq->op.want_version = true;
        rq->is_get = true;
        rq->end = -1;
        c->gets++;
    }
    return rq;
}

static enum oc_resp_outcome start_get(struct oc_resp_conn *c, struct oc_span key, bool last) {
    static const struct oc_op_read whole;
    struct oc_resp_request *rq = get_new(c, key);

    if (rq == NULL) {
        return OC_RESP_WAITS;
    }
    rq->last = last;
    c->svc->ops->get(&rq->op, key, &whole);
    return OC_RESP_SERVED;
}

enum oc_resp_outcome oc_resp_get(struct oc_resp_conn *c, struct oc_resp_args args) {
    struct oc_span key = oc_resp_next(&args);

    if (oc_resp_take_key(c, &key) == OC_RESP_REFUSED) {
        return OC_RESP_REFUSED;
    }
    return start_get(c, key, true);
}

static enum oc_resp_outcome start_element(struct oc_resp_conn *c, struct oc_resp_args *args) {
    struct oc_span key = oc_resp_name(c, oc_resp_next(args));

    return start_get(c, key, args->left == 0);
}

enum oc_resp_outcome oc_resp_mget(struct oc_resp_conn *c, struct oc_resp_args args) {
    if (!c->checked) {
        enum oc_resp_outcome outcome = oc_resp_check_keys(c, args);

        if (outcome != OC_RESP_PASSED) {
            return outcome;
        }
        oc_resp_put_number(oc_resp_reply(c), '*', args.left);
    }
    return oc_resp_each_key(c, args, start_element);
}

/* Asks for bytes that begin where the range does. value_data drops those after its end. */
static struct oc_svc_want want_of(int64_t start, int64_t end) {
    if (start < 0) {
        return (struct oc_svc_want){.kind = OC_SVC_WANT_SUFFIX, .first = 0 - (uint64_t)start};
    }
    /* In the result, an end of 0 means the end of the value. */
    if (end < 0) {
        end = 0;
    } else if (end == 0) {
        end = 1;
    }
    return (struct oc_svc_want){.start = start, .end = end};
}

enum oc_resp_outcome oc_resp_getrange(struct oc_resp_conn *c, struct oc_resp_args args) {
    struct oc_span key = oc_resp_next(&args);
    int64_t start, end;

    if (!oc_number_parse_integer(oc_resp_next(&args), &start) ||
        !oc_number_parse_integer(oc_resp_next(&args), &end)) {
        return oc_resp_refuse(c, OC_RESP_NOT_INTEGER);
    }
    if (oc_resp_take_key(c, &key) == OC_RESP_REFUSED) {
        return OC_RESP_REFUSED;
    }
    struct oc_resp_request *rq = get_new(c, key);

    if (rq == NULL) {
        return OC_RESP_WAITS;
    }
    rq->start = start;
    rq->end = end;
    c->svc->ops->get(&rq->op, key, &(struct oc_op_read){.want = want_of(start, end)});
    return OC_RESP_SERVED;
}

/* ---- EXISTS, TOUCH, STRLEN, TYPE, and TTL and its variants ---- */

static void stat_found(struct oc_op *op, const struct oc_op_value *value) {
    struct oc_resp_request *rq = oc_resp_request_of(op);
    const struct oc_key_state key = {
        .version = OC_VERSION_UNSTORED, /* present, also on a node that tells no version */
        .value.len = value->len,
        .lifetime = oc_lifetime_stored(value->expires_at_ms, value->default_expiry)};

    oc_resp_watch_saw(rq, value->version);
    rq->number =
        oc_resp_stat_number(rq->command, &key, oc_objects_time_ms(rq->conn->svc->cfg.objects));
}

static void stat_end(struct oc_op *op, const struct oc_op_result *result) {
    struct oc_resp_request *rq = oc_resp_request_of(op);
    bool found = result->code == 0;

    if (!found && result->code != OC_E_NOT_FOUND) {
        oc_resp_fail(rq, result);
    } else if (rq->command == OC_RESP_TYPE) {
        oc_resp_put_bytes(oc_resp_out_of(rq), oc_span_str(found ? "+string\r\n" : "+none\r\n"));
        oc_resp_done(rq, 0);
    } else if (found) {
        oc_resp_done(rq, rq->number);
    } else {
        oc_resp_done(rq, oc_resp_stat_number(rq->command, &(struct oc_key_state){0}, 0));
    }
}

static enum oc_resp_outcome start_stat(struct oc_resp_conn *c, struct oc_resp_args *args) {
    static const struct oc_op_sink sink = {.found = stat_found, .end = stat_end};
    static const struct oc_op_read stat = {.stat = true};
    enum oc_resp_reply reply = c->command == OC_RESP_TYPE ? OC_RESP_REPLY_BYTES : OC_RESP_REPLY_SUM;
    struct oc_span key = oc_resp_name(c, oc_resp_next(args));
    struct oc_resp_request *rq = oc_resp_request_for(c, reply, &sink, key, OC_RESP_READ);

    if (rq == NULL) {
        return OC_RESP_WAITS;
    }
    rq->last = args->left == 0;
    c->svc->ops->get(&rq->op, key, &stat);
    return OC_RESP_SERVED;
}

enum oc_resp_outcome oc_resp_stat(struct oc_resp_conn *c, struct oc_resp_args args) {
    enum oc_resp_outcome outcome = oc_resp_check_keys(c, args);

    if (outcome != OC_RESP_PASSED) {
        return outcome;
    }
    return oc_resp_each_key(c, args, start_stat);
}
