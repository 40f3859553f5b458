/* Puts and deletes. A small value is collected first, so that it can still go to another node when
 * the layout changes, and so that it travels to the replicas with the write. A large one streams
 * into the local store, or to its primary, and is pushed to the replicas from there. */
#include "object/op/rules.h"
#include "object/replica/request.h"

#define SHORT_VALUE 384u
#define SPILL_MAX   ((size_t)16 << 20) /* what a caller may send after it was asked to wait */

enum put_state {
    PUT_COLLECTING, /* bytes go to `value` */
    PUT_LOCAL,      /* ... to the inner, local operation */
    PUT_REMOTE,     /* ... to the inner operation, which does all the rest */
    PUT_STAMPED,    /* it goes on without its caller */
};

struct put {
    struct oc_replica_request rq;
    struct oc_replica_write write;
    struct oc_op_meta meta;
    enum put_state state;
    bool is_delete, finished, large;
    bool blocked;    /* the caller waits for `writable` */
    uint64_t coming; /* bytes that are known to follow */
    uint8_t *value;  /* short_value, or in rq.buffer */
    size_t len, cap;
    uint8_t short_value[SHORT_VALUE];
};
static_assert(sizeof(struct put) <= OC_REPLICA_REQUEST_BYTES, "one pool for all requests");

static struct put *put_of(struct oc_op *inner) {
    return OC_CONTAINER(inner, struct put, rq.inner);
}

static void on_replicated(struct oc_replica_write *write, int code) {
    struct put *p = OC_CONTAINER(write, struct put, write);

    if (code == 0) {
        oc_request_end(&p->rq, &(struct oc_op_result){.version = write->item.stamp});
    } else {
        oc_request_refuse(&p->rq, code,
                          "the write has not reached its replicas; it may still take effect");
    }
}

static void on_end(struct oc_op *inner, const struct oc_op_result *result) {
    struct put *p = put_of(inner);

    if (p->state == PUT_STAMPED && result->code == 0) {
        oc_replica_replicate(&p->write);
        return;
    }
    if (p->state == PUT_STAMPED) {
        oc_replica_abandon(&p->write);
    }
    oc_request_end(&p->rq, result);
}

static void on_writable(struct oc_op *inner) {
    struct put *p = put_of(inner);

    if (p->blocked && !p->finished) {
        p->blocked = false;
        p->rq.caller->sink->writable(p->rq.caller);
    }
}

/* Starts the inner operation with the bytes so far. False: wait for `writable`. */
static bool start_inner(struct put *p, const struct oc_ops *ops, enum put_state state) {
    static const struct oc_op_sink sink = {.writable = on_writable, .end = on_end};
    struct oc_op *inner = oc_request_inner(&p->rq, &sink);

    inner->by_layout = ops == &oc_remote_ops;
    p->state = state;
    if (p->is_delete) {
        ops->del(inner, p->rq.key, &p->meta);
        return true;
    }
    ops->put(inner, p->rq.key, &p->meta);
    bool more = oc_op_write(inner, oc_span(p->value, p->len), p->coming);

    if (p->large) {
        oc_forward_buffer_put(OC_TAKE(p->rq.buffer));
    }
    return more;
}

/* False: the put has ended. */
static bool stamp(struct put *p, const struct oc_key_route *route, uint64_t since) {
    const struct oc_svc_config *cfg = &p->rq.w->svc->cfg;
    struct oc_op_meta *meta = &p->meta;
    struct oc_replica_write *write = &p->write;

    if (p->is_delete) {
        meta->kind = OC_OBJECT_DELETED;
        meta->expires_at_s = oc_objects_time_s(cfg->objects) + OC_REPLICA_MARKER_S;
    } else if (meta->expires_at_s == 0 && (meta->ttl_s > 0 || cfg->default_ttl_s != 0)) {
        meta->expires_at_s =
            oc_svc_expiry_s(oc_objects_time_s(cfg->objects), meta->ttl_s, cfg->default_ttl_s);
    }
    write->item = (struct oc_item){
        .key = p->rq.key,
        .kind = meta->kind,
        .expires_at_s = meta->expires_at_s,
        .value = p->large ? OC_SPAN_EMPTY : oc_span(p->value, p->len),
    };
    write->push = p->large;
    write->timeout_ms = 0;
    write->done = on_replicated;
    if (oc_replica_begin(p->rq.w->replica, route, write) != 0) {
        oc_request_refuse(&p->rq, OC_E_EXHAUSTED, "too many writes wait for their replicas");
        return false;
    }
    meta->stamp = write->item.stamp;
    meta->ignore_through = since;
    oc_svc_count_route(p->rq.w->svc, OC_SVC_ROUTE_LOCAL);
    return true;
}

