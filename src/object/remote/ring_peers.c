/* Keeps a worker's peers in step with the ring. A peer's incarnation is the target that its calls
 * name. A member that restarts with the same address and tokens only gets a new breaker. */
#include "object/remote/ring_peers.h"

#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "base/hash.h"
#include "core/route/route_choice.h"

#define RETRIES  2u
#define UNARY_MS 30000u /* of calls whose caller has no deadline */
#define STALL_MS 60000u
/* A member that is stopped, or whose machine is gone, is noticed within twice this. */
#define KEEPALIVE_MS     5000u
#define STREAM_WINDOW    (512u << 10)
#define CONNECT_MS       3000u
#define QUEUED_CALLS_MAX 16384u

static_assert(2 * OC_RING_TEXT_MAX + OC_TARGET_TEXT_BYTES <= OC_PEER_KEY_BYTES,
              "every member can be a peer");

int oc_ring_peers_init(struct oc_ring_peers *p, const struct oc_ring_peers_config *cfg) {
    struct oc_peers_config pool = {
        .loop = cfg->loop,
        .board = cfg->board,
        .breaker = true,
        .channels = OC_PEER_CHANNELS,
        .retries = RETRIES,
        .unary_ms = UNARY_MS,
        .stall_ms = STALL_MS,
        .channel = {.connect_timeout_ms = CONNECT_MS,
                    .keepalive_ms = KEEPALIVE_MS,
                    .keepalive_timeout_ms = KEEPALIVE_MS,
                    .ping_sparingly = true,
                    .stream_window = STREAM_WINDOW,
                    .stream_flow_only = true,
                    .before_server = true,
                    .max_queued_calls = QUEUED_CALLS_MAX,
                    .tls = cfg->tls,
                    .metadata = {{"x-forwarded", OC_SPAN_LIT("true")},
                                 {"x-origin", oc_span_str(cfg->node_id)}}},
        .incarnation_header = OC_TARGET_HEADER,
        .hop_header = "x-hop",
        .authorization = cfg->authorization,
        .hide_unauthenticated = true,
    };

    *p = (struct oc_ring_peers){.self_addr = cfg->self_addr, .label = cfg->label};
    return oc_peers_init(&p->pool, &pool);
}

void oc_ring_peers_done(struct oc_ring_peers *p) {
    oc_peers_done(&p->pool);
    free(p->by_member);
    oc_ring_snapshot_unref(p->view);
}

static void meet(struct oc_ring_peers *p, struct oc_peer *peer, const struct oc_ring_member *m) {
    oc_peer_stats_meet(p->pool.cfg.board, peer->stats,
                       oc_hash_key(m->addr) ^ (uint64_t)m->registered_s);
}

static struct oc_peer *peer_new(struct oc_ring_peers *p, uint32_t member) {
    const struct oc_ring_member *m = &p->view->members[member];
    bool own_way = member == p->view->self && p->self_addr != NULL && p->self_addr[0] != '\0';
    const struct oc_target target = {oc_target_hash(m->id), m->first_token, p->label};
    char text[OC_TARGET_TEXT_BYTES];
    struct oc_peer *peer =
        oc_peers_find(&p->pool, m->id, own_way ? oc_span_str(p->self_addr) : m->addr,
                      oc_target_format(&target, text));
    char host[256];
    uint16_t port;

    if (peer == NULL) {
        return NULL;
    }
    /* Our certificate is for the address that others know. */
    if (own_way && p->pool.cfg.channel.tls != NULL &&
        oc_addr_split((const char *)m->addr.p, host, sizeof host, &port, NULL) == 0) {
        peer->tls_name = strdup(host);
    }
    meet(p, peer, m);
    return peer;
}

struct oc_peer *oc_ring_peers_at(struct oc_ring_peers *p, uint32_t member) {
    if (p->pool.closed || p->view == NULL || member >= p->view->member_count) {
        return NULL;
    }
    if (p->by_member[member] == NULL) {
        p->by_member[member] = peer_new(p, member);
    }
    return p->by_member[member];
}

static uint32_t own_token(const struct oc_ring_snapshot *view) {
    return view == NULL || view->self == OC_RING_NOBODY ? 0 : view->members[view->self].first_token;
}

bool oc_ring_peers_admit(const struct oc_ring_peers *p, struct oc_target target, bool forwarded) {
    if (target.token == p->former_token && target.token != 0) {
        target.token = own_token(p->view);
    }
    return oc_route_admits(p->view, p->label, &target, forwarded);
}

int oc_ring_peers_set_view(struct oc_ring_peers *p, struct oc_ring_snapshot *view) {
    if (p->pool.closed) {
        return OC_E_UNAVAILABLE;
    }
    struct oc_peer **by_member =
        (struct oc_peer **)calloc(view->member_count + 1, sizeof(struct oc_peer *));
    if (by_member == NULL) {
        return OC_E_EXHAUSTED;
    }
    for (uint32_t old = 0; p->view != NULL && old < p->view->member_count; old++) {
        struct oc_peer *peer = p->by_member[old];

        if (peer == NULL) {
            continue;
        }
        const struct oc_ring_member *was = &p->view->members[old];
        uint32_t i = oc_ring_member_find(view, was->id);

        if (i != OC_RING_NOBODY && was->first_token == view->members[i].first_token &&
            (old == p->view->self || oc_span_equal(was->addr, view->members[i].addr))) {
            by_member[i] = peer;
            meet(p, peer, &view->members[i]);
        } else {
            oc_peer_retire(peer);
        }
    }
    if (own_token(p->view) != own_token(view)) {
        p->former_token = own_token(p->view);
    }
    free(p->by_member);
    oc_ring_snapshot_unref(p->view);
    oc_ring_snapshot_ref(view);
    p->by_member = by_member;
    p->view = view;
    return 0;
}
