/* Lists and deletions by prefix. Each member lists its share of the keys (op/share.h), which adds
 * up only if all go by the same layout: the merging node names its own, and asks again if one
 * disagrees. */
#include <inttypes.h>
#include <stdio.h>

#include "object/remote/missing.h"
#include "object/replica/request.h"
#include "core/replica/purge.h"

#define AGREE_MS 200u
#define PURGE_MS 3600000u /* without a deadline */

static const char disagreement[] = "the nodes disagree on who is up: try again";

struct scan {
    struct oc_replica_request rq;
    struct oc_op_scan scan;
    bool counting; /* a dry run of a deletion of scan.prefix */
    bool local, by_ring;
    uint64_t generation;
    uint64_t hold; /* not 0: the page is in rq.held, and waits for commits up to this stamp */
};
static_assert(sizeof(struct scan) <= OC_REPLICA_REQUEST_BYTES, "one pool for all requests");

static void route_scan(struct oc_replica_request *rq);

static struct scan *scan_of(struct oc_op *inner) {
    return OC_CONTAINER(inner, struct scan, rq.inner);
}

/* The layout in which the page was read must still be current. */
static void send_own_page(struct oc_replica_request *rq, const struct oc_slice *slices,
                          unsigned count) {
    struct oc_missing missing = {0};

    oc_missing_add_layout(&missing, rq->w->replica->layout);
    rq->caller->sink->page(rq->caller,
                           &(struct oc_op_page){slices, count, oc_missing_ids(&missing)});
}

static void release_page(struct oc_replica_request *rq) {
    struct scan *s = (struct scan *)rq;
    struct oc_replica *r = rq->w->replica->replica;
    bool open = oc_replica_prefix_hold(r, s->scan.prefix, s->hold) != 0;

    if (!oc_replica_is_current(r, s->generation)) { /* as in oc_replica_check_hold */
        oc_request_drop_held(rq);
        rq->step = route_scan;
        open = true;
    }
    if (open) {
        oc_request_wait_for_commit(rq);
        return;
    }
    send_own_page(rq, rq->held, rq->held_count);
    oc_request_end(rq, &(struct oc_op_result){0});
}

static void on_page(struct oc_op *inner, const struct oc_op_page *page) {
    struct scan *s = scan_of(inner);
    struct oc_replica *r = inner->w->replica->replica;

    s->hold = s->local ? oc_replica_prefix_hold(r, s->scan.prefix, 0) : 0;
    if ((s->local && !oc_replica_is_current(r, s->generation)) ||
        (s->hold != 0 && !oc_request_hold(&s->rq, page->slices, page->count))) {
        oc_op_cancel(inner);
        oc_request_wait_for(&s->rq, OC_WAY_WAIT);
    } else if (s->hold != 0) {
        oc_op_cancel(inner);
        s->rq.step = release_page;
        oc_request_wait_for_commit(&s->rq);
    } else if (s->local) {
        send_own_page(&s->rq, page->slices, page->count);
    } else {
        s->rq.caller->sink->page(s->rq.caller, page);
    }
}

static bool refuse_partial_count(struct oc_replica_request *rq) {
    struct oc_missing missing = {0};
    char text[OC_SVC_MISSING_BYTES];

    oc_missing_add_layout(&missing, rq->w->replica->layout);
    if (missing.len > 0) {
        oc_request_end(rq, &(struct oc_op_result){
                               .code = OC_E_UNAVAILABLE,
                               .text = oc_svc_missing_text(text, oc_missing_ids(&missing))});
    }
    return missing.len > 0;
}

static void on_end(struct oc_op *inner, const struct oc_op_result *result) {
    struct scan *s = scan_of(inner);
    /* The ring has no failover, but a fallback does not end on all nodes at once. */
    bool may_pass = !s->by_ring ||
                    (result->text.len > 0 && memmem(result->text.p, result->text.len, disagreement,
                                                    sizeof disagreement - 1) != NULL);

    if (s->counting && s->local && result->code == 0 && refuse_partial_count(&s->rq)) {
        return;
    }
    if (s->local || result->code != OC_E_UNAVAILABLE || !may_pass ||
        !oc_request_fail_over(&s->rq)) {
        oc_request_end(&s->rq, result);
    }
}