/* The whole value is in the local operation. If the key has moved meanwhile, this node coordinates
 * the write all the same. */
static void finish_local(struct put *p, enum oc_way way, const struct oc_key_route *route) {
    if (way == OC_WAY_WAIT || way == OC_WAY_NO_QUORUM) {
        oc_request_wait_for(&p->rq, way);
    } else if (way == OC_WAY_FALLBACK) {
        p->state = PUT_REMOTE;
        oc_op_finish(&p->rq.inner, &p->meta);
    } else if (stamp(p, route, way == OC_WAY_HERE ? route->since : 0)) {
        p->state = PUT_STAMPED;
        oc_op_finish(&p->rq.inner, &p->meta);
    }
}

static void on_down(struct oc_watched *watched) {
    oc_request_refuse(OC_CONTAINER(watched, struct oc_replica_request, watched), OC_E_UNAVAILABLE,
                      "the key's primary is down; the write may still take effect");
}

/* Called once the value is complete or large, and again after each wait. */
static void route_put(struct oc_replica_request *rq) {
    struct put *p = (struct put *)rq;
    struct oc_key_route route;
    /* A large value may begin to arrive while writes still wait for a lease to end. */
    enum oc_way way = oc_request_route(rq->w, rq->key, p->finished, &route);
    bool more;

    if (p->state == PUT_LOCAL) {
        finish_local(p, way, &route);
        return;
    }
    if (way == OC_WAY_WAIT || way == OC_WAY_NO_QUORUM) {
        oc_request_wait_for(rq, way);
        return;
    }
    if (way == OC_WAY_HERE && p->finished) {
        more = stamp(p, &route, route.since) && start_inner(p, &oc_local_ops, PUT_STAMPED);
    } else if (way == OC_WAY_HERE) {
        more = start_inner(p, &oc_local_ops, PUT_LOCAL);
        rq->waiting_since_ns = 0;
    } else if (way == OC_WAY_FALLBACK) {
        more = start_inner(p, rq->w->svc->ring_ops, PUT_REMOTE);
    } else if (oc_request_may_forward(rq)) {
        /* A long upload is too costly to give up on what may be a false alarm. */
        if (p->finished) {
            rq->watched.down = on_down;
            oc_watch_member(rq->w, &rq->watched,
                            rq->w->replica->layout->members[route.plan.primary].seat->key);
        }
        more = start_inner(p, &oc_remote_ops, PUT_REMOTE);
    } else {
        return;
    }
    if (p->finished && !p->is_delete) {
        oc_op_finish(&rq->inner, &p->meta);
    } else if (more && !rq->inner.over) {
        on_writable(&rq->inner);
    }
}

/* ---- the caller's side ---- */

static bool collect(struct put *p, struct oc_span bytes) {
    size_t need = p->len + bytes.len;

    if (need > p->cap) {
        size_t cap = p->large ? need + p->len : need + (size_t)p->coming + p->len;
        struct oc_forward_buffer *b =
            need <= SPILL_MAX ? oc_forward_buffer_new(p->rq.w->svc, cap) : NULL;

        if (b == NULL) {
            return false;
        }
        p->value = memcpy(oc_forward_bytes(b), p->value, p->len);
        p->cap = cap;
        oc_forward_buffer_put(p->rq.buffer);
        p->rq.buffer = b;
    }
    if (bytes.len > 0) {
        memcpy(p->value + p->len, bytes.p, bytes.len);
    }
    p->len = need;
    return true;
}

