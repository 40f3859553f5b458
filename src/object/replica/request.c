/* The life of a request, its waits, and the table of operations. */
#include "object/replica/request.h"

#include <stdlib.h>

#include "core/route/route_choice.h"

#define WAIT_MAX_MS  30000u /* in all; the caller's deadline usually comes first */
#define FAILOVER_MS  3000u
#define REFUSAL_MS   1500u
#define ARRIVING_MS  1000u
#define PAUSE_MAX_MS 20u

const struct oc_ops oc_replica_ops = {
    .get = oc_replica_get,
    .put = oc_replica_put,
    .del = oc_replica_delete,
    .set_ttl = oc_replica_set_ttl,
    .scan = oc_replica_scan,
    .multi_get = oc_replica_multi_get,
    .delete_prefix = oc_replica_delete_prefix,
};

static void on_timer(struct oc_timer *timer) {
    struct oc_replica_request *rq = OC_CONTAINER(timer, struct oc_replica_request, timer);

    rq->step(rq);
}

struct oc_replica_request *oc_request_new(struct oc_svc_worker *w, struct oc_op *caller,
                                          struct oc_span key, const struct oc_op_driver *driver) {
    struct oc_replica_request *rq = oc_pool_get_raw(&oc_replica_worker_of(w->replica)->requests);

    if (rq == NULL) {
        if (caller != NULL) {
            oc_op_refuse(caller, OC_E_EXHAUSTED, oc_svc_no_memory);
        }
        return NULL;
    }
    memset(rq, 0, offsetof(struct oc_replica_request, inner));
    rq->inner.driver = NULL;
    rq->inner.over = true;
    rq->caller = caller;
    rq->w = w;
    oc_list_init(&rq->link);
    oc_list_init(&rq->fetch.fetches);
    oc_list_init(&rq->watched.link);
    w->routes->live++;
    uint8_t *copy = rq->short_key;

    if (key.len > sizeof rq->short_key) {
        copy = rq->owned =
            oc_svc_hold_key(w->svc, rq->caller, &rq->key_held, key.len) ? malloc(key.len) : NULL;
    }
    if (copy == NULL) {
        oc_request_refuse(rq, OC_E_EXHAUSTED, oc_svc_no_memory);
        return NULL;
    }
    rq->key = oc_span(key.len > 0 ? memcpy(copy, key.p, key.len) : copy, key.len);
    if (caller != NULL) {
        oc_op_attach(caller, driver, rq);
    }
    return rq;
}

struct oc_span *oc_request_copy(struct oc_replica_request *rq, const struct oc_span *spans,
                                size_t count) {
    size_t bytes = 0;

    for (size_t i = 0; i < count; i++) {
        bytes += spans[i].len;
    }
    struct oc_span *copies = rq->owned = malloc(count * sizeof *copies + bytes + 1);

    if (copies == NULL || !oc_svc_hold_key(rq->w->svc, rq->caller, &rq->key_held, bytes)) {
        oc_request_refuse(rq, OC_E_EXHAUSTED, oc_svc_no_memory);
        return NULL;
    }
    uint8_t *at = (uint8_t *)(copies + count);

    for (size_t i = 0; i < count; at += spans[i++].len) {
        copies[i] =
            oc_span(spans[i].len > 0 ? memcpy(at, spans[i].p, spans[i].len) : at, spans[i].len);
    }
    return copies;
}

struct oc_op *oc_request_inner(struct oc_replica_request *rq, const struct oc_op_sink *sink) {
    if (rq->caller != NULL) {
        oc_op_init_child(&rq->inner, rq->caller, sink);
    } else {
        oc_op_init(&rq->inner, rq->w, sink);
    }
    rq->inner.by_layout = true;
    return &rq->inner;
}

void oc_request_drop_held(struct oc_replica_request *rq) {
    while (rq->held_count > 0) {
        oc_ref_put(rq->held[--rq->held_count].owner);
    }
    free(OC_TAKE(rq->held));
}

