/* WATCH and UNWATCH. A watch is the version of one key, which becomes the condition of the
 * transaction's update. */
#include "object/resp/commands.h"

void oc_resp_watch_clear(struct oc_resp_conn *c) {
    oc_buf_done(&c->watch.name);
    c->watch = (struct oc_resp_watch){0};
}

bool oc_resp_is_watched(const struct oc_resp_conn *c, unsigned db, struct oc_span key) {
    return oc_span_equal(oc_resp_key_encode(db, key, c->w->name_room), oc_buf_span(&c->watch.name));
}

static void on_found(struct oc_op *op, const struct oc_op_value *value) {
    struct oc_resp_watch *watch = &oc_resp_request_of(op)->conn->watch;

    if (oc_is_absence(value->version)) {
        watch->absence = value->version;
    } else {
        watch->version = value->version;
    }
}

static void on_end(struct oc_op *op, const struct oc_op_result *result) {
    struct oc_resp_request *rq = oc_resp_request_of(op);
    struct oc_resp_watch *watch = &rq->conn->watch;
    char line[OC_RESP_ERROR_BYTES];

    if (result->code == OC_E_NOT_FOUND) {
        watch->absence = oc_op_absence(op->w, oc_buf_span(&watch->name));
    }
    if (result->code == 0 && watch->version == 0 && watch->absence == 0) {
        oc_resp_reject(rq, OC_E_UNIMPLEMENTED,
                       "NOWATCH a Go node owns this key: it has no versions");
    } else if (result->code == 0 || result->code == OC_E_NOT_FOUND) {
        watch->state = OC_RESP_WATCH_SET;
        oc_resp_done(rq, 1);
    } else {
        oc_resp_format_failure(line, "NOWATCH", result);
        oc_resp_reject(rq, result->code, line);
    }
}

static enum oc_resp_outcome keep_name(struct oc_resp_conn *c, struct oc_resp_args args) {
    struct oc_span key = oc_resp_next(&args);

    if (oc_resp_name(c, key).len == 0) {
        return oc_resp_refuse(c, "NOWATCH the key is too long");
    }
    struct oc_span name = key;

    if (oc_resp_take_key(c, &name) == OC_RESP_REFUSED) {
        return OC_RESP_REFUSED;
    }
    if (c->watch.name.len == 0) {
        oc_buf_init(&c->watch.name, OC_KEY_MAX);
        if (oc_buf_append(&c->watch.name, name.p, name.len) != 0) {
            return oc_resp_refuse(c, "NOWATCH %s", oc_svc_no_memory);
        }
    }
    bool one_key = oc_resp_is_watched(c, c->db, key);

    while (one_key && args.left > 0) {
        one_key = oc_span_equal(oc_resp_next(&args), key);
    }
    if (one_key) {
        return OC_RESP_PASSED;
    }
    return oc_resp_refuse(c, "UNSUPPORTED a connection can watch only one key, because "
                             "nothing is atomic across keys");
}

enum oc_resp_outcome oc_resp_watch(struct oc_resp_conn *c, struct oc_resp_args args) {
    static const struct oc_op_sink sink = {.found = on_found, .end = on_end};
    enum oc_resp_watch_state before = c->watch.state;

    if (!oc_resp_may_start(c)) {
        return OC_RESP_WAITS;
    }
    if (before == OC_RESP_WATCH_REFUSED) { /* no key is watched, and EXEC will fail */
        oc_resp_watch_clear(c);
    }
    c->watch.state = OC_RESP_WATCH_REFUSED;
    if (keep_name(c, args) == OC_RESP_REFUSED) {
        return OC_RESP_REFUSED;
    }
    if (before != OC_RESP_WATCH_NONE) {
        c->watch.state = before;
        oc_resp_put(oc_resp_reply(c), "+OK\r\n");
        return OC_RESP_SERVED;
    }
    struct oc_span name = oc_buf_span(&c->watch.name);
    struct oc_resp_request *rq =
        oc_resp_request_for(c, OC_RESP_REPLY_OK, &sink, name, OC_RESP_READ);

    if (rq == NULL) { /* memory has just become short */
        oc_resp_watch_clear(c);
        return OC_RESP_WAITS;
    }
    c->barrier = rq;
    c->watch.hash = rq->hash;
    rq->op.want_version = true;
    c->svc->ops->get(&rq->op, name, &(struct oc_op_read){.stat = true, .watch = true});
    return OC_RESP_SERVED;
}

enum oc_resp_outcome oc_resp_unwatch(struct oc_resp_conn *c, struct oc_resp_args args) {
    (void)args; /* there are none */
    oc_resp_watch_clear(c);
    oc_resp_put(oc_resp_reply(c), "+OK\r\n");
    return OC_RESP_SERVED;
}
