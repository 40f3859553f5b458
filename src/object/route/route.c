/* Routing: the handlers of the method table in cluster mode, and the picture of the ring that a
 * worker decides by. */
#include "object/route/route.h"

#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/hash.h"
#include "object/remote/forward.h"
#include "object/op/internal.h"

#define FORWARDS_KEPT 256u

/* ---- calls ---- */

const struct oc_method *oc_svc_route_here(struct oc_call *call) {
    struct oc_svc *s = oc_svc_worker_of(call)->svc;
    int at = oc_svc_method_index(s, oc_call_method(call));

    oc_call_set_method(call, &s->local[at]);
    return &s->local[at];
}

bool oc_svc_is_routed(const struct oc_call *call) {
    const struct oc_svc *s = oc_svc_worker_of(call)->svc;
    const struct oc_method *m = oc_call_method(call);

    return s->cluster && m >= s->methods && m < s->methods + OC_SVC_METHODS;
}

static void refuse_hops(struct oc_call *call, unsigned hops) {
    char text[64];

    oc_svc_count_route(oc_svc_worker_of(call)->svc, OC_SVC_ROUTE_HOPS);
    (void)snprintf(text, sizeof text, "max hop count exceeded (%u hops, max %u)", hops,
                   OC_ROUTE_HOPS_MAX);
    oc_call_finish(call, OC_E_EXHAUSTED, oc_span_str(text));
}

static void refuse_nobody(struct oc_call *call) {
    oc_svc_count_route(oc_svc_worker_of(call)->svc, OC_SVC_ROUTE_NOBODY);
    oc_call_finish(call, OC_E_UNAVAILABLE,
                   OC_SPAN_LIT("no node of the cluster is ACTIVE: try again later"));
}

static bool was_forwarded(const struct oc_call *call) {
    return oc_call_header(call, "x-forwarded").len > 0;
}

/* How many nodes the call came through. The first of them minds the client's pace. */
static unsigned take_hops(struct oc_call *call) {
    unsigned hops = oc_route_hops(oc_call_header(call, "x-hop"));

    if (hops > 0) {
        oc_call_set_relayed(call);
    }
    return hops;
}

struct oc_peer *oc_svc_route_key(struct oc_call *call, struct oc_span key, bool *ret_here,
                                 unsigned *ret_hops) {
    struct oc_svc_worker *w = oc_svc_worker_of(call);
    struct oc_ring_peers *p = &w->routes->peers;
    uint32_t member = 0;
    struct oc_peer *peer = NULL;

    *ret_here = false;
    *ret_hops = take_hops(call);
    switch (oc_route_decide(p->view, key, *ret_hops, was_forwarded(call), &member)) {
    case OC_ROUTE_HERE:
        oc_svc_count_route(w->svc, OC_SVC_ROUTE_LOCAL);
        *ret_here = true;
        return NULL;
    case OC_ROUTE_HOPS:
        refuse_hops(call, *ret_hops);
        return NULL;
    case OC_ROUTE_NOBODY:
        refuse_nobody(call);
        return NULL;
    case OC_ROUTE_THERE:
        break;
    }
    peer = oc_ring_peers_at(p, member);
    if (peer == NULL) {
        oc_svc_count_route(w->svc, OC_SVC_ROUTE_FAILED);
        oc_call_finish(call, OC_E_UNAVAILABLE, OC_SPAN_LIT("this node is shutting down"));
        return NULL;
    }
    oc_svc_count_route(w->svc, OC_SVC_ROUTE_FORWARDED);
    return peer;
}

struct oc_peer *oc_svc_route_owner(struct oc_svc_worker *w, struct oc_span key) {
    struct oc_ring_peers *p = &w->routes->peers;

    return p->view == NULL ? NULL : oc_ring_peers_at(p, oc_ring_owner(p->view, oc_fnv1a32(key)));
}

struct oc_peer *oc_svc_route_self(struct oc_svc_worker *w) {
    struct oc_ring_peers *p = &w->routes->peers;