bool oc_request_hold(struct oc_replica_request *rq, const struct oc_slice *slices, unsigned count) {
    struct oc_slice *held = realloc(rq->held, (rq->held_count + count) * sizeof *slices + 1);

    if (held == NULL) {
        return false;
    }
    rq->held = held;
    for (unsigned i = 0; i < count; i++) {
        held[rq->held_count++] = slices[i];
        oc_ref_get(slices[i].owner);
    }
    return true;
}

void oc_request_cancel(void *state) {
    struct oc_replica_request *rq = state;

    rq->caller = NULL;
    if (!oc_list_empty(&rq->link)) {
        return;
    }
    oc_list_push_back(&oc_replica_worker_of(rq->w->replica)->retired, &rq->link);
    oc_list_remove(&rq->watched.link);
    oc_fetch_wait_cancel(&rq->fetch);
    if (oc_timer_running(&rq->timer)) {
        oc_timer_done(&rq->timer);
    }
    if (!rq->inner.over) {
        oc_op_cancel(&rq->inner);
    }
    rq->w->routes->live--;
}

void oc_request_resume(void *state) {
    oc_op_resume(&((struct oc_replica_request *)state)->inner);
}

void oc_request_end(struct oc_replica_request *rq, const struct oc_op_result *result) {
    struct oc_op *caller = rq->caller;

    oc_request_cancel(rq);
    if (caller != NULL) {
        oc_op_end(caller, result);
    }
}

void oc_request_refuse(struct oc_replica_request *rq, int code, const char *text) {
    struct oc_op *caller = rq->caller;

    oc_request_cancel(rq);
    if (caller != NULL) {
        oc_op_refuse(caller, code, text);
    }
}

void oc_request_free_retired(struct oc_replica_worker *rw) {
    for (struct oc_list *it; (it = oc_list_pop_front(&rw->retired)) != NULL;) {
        struct oc_replica_request *rq = OC_CONTAINER(it, struct oc_replica_request, link);

        if (rq->owned != NULL || rq->key_held.bytes != 0) {
            free(rq->owned);
            oc_svc_discharge(&rw->w->svc->keys, &rq->key_held);
        }
        if (rq->held != NULL) {
            oc_request_drop_held(rq);
        }
        oc_forward_buffer_put(rq->buffer);
        oc_pool_put(&rw->requests, rq);
    }
}

bool oc_request_wait(struct oc_replica_request *rq, uint64_t limit_ms) {
    uint64_t now_ns = oc_loop_now(rq->w->loop).mono_ns;
    struct oc_request_waits *wait = &rq->wait;
    uint64_t pause_ms = 1 + wait->count / 4;

    wait->first_ns = wait->count > 0 ? wait->first_ns : now_ns;
    wait->since_ns = wait->limit_ms == limit_ms ? wait->since_ns : now_ns;
    wait->limit_ms = limit_ms;
    if (now_ns - wait->since_ns >= limit_ms * OC_NS_PER_MS ||
        now_ns - wait->first_ns >= WAIT_MAX_MS * OC_NS_PER_MS ||
        atomic_load(&rq->w->svc->replication->closed)) {
        return false;
    }
    wait->count++;
    oc_list_remove(&rq->watched.link);
    oc_timer_init(&rq->timer, rq->w->loop, on_timer);
    return oc_timer_start(&rq->timer, pause_ms < PAUSE_MAX_MS ? pause_ms : PAUSE_MAX_MS, 0) == 0;
}

bool oc_request_fail_over(struct oc_replica_request *rq) {
    uint64_t generation = oc_replica_layout(rq->w->replica)->generation;

    rq->wait.limit_ms = rq->wait.failed_in == generation ? rq->wait.limit_ms : 0;
    rq->wait.failed_in = generation;
    return oc_request_wait(rq, FAILOVER_MS);
}

bool oc_request_wait_for_value(struct oc_replica_request *rq) {
    uint64_t now_ns = oc_loop_now(rq->w->loop).mono_ns;

    rq->arriving_ns = rq->arriving_ns != 0 ? rq->arriving_ns : now_ns;
    return now_ns - rq->arriving_ns < ARRIVING_MS * OC_NS_PER_MS &&
           oc_request_wait(rq, WAIT_MAX_MS);
}

