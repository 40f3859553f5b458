/* Pushes: a stored value goes to another member as a put with the header x-replica, which keeps its
 * stamp and expiry. It streams in both directions, so memory does not depend on its size. */
#include "object/replica/request.h"

/* A member remembers prefix deletions and evictions for only a minute. So a push that takes long
 * counts only if its sender still has the value at the end, and has not paused for this long. */
#define LONG_NS (30 * OC_NS_PER_S)

/* ---- sending ---- */

struct push {
    struct oc_replica_request rq; /* its inner operation reads the value */
    struct oc_op put;
    struct oc_ask *ask;
    struct oc_seat *to;
    uint64_t left; /* bytes of the value */
    uint64_t stamp, began_ns;
    uint64_t sent_at; /* as in struct oc_push_header */
};
static_assert(sizeof(struct push) <= OC_REPLICA_REQUEST_BYTES, "one pool for all requests");

static void answer(struct oc_ask *ask, int code) {
    ask->reply = (struct oc_reply){.answer = code == 0 ? OC_ANSWER_DONE : OC_ANSWER_FAILED,
                                   .error = (uint64_t)-code};
    ask->done(ask);
}

static void end_push(struct push *p, int code) {
    if (!p->put.over) {
        oc_op_cancel(&p->put);
    }
    oc_request_cancel(&p->rq);
    oc_ref_put(&p->to->ref);
    answer(p->ask, code);
}

static void on_sent(struct oc_op *put, const struct oc_op_result *result) {
    end_push(OC_CONTAINER(put, struct push, put), result->code);
}

static void on_writable(struct oc_op *put) {
    oc_op_resume(&OC_CONTAINER(put, struct push, put)->rq.inner);
}

static void on_down(struct oc_watched *watched) {
    end_push(OC_CONTAINER(watched, struct push, rq.watched), OC_E_UNAVAILABLE);
}

static void on_found(struct oc_op *get, const struct oc_op_value *value) {
    static const struct oc_op_sink sink = {.writable = on_writable, .end = on_sent};
    struct push *p = OC_CONTAINER(get, struct push, rq.inner);
    struct oc_push_header header =
        oc_replica_push_header(get->w->replica->replica, p->rq.key, value->version);
    struct oc_op_meta meta = {
        .expires_at_ms = value->expires_at_ms,
        .default_expiry = value->default_expiry,
        .content_type = value->content_type,
        .size_hint = value->len,
        .stamp = value->version,
        .pushed_at = p->sent_at,
        .pending = header.pending,
    };

    oc_op_init(&p->put, get->w, &sink);
    p->put.by_layout = true;
    p->put.member = p->to->id;
    p->left = value->len;
    p->stamp = value->version;
    oc_forward_put(&p->put, p->rq.key, &meta);
}

static bool on_data(struct oc_op *get, const struct oc_op_data *data) {
    struct push *p = OC_CONTAINER(get, struct push, rq.inner);
    bool more = true;

    for (unsigned i = 0; i < data->count; i++) {
        p->left -= data->slices[i].len;
        more = oc_op_write(&p->put, oc_span(data->slices[i].p, data->slices[i].len), p->left);
    }
    return more;
}

static bool is_outdated(const struct push *p) {
    struct oc_object obj;

    return oc_boot_ns() - p->began_ns > LONG_NS &&
           (oc_objects_peek(p->rq.w->svc->cfg.objects, p->rq.key, &obj) != 0 ||
            obj.version != p->stamp);
}

static void on_read(struct oc_op *get, const struct oc_op_result *result) {
    struct push *p = OC_CONTAINER(get, struct push, rq.inner);

    if (result->code == 0 && !is_outdated(p)) {
        oc_op_finish(&p->put, NULL);
    } else {
        end_push(p, result->code == OC_E_NOT_FOUND ? 0 : result->code);
    }
}