    return p->view == NULL || p->view->self == OC_RING_NOBODY ? NULL
                                                              : oc_ring_peers_at(p, p->view->self);
}

struct oc_peer *oc_svc_route_member(struct oc_svc_worker *w, struct oc_span id) {
    struct oc_ring_peers *p = &w->routes->peers;

    for (uint32_t i = 0; p->view != NULL && i < p->view->member_count; i++) {
        if (oc_span_equal(p->view->members[i].id, id)) {
            return oc_ring_peers_at(p, i);
        }
    }
    return NULL;
}

bool oc_svc_route_all(struct oc_call *call, unsigned *ret_hops) {
    const struct oc_svc_worker *w = oc_svc_worker_of(call);
    const struct oc_ring_snapshot *view = w->routes->peers.view;

    *ret_hops = take_hops(call);
    if (*ret_hops > OC_ROUTE_HOPS_MAX) {
        refuse_hops(call, *ret_hops);
        return false;
    }
    if (view == NULL || *ret_hops > 0 || was_forwarded(call)) {
        oc_svc_count_route(w->svc, OC_SVC_ROUTE_LOCAL);
        return false;
    }
    if (view->slot_count == 0) { /* no member, or none that owns a key */
        refuse_nobody(call);
        return false;
    }
    if (view->routed_count == 1 && view->self != OC_RING_NOBODY &&
        view->members[view->self].routed) {
        oc_svc_count_route(w->svc, OC_SVC_ROUTE_LOCAL);
        return false;
    }
    oc_svc_count_route(w->svc, OC_SVC_ROUTE_ALL);
    return true;
}

struct oc_ring_snapshot *oc_svc_route_share(const struct oc_call *call) {
    const struct oc_svc_routes *routes = oc_svc_worker_of(call)->routes;
    struct oc_ring_snapshot *view = routes != NULL ? routes->peers.view : NULL;

    return view != NULL && view->slot_count > 0 && was_forwarded(call) ? view : NULL;
}

/* ---- the handlers ---- */

static void here_message(struct oc_call *call, struct oc_span message) {
    oc_svc_route_here(call)->message(call, message);
}

static void get_message(struct oc_call *call, struct oc_span message) {
    struct oc_cache_get_request m;
    unsigned hops;
    bool here = false;

    if (oc_cache_get_request_decode(message, &m) != 0) {
        oc_svc_malformed(oc_svc_worker_of(call), call);
        return;
    }
    struct oc_peer *peer = oc_svc_route_key(call, m.key, &here, &hops);
    struct oc_svc_want want;
    if (here && oc_forward_want(call, &want)) {
        (void)oc_svc_route_here(call);
        oc_svc_get(call, m.key, &want);
    } else if (here) {
        here_message(call, message);
    } else if (peer != NULL) {
        oc_forward_get(call, peer, hops, message, NULL);
    }
}

void oc_svc_route_get(struct oc_call *call, struct oc_span key, const struct oc_svc_want *want) {
    struct oc_svc_worker *w = oc_svc_worker_of(call);
    unsigned hops;
    bool here = true;
    struct oc_peer *peer =
        oc_svc_is_routed(call) ? oc_svc_route_key(call, key, &here, &hops) : NULL;

    if (here) {
        if (oc_svc_is_routed(call)) {
            (void)oc_svc_route_here(call);
        }
        oc_svc_get(call, key, want);
        return;
    }
    if (peer == NULL) {
        return;
    }
    bool plain = want->kind == OC_SVC_WANT_CALL;
    struct oc_cache_get_request m = {
        .key = key,
        .start = plain ? want->start : 0,
        /* For HEAD a node of another kind, which does not know that, need not send it all. */
        .end = plain ? want->end : want->head};
    size_t n = oc_cache_get_request_encode(w->scratch, OC_SVC_SMALL_BLOCK, &m);
    if (n > OC_SVC_SMALL_BLOCK) {
        oc_svc_refuse(w, call, OC_E_NOT_FOUND, "key not found"); /* cannot have been put */
        return;
    }
    bool conditional = want->if_match || want->if_unmodified;
    oc_forward_get(call, peer, hops, oc_span(w->scratch, n), plain && !conditional ? NULL : want);
}

