/* The commands whose effect depends on what the key holds: counters, GETSET and its like, and
 * changes of expiry. An update reads the key, and writes on the condition that its version is still
 * the same; otherwise it starts over. Any other failure ends it, as the write may have taken
 * effect.
 *
 * So that few attempts are wasted, the updates of one key take turns on each worker. */
#include <stdlib.h>

#include "base/rng.h"
#include "object/resp/commands.h"

#define OLD_VALUE_MAX ((uint64_t)16 << 20) /* it is held until the write has succeeded */
#define PIECE_BYTES   ((size_t)256 << 10)  /* given to a put at once */
#define GIVE_UP_NS    (30 * OC_NS_PER_S)
#define QUICK_RETRIES 2u
#define BACKOFF_MS    2u /* at most, after those */
/* See pause_ms. */
#define PERIOD_MS 32u
#define PAUSE_MS  6u
#define BUSY_NS   (2 * OC_NS_PER_MS)
#define RECENT_NS (100 * OC_NS_PER_MS)

struct update {
    struct oc_resp_task task;
    struct oc_list link; /* in its lane */
    uint64_t hash, give_up_ns;
    unsigned attempts;
    bool has_turn;
    bool streamed; /* the request's put is open and has the whole value */
    bool local;    /* this node owns the key */
    struct oc_resp_change change;

    /* Of this attempt: */
    struct oc_op get;
    struct oc_resp_found found;
    uint64_t version, received;
    struct oc_resp_plan plan;
    struct oc_span unwritten;

    size_t value_len;
    uint8_t bytes[]; /* the value, or a counter's text */
};

static void attempt(struct oc_resp_task *task);

static struct update *update_of(struct oc_op *op) {
    return (struct update *)oc_resp_request_of(op)->task;
}

/* ---- turns ---- */

static struct oc_resp_lane *lane_of(const struct update *u) {
    return &u->task.rq->conn->w->lanes[u->hash % OC_RESP_BUCKETS];
}

static struct update *first_in_lane(const struct update *u) {
    oc_list_each (link, &lane_of(u)->updates) {
        struct update *other = OC_CONTAINER(link, struct update, link);

        if (other->hash == u->hash) {
            return other;
        }
    }
    return NULL;
}

static void stop(struct oc_resp_task *task) {
    struct update *u = (struct update *)task;

    oc_op_cancel(&u->get);
    oc_list_remove(&u->link);
    struct update *next = u->has_turn ? first_in_lane(u) : NULL;

    u->has_turn = false;
    if (next != NULL) {
        next->has_turn = true;
        oc_resp_task_later(&next->task, attempt, 0);
    }
}

/* The owner of a key needs no round trip between its read and its write, so on a busy key it would
 * beat other nodes every time. While writes lose such races, it leaves them a part of each period.
 * All workers pause at the same time. */
static uint64_t pause_ms(const struct update *u) {
    const struct oc_resp_conn *c = u->task.rq->conn;
    uint64_t now_ns = oc_resp_now_ns(c->w), phase_ms = now_ns / OC_NS_PER_MS % PERIOD_MS;
    const struct oc_resp_lane *lane = lane_of(u);
    bool busy = lane->local_hash == u->hash && now_ns - lane->local_ns < BUSY_NS;

    return c->svc->cluster && busy && phase_ms < PAUSE_MS &&
                   atomic_load_explicit(&c->svc->race_lost_ns, memory_order_relaxed) + RECENT_NS >
                       now_ns
               ? PAUSE_MS - phase_ms
               : 0;
}

static void retry(struct update *u) {
    uint64_t delay_ms = ++u->attempts <= QUICK_RETRIES
                            ? 0
                            : oc_rng_below(&u->task.rq->conn->w->rng, BACKOFF_MS + 1);

    oc_resp_task_later(&u->task, attempt, delay_ms);
}

/* ---- the end ---- */

static struct oc_resp_request *end(struct update *u) {
    oc_resp_task_stop(&u->task);
    return u->task.rq;
}

static void fail(struct update *u, int code, const char *text) {
    oc_resp_fail_text(end(u), code, text);
}

static void succeed(struct update *u) {
    struct oc_resp_request *rq = end(u);
    bool no_counter = u->change.action == OC_RESP_DO_ADD && u->plan.action == OC_RESP_DO_NOTHING;

    if (u->change.action == OC_RESP_DO_ADD_FLOAT) {
        oc_resp_put_bulk(&rq->out, u->plan.text);
    } else if (u->change.get && u->found.present) {
        oc_resp_put(&rq->out, "\r\n");
    } else if (u->change.get || no_counter) {
        rq->reply = OC_RESP_REPLY_BYTES;
        oc_resp_put_null(&rq->out, rq->resp3);
    }
    oc_resp_done(rq, u->plan.number);
}

/* ---- the write ---- */

/* A change of expiry without conditions. The key's owner does all of it. */
static bool needs_no_read(const struct update *u) {
    return u->change.action == OC_RESP_DO_EXPIRE && u->change.only == 0 && !u->change.get;
}

