/* Keeps a worker's peers in step with the ring. A peer's incarnation is the target that its calls
 * name. A member that restarts with the same address and tokens only gets a new breaker. */
#include "object/remote/ring_peers.h"

#include <assert.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/hash.h"
#include "core/route/route_choice.h"

#define SESSION_BYTES 18u
#define HELLO_SESSION UINT64_MAX

#define RETRIES  2u
#define UNARY_MS 30000u /* of calls whose caller has no deadline */
#define STALL_MS 60000u
/* A member that is stopped, or whose machine is gone, is noticed within twice this. */
#define KEEPALIVE_MS     5000u
#define CONNECT_MS       3000u
#define QUEUED_CALLS_MAX 16384u

static_assert(2 * OC_RING_TEXT_MAX + OC_TARGET_TEXT_BYTES + SESSION_BYTES <= OC_PEER_KEY_BYTES,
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
                    .stream_window = OC_RING_PEERS_WINDOW,
                    .first_window = OC_RING_PEERS_NARROW_WINDOW,
                    .stream_flow_only = true,
                    .before_server = true,
                    .max_queued_calls = QUEUED_CALLS_MAX,
                    .tls = cfg->tls,
                    .auth = cfg->auth,
                    .metadata = {{"x-forwarded", OC_SPAN_LIT("true")},
                                 {"x-origin", oc_span_str(cfg->node_id)}}},
        .incarnation_header = OC_TARGET_HEADER,
        .hop_header = "x-hop",
        .hide_unauthenticated = true,
    };

    *p = (struct oc_ring_peers){.self_addr = cfg->self_addr, .label = cfg->label};
    return oc_peers_init(&p->pool, &pool);
}

void oc_ring_peers_done(struct oc_ring_peers *p) {
    oc_peers_done(&p->pool);
    free(p->by_member);
    oc_ring_snapshot_unref(p->view);
    free((void *)p->by_seat);
    oc_ref_put(p->layout != NULL ? &p->layout->ref : NULL);
}

static void meet(struct oc_ring_peers *p, struct oc_peer *peer, const struct oc_ring_member *m) {
    oc_peer_stats_meet(p->pool.cfg.board, peer->stats,
                       oc_hash_key(m->addr) ^ (uint64_t)m->registered_s);
}

/* `session` as in struct oc_peer; it follows the target, so that each has its own connections. */
static struct oc_peer *peer_new(struct oc_ring_peers *p, struct oc_span id, struct oc_span addr,
                                uint32_t token, bool self, uint64_t session) {
    bool own_way = self && p->self_addr != NULL && p->self_addr[0] != '\0';
    const struct oc_target target = {oc_target_hash(id), token, p->label};
    char text[OC_TARGET_TEXT_BYTES + SESSION_BYTES];
    size_t len = oc_target_format(&target, text).len;
    char host[256];
    uint16_t port;

    if (session != 0) {
        len += (size_t)snprintf(text + len, SESSION_BYTES, "-%" PRIx64, session);
    }
    struct oc_peer *peer =
        oc_peers_find(&p->pool, id, own_way ? oc_span_str(p->self_addr) : addr, oc_span(text, len));

    if (peer == NULL) {
        return NULL;
    }
    peer->session = session;
    /* Our certificate is for the address that others know. */
    if (own_way && p->pool.cfg.channel.tls != NULL && peer->tls_name == NULL &&
        oc_addr_split((const char *)addr.p, host, sizeof host, &port, NULL) == 0) {
        peer->tls_name = strdup(host);
    }
    return peer;
}

struct oc_peer *oc_ring_peers_at(struct oc_ring_peers *p, uint32_t member) {
    if (p->pool.closed || p->view == NULL || member >= p->view->member_count) {
        return NULL;
    }
    if (p->by_member[member] == NULL) {
        const struct oc_ring_member *m = &p->view->members[member];

        p->by_member[member] =
            peer_new(p, m->id, m->addr, m->first_token, member == p->view->self, 0);
        if (p->by_member[member] != NULL) {
            meet(p, p->by_member[member], m);
        }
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

/* ---- the members of a layout ---- */

static bool is_in_layout(void *arg, const struct oc_peer *peer) {
    const struct oc_layout *l = arg;

    if (peer->session == 0) {
        return true;
    }
    uint32_t member = oc_layout_find(l, oc_seat_key(oc_span_str(peer->id)));

    return member != OC_NO_MEMBER &&
           (peer->session == HELLO_SESSION || peer->session == l->members[member].session + 1);
}

int oc_ring_peers_set_layout(struct oc_ring_peers *p, struct oc_layout *layout) {
    if (p->pool.closed || layout == p->layout) {
        return p->pool.closed ? OC_E_UNAVAILABLE : 0;
    }
    struct oc_peer **by_seat =
        (struct oc_peer **)calloc(layout->count + 1, sizeof(struct oc_peer *));

    if (by_seat == NULL) {
        return OC_E_EXHAUSTED;
    }
    oc_peers_retain(&p->pool, is_in_layout, layout);
    free((void *)p->by_seat);
    oc_ref_put(p->layout != NULL ? &p->layout->ref : NULL);
    oc_ref_get(&layout->ref);
    p->by_seat = by_seat;
    p->layout = layout;
    return 0;
}

static uint32_t first_token(const struct oc_seat *seat) {
    return seat->tokens.len > 0 ? oc_load32(seat->tokens.p) : 0;
}

struct oc_peer *oc_ring_peers_in(struct oc_ring_peers *p, struct oc_layout *layout,
                                 uint32_t member) {
    if (member >= layout->count || oc_ring_peers_set_layout(p, layout) != 0) {
        return NULL;
    }
    if (p->by_seat[member] == NULL) {
        const struct oc_layout_member *m = &layout->members[member];

        p->by_seat[member] = peer_new(p, m->seat->id, m->seat->addr, first_token(m->seat),
                                      member == layout->self, m->session + 1);
    }
    return p->by_seat[member];
}

/* The gossip ring knows of a node before the layout does, and of new tokens too. */
struct oc_peer *oc_ring_peers_for_hello(struct oc_ring_peers *p, const struct oc_seat *seat) {
    uint32_t member = p->view == NULL ? OC_RING_NOBODY : oc_ring_member_find(p->view, seat->id);
    uint32_t token = first_token(seat);

    /* A node that waits for admission is not routed, and may have no row here yet. */
    if (member != OC_RING_NOBODY && (p->view->members[member].routed || seat->tokens.len == 0)) {
        token = p->view->members[member].first_token;
    }
    return peer_new(p, seat->id, seat->addr, token, false, HELLO_SESSION);
}