/* Delete and Stat: the key is field 1 of both. */
static void key_message(struct oc_call *call, struct oc_span message) {
    struct oc_pb_reader r = oc_pb_reader(message);
    struct oc_span key = OC_SPAN_EMPTY;
    struct oc_pb_field f;
    unsigned hops;
    bool here = false;
    int e = 0, more;

    while (e == 0 && (more = oc_pb_next(&r, &f)) != 0) {
        e = more < 0 ? more : f.number == 1 ? oc_pb_as_string(&f, &key) : 0;
    }
    if (e != 0 || key.len == 0 || key.len > OC_KEY_MAX) {
        here_message(call, message); /* refused, or not there */
        return;
    }
    struct oc_peer *peer = oc_svc_route_key(call, key, &here, &hops);
    if (here) {
        here_message(call, message);
    } else if (peer != NULL) {
        struct oc_svc *s = oc_svc_worker_of(call)->svc;
        int at = oc_svc_method_index(s, oc_call_method(call));

        if (at == OC_SVC_M_STAT) {
            oc_forward_stat(call, key, hops, message);
        } else {
            oc_forward_unary(call, (enum oc_svc_method)at, peer, hops, message);
        }
    }
}

static void list_message(struct oc_call *call, struct oc_span message) {
    oc_list_cluster(call, message, false);
}

static void list_values_message(struct oc_call *call, struct oc_span message) {
    oc_list_cluster(call, message, true);
}

