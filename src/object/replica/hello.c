/* The replica thread's hellos. */
#include <stdlib.h>
#include <string.h>

#include "object/replica/worker.h"

struct hello {
    struct oc_svc_worker *w;
    struct oc_peer *peer;
    uint64_t key;
    bool answered;
    uint8_t request[];
};

static void hello_answered(void *user, struct oc_span message) {
    struct hello *h = user;

    if (!h->answered) {
        h->answered = true;
        oc_replica_hello_done(h->w->replica->replica, h->key, 0, message);
    }
}

static void hello_closed(void *user, int code, struct oc_span text) {
    struct hello *h = user;

    /* After a failure the next hello gets a new connection, without the old one's backoff. */
    if (!h->answered && !h->peer->gone) {
        oc_peer_retire(h->peer);
    }
    if (!h->answered) {
        oc_replica_hello_done(h->w->replica->replica, h->key, code != 0 ? code : OC_E_INTERNAL,
                              text);
    }
    h->w->routes->live--;
    free(h);
}

int oc_replica_send_hello(struct oc_replica_io *io, const struct oc_seat *to,
                          struct oc_span request) {
    static const struct oc_peer_events events = {.message = hello_answered, .closed = hello_closed};
    struct oc_svc_worker *w = oc_replica_worker_of(io)->w;
    struct oc_peer *peer = oc_ring_peers_for_hello(&w->routes->peers, to);
    struct hello *h = peer == NULL ? NULL : malloc(sizeof *h + request.len);
    struct oc_peer_call *call;
    char text[256];

    if (h == NULL) {
        return OC_E_EXHAUSTED;
    }
    *h = (struct hello){.w = w, .peer = peer, .key = to->key};
    struct oc_peer_request rq = {
        .path = oc_replica_methods[0].path,
        .events = &events,
        .user = h,
        .deadline_ns = oc_mono_ns() + OC_REPLICA_HELLO_MS * OC_NS_PER_MS,
        .unary = true,
        .once = true,
        .first = oc_span(memcpy(h->request, request.p, request.len), request.len),
        .whole = true,
    };
    int rc = oc_peer_call_new(peer, &rq, &call, text);

    if (rc != 0) {
        free(h);
        return rc;
    }
    w->routes->live++;
    return 0;
}