static void on_written(struct oc_op *op, const struct oc_op_result *result) {
    struct update *u = update_of(op);
    /* A change of expiry without a version was overtaken by writes, which may have kept the TTL. */
    bool lost = result->code == OC_E_PRECONDITION || result->code == OC_E_NOT_FOUND ||
                (result->code == 0 && u->plan.action == OC_RESP_DO_EXPIRE && result->version == 0);

    if (result->code == OC_E_NOT_FOUND && needs_no_read(u)) {
        oc_resp_done(end(u), 0);
    } else if (lost && u->streamed) {
        fail(u, OC_E_ABORTED, "the key was written meanwhile; nothing was changed: try again");
    } else if (lost) {
        retry(u);
    } else if (result->code != 0) {
        oc_resp_fail(end(u), result);
    } else {
        if (u->local) {
            lane_of(u)->local_hash = u->hash;
            lane_of(u)->local_ns = oc_resp_now_ns(u->task.rq->conn->w);
        }
        succeed(u);
    }
}

/* This node's store still has a streamed value whose condition has failed. */
static bool on_unstored(struct oc_op *op, bool unmet) {
    struct update *u = update_of(op);

    if (u->streamed && unmet) {
        retry(u);
    }
    return u->streamed && unmet;
}

static void write_value(struct oc_resp_task *task) {
    struct update *u = (struct update *)task;
    struct oc_resp_request *rq = task->rq;
    bool go_on = true;

    rq->held = true;
    while (go_on && u->unwritten.len > 0) {
        struct oc_span rest = u->unwritten;
        size_t n = rest.len < PIECE_BYTES ? rest.len : PIECE_BYTES;

        u->unwritten = oc_span_part(rest, n, rest.len - n);
        go_on = oc_op_write(&rq->op, oc_span(rest.p, n), rest.len - n);
    }
    if (u->unwritten.len == 0) {
        oc_op_finish(&rq->op, NULL);
    }
    rq->held = false;
    if (rq->done) {
        oc_resp_settle(rq->conn);
    }
}

static void on_writable(struct oc_op *op) {
    struct update *u = update_of(op);

    if (u->unwritten.len > 0) {
        oc_resp_task_later(&u->task, write_value, 0);
    }
}

static const struct oc_op_sink write_sink = {
    .writable = on_writable, .keep = on_unstored, .end = on_written};

static void write_plan(struct update *u) {
    struct oc_resp_request *rq = u->task.rq;
    const struct oc_ops *ops = rq->conn->svc->ops;
    struct oc_op_meta meta = oc_resp_meta(u->plan.expiry);

    if (!needs_no_read(u)) {
        meta.condition = u->found.present ? OC_IF_VERSION : OC_IF_ABSENT;
        meta.if_version = u->version;
    }
    if (u->streamed && u->plan.action == OC_RESP_DO_PUT) {
        oc_op_finish(&rq->op, &meta);
        return;
    }
    oc_op_cancel(&rq->op);
    oc_resp_request_again(rq, &write_sink);
    u->streamed = false;
    if (u->plan.action != OC_RESP_DO_PUT) {
        (u->plan.action == OC_RESP_DO_DELETE ? ops->del : ops->set_ttl)(&rq->op, rq->key, &meta);
        return;
    }
    u->unwritten = u->plan.text.len > 0 ? u->plan.text : oc_span(u->bytes, u->value_len);
    meta.size_hint = u->unwritten.len;
    rq->held = true;
    ops->put(&rq->op, rq->key, &meta);
    write_value(&u->task);
}

/* ---- the read ---- */

static uint64_t read_limit(const struct update *u) {
    return u->change.get ? OLD_VALUE_MAX : oc_resp_change_room(&u->change);
}

static void on_found(struct oc_op *get, const struct oc_op_value *value) {
    struct update *u = OC_CONTAINER(get, struct update, get);

    u->found.present = true;
    u->found.expires_at_s = oc_expiry_seconds(value->expires_at_ms);
    u->found.len = value->len;
    u->version = value->version;
    u->local = value->seq != 0;
    if (u->change.get) {
        oc_resp_put_number(&u->task.rq->out, '$', (int64_t)value->len);
    }
}

static bool on_data(struct oc_op *get, const struct oc_op_data *data) {
    struct update *u = OC_CONTAINER(get, struct update, get);

    for (unsigned i = 0; i < data->count && u->found.len <= read_limit(u); i++) {
        struct oc_span bytes = oc_span(data->slices[i].p, data->slices[i].len);
        uint64_t at = u->received;

        u->received += bytes.len;
        if (u->received <= u->found.len && u->change.get) {
            oc_resp_put_bytes(&u->task.rq->out, bytes); /* a copy: the write may need the buffer */
            oc_resp_conn_dirty(u->task.rq->conn);       /* which charges it */
        } else if (u->received <= u->found.len) {
            memcpy(u->bytes + at, bytes.p, bytes.len);
        }
    }
    return true;
}

static void decide(struct update *u) {
    uint32_t now_s = oc_objects_time_s(u->task.rq->conn->svc->cfg.objects);
    const char *error = oc_resp_change_plan(&u->change, &u->found, now_s, &u->plan);

    if (error != NULL) {
        oc_resp_reject(end(u), OC_E_INVALID, error);
    } else if (u->plan.action == OC_RESP_DO_NOTHING) {
        succeed(u);
    } else {
        write_plan(u);
    }
}

