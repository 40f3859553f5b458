/* A worker's peer pool as the object cache uses it: one peer for each member of the ring snapshot,
 * with a circuit breaker, retries and the headers of a forwarded call. */
#ifndef OC_OBJECT_RING_PEERS_H
#define OC_OBJECT_RING_PEERS_H

#include "core/replica/layout.h"
#include "core/ring/snapshot.h"
#include "core/route/target.h"
#include "rpc/peers.h"

/* What a peer may send for one call before it gets window back; see relay.h. */
#define OC_RING_PEERS_WINDOW        (512u << 10)
#define OC_RING_PEERS_NARROW_WINDOW (16u << 10)

struct oc_ring_peers_config {
    struct oc_loop *loop;
    struct oc_peer_board *board;
    const char *node_id;   /* ours, sent as x-origin */
    uint32_t label;        /* as in struct oc_target */
    struct oc_auth *auth;  /* as in struct oc_channel_config */
    struct oc_tls *tls;    /* may be NULL */
    const char *self_addr; /* how we reach ourselves; NULL or empty: as others do */
};

struct oc_ring_peers {
    struct oc_peers pool;
    const char *self_addr;
    uint32_t label;
    uint32_t former_token; /* our lowest before it last changed, which callers may still name */
    struct oc_ring_snapshot *view; /* NULL: none yet; a reference */
    struct oc_peer **by_member;    /* of view; NULL where none was needed yet */
    /* With replication, members are those of the layout, and have peers of their own: */
    struct oc_layout *layout; /* may be NULL; a reference */
    struct oc_peer **by_seat;
};

/* Call oc_ring_peers_done also if this fails. */
int oc_ring_peers_init(struct oc_ring_peers *p, const struct oc_ring_peers_config *cfg);
void oc_ring_peers_done(struct oc_ring_peers *p); /* the pool is closed, and everything has ended */
/* Takes a reference of its own, and retires the members that left or moved. OC_E_EXHAUSTED: the old
 * snapshot stays in use, try again; OC_E_UNAVAILABLE: closed. */
int oc_ring_peers_set_view(struct oc_ring_peers *p, struct oc_ring_snapshot *view);
/* As oc_route_admits. */
bool oc_ring_peers_admit(const struct oc_ring_peers *p, struct oc_target target, bool forwarded);
/* The peer of a member of the view; NULL: out of memory, or closed. */
struct oc_peer *oc_ring_peers_at(struct oc_ring_peers *p, uint32_t member);
/* Takes a reference, and retires the peers of members that left or came up anew. */
int oc_ring_peers_set_layout(struct oc_ring_peers *p, struct oc_layout *layout);
/* The peer of a member of this layout, which it sets. NULL: no such member, no memory, or closed.
 */
struct oc_peer *oc_ring_peers_in(struct oc_ring_peers *p, struct oc_layout *layout,
                                 uint32_t member);
/* A peer with a connection of its own, so that no transfer delays a hello. */
struct oc_peer *oc_ring_peers_for_hello(struct oc_ring_peers *p, const struct oc_seat *seat);

/* What was counted for each member of the view, by its index there; zero for one that was never
 * called. Any thread. */
struct oc_peer_count {
    uint64_t calls; /* of clients, that were forwarded to it */
    enum oc_breaker_state state;
};
void oc_peer_board_read(struct oc_peer_board *b, const struct oc_ring_snapshot *view,
                        uint64_t now_ns, struct oc_peer_count *ret);
/* Append the metrics that carry a member's id: bounded by the number of members. */
int oc_peer_board_write(struct oc_peer_board *b, uint64_t now_ns, struct oc_buf *out);

#endif
