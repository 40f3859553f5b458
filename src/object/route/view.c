/* The ring snapshot that a worker decides by, and the headers that depend on it. */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>

#include "object/remote/forward.h"
#include "object/replica/replica.h"
#include "object/route/route.h"

#define FORWARDS_KEPT 256u

static bool was_forwarded(const struct oc_call *call) {
    return oc_call_header(call, "x-forwarded").len > 0;
}

bool oc_svc_route_misdirected(void *service, const struct oc_call *call) {
    struct oc_svc *s = (struct oc_svc *)service;
    const struct oc_svc_routes *routes = oc_svc_worker_of(call)->routes;
    struct oc_target target;
    /* Whoever has a dead member's address could pass on a proof that was meant for it. */
    bool proof = oc_call_is_proof(call);

    if (!oc_target_parse(oc_call_header(call, OC_TARGET_HEADER), &target)) {
        return proof;
    }
    if (routes != NULL &&
        oc_ring_peers_admit(&routes->peers, target, proof || was_forwarded(call))) {
        return false;
    }
    oc_svc_count(s, OC_SVC_X_misdirected, 1);
    return true;
}

void oc_svc_route_begun(struct oc_call *call) {
    const struct oc_svc_worker *w = oc_svc_worker_of(call);

    if (w->routes->epoch[0] != '\0') {
        const char *name = oc_call_is_http(call) ? "grpc-metadata-x-ring-epoch" : "x-ring-epoch";

        (void)OC_COUNT(oc_call_add_header(call, name, oc_span_str(w->routes->epoch)) == 0);
    }
}

/* ---- what others have to say: the ring's picture ----
 *
 * It is left with the service; a worker has one letter, which needs no memory to be sent, and which
 * is underway at most once however much there is to say. */

static void take_news(struct oc_svc_worker *w) {
    struct oc_svc *s = w->svc;
    struct oc_svc_routes *r = w->routes;

    pthread_mutex_lock(&s->attached);
    struct oc_ring_snapshot *view = s->view;
    if (view != NULL) {
        oc_ring_snapshot_ref(view);
    }
    pthread_mutex_unlock(&s->attached);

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

/* ---- life ---- */

int oc_svc_routes_new(struct oc_svc_worker *w) {
    struct oc_svc *s = w->svc;
    struct oc_svc_routes *r = (struct oc_svc_routes *)calloc(1, sizeof *r);
    struct oc_ring_peers_config cfg = {
        .loop = w->loop,
        .board = &w->svc->board,
        .node_id = s->cluster_cfg.node_id,
        .label = s->cluster_cfg.label,
        .auth = s->cfg.auth,
        .tls = s->cluster_cfg.tls,
        .self_addr = s->self_addr,
    };

    if (r == NULL) {
        return OC_E_EXHAUSTED;
    }
    r->w = w;
    r->letter.fn = news;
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
    if (oc_svc_get_phase(w->svc) == OC_SVC_DRAINING && !r->peers.pool.closed && r->live == 0 &&
        !w->needs_peers) {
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
