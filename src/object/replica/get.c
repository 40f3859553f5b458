/* Gets and stats. A local result is passed on only after the leases were checked and its write is
 * committed. A remote one that fails before its first byte is routed again. */
#include "object/replica/request.h"

struct get {
    struct oc_replica_request rq;
    struct oc_key_route route;
    struct oc_op_read read;
    bool local, told;
    /* A result that waits for the commit of this stamp; its first bytes are in rq.held: */
    uint64_t hold;
    bool found;
    struct oc_op_value value;
    uint8_t type[OC_OP_TYPE_MAX];
};
static_assert(sizeof(struct get) <= OC_REPLICA_REQUEST_BYTES, "one pool for all requests");

static void route_get(struct oc_replica_request *rq);

static struct get *get_of(struct oc_op *inner) {
    return OC_CONTAINER(inner, struct get, rq.inner);
}

static void retry(struct get *g) {
    oc_op_cancel(&g->rq.inner);
    g->rq.step = route_get;
    oc_request_wait_for(&g->rq, OC_WAY_WAIT);
}

static void miss(struct get *g) {
    if (!g->read.stat && !g->read.quiet) {
        oc_svc_count_read(g->rq.w->svc, false, OC_E_NOT_FOUND, 0);
    }
    oc_request_refuse(&g->rq, OC_E_NOT_FOUND, NULL);
}

static void release_held(struct oc_replica_request *rq) {
    struct get *g = (struct get *)rq;
    enum oc_verdict verdict =
        oc_replica_check_hold(rq->w->replica->replica, g->route.generation, rq->key, g->hold);
    bool more = true;

    if (verdict == OC_READ_RETRY) {
        oc_request_drop_held(rq);
        retry(g);
        return;
    }
    if (verdict != OC_READ_SERVE) {
        rq->step = release_held;
        oc_request_wait_for_commit(rq);
        return;
    }
    if (!g->found) {
        miss(g);
        return;
    }
    oc_op_found(rq->caller, &g->value);
    for (unsigned i = 0; i < rq->held_count && rq->caller != NULL; i++) {
        struct oc_slice slice = rq->held[i];

        more = oc_op_data(rq->caller, &(struct oc_op_data){&slice, 1, slice.len, false});
    }
    g->told = true;
    oc_request_drop_held(rq);
    if (rq->inner.over) {
        oc_request_end(rq, &(struct oc_op_result){0});
    } else if (more) {
        oc_op_resume(&rq->inner);
    }
}

/* A paused read keeps a buffer, and the commit may need one to send the value. */
static bool may_keep_buffer(const struct oc_svc *s) {
    struct oc_blockpool_stats stats;

    oc_blockpool_stats(s->pools[OC_SVC_BULK], &stats);
    return stats.in_use_bytes <= stats.limit_bytes / 4 * 3;
}

/* The read pauses after its first bytes and keeps this version open. If it started over, a key that
 * is written all the time could not be read. */
static void hold_value(struct get *g, const struct oc_op_value *value) {
    g->found = true;
    g->value = *value;
    g->value.content_type = oc_op_copy_type(g->type, value->content_type);
    g->rq.step = release_held;
    if (!g->read.stat && value->len > OC_INLINE_MAX && !may_keep_buffer(g->rq.w->svc)) {
        retry(g);
    } else {
        oc_request_wait_for_commit(&g->rq);
    }
}

/* A small value is copied, because it may have no owner, or lie in a much larger block. */
static bool hold_data(struct get *g, const struct oc_op_data *data) {
    if (g->value.len > OC_INLINE_MAX) {
        return oc_request_hold(&g->rq, data->slices, data->count);
    }
    struct oc_forward_buffer *b = oc_forward_buffer_new(g->rq.w->svc, g->rq.caller, data->len);

    if (b == NULL) {
        return false;
    }
    for (unsigned i = 0; i < data->count; i++) {
        memcpy(oc_forward_bytes(b) + b->len, data->slices[i].p, data->slices[i].len);
        b->len += data->slices[i].len;
    }
    bool held =
        oc_request_hold(&g->rq, &(struct oc_slice){oc_forward_bytes(b), b->len, &b->ref}, 1);

    oc_forward_buffer_put(b);
    return held;
}