static void on_read(struct oc_op *get, const struct oc_op_result *result) {
    struct update *u = OC_CONTAINER(get, struct update, get);
    bool present = u->found.present;

    if (result->code != 0 && (result->code != OC_E_NOT_FOUND || present)) {
        oc_resp_fail(end(u), result);
    } else if (present && u->version == 0) {
        fail(u, OC_E_UNIMPLEMENTED, "a Go node owns this key: it has no conditional writes");
    } else if (u->change.get && u->found.len > OLD_VALUE_MAX) {
        fail(u, OC_E_EXHAUSTED, "a write returns an old value of at most 16 MiB: use GET first");
    } else if (u->found.len <= read_limit(u) && u->received != u->found.len) {
        fail(u, OC_E_DATA_LOSS, "the key's owner sent another length than it announced");
    } else {
        decide(u);
    }
}

static void attempt(struct oc_resp_task *task) {
    static const struct oc_op_sink sink = {.found = on_found, .data = on_data, .end = on_read};
    struct update *u = (struct update *)task;
    struct oc_resp_request *rq = task->rq;
    uint64_t pause = pause_ms(u);

    if (oc_resp_now_ns(rq->conn->w) >= u->give_up_ns) {
        fail(u, OC_E_ABORTED, "the key is written all the time; nothing was changed: try again");
        return;
    }
    if (pause > 0) {
        oc_resp_task_later(task, attempt, pause);
        return;
    }
    if (needs_no_read(u)) {
        u->plan = (struct oc_resp_plan){OC_RESP_DO_EXPIRE, u->change.expiry, 1, OC_SPAN_EMPTY};
        write_plan(u);
        return;
    }
    oc_resp_out_done(&rq->out);
    u->found = (struct oc_resp_found){.text = u->bytes};
    u->version = u->received = 0;
    oc_op_init_child(&u->get, &rq->op, &sink);
    u->get.want_version = true;
    rq->conn->svc->ops->get(
        &u->get, rq->key,
        &(struct oc_op_read){.stat = read_limit(u) == 0,
                             .want = {.details = true, .end = (int64_t)read_limit(u)}});
}

/* ---- the start ---- */

/* NULL: out of memory, and the request is done. */
static struct update *update_new(struct oc_resp_request *rq, const struct oc_resp_change *change,
                                 size_t value_len) {
    struct update *u = oc_resp_task_new(rq, sizeof *u, value_len + oc_resp_change_room(change));

    if (u == NULL) {
        return NULL;
    }
    oc_list_init(&u->link);
    u->task.stop = stop;
    u->hash = rq->hash;
    u->give_up_ns = oc_resp_now_ns(rq->conn->w) + GIVE_UP_NS;
    u->change = *change;
    u->value_len = value_len;
    rq->op.sink = &write_sink;
    if (change->get || change->action == OC_RESP_DO_ADD_FLOAT) {
        rq->reply = OC_RESP_REPLY_BYTES;
    }
    if (change->get) { /* so that a connection holds one old value at a time */
        rq->conn->barrier = rq;
    }
    return u;
}

static void begin(struct update *u) {
    oc_list_push_back(&lane_of(u)->updates, &u->link);
    u->has_turn = first_in_lane(u) == u;
    if (u->has_turn) {
        attempt(&u->task);
    }
}

bool oc_resp_update_resume(struct oc_resp_conn *c, struct oc_span value) {
    struct update *u = (struct update *)c->last->task;

    while (c->resume_at < value.len) {
        size_t n = value.len - c->resume_at < PIECE_BYTES ? value.len - c->resume_at : PIECE_BYTES;

        if (oc_resp_must_yield(c)) {
            c->resume_left = 1;
            return false;
        }
        memcpy(u->bytes + c->resume_at, value.p + c->resume_at, n);
        c->resume_at += n;
    }
    begin(u);
    return true;
}

bool oc_resp_update(struct oc_resp_conn *c, struct oc_span name,
                    const struct oc_resp_change *change, struct oc_span value) {
    enum oc_resp_reply reply =
        change->action == OC_RESP_DO_PUT ? OC_RESP_REPLY_OK : OC_RESP_REPLY_SUM;

    if (change->get && (c->first != NULL || c->out.len >= OC_RESP_SEND_AHEAD)) {
        return false;
    }
    struct oc_resp_request *rq = oc_resp_request_for(c, reply, NULL, name, OC_RESP_WRITE, false);

    if (rq != NULL && oc_resp_keep_key(rq, name)) {
        rq->weight = value.len;
        c->write_bytes += value.len;
        c->resume_at = 0;
        return update_new(rq, change, value.len) == NULL || oc_resp_update_resume(c, value);
    }
    return rq != NULL;
}

void oc_resp_update_streamed(struct oc_resp_request *rq, const struct oc_resp_change *change) {
    struct update *u = update_new(rq, change, 0);

    if (u != NULL) {
        u->streamed = true;
        begin(u);
    }
}
