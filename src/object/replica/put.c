/* Puts, deletes and TTL changes. A small value is collected first, so that it can still go to
 * another node when the layout changes, and so that it travels to the replicas with the write. A
 * large one streams into the local store, or to its primary, and is pushed to the replicas from
 * there.
 *
 * The primary checks a condition twice: as a read before it takes a stamp, and in the store. A
 * write that the store refuses starts over, and so does one that a conditional write has overtaken.
 */
#include "object/op/set_ttl.h"
#include "object/replica/request.h"

/* Rounds the clock down to about a millisecond, so that writes in a row have the same header, which
 * HPACK then sends as an index. */
#define SENT_AT_MASK (UINT64_MAX << 18)

#define SHORT_VALUE 384u
#define SPILL_MAX   ((size_t)16 << 20) /* what a caller may send after it was asked to wait */

enum put_state {
    PUT_COLLECTING, /* bytes go to `value` */
    PUT_LOCAL,      /* ... to the inner, local operation */
    PUT_REMOTE,     /* ... to the inner operation, which does all the rest */
    PUT_STAMPED,    /* it goes on without its caller */
};

enum put_kind { KIND_PUT, KIND_DELETE, KIND_SET_TTL };

struct put {
    struct oc_replica_request rq;
    struct oc_replica_write write;
    struct oc_op_meta meta;
    enum put_state state;
    enum put_kind kind;
    bool finished, large;
    bool was_absent;     /* a delete IF_PRESENT, which is replicated all the same */
    uint64_t hold;       /* the condition has failed on a write that is committed with this stamp */
    uint64_t generation; /* of the layout in which it failed */
    uint64_t epoch;      /* of the table when the write arrived; or 0 */
    bool routed, overtaken;
    struct oc_op_sender as_sender; /* this node, when it forwards */
    bool blocked;                  /* the caller waits for `writable` */
    uint64_t coming;               /* bytes that are known to follow */
    uint8_t *value;                /* short_value, or in rq.buffer */
    size_t len, cap;
    uint8_t short_value[SHORT_VALUE];
    uint8_t type[OC_OP_TYPE_MAX]; /* of meta.content_type */
};
static_assert(sizeof(struct put) <= OC_REPLICA_REQUEST_BYTES, "one pool for all requests");

static void route_put(struct oc_replica_request *rq);

static struct put *put_of(struct oc_op *inner) {
    return OC_CONTAINER(inner, struct put, rq.inner);
}

static void note_unmet(const struct put *p) {
    if (p->meta.condition == OC_IF_VERSION) {
        oc_races_note_loss(&p->rq.w->svc->races, p->rq.key, oc_loop_now(p->rq.w->loop).mono_ns);
    }
}

/* True: a write that needs no version waits, so that those that do can succeed. */
static bool gives_way(struct put *p) {
    return p->meta.condition != OC_IF_VERSION && p->meta.condition != OC_IF_ABSENT &&
           oc_races_key_pauses(&p->rq.w->svc->races, p->rq.key,
                               oc_loop_now(p->rq.w->loop).mono_ns) &&
           oc_request_wait(&p->rq, OC_RACES_PAUSE_MS);
}

static void on_replicated(struct oc_replica_write *write, int code) {
    struct put *p = OC_CONTAINER(write, struct put, write);

    if (code == 0 && p->was_absent) { /* which the local operation has counted */
        oc_request_refuse(&p->rq, OC_E_PRECONDITION, oc_op_absent_text);
    } else if (code == 0) {
        oc_request_end(&p->rq, &(struct oc_op_result){.version = write->item.stamp});
    } else if (code == OC_E_ABORTED) {
        oc_request_refuse(&p->rq, OC_E_UNAVAILABLE,
                          "the key's primary has changed; the write may have taken effect");
    } else {
        oc_request_refuse(&p->rq, code,
                          "the write has not reached its replicas; it may still take effect");
    }
}

static void on_end(struct oc_op *inner, const struct oc_op_result *result) {
    struct put *p = put_of(inner);

    p->was_absent = result->code == OC_E_PRECONDITION; /* on_unstored has taken the others */
    if (p->state == PUT_STAMPED && (result->code == 0 || p->was_absent)) {
        oc_replica_replicate(&p->write);
        return;
    }
    if (p->state == PUT_STAMPED) {
        oc_replica_abandon(&p->write);
    }
    if (p->kind == KIND_SET_TTL && result->code == OC_E_PRECONDITION) {
        note_unmet(p);
    }
    /* The primary may have stopped while the write was on its way. */
    if (result->unstarted && inner->by_layout && !p->large && p->rq.caller->hops == 0 &&
        oc_request_fail_over(&p->rq)) {
        p->state = PUT_COLLECTING;
        return;
    }
    oc_request_end(&p->rq, result);
}