static void on_found(struct oc_op *inner, const struct oc_op_value *value) {
    struct get *g = get_of(inner);
    enum oc_verdict verdict = !g->local
                                  ? OC_READ_SERVE
                                  : oc_replica_check_read(inner->w->replica, &g->route, g->rq.key,
                                                          value->version, value->seq, &g->hold);

    if (verdict == OC_READ_SERVE && g->local) {
        oc_replica_note_use(inner->w->replica, &g->route, g->rq.key);
    }
    if (verdict == OC_READ_MISS && oc_request_fetch(&g->rq, &g->rq.key, 1)) {
        oc_op_cancel(inner);
    } else if (verdict == OC_READ_MISS) {
        oc_request_refuse(&g->rq, OC_E_NOT_FOUND, NULL);
    } else if (verdict != OC_READ_SERVE) {
        retry(g);
    } else if (g->hold != 0) {
        hold_value(g, value);
    } else {
        g->told = true;
        oc_list_remove(&g->rq.watched.link);
        oc_op_found(g->rq.caller, value);
    }
}

static bool on_data(struct oc_op *inner, const struct oc_op_data *data) {
    struct get *g = get_of(inner);

    if (g->told) {
        return oc_op_data(g->rq.caller, data);
    }
    if (!hold_data(g, data)) {
        oc_op_cancel(inner);
        oc_request_drop_held(&g->rq);
        g->rq.step = route_get; /* its timer runs */
    }
    return false;
}

/* Another request's fetch may have brought the value since the lookup. */
static bool has_just_arrived(const struct get *g) {
    struct oc_object obj;

    return g->route.plan.count > 1 && g->rq.wait.count == 0 &&
           oc_objects_peek(g->rq.w->svc->cfg.objects, g->rq.key, &obj) == 0 &&
           obj.kind == OC_OBJECT_VALUE;
}

static void on_local_miss(struct get *g) {
    struct oc_replica_request *rq = &g->rq;
    enum oc_verdict verdict =
        oc_replica_check_read(rq->w->replica, &g->route, rq->key, 0, 0, &g->hold);

    if (verdict != OC_READ_RETRY &&
        (oc_request_fetch(rq, &rq->key, 1) ||
         (verdict == OC_READ_ARRIVING && oc_request_wait_for_value(rq)))) {
        rq->step = route_get;
    } else if (verdict == OC_READ_RETRY || has_just_arrived(g)) {
        retry(g);
    } else if (g->hold != 0) {
        g->found = false;
        release_held(rq);
    } else {
        miss(g);
    }
}

static void on_end(struct oc_op *inner, const struct oc_op_result *result) {
    struct get *g = get_of(inner);
    struct oc_replica_request *rq = &g->rq;

    if (!g->told && g->local && result->code == 0) {
        return; /* release_held ends it */
    }
    if (!g->told && g->local && result->code == OC_E_NOT_FOUND) {
        on_local_miss(g);
    } else if (g->told || g->local || result->code != OC_E_UNAVAILABLE || rq->caller->hops > 0 ||
               !oc_request_fail_over(rq)) {
        oc_request_end(rq, result);
    }
}

static void on_down(struct oc_watched *watched) {
    retry(OC_CONTAINER(watched, struct get, rq.watched));
}

static void route_get(struct oc_replica_request *rq) {
    static const struct oc_op_sink sink = {.found = on_found, .data = on_data, .end = on_end};
    struct get *g = (struct get *)rq;
    enum oc_way way = oc_request_route(rq->w, rq->key, false, &g->route);

    rq->step = route_get;
    g->hold = 0;
    g->told = false;
    g->local = way == OC_WAY_HERE;
    if (way == OC_WAY_HERE) {
        oc_svc_count_route(rq->w->svc, OC_SVC_ROUTE_LOCAL);
        oc_request_inner(rq, &sink)->caller_counts_miss = true;
        oc_local_get(&rq->inner, rq->key, &g->read);
    } else if (way == OC_WAY_FALLBACK) {
        struct oc_op *caller = rq->caller;

        oc_request_cancel(rq);
        rq->w->svc->ring_ops->get(caller, rq->key, &g->read);
    } else if (way != OC_WAY_FORWARD) {
        oc_request_wait_for(rq, way);
    } else if (oc_request_may_forward(rq)) {
        rq->watched.down = on_down;
        oc_watch_member(rq->w, &rq->watched,
                        rq->w->replica->layout->members[g->route.plan.primary].seat->key);
        oc_forward_get(oc_request_inner(rq, &sink), rq->key, &g->read);
    }
}

void oc_replica_get(struct oc_op *caller, struct oc_span key, const struct oc_op_read *read) {
    static const struct oc_op_driver driver = {.cancel = oc_request_cancel,
                                               .resume = oc_request_resume};

    if (key.len == 0 || key.len > OC_KEY_MAX) {
        oc_local_get(caller, key, read); /* no node has it */
        return;
    }
    if (oc_request_goes_by_ring(caller)) {
        caller->w->svc->ring_ops->get(caller, key, read);
        return;
    }
    struct get *g = (struct get *)oc_request_new(caller->w, caller, key, &driver);

    if (g != NULL) {
        g->read = *read;
        route_get(&g->rq);
    }
}
