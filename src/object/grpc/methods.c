/* The method tables, the life of a call's state, and the methods that answer with the ring. */
#include <inttypes.h>
#include <stdio.h>

#include "object/grpc/call.h"
#include "object/remote/remote.h"
#include "object/replica/replica.h"

#define CALLS_KEPT 1024u

/* ---- calls ---- */

void oc_grpc_init(struct oc_svc_worker *w) {
    oc_pool_init(&w->calls, sizeof(struct oc_grpc_call), 0, CALLS_KEPT);
    oc_list_init(&w->closed_calls);
}

void oc_grpc_turn(struct oc_svc_worker *w) {
    struct oc_list *first;

    while ((first = oc_list_pop_front(&w->closed_calls)) != NULL) {
        oc_pool_put(&w->calls, OC_CONTAINER(first, struct oc_grpc_call, link));
    }
}

void oc_grpc_done(struct oc_svc_worker *w) {
    oc_grpc_turn(w);
    oc_pool_done(&w->calls);
}

struct oc_grpc_call *oc_grpc_call_new(struct oc_call *call, const struct oc_op_sink *sink) {
    struct oc_svc_worker *w = oc_svc_worker_of(call);
    struct oc_grpc_call *c = (struct oc_grpc_call *)oc_pool_get_raw(&w->calls);

    if (c == NULL) {
        oc_svc_refuse(w, call, OC_E_EXHAUSTED, oc_svc_no_memory);
        return NULL;
    }
    oc_op_init_call(&c->op, call, sink);
    c->call = call;
    oc_call_set_user(call, c);
    return c;
}

void oc_grpc_closed(struct oc_call *call, int code) {
    struct oc_grpc_call *c = (struct oc_grpc_call *)oc_call_user(call);

    (void)code; /* whatever ended it: nobody hears the answer */
    if (c != NULL) {
        oc_call_set_user(call, NULL);
        oc_op_cancel(&c->op);
        oc_list_init(&c->link);
        oc_list_push_back(&c->op.w->closed_calls, &c->link);
    }
}

void oc_grpc_end(struct oc_op *op, const struct oc_op_result *result) {
    struct oc_call *call = oc_grpc_of(op)->call;

    if (oc_call_user(call) != NULL) { /* else sending the last message has closed the call */
        oc_call_set_user(call, NULL);
        oc_pool_put(&op->w->calls, oc_grpc_of(op));
    }
    oc_call_finish(call, result->code, result->text);
}

void oc_grpc_tell(struct oc_call *call, const char *name, uint64_t number) {
    char text[24];
    int n = snprintf(text, sizeof text, "%" PRIu64, number);

    (void)OC_COUNT(oc_call_add_header(call, name, oc_span(text, (size_t)n)) == 0);
}

static void writable(struct oc_call *call) {
    struct oc_grpc_call *c = (struct oc_grpc_call *)oc_call_user(call);

    if (c != NULL) {
        oc_op_resume(&c->op);
    }
}

/* ---- the topology ---- */

static void answer_view(struct oc_call *call, struct oc_span bytes, struct oc_ring_snapshot *view) {
    struct oc_slice slice = {bytes.p, bytes.len, &view->ref};

    if (bytes.len == 0) {
        (void)oc_call_send_copy(call, OC_SPAN_EMPTY);
    } else {
        (void)oc_call_send(call, &slice, 1); /* the only message */
    }
    oc_call_finish(call, 0, OC_SPAN_EMPTY);
}

static struct oc_ring_snapshot *view_of(struct oc_call *call) {
    struct oc_ring_snapshot *view = oc_svc_view(oc_svc_worker_of(call));

    if (view == NULL) {
        oc_call_finish(call, OC_E_UNAVAILABLE, OC_SPAN_LIT(OC_SVC_NO_RING));
    }
    return view;
}

static void topology_alone(struct oc_call *call) {
    uint8_t reply[sizeof OC_SVC_NO_CLUSTER + 4];
    struct oc_pb_writer w = oc_pb_writer(reply, sizeof reply);

    /* GetTopologyResponse.error; topology stays unset */
    oc_pb_put_bytes(&w, 2, OC_SPAN_LIT(OC_SVC_NO_CLUSTER));
    (void)oc_call_send_copy(call, oc_span(reply, (size_t)(w.p - reply))); /* the only message */
    oc_call_finish(call, 0, OC_SPAN_EMPTY);
}

/* Tells our clients that other nodes take over a silent one's keys within seconds. */
static void announce_failover(struct oc_call *call) {
    struct oc_replica *replica = oc_svc_replica(oc_svc_worker_of(call)->svc);
    struct oc_layout *layout = replica != NULL ? oc_replica_layout_ref(replica) : NULL;

    if (layout != NULL) {
        if (!layout->fallback) {
            oc_grpc_tell(call, "x-failover", 1);
        }
        oc_ref_put(&layout->ref);
    }
}