static bool on_unstored(struct oc_op *inner, bool unmet) {
    struct put *p = put_of(inner);
    struct oc_object winner;

    if (p->state != PUT_STAMPED) {
        return false;
    }
    /* A plain write that lost to a plain one counts as made just before it. */
    if (!unmet && !p->write.conditional &&
        (oc_objects_peek(p->rq.w->svc->cfg.objects, p->rq.key, &winner) != 0 ||
         (winner.version & OC_STAMP_CONDITIONAL) == 0)) {
        return false;
    }
    oc_replica_withdraw(&p->write);
    p->state = p->large ? PUT_LOCAL : PUT_COLLECTING;
    if (!p->large) {
        oc_op_cancel(inner);
    }
    if (p->rq.caller == NULL) {
        oc_request_cancel(&p->rq);
    } else {
        oc_request_wait_for(&p->rq, OC_WAY_WAIT);
    }
    return true;
}

static void on_writable(struct oc_op *inner) {
    struct put *p = put_of(inner);

    if (p->blocked && !p->finished) {
        p->blocked = false;
        p->rq.caller->sink->writable(p->rq.caller);
    }
}

static const struct oc_op_sink inner_sink = {
    .writable = on_writable, .keep = on_unstored, .end = on_end};

/* Starts the inner operation with the bytes so far. False: wait for `writable`. */
static bool start_inner(struct put *p, const struct oc_ops *ops, enum put_state state,
                        const struct oc_op_meta *meta) {
    struct oc_op *inner = oc_request_inner(&p->rq, &inner_sink);

    inner->by_layout = ops == &oc_remote_ops;
    inner->sender = p->as_sender;
    p->state = state;
    if (p->kind != KIND_PUT) {
        (p->kind == KIND_DELETE ? ops->del : ops->set_ttl)(inner, p->rq.key, meta);
        return true;
    }
    ops->put(inner, p->rq.key, meta);
    bool more = oc_op_write(inner, oc_span(p->value, p->len), p->coming);

    if (p->large) {
        oc_forward_buffer_put(OC_TAKE(p->rq.buffer));
    }
    return more;
}

static void refuse_when_committed(struct oc_replica_request *rq) {
    struct put *p = (struct put *)rq;
    enum oc_verdict verdict = p->hold == 0 ? OC_READ_SERVE
                                           : oc_replica_check_hold(rq->w->replica->replica,
                                                                   p->generation, rq->key, p->hold);

    if (verdict == OC_READ_SERVE) {
        oc_request_refuse(rq, OC_E_PRECONDITION, oc_op_unmet(rq->w, &p->meta));
    } else if (verdict == OC_READ_RETRY) {
        rq->step = route_put;
        oc_request_wait_for(rq, OC_WAY_WAIT);
    } else {
        rq->step = refuse_when_committed;
        oc_request_wait_for_commit(rq);
    }
}

/* False: the write waits or has ended. A failed condition tells the client of the key's entry, so
 * it waits for the entry's commit like a read. One that holds need not: its own commit covers both.
 */
static bool check_condition(struct put *p, const struct oc_key_route *route) {
    struct oc_replica_request *rq = &p->rq;
    struct oc_object obj;

    if (oc_objects_peek(rq->w->svc->cfg.objects, rq->key, &obj) != 0 ||
        obj.kind != OC_OBJECT_VALUE) {
        obj = (struct oc_object){0};
    }
    enum oc_verdict verdict =
        oc_replica_check_read(rq->w->replica, route, rq->key, obj.version, obj.seq, &p->hold);

    if (verdict == OC_READ_RETRY) {
        oc_request_wait_for(rq, OC_WAY_WAIT);
        return false;
    }
    if ((verdict != OC_READ_SERVE && oc_request_fetch(rq, &rq->key, 1)) ||
        (verdict == OC_READ_ARRIVING && oc_request_wait_for_value(rq))) {
        return false;
    }
    uint64_t version = verdict == OC_READ_SERVE ? obj.version : 0;

    if (version == 0 && p->meta.condition == OC_IF_VERSION && oc_is_absence(p->meta.if_version)) {
        version = oc_op_absence(rq->w, rq->key);
    }
    if (oc_op_meets(&p->meta, version) ||
        (p->kind == KIND_DELETE && p->meta.condition == OC_IF_PRESENT)) {
        return true;
    }
    note_unmet(p);
    p->generation = route->generation;
    refuse_when_committed(rq);
    return false;
}