/* Served here whatever is asked, but not beyond the bound on hops. */
static void local_message(struct oc_call *call, struct oc_span message) {
    unsigned hops = take_hops(call);

    if (hops > OC_ROUTE_HOPS_MAX) {
        refuse_hops(call, hops);
    } else {
        here_message(call, message);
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
    struct oc_ring_snapshot *view = oc_svc_worker_of(call)->routes->peers.view;

    if (view == NULL) {
        oc_call_finish(call, OC_E_UNAVAILABLE,
                       OC_SPAN_LIT("this node has not received the ring yet: try again"));
    }
    return view;
}

static void topology_message(struct oc_call *call, struct oc_span message) {
    struct oc_ring_snapshot *view = view_of(call);

    (void)message; /* has no fields */
    if (view != NULL) {
        answer_view(call, view->topology_response, view);
    }
}

static void cluster_topology_message(struct oc_call *call, struct oc_span message) {
    struct oc_ring_snapshot *view = view_of(call);

    (void)message; /* has no fields */
    if (view != NULL) {
        answer_view(call, view->topology, view);
    }
}

static void cluster_state_message(struct oc_call *call, struct oc_span message) {
    struct oc_ring_snapshot *view = view_of(call);

    (void)message; /* has no fields */
    if (view != NULL) {
        answer_view(call, view->state, view);
    }
}

static void nothing_closed(struct oc_call *call, int code) {
    (void)call; /* no state of our own */
    (void)code;
}

/* ---- the table ---- */

static void routed(struct oc_svc *s, enum oc_svc_method at,
                   void (*message)(struct oc_call *, struct oc_span),
                   void (*writable)(struct oc_call *), void (*closed)(struct oc_call *, int)) {
    struct oc_method *m = &s->methods[at];

    m->start = NULL;
    m->message = message;
    m->writable = writable;
    m->closed = closed;
}

void oc_svc_route_methods(struct oc_svc *s) {
    static const struct oc_method cluster[] = {
        {.path = "/cache.ClusterService/GetClusterState",
         .always = true,
         .max_message_bytes = OC_SVC_REQUEST_MAX,
         .message = cluster_state_message,
         .closed = nothing_closed},
        {.path = "/cache.ClusterService/GetClusterTopology",
         .always = true,
         .max_message_bytes = OC_SVC_REQUEST_MAX,
         .message = cluster_topology_message,
         .closed = nothing_closed},
    };

    memcpy(s->local, s->methods, sizeof s->local);
    memcpy(s->methods + s->method_count, cluster, sizeof cluster);
    s->method_count += OC_ARRAY_LEN(cluster);
    memcpy(s->methods + s->method_count, oc_svc_admin_methods, sizeof oc_svc_admin_methods);
    s->method_count += OC_SVC_ADMIN_METHODS;
    static_assert(OC_ARRAY_LEN(cluster) + OC_SVC_ADMIN_METHODS == OC_SVC_CLUSTER_METHODS,
                  "room for all");
    for (int i = OC_SVC_M_PUT; i <= OC_SVC_M_PUT_OBJECT; i++) {
        s->methods[i].start = NULL;
        s->methods[i].piece = oc_forward_put_piece;
        s->methods[i].half_closed = oc_forward_put_half_closed;
        s->methods[i].closed = oc_forward_put_closed;
    }
    routed(s, OC_SVC_M_GET, get_message, oc_forward_writable, oc_forward_closed);
    routed(s, OC_SVC_M_DELETE, key_message, NULL, oc_forward_closed);
    routed(s, OC_SVC_M_STAT, key_message, NULL, oc_forward_fan_closed);
    routed(s, OC_SVC_M_LIST, list_message, NULL, oc_forward_fan_closed);
    routed(s, OC_SVC_M_LIST_VALUES, list_values_message, NULL, oc_forward_fan_closed);
    routed(s, OC_SVC_M_LIST_LOCAL, local_message, NULL, nothing_closed);
    routed(s, OC_SVC_M_LIST_LOCAL_VALUES, local_message, NULL, nothing_closed);
    routed(s, OC_SVC_M_MULTI_GET, oc_forward_multi_get, oc_forward_multi_writable,
           oc_forward_fan_closed);
    routed(s, OC_SVC_M_DELETE_PREFIX, oc_forward_delete_prefix, NULL, oc_forward_fan_closed);
    routed(s, OC_SVC_M_TOPOLOGY, topology_message, NULL, nothing_closed);
}

bool oc_svc_route_misdirected(void *service, const struct oc_call *call) {
    struct oc_svc *s = (struct oc_svc *)service;
    const struct oc_svc_routes *routes = oc_svc_worker_of(call)->routes;
    struct oc_target target;

    if (!oc_target_parse(oc_call_header(call, OC_TARGET_HEADER), &target) ||
        (routes != NULL && oc_ring_peers_admit(&routes->peers, target, was_forwarded(call)))) {
        return false;
    }
    oc_svc_count(s, OC_SVC_X_misdirected, 1);
    return true;
}

void oc_svc_route_begun(void *service, struct oc_call *call) {
    const struct oc_svc_worker *w = oc_svc_worker_of(call);

    (void)service; /* reached through the worker */
    if (w->routes->epoch[0] != '\0') {
        const char *name = oc_call_is_http(call) ? "grpc-metadata-x-ring-epoch" : "x-ring-epoch";

        (void)OC_COUNT(oc_call_add_header(call, name, oc_span_str(w->routes->epoch)) == 0);
    }
}

/* ---- what others have to say: the ring's picture, what peers are shown ----
 *
 * It is left with the service; a worker has one letter, which needs no memory to be sent, and which
 * is underway at most once however much there is to say. */

static void take_news(struct oc_svc_worker *w) {
    struct oc_svc *s = w->svc;
    struct oc_svc_routes *r = w->routes;
    char shown[OC_PEERS_AUTHORIZATION];

    pthread_mutex_lock(&s->attached);
    struct oc_ring_snapshot *view = s->view;
    if (view != NULL) {
        oc_ring_snapshot_ref(view);
    }
    memcpy(shown, s->shown, sizeof shown);
    pthread_mutex_unlock(&s->attached);

    if (strcmp(shown, r->peers.pool.authorization) != 0) {
        oc_peers_set_authorization(&r->peers.pool, shown);
    }
    explicit_bzero(shown, sizeof shown);
    r->behind = false;
    if (view != NULL && view != r->peers.view) {
        int taken = oc_ring_peers_set_view(&r->peers, view);

        r->behind = taken == OC_E_EXHAUSTED; /* again at the end of the next turn */
        if (taken == 0) {
            (void)snprintf(r->epoch, sizeof r->epoch, "%" PRIu64, view->epoch);
        }
    }
    oc_ring_snapshot_unref(view);
}

static void news(struct oc_letter *letter) {
    struct oc_svc_routes *r = OC_CONTAINER(letter, struct oc_svc_routes, letter);

    atomic_store(&r->told, false); /* what is left from now on comes with another letter */
    take_news(r->w);
}

/* With `attached` held. */
static void tell_workers(struct oc_svc *s) {
    for (unsigned i = 0; i < s->cfg.workers; i++) {
        struct oc_svc_worker *w = s->workers[i];

        if (w != NULL && w->routes != NULL && !atomic_exchange(&w->routes->told, true)) {
            oc_loop_post(w->loop, &w->routes->letter);
        }
    }
}

void oc_svc_set_ring(struct oc_svc *s, struct oc_ring_snapshot *view) {
    pthread_mutex_lock(&s->attached);
    oc_ring_snapshot_ref(view);
    oc_ring_snapshot_unref(s->view);
    s->view = view;
    tell_workers(s);
    pthread_mutex_unlock(&s->attached);
}

void oc_svc_set_authorization(struct oc_svc *s, const char *authorization) {
    size_t len = strlen(authorization);

    OC_CHECK(len < sizeof s->shown);
    pthread_mutex_lock(&s->attached);
    memcpy(s->shown, authorization, len + 1);
    tell_workers(s);
    pthread_mutex_unlock(&s->attached);
}

/* ---- life ---- */

int oc_svc_routes_new(struct oc_svc_worker *w) {
    struct oc_svc *s = w->svc;
    struct oc_svc_routes *r = (struct oc_svc_routes *)calloc(1, sizeof *r);
    char shown[OC_PEERS_AUTHORIZATION];
    struct oc_ring_peers_config cfg = {
        .loop = w->loop,
        .board = &w->svc->board,
        .node_id = s->cluster_cfg.node_id,
        .label = s->cluster_cfg.label,
        .authorization = shown,
        .tls = s->cluster_cfg.tls,
        .self_addr = s->self_addr,
    };

    if (r == NULL) {
        return OC_E_EXHAUSTED;
    }
    r->w = w;
    r->letter.fn = news;
    pthread_mutex_lock(&s->attached);
    memcpy(shown, s->shown, sizeof shown);
    pthread_mutex_unlock(&s->attached);
    if (oc_ring_peers_init(&r->peers, &cfg) != 0) {
        oc_ring_peers_done(&r->peers);
        free(r);
        return OC_E_EXHAUSTED;
    }
    oc_pool_init(&w->forwards, oc_svc_forward_bytes(), 0, FORWARDS_KEPT);
    oc_pool_init(&w->forward_puts, oc_svc_forward_put_bytes(), 0, FORWARDS_KEPT);
    w->routes = r;
    return 0;
}

void oc_svc_routes_turn(struct oc_svc_worker *w) {
    struct oc_svc_routes *r = w->routes;

    if (r->behind) {
        take_news(w);
    }
    if (oc_svc_get_phase(w->svc) == OC_SVC_DRAINING && !r->peers.pool.closed && r->live == 0) {
        oc_peers_close(&r->peers.pool);
    }
}

unsigned oc_svc_routes_live(const struct oc_svc_worker *w) {
    const struct oc_svc_routes *r = w->routes;

    return r == NULL ? 0 : r->live + oc_peers_live(&r->peers.pool) + atomic_load(&r->told);
}

void oc_svc_routes_free(struct oc_svc_worker *w) {
    struct oc_svc_routes *r = w->routes;

    if (r != NULL) {
        oc_ring_peers_done(&r->peers);
        oc_pool_done(&w->forwards);
        oc_pool_done(&w->forward_puts);
        free(OC_TAKE(w->routes));
    }
}