static void topology(struct oc_call *call, struct oc_span message) {
    (void)message; /* has no fields */
    if (!oc_svc_worker_of(call)->svc->cluster) {
        topology_alone(call);
        return;
    }
    struct oc_ring_snapshot *view = view_of(call);
    if (view != NULL) {
        announce_failover(call);
        answer_view(call, view->topology_response, view);
    }
}

static void cluster_topology(struct oc_call *call, struct oc_span message) {
    struct oc_ring_snapshot *view = view_of(call);

    (void)message; /* has no fields */
    if (view != NULL) {
        answer_view(call, view->topology, view);
    }
}

static void cluster_state(struct oc_call *call, struct oc_span message) {
    struct oc_ring_snapshot *view = view_of(call);

    (void)message; /* has no fields */
    if (view != NULL) {
        answer_view(call, view->state, view);
    }
}

/* ---- the tables ---- */

#define PUT(name)                                                                                  \
    .path = (name), .pieces = true, .start = oc_grpc_put_start, .piece = oc_grpc_put_piece,        \
    .half_closed = oc_grpc_put_half_closed, .closed = oc_grpc_put_closed
#define UNARY(name, handler)                                                                       \
    .path = (name), .max_message_bytes = OC_SVC_REQUEST_MAX, .message = (handler),                 \
    .closed = oc_grpc_closed
#define BATCH(name)                                                                                \
    .path = (name), .max_message_bytes = OC_GRPC_BATCH_MAX, .message = oc_grpc_batch,              \
    .closed = oc_grpc_closed
#define STREAM(name, handler) UNARY(name, handler), .response_stream = true, .writable = writable

const struct oc_method oc_grpc_methods[OC_SVC_METHODS] = {
    [OC_SVC_M_PUT] = {PUT("/cache.CacheService/Put"), .request_stream = true},
    [OC_SVC_M_PUT_OBJECT] = {PUT("/cache.CacheService/PutObject")},
    [OC_SVC_M_GET] = {STREAM("/cache.CacheService/Get", oc_grpc_get)},
    [OC_SVC_M_DELETE] = {UNARY("/cache.CacheService/Delete", oc_grpc_delete)},
    [OC_SVC_M_LIST] = {UNARY("/cache.CacheService/List", oc_grpc_list)},
    [OC_SVC_M_LIST_LOCAL] = {UNARY("/cache.CacheService/ListLocal", oc_grpc_list)},
    [OC_SVC_M_LIST_VALUES] = {UNARY("/cache.CacheService/ListWithValues", oc_grpc_list)},
    [OC_SVC_M_LIST_LOCAL_VALUES] = {UNARY("/cache.CacheService/ListLocalWithValues", oc_grpc_list)},
    [OC_SVC_M_TOPOLOGY] = {UNARY("/cache.CacheService/GetTopology", topology), .always = true},
    [OC_SVC_M_MULTI_GET] = {STREAM("/ocache.v1.Objects/MultiGet", oc_grpc_multi_get)},
    [OC_SVC_M_DELETE_PREFIX] = {UNARY("/ocache.v1.Objects/DeletePrefix", oc_grpc_delete_prefix)},
    [OC_SVC_M_STAT] = {UNARY("/ocache.v1.Objects/Stat", oc_grpc_stat)},
    [OC_SVC_M_PUT_IF] = {.path = "/ocache.v1.Objects/Put",
                         .pieces = true,
                         .request_stream = true,
                         .start = oc_grpc_upload_start,
                         .piece = oc_grpc_upload_piece,
                         .half_closed = oc_grpc_upload_half_closed,
                         .closed = oc_grpc_upload_closed},
    [OC_SVC_M_DELETE_IF] = {UNARY("/ocache.v1.Objects/Delete", oc_grpc_change)},
    [OC_SVC_M_SET_TTL] = {UNARY("/ocache.v1.Objects/SetTtl", oc_grpc_change)},
    [OC_SVC_M_MULTI_PUT] = {BATCH("/ocache.v1.Objects/MultiPut")},
    [OC_SVC_M_MULTI_DELETE] = {BATCH("/ocache.v1.Objects/MultiDelete")},
};

const struct oc_method oc_grpc_cluster_methods[2] = {
    {UNARY("/cache.ClusterService/GetClusterState", cluster_state), .always = true},
    {UNARY("/cache.ClusterService/GetClusterTopology", cluster_topology), .always = true},
};