/* Makes the `meta` of the local write. False: the put waits or has ended. */
static bool stamp(struct put *p, const struct oc_key_route *route, uint64_t since,
                  struct oc_op_meta *meta) {
    struct oc_replica_write *write = &p->write;

    *meta = p->meta;
    write->conditional = meta->condition != OC_IF_ALWAYS;
    if (write->conditional && !check_condition(p, route)) {
        return false;
    }
    if (p->kind == KIND_DELETE) {
        meta->kind = OC_OBJECT_DELETED;
        meta->never_expires = false;
        meta->default_expiry = false;
        meta->expires_at_ms =
            oc_expiry_ms(oc_objects_time_s(p->rq.w->svc->cfg.objects) + OC_REPLICA_MARKER_S, 0);
    } else {
        oc_op_resolve_expiry(p->rq.w, meta);
    }
    write->item = (struct oc_replica_item){
        .key = p->rq.key,
        .kind = meta->kind,
        .content_type = p->meta.content_type,
        .expires_at_s = oc_expiry_seconds(meta->expires_at_ms),
        .expiry_detail = oc_op_expiry_detail(meta),
        .value = p->large ? OC_SPAN_EMPTY : oc_span(p->value, p->len),
    };
    write->push = p->large;
    write->timeout_ms = 0;
    write->done = on_replicated;
    int rc = oc_replica_begin(p->rq.w->replica, route, write);

    if (rc == OC_AGAIN) {
        oc_request_wait_for(&p->rq, OC_WAY_WAIT);
        return false;
    }
    if (rc != 0) {
        oc_request_refuse(&p->rq, OC_E_EXHAUSTED, "too many writes wait for their replicas");
        return false;
    }
    meta->stamp = write->item.stamp;
    meta->ignore_through = write->conditional ? route->trusted_after : since;
    oc_svc_count_route(p->rq.w->svc, OC_SVC_ROUTE_LOCAL);
    return true;
}

/* The whole value is in the local operation. If the key has moved meanwhile, this node coordinates
 * the write all the same, unless it has a condition. */
static void finish_local(struct put *p, enum oc_way way, const struct oc_key_route *route) {
    struct oc_op_meta meta;

    if (way == OC_WAY_WAIT || way == OC_WAY_REFUSE) {
        oc_request_wait_for(&p->rq, way);
    } else if (way != OC_WAY_HERE && p->meta.condition != OC_IF_ALWAYS) {
        oc_request_refuse(&p->rq, OC_E_UNAVAILABLE,
                          "the key's primary has changed; nothing was written: try again");
    } else if (way == OC_WAY_FALLBACK) {
        p->state = PUT_REMOTE;
        oc_op_finish(&p->rq.inner, &p->meta);
    } else if (stamp(p, route, way == OC_WAY_HERE ? route->since : 0, &meta)) {
        p->state = PUT_STAMPED;
        oc_op_finish(&p->rq.inner, &meta);
    }
}

static void on_down(struct oc_watched *watched) {
    oc_request_refuse(OC_CONTAINER(watched, struct oc_replica_request, watched), OC_E_UNAVAILABLE,
                      "the key's primary is down; the write may still take effect");
}

/* At its arrival. A write that needs a version, or none, fails by its condition instead. */
static bool is_overtaken(const struct put *p) {
    const struct oc_op_sender *sender = &p->rq.caller->sender;

    return sender->key != 0 && p->rq.w->replica->layout != NULL &&
           p->meta.condition != OC_IF_VERSION && p->meta.condition != OC_IF_ABSENT &&
           oc_replica_is_overtaken(p->rq.w->replica, p->rq.key, sender->sent_at);
}

/* A write that a partition or a pause has held up must not replace later ones. False: it waits or
 * has ended. */
static bool is_still_wanted(struct put *p) {
    struct oc_replica_request *rq = &p->rq;
    struct oc_replica_io *io = rq->w->replica;
    struct oc_op_sender sender = rq->caller->sender;
    int rc = 0;

    if (p->overtaken) {
        rc = OC_E_ABORTED;
    } else if (sender.key != 0) {
        rc = oc_replica_check_forwarded(io->replica, sender.key, sender.epoch);
    } else if (p->epoch != 0) {
        rc = oc_replica_check_forwarded(io->replica, oc_replica_key(io->replica), p->epoch);
    }
    if (rc == OC_AGAIN) {
        oc_request_wait_for(rq, OC_WAY_WAIT);
    } else if (rc != 0) {
        oc_request_refuse(rq, OC_E_UNAVAILABLE,
                          "the key's primary was out of reach; nothing was written: try again");
    }
    return rc == 0;
}

/* The write is given up if this node has to come back into the cluster before it can go on. */
static void note_epoch(struct put *p, const struct oc_layout *l) {
    if (p->epoch == 0 && l != NULL && !l->starting && l->self != OC_NO_MEMBER &&
        l->members[l->self].presence != OC_PRESENCE_STOPPED) {
        p->epoch = l->epoch;
    }
}