static void on_down(struct oc_watched *watched) {
    struct scan *s = OC_CONTAINER(watched, struct scan, rq.watched);

    oc_op_cancel(&s->rq.inner);
    oc_request_wait_for(&s->rq, OC_WAY_WAIT);
}

static void start_inner(struct scan *s, const struct oc_ops *ops, struct oc_layout *served_in) {
    static const struct oc_op_sink sink = {.page = on_page, .end = on_end};
    struct oc_op *inner = oc_request_inner(&s->rq, &sink);
    struct oc_op_prefix count = {.prefix = s->scan.prefix, .dry_run = true};

    inner->by_layout = ops == &oc_remote_ops;
    s->by_ring = ops == s->rq.w->svc->ring_ops;
    s->local = served_in != NULL;
    s->scan.share.layout = count.share.layout = served_in;
    s->scan.share.copies = s->scan.epoch.len > 0; /* the caller merges, so each key comes once */
    if (s->counting) {
        ops->delete_prefix(inner, &count);
    } else {
        ops->scan(inner, &s->scan);
    }
}

static bool is_alone(const struct oc_layout *l) {
    for (uint32_t i = 0; i < l->count; i++) {
        if (l->members[i].up != (i == l->self)) {
            return false;
        }
    }
    return l->self != OC_NO_MEMBER;
}

static bool agrees(const struct oc_layout *l, struct oc_span epoch) {
    char own[24];

    (void)snprintf(own, sizeof own, "%" PRIu64, l->epoch);
    return l->self != OC_NO_MEMBER && l->members[l->self].up &&
           (epoch.len == 0 || oc_span_equal(epoch, oc_span_str(own)));
}

/* A node that is catching up is the primary of keys whose other owners are down or behind too. At
 * factor 1 that is only so without a stand-in. Their values may still be on the way, and a page
 * would leave them out. */
static bool awaits_values(const struct oc_layout *l) {
    uint32_t behind = 0;
    uint32_t complete_owners = 0;

    for (uint32_t i = 0; i < l->count; i++) {
        const struct oc_layout_member *m = &l->members[i];
        bool lacks =
            !m->up || m->presence == OC_PRESENCE_CATCHING_UP || m->presence == OC_PRESENCE_FILLING;

        behind += lacks;
        complete_owners += !lacks && m->role != OC_ROLE_JOINING;
    }
    return l->members[l->self].presence == OC_PRESENCE_CATCHING_UP &&
           ((l->factor > 1 && behind >= l->factor) || complete_owners == 0);
}

static void route_scan(struct oc_replica_request *rq) {
    struct scan *s = (struct scan *)rq;
    enum oc_way way = oc_request_route(rq->w, OC_SPAN_EMPTY, false, NULL);
    struct oc_layout *l = rq->w->replica->layout;

    if (way == OC_WAY_FALLBACK) {
        start_inner(s, rq->w->svc->ring_ops, NULL);
    } else if (way != OC_WAY_HERE) {
        oc_request_wait_for(rq, way);
    } else if (!rq->caller->forwarded && rq->caller->hops == 0 && !is_alone(l)) {
        oc_svc_count_route(rq->w->svc, OC_SVC_ROUTE_ALL);
        rq->watched.down = on_down;
        oc_watch_member(rq->w, &rq->watched, OC_WATCH_ALL);
        start_inner(s, &oc_remote_ops, NULL);
    } else if (agrees(l, s->scan.epoch) && awaits_values(l)) {
        oc_request_wait_for(rq, OC_WAY_WAIT);
    } else if (agrees(l, s->scan.epoch)) {
        s->generation = l->generation;
        start_inner(s, &oc_local_ops, l);
    } else if (!oc_request_wait(rq, AGREE_MS)) {
        oc_request_refuse(rq, OC_E_UNAVAILABLE, disagreement);
    }
}