void oc_replica_push(struct oc_replica_io *io, const struct oc_layout_member *to,
                     struct oc_ask *ask) {
    static const struct oc_op_sink sink = {.found = on_found, .data = on_data, .end = on_read};
    struct oc_svc_worker *w = oc_replica_worker_of(io)->w;
    bool closed = atomic_load(&w->svc->replication->closed);
    struct push *p = closed ? NULL : (struct push *)oc_request_new(w, NULL, ask->item.key, NULL);

    if (p == NULL) {
        answer(ask, OC_E_UNAVAILABLE);
        return;
    }
    p->put.over = true;
    p->ask = ask;
    p->began_ns = oc_boot_ns();
    /* The caller has just checked its leases. After a slow read the value may be invalid. */
    p->sent_at = oc_replica_push_header(io->replica, ask->item.key, ask->item.stamp).sent_at;
    p->to = to->seat;
    oc_ref_get(&p->to->ref);
    p->rq.watched.down = on_down;
    p->rq.watched.has_hint = true;
    oc_watch_member(w, &p->rq.watched, p->to->key);
    oc_local_get(oc_request_inner(&p->rq, &sink), p->rq.key,
                 &(struct oc_op_read){.quiet = true, .want.details = true});
}

/* ---- receiving ---- */

struct intake {
    struct oc_replica_request rq; /* its inner operation stores the value */
    struct oc_op_meta meta;
    uint64_t heard_ns;
    unsigned ticket;
    bool storing; /* it has a ticket, and goes on without its caller */
};
static_assert(sizeof(struct intake) <= OC_REPLICA_REQUEST_BYTES, "one pool for all requests");

static void on_stored(struct oc_op *put, const struct oc_op_result *result) {
    struct intake *in = OC_CONTAINER(put, struct intake, rq.inner);

    if (in->storing) {
        oc_replica_received(put->w->replica->replica, in->ticket);
    }
    oc_request_end(&in->rq, result);
}

static void on_room(struct oc_op *put) {
    struct oc_op *caller = OC_CONTAINER(put, struct intake, rq.inner)->rq.caller;

    caller->sink->writable(caller);
}

/* True: the push was refused. */
static bool refuse_if_stalled(struct intake *in) {
    uint64_t before_ns = in->heard_ns;

    in->heard_ns = oc_boot_ns();
    if (in->heard_ns - before_ns <= LONG_NS) {
        return false;
    }
    oc_request_refuse(&in->rq, OC_E_UNAVAILABLE, "the copy has stalled for too long");
    return true;
}

static bool take_bytes(void *state, struct oc_span bytes, uint64_t more) {
    struct intake *in = state;

    return refuse_if_stalled(in) || oc_op_write(&in->rq.inner, bytes, more);
}

static void take_end(void *state, const struct oc_op_meta *meta) {
    struct intake *in = state;

    if (refuse_if_stalled(in)) {
        return;
    }
    struct oc_push_header header = {in->meta.pushed_at, in->meta.pending};
    int rc = oc_replica_receive(in->rq.w->replica, in->rq.key, in->meta.stamp, &header,
                                &in->meta.ignore_through, &in->meta.fence, &in->ticket);

    (void)meta; /* the header has said it all */
    if (rc == OC_E_EXISTS) {
        oc_request_end(&in->rq, &(struct oc_op_result){0});
    } else if (rc != 0) {
        oc_request_refuse(&in->rq, rc, "this node cannot take the copy now");
    } else {
        in->storing = true;
        oc_op_finish(&in->rq.inner, &in->meta);
    }
}

static void cancel_intake(void *state) {
    struct intake *in = state;

    in->rq.caller = NULL;
    if (!in->storing) {
        oc_request_cancel(state);
    }
}

void oc_replica_take_push(struct oc_op *caller, struct oc_span key, const struct oc_op_meta *meta) {
    static const struct oc_op_driver driver = {
        .cancel = cancel_intake, .write = take_bytes, .finish = take_end};
    static const struct oc_op_sink sink = {.writable = on_room, .end = on_stored};
    struct oc_replica_io *io = oc_replica_io_of(caller->w);
    struct oc_push_header header = {meta->pushed_at, meta->pending};

    if (io == NULL || !oc_replica_push_is_recent(io->replica, &header)) {
        oc_op_refuse(caller, OC_E_UNAVAILABLE, "this node cannot take the copy now");
        return;
    }
    struct intake *in = (struct intake *)oc_request_new(caller->w, caller, key, &driver);

    if (in != NULL) {
        in->meta = *meta;
        in->meta.copy = true;
        in->storing = false;
        in->heard_ns = oc_boot_ns();
        oc_local_put(oc_request_inner(&in->rq, &sink), key, &in->meta);
    }
}