/* Called once the value is complete or large, and again after each wait. */
static void route_put(struct oc_replica_request *rq) {
    struct put *p = (struct put *)rq;
    struct oc_key_route route;
    /* A large value may begin to arrive while writes still wait for a lease to end. */
    enum oc_way way = oc_request_route(rq->w, rq->key, p->finished, &route);
    bool waits = way == OC_WAY_WAIT || way == OC_WAY_REFUSE;
    bool more;

    p->overtaken = p->overtaken || (!p->routed && is_overtaken(p));
    p->routed = true;
    if (!waits && !is_still_wanted(p)) {
        return;
    }
    note_epoch(p, rq->w->replica->layout);
    if (p->state == PUT_LOCAL) {
        finish_local(p, way, &route);
        return;
    }
    if (way == OC_WAY_WAIT || way == OC_WAY_REFUSE) {
        oc_request_wait_for(rq, way);
        return;
    }
    if (way == OC_WAY_HERE && p->kind == KIND_SET_TTL) {
        p->state = PUT_REMOTE;
        oc_op_set_ttl(oc_request_inner(rq, &inner_sink), &oc_local_ops, &oc_replica_ops, rq->key,
                      &p->meta);
        return;
    }
    if (way == OC_WAY_HERE && p->finished) {
        struct oc_op_meta meta;

        if (gives_way(p) || !stamp(p, &route, route.since, &meta)) {
            return;
        }
        more = start_inner(p, &oc_local_ops, PUT_STAMPED, &meta);
    } else if (way == OC_WAY_HERE) {
        more = start_inner(p, &oc_local_ops, PUT_LOCAL, &p->meta);
        rq->wait = (struct oc_request_waits){0};
    } else if (way == OC_WAY_FALLBACK) {
        more = start_inner(p, rq->w->svc->ring_ops, PUT_REMOTE, &p->meta);
    } else if (oc_request_may_forward(rq)) {
        const struct oc_layout_member *to = &rq->w->replica->layout->members[route.plan.primary];

        p->as_sender = (struct oc_op_sender){
            oc_replica_key(rq->w->replica->replica), rq->w->replica->layout->epoch,
            oc_replica_clock(rq->w->replica->replica) & SENT_AT_MASK};
        /* An upload is not watched; the primary refuses it at its end if it was down meanwhile. */
        if (p->finished) {
            rq->watched.down = on_down;
            oc_watch_member(rq->w, &rq->watched, to->seat->key);
        }
        more = start_inner(p, &oc_remote_ops, PUT_REMOTE, &p->meta);
    } else {
        return;
    }
    if (p->finished && p->kind == KIND_PUT) {
        oc_op_finish(&rq->inner, NULL);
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
            need <= SPILL_MAX ? oc_forward_buffer_new(p->rq.w->svc, p->rq.caller, cap) : NULL;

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

    struct oc_span type = p->meta.content_type;

    p->meta = meta != NULL ? *meta : p->meta;
    p->meta.content_type = type;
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
                           enum put_kind kind) {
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
        (kind == KIND_PUT      ? other->put
         : kind == KIND_DELETE ? other->del
                               : other->set_ttl)(caller, key, meta);
        return NULL;
    }
    struct put *p = (struct put *)oc_request_new(caller->w, caller, key,
                                                 kind == KIND_PUT ? &put_driver : &delete_driver);

    if (p != NULL) {
        p->rq.step = route_put;
        p->meta = *meta;
        p->meta.content_type =
            oc_op_copy_type(p->type, kind == KIND_PUT ? meta->content_type : OC_SPAN_EMPTY);
        p->state = PUT_COLLECTING;
        p->kind = kind;
        p->finished = kind != KIND_PUT;
        p->blocked = false;
        p->epoch = 0;
        p->routed = p->overtaken = false;
        p->as_sender = (struct oc_op_sender){0};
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
    struct put *p = oc_op_check_type(caller, meta) ? put_new(caller, key, meta, KIND_PUT) : NULL;

    if (p != NULL && p->large) {
        route_put(&p->rq);
    }
}

void oc_replica_delete(struct oc_op *caller, struct oc_span key, const struct oc_op_meta *meta) {
    struct put *p = put_new(caller, key, meta, KIND_DELETE);

    if (p != NULL) {
        route_put(&p->rq);
    }
}

void oc_replica_set_ttl(struct oc_op *caller, struct oc_span key, const struct oc_op_meta *meta) {
    struct put *p = put_new(caller, key, meta, KIND_SET_TTL);

    if (p != NULL) {
        route_put(&p->rq);
    }
}