static void start_scan(struct oc_op *caller, const struct oc_op_scan *scan, bool counting) {
    static const struct oc_op_driver driver = {.cancel = oc_request_cancel};
    struct scan *s = (struct scan *)oc_request_new(caller->w, caller, OC_SPAN_EMPTY, &driver);
    const struct oc_span texts[] = {scan->prefix, scan->after, scan->token, scan->epoch};
    const struct oc_span *copies =
        s == NULL ? NULL : oc_request_copy(&s->rq, texts, OC_ARRAY_LEN(texts));

    if (copies == NULL) {
        return;
    }
    s->scan = *scan;
    s->scan.prefix = copies[0];
    s->scan.after = copies[1];
    s->scan.token = copies[2];
    s->scan.epoch = copies[3];
    s->counting = counting;
    s->rq.step = route_scan;
    route_scan(&s->rq);
}

/* A client's list stays with this layer during a fallback, so that it can be retried. */
static bool bypasses(const struct oc_op *caller) {
    return oc_request_goes_by_ring(caller) &&
           (caller->forwarded || caller->hops > 0 || caller->w->replica->layout == NULL);
}

/* A client's ListLocal shows all that this node has, copies included. */
void oc_replica_scan(struct oc_op *caller, const struct oc_op_scan *scan) {
    if (bypasses(caller) || (scan->local && !caller->forwarded)) {
        caller->w->svc->ring_ops->scan(caller, scan);
    } else {
        start_scan(caller, scan, false);
    }
}

/* ---- purges ---- */

struct purge {
    struct oc_replica_request rq;
    struct oc_replica_write write;
    bool running;
};
static_assert(sizeof(struct purge) <= OC_REPLICA_REQUEST_BYTES, "one pool for all requests");

static void on_purged(struct oc_replica_write *write, int code) {
    struct purge *p = OC_CONTAINER(write, struct purge, write);

    if (code == 0) {
        oc_request_end(&p->rq, &(struct oc_op_result){.deleted = write->deleted});
    } else {
        oc_request_refuse(&p->rq, code, "the deletion has not reached all nodes: try again");
    }
}

static void route_purge(struct oc_replica_request *rq) {
    struct purge *p = (struct purge *)rq;
    enum oc_way way = oc_request_route(rq->w, OC_SPAN_EMPTY, true, NULL);
    struct oc_op *caller = rq->caller;

    if (way == OC_WAY_FALLBACK) {
        oc_request_cancel(rq);
        rq->w->svc->ring_ops->delete_prefix(caller, &(struct oc_op_prefix){.prefix = rq->key});
        return;
    }
    if (way != OC_WAY_HERE) {
        oc_request_wait_for(rq, way);
        return;
    }
    uint64_t now_ns = oc_loop_now(rq->w->loop).mono_ns;
    uint64_t left_ms =
        (caller->deadline_ns > now_ns ? caller->deadline_ns - now_ns : 0) / OC_NS_PER_MS + 1;

    oc_svc_count_route(rq->w->svc, OC_SVC_ROUTE_ALL);
    p->write = (struct oc_replica_write){
        .item.key = rq->key,
        .timeout_ms = left_ms < PURGE_MS ? left_ms : PURGE_MS,
        .done = on_purged,
    };
    p->running = true;
    oc_replica_purge(rq->w->replica, &p->write);
}

/* A purge that has begun goes on without its caller. */
static void cancel_purge(void *state) {
    struct purge *p = state;

    p->rq.caller = NULL;
    if (!p->running) {
        oc_request_cancel(state);
    }
}

void oc_replica_delete_prefix(struct oc_op *caller, const struct oc_op_prefix *what) {
    static const struct oc_op_driver driver = {.cancel = cancel_purge};

    if (what->prefix.len > OC_KEY_MAX) {
        oc_op_end(caller, &(struct oc_op_result){0});
    } else if (oc_request_goes_by_ring(caller) || (caller->forwarded && !what->dry_run)) {
        caller->w->svc->ring_ops->delete_prefix(caller, what);
    } else if (what->dry_run) {
        start_scan(caller, &(struct oc_op_scan){.prefix = what->prefix}, true);
    } else {
        struct purge *p = (struct purge *)oc_request_new(caller->w, caller, what->prefix, &driver);

        if (p != NULL) {
            p->running = false;
            p->rq.step = route_purge;
            route_purge(&p->rq);
        }
    }
}
