/* Multi-gets. If this node is the primary of all keys, it reads them and checks each result;
 * otherwise they are split by primary. After a change of the layout, or a failure, the keys that
 * are left start over. */
#include <stdlib.h>

#include "object/replica/request.h"

struct multi_request {
    struct oc_replica_request rq;
    struct oc_span *keys; /* in rq.owned */
    uint32_t count;
    uint32_t first; /* of the inner operation's keys */
    uint32_t due;   /* the first key that is not answered in full */
    uint64_t sent;  /* of its value */
    bool skipping;  /* its entry is not valid, and the miss is sent */
    bool local;
    uint64_t generation;
    uint64_t hold;          /* the stamp whose commit `item` waits for */
    struct oc_op_item item; /* its first chunks are in rq.held */
};
static_assert(sizeof(struct multi_request) <= OC_REPLICA_REQUEST_BYTES,
              "one pool for all requests");

static void route_multi(struct oc_replica_request *rq);

static bool is_valid(struct oc_span key) {
    return key.len > 0 && key.len <= OC_KEY_MAX;
}

static enum oc_verdict check_item(struct multi_request *m, const struct oc_op_item *item) {
    struct oc_replica_io *io = m->rq.w->replica;
    struct oc_span key = m->keys[m->due];
    struct oc_key_route route;

    m->hold = 0;
    if (!is_valid(key)) {
        return OC_READ_MISS;
    }
    if (oc_replica_route(io, key, false, &route) != OC_WAY_HERE ||
        route.generation != m->generation) {
        return OC_READ_RETRY;
    }
    if (item->found) {
        oc_replica_note_use(io, &route, key);
    }
    return oc_replica_check_read(io, &route, key, item->found ? item->value.version : 0,
                                 item->value.seq, &m->hold);
}

/* The time limits start anew for each key, but not that for values on their way. */
static void next_key(struct multi_request *m) {
    m->sent = 0;
    m->due++;
    m->rq.wait = (struct oc_request_waits){0};
}

static void start_key_over(struct multi_request *m) {
    oc_op_cancel(&m->rq.inner);
    oc_request_drop_held(&m->rq);
    m->sent = 0;
    m->rq.step = route_multi;
}

static void release_item(struct oc_replica_request *rq) {
    struct multi_request *m = (struct multi_request *)rq;
    enum oc_verdict verdict =
        oc_replica_check_hold(rq->w->replica->replica, m->generation, m->keys[m->due], m->hold);

    if (verdict == OC_READ_RETRY) {
        start_key_over(m);
    }
    if (verdict != OC_READ_SERVE) {
        oc_request_wait_for_commit(rq);
        return;
    }
    struct oc_op_item item = m->item;
    bool more = true;

    item.index = m->due;
    for (unsigned i = 0; i < rq->held_count && rq->caller != NULL; i++) {
        item.chunk = rq->held[i];
        more = rq->caller->sink->item(rq->caller, &item);
    }
    oc_request_drop_held(rq);
    rq->step = route_multi;
    if (!rq->inner.over) {
        if (more) {
            oc_op_resume(&rq->inner);
        }
        return;
    }
    next_key(m);
    if (m->due == m->count) {
        oc_request_end(rq, &(struct oc_op_result){0});
    } else if (rq->caller != NULL) {
        route_multi(rq); /* its first item gets the same answer as `more` */
    }
}

/* The read pauses within a large value and keeps this version open. If it started over, a key that
 * is written all the time could not be read. */
static void hold_chunk(struct multi_request *m, const struct oc_op_item *item) {
    m->sent += item->chunk.len;
    if (!oc_request_hold(&m->rq, &item->chunk, 1)) {
        start_key_over(m);
    } else if (!item->found || m->sent >= item->value.len) {
        oc_op_cancel(&m->rq.inner);
    }
}

static bool on_item(struct oc_op *inner, const struct oc_op_item *got) {
    struct multi_request *m = OC_CONTAINER(inner, struct multi_request, rq.inner);
    struct oc_op *caller = m->rq.caller;
    struct oc_op_item item = *got;
    bool first = m->sent == 0;

    if (m->rq.step == release_item) {
        hold_chunk(m, got);
        return false;
    }
    if (first && m->local) {
        enum oc_verdict verdict = check_item(m, got);

        if (verdict == OC_READ_RETRY) {
            oc_op_cancel(inner);
            oc_request_wait_for(&m->rq, OC_WAY_WAIT);
            return false;
        }
        if (verdict == OC_READ_ARRIVING && oc_request_wait_for_value(&m->rq)) {
            oc_op_cancel(inner);
            return false;
        }
        if (m->hold != 0) {
            m->item = *got;
            m->skipping = false;
            m->rq.step = release_item;
            hold_chunk(m, got);
            oc_request_wait_for_commit(&m->rq);
            return false;
        }
        m->skipping = verdict != OC_READ_SERVE;
    }
    item.index += m->first;
    m->sent += got->chunk.len;
    if (!got->found || m->sent >= got->value.len) {
        next_key(m);
    }
    if (m->local && m->skipping) {
        return !first || caller->sink->item(caller, &(struct oc_op_item){.index = item.index});
    }
    return caller->sink->item(caller, &item);
}