static bool write_bytes(void *state, struct oc_span bytes, uint64_t more) {
    struct put *p = state;

    p->coming = more;
    if (p->state == PUT_COLLECTING && !p->large) {
        if (p->len + bytes.len + more <= OC_REPLICA_INLINE_MAX && collect(p, bytes)) {
            return true;
        }
        p->large = true; /* also without a buffer: the store's can be waited for */
        p->coming += bytes.len;
        route_put(&p->rq);
        p->coming = more;
    }
    if (p->rq.caller == NULL) {
        return true;
    }
    if (p->state != PUT_COLLECTING) {
        bool taken = oc_op_write(&p->rq.inner, bytes, more);

        p->blocked = !taken;
        return taken;
    }
    if (!collect(p, bytes)) {
        oc_request_refuse(&p->rq, OC_E_EXHAUSTED, oc_forward_no_room);
        return true;
    }
    p->blocked = true;
    return false;
}

static bool unwrite(void *state, uint64_t len) {
    struct put *p = state;

    if (p->state != PUT_COLLECTING) {
        return oc_op_unwrite(&p->rq.inner, len);
    }
    if (len > p->len) {
        return false;
    }
    p->len -= (size_t)len;
    return true;
}

static void finish(void *state, const struct oc_op_meta *meta) {
    struct put *p = state;

    p->meta = meta != NULL ? *meta : p->meta;
    p->finished = true;
    p->coming = 0;
    if (p->state == PUT_REMOTE) {
        oc_op_finish(&p->rq.inner, &p->meta);
    } else if (!oc_timer_running(&p->rq.timer)) {
        route_put(&p->rq);
    }
}

static void cancel(void *state) {
    struct put *p = state;

    p->rq.caller = NULL;
    if (p->state != PUT_STAMPED) {
        oc_request_cancel(state);
    }
}

/* NULL: it was passed on or refused. */
static struct put *put_new(struct oc_op *caller, struct oc_span key, const struct oc_op_meta *meta,
                           bool is_delete) {
    static const struct oc_op_driver put_driver = {
        .cancel = cancel, .write = write_bytes, .unwrite = unwrite, .finish = finish};
    static const struct oc_op_driver delete_driver = {.cancel = cancel};
    struct oc_svc *s = caller->w->svc;
    const struct oc_ops *other = NULL;

    if (key.len == 0 || key.len > OC_KEY_MAX) {
        other = &oc_local_ops; /* which refuses it */
    } else if (oc_request_goes_by_ring(caller)) {
        other = s->ring_ops;
    }
    if (other != NULL) {
        (is_delete ? other->del : other->put)(caller, key, meta);
        return NULL;
    }
    struct put *p = (struct put *)oc_request_new(caller->w, caller, key,
                                                 is_delete ? &delete_driver : &put_driver);

    if (p != NULL) {
        p->rq.step = route_put;
        p->meta = *meta;
        p->state = PUT_COLLECTING;
        p->is_delete = p->finished = is_delete;
        p->blocked = false;
        p->large = meta->size_hint > OC_REPLICA_INLINE_MAX;
        p->coming = p->len = 0;
        p->value = p->short_value;
        p->cap = sizeof p->short_value;
    }
    return p;
}

void oc_replica_put(struct oc_op *caller, struct oc_span key, const struct oc_op_meta *meta) {
    if (meta->stamp != 0) {
        oc_replica_take_push(caller, key, meta);
        return;
    }
    struct put *p = put_new(caller, key, meta, false);

    if (p != NULL && p->large) {
        route_put(&p->rq);
    }
}

void oc_replica_delete(struct oc_op *caller, struct oc_span key, const struct oc_op_meta *meta) {
    struct put *p = put_new(caller, key, meta, true);

    if (p != NULL) {
        route_put(&p->rq);
    }
}