static void on_fetched(struct oc_fetch_wait *wait) {
    struct oc_replica_request *rq = OC_CONTAINER(wait, struct oc_replica_request, fetch);

    rq->step(rq);
}

bool oc_request_fetch(struct oc_replica_request *rq, const struct oc_span *keys, size_t count) {
    struct oc_replica_io *io = rq->w->replica;
    bool asked = false;

    if (rq->fetched_in == io->layout->generation) {
        return false;
    }
    rq->fetched_in = io->layout->generation;
    rq->fetch.done = on_fetched;
    for (size_t i = 0; i < count; i++) {
        asked |= keys[i].len > 0 && keys[i].len <= OC_KEY_MAX &&
                 oc_replica_fetch(io, keys[i], &rq->fetch);
    }
    return asked;
}

void oc_request_wait_for_commit(struct oc_replica_request *rq) {
    if (!oc_request_wait(rq, WAIT_MAX_MS)) {
        oc_request_refuse(rq, OC_E_UNAVAILABLE, "a write has not reached its replicas: try again");
    }
}

void oc_request_wait_for(struct oc_replica_request *rq, enum oc_way way) {
    char reason[OC_REPLICA_REASON_MAX];
    struct oc_replica_io *io = rq->w->replica;
    /* The flag lasts until the next tick, so the machine is asked too. */
    bool refuses = (way == OC_WAY_REFUSE || atomic_load(&rq->w->svc->replication->withdrawn)) &&
                   oc_replica_refuses(io->replica, reason);
    /* A member that forwards a request may have a table that puts this node back in. */
    bool forwarded = rq->caller != NULL && rq->caller->hops > 0;

    if ((!refuses || forwarded) && oc_request_wait(rq, refuses ? REFUSAL_MS : WAIT_MAX_MS)) {
        return;
    }
    oc_svc_count_route(rq->w->svc, OC_SVC_ROUTE_NOBODY);
    oc_request_refuse(rq, OC_E_UNAVAILABLE,
                      refuses ? reason : "this node has no read leases: try again");
}

bool oc_request_may_forward(struct oc_replica_request *rq) {
    static const uint64_t patience_ms[OC_ROUTE_HOPS_MAX + 1] = {0, 20, 500, 2000};
    unsigned hops = rq->caller->hops;

    if (hops > 0 && oc_request_wait(rq, patience_ms[hops])) {
        return false;
    }
    if (hops == OC_ROUTE_HOPS_MAX) {
        oc_svc_count_route(rq->w->svc, OC_SVC_ROUTE_HOPS);
        oc_request_refuse(rq, OC_E_UNAVAILABLE, "the nodes disagree on the key's owner: try again");
        return false;
    }
    oc_svc_count_route(rq->w->svc, OC_SVC_ROUTE_FORWARDED);
    return true;
}

enum oc_way oc_request_route(struct oc_svc_worker *w, struct oc_span key, bool write,
                             struct oc_key_route *ret) {
    struct oc_replica_io *io = oc_replica_io_of(w);

    if (io == NULL) {
        return OC_WAY_WAIT;
    }
    return ret != NULL ? oc_replica_route(io, key, write, ret) : oc_replica_route_all(io);
}

bool oc_request_goes_by_ring(const struct oc_op *op) {
    struct oc_replica_io *io = oc_replica_io_of(op->w);
    const struct oc_layout *l = io == NULL ? NULL : oc_replica_layout(io);

    if (op->hops > OC_ROUTE_HOPS_MAX || l != NULL) {
        return op->hops > OC_ROUTE_HOPS_MAX || l->fallback;
    }
    if (io != NULL) {
        return false; /* it has been ACTIVE, and waits for its first layout */
    }
    /* A node that is not ACTIVE yet only forwards. */
    const struct oc_ring_snapshot *view = oc_svc_view(op->w);

    return view != NULL && !op->forwarded && op->hops == 0 &&
           (view->self == OC_RING_NOBODY || !view->members[view->self].routed);
}
