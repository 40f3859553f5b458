/* The table of the remote operations, and what they share: counted buffers and finding the peer. */
#include <stdio.h>
#include <stdlib.h>

#include "base/hash.h"
#include "base/parse.h"
#include "object/remote/forward.h"

const struct oc_ops oc_remote_ops = {
    .get = oc_forward_get,
    .put = oc_forward_put,
    .del = oc_forward_delete,
    .set_ttl = oc_forward_set_ttl,
    .scan = oc_list_cluster,
    .multi_get = oc_forward_multi_get,
    .delete_prefix = oc_forward_delete_prefix,
};

const char oc_remote_nobody[] = "no node of the cluster is ACTIVE as far as this node knows: see "
                                "its /ready, or try again later";
const char oc_remote_no_member[] = "the node is no longer in the cluster";
const char oc_forward_no_room[] = "forwarding buffers are full: try again later";

/* ---- buffers ---- */

static void buffer_release(struct oc_ref *ref) {
    struct oc_forward_buffer *b = OC_CONTAINER(ref, struct oc_forward_buffer, ref);

    oc_list_remove(&b->link);
    oc_svc_discharge(&b->svc->forward, &b->charged);
    free(b);
}

struct oc_forward_buffer *oc_forward_buffer_new(struct oc_svc *s, const struct oc_op *op,
                                                size_t cap) {
    struct oc_svc_charge charged = {0};
    struct oc_forward_buffer *b = NULL;

    if (!oc_svc_charge(&s->forward, op, &charged, sizeof *b + OC_FORWARD_ROOM + cap)) {
        return NULL;
    }
    b = (struct oc_forward_buffer *)malloc((size_t)charged.bytes);
    if (b == NULL) {
        oc_svc_discharge(&s->forward, &charged);
        return NULL;
    }
    oc_ref_init(&b->ref, buffer_release);
    oc_list_init(&b->link);
    b->svc = s;
    b->charged = charged;
    b->relay = NULL;
    b->cap = cap;
    b->len = 0;
    return b;
}

void oc_forward_buffer_put(struct oc_forward_buffer *b) {
    if (b != NULL) {
        oc_ref_put(&b->ref);
    }
}

/* ---- peers ---- */

uint32_t oc_remote_member(const struct oc_ring_snapshot *view, struct oc_span id) {
    for (uint32_t i = 0; view != NULL && id.len > 0 && i < view->member_count; i++) {
        if (oc_span_equal(view->members[i].id, id)) {
            return i;
        }
    }
    return OC_RING_NOBODY;
}

struct oc_peer *oc_svc_route_member(const struct oc_op *op, struct oc_span id) {
    struct oc_svc_worker *w = op->w;

    if (op->by_layout) {
        struct oc_layout *l = oc_replica_layout(w->replica);

        return oc_ring_peers_in(&w->routes->peers, l, oc_layout_find(l, oc_seat_key(id)));
    }
    return oc_ring_peers_at(&w->routes->peers, oc_remote_member(oc_svc_view(w), id));
}

int oc_forward_call(const struct oc_op *caller, struct oc_span key, struct oc_peer_request *rq,
                    struct oc_peer_call **ret, char text[256]) {
    struct oc_ring_peers *p = &caller->w->routes->peers;
    struct oc_peer *peer = NULL;
    int r = OC_E_UNAVAILABLE;

    if (caller->member.len > 0) {
        peer = oc_svc_route_member(caller, caller->member);
    } else if (caller->by_layout) {
        struct oc_layout *l = oc_replica_layout(caller->w->replica);

        peer = oc_ring_peers_in(p, l, oc_layout_primary(l, key));
    } else if (p->view != NULL) {
        peer = oc_ring_peers_at(p, oc_ring_owner(p->view, oc_fnv1a32(key)));
    }
    rq->deadline_ns = caller->deadline_ns;
    rq->hops = caller->hops;
    rq->for_client = true;
    if (peer != NULL) {
        r = oc_peer_call_new(peer, rq, ret, text);
    } else {
        (void)snprintf(text, 256, "%s",
                       caller->member.len > 0 ? oc_remote_no_member : oc_remote_nobody);
    }
    if (r != 0) {
        *ret = NULL;
        oc_svc_count_routing_error(caller->w->svc, r);
    }
    return r;
}

bool oc_forward_number(const struct oc_peer_call *pc, const char *name, uint64_t *ret) {
    struct oc_span text = oc_peer_call_header(pc, name);

    return text.len > 0 && oc_parse_uint64(text, ret) == 0;
}