static void on_end(struct oc_op *inner, const struct oc_op_result *result) {
    struct multi_request *m = OC_CONTAINER(inner, struct multi_request, rq.inner);

    if (m->due == m->count) {
        oc_request_end(&m->rq, &(struct oc_op_result){0});
    } else if (m->local || result->code != OC_E_UNAVAILABLE || m->sent != 0 ||
               m->rq.caller->hops > 0 || !oc_request_fail_over(&m->rq)) {
        oc_request_end(&m->rq, result);
    }
}

static void on_down(struct oc_watched *watched) {
    struct multi_request *m = OC_CONTAINER(watched, struct multi_request, rq.watched);

    if (m->sent == 0 && m->due < m->count) {
        oc_op_cancel(&m->rq.inner);
        oc_request_wait_for(&m->rq, OC_WAY_WAIT);
    }
}

/* HERE if that holds for all keys; FORWARD if all have a primary. */
static enum oc_way route_keys(struct multi_request *m) {
    enum oc_way all = OC_WAY_HERE;

    for (uint32_t i = m->due; i < m->count; i++) {
        struct oc_key_route route;
        enum oc_way way = oc_request_route(m->rq.w, m->keys[i], false, &route);

        if (way != OC_WAY_HERE && way != OC_WAY_FORWARD) {
            return way;
        }
        if (i > m->due && route.generation != m->generation) {
            return OC_WAY_WAIT;
        }
        m->generation = route.generation;
        all = way == OC_WAY_FORWARD ? way : all;
    }
    return all;
}

static void route_multi(struct oc_replica_request *rq) {
    static const struct oc_op_sink sink = {.item = on_item, .end = on_end};
    struct multi_request *m = (struct multi_request *)rq;
    enum oc_way way = route_keys(m);
    const struct oc_ops *ops = way == OC_WAY_HERE      ? &oc_local_ops
                               : way == OC_WAY_FORWARD ? &oc_remote_ops
                                                       : rq->w->svc->ring_ops;

    m->first = m->due;
    m->local = way == OC_WAY_HERE;
    if (way == OC_WAY_WAIT || way == OC_WAY_REFUSE) {
        oc_request_wait_for(rq, way);
        return;
    }
    /* Before the read, so that all keys are fetched at once and none is read twice. */
    if (way == OC_WAY_HERE && oc_request_fetch(rq, m->keys + m->due, m->count - m->due)) {
        return;
    }
    if (way == OC_WAY_FORWARD && !oc_request_may_forward(rq)) {
        return;
    }
    if (way == OC_WAY_FORWARD) {
        rq->watched.down = on_down;
        oc_watch_member(rq->w, &rq->watched, OC_WATCH_ALL);
    } else if (way == OC_WAY_HERE) {
        oc_svc_count_route(rq->w->svc, OC_SVC_ROUTE_LOCAL);
    }
    oc_request_inner(rq, &sink)->by_layout = way != OC_WAY_FALLBACK;
    ops->multi_get(&rq->inner, m->keys + m->due, m->count - m->due);
}

void oc_replica_multi_get(struct oc_op *caller, const struct oc_span *keys, size_t count) {
    static const struct oc_op_driver driver = {.cancel = oc_request_cancel,
                                               .resume = oc_request_resume};
    if (oc_request_goes_by_ring(caller)) {
        caller->w->svc->ring_ops->multi_get(caller, keys, count);
        return;
    }
    struct multi_request *m =
        (struct multi_request *)oc_request_new(caller->w, caller, OC_SPAN_EMPTY, &driver);

    if (m == NULL) {
        return;
    }
    m->rq.step = route_multi;
    m->keys = oc_request_copy(&m->rq, keys, count);
    m->count = (uint32_t)count;
    m->due = 0;
    m->sent = 0;
    if (m->keys != NULL) {
        route_multi(&m->rq);
    }
}
