/* What workers see of the ring: an immutable, counted picture with the token table, the owners'
 * addresses, the epoch, and the topology replies already serialised.
 *
 * Built by the membership thread whenever something that a client routes by changed; handed to
 * workers by mailbox, each with a reference of its own. Everything in it may be read from any
 * thread while a reference is held. */
#ifndef OC_CORE_RING_SNAPSHOT_H
#define OC_CORE_RING_SNAPSHOT_H

#include "core/ring/ring.h"

#define OC_RING_OWNERS_MAX 8 /* largest replication factor */
#define OC_RING_NOBODY     UINT32_MAX

struct oc_ring_member {
    struct oc_span id;   /* followed by a zero byte */
    struct oc_span addr; /* followed by a zero byte */
    int64_t registered_s;
    enum oc_ring_state state;
    bool fresh;  /* heard of within the heartbeat timeout, or ourselves */
    bool routed; /* ACTIVE, fresh and with an address: it owns its tokens' ranges */
    uint32_t token_count;
    uint32_t first_token; /* its lowest; 0 if it has none */
};

struct oc_ring_slot {
    uint32_t token;
    uint32_t member; /* index into members */
};

struct oc_ring_snapshot {
    struct oc_ref ref;
    uint64_t version; /* of the ring it was built from */
    uint64_t epoch;   /* what replies carry; 0 only for an empty ring in compat mode */
    bool compat;
    bool inactive;        /* as in its configuration */
    uint32_t replication; /* the replication factor announced */
    uint32_t member_count;
    struct oc_ring_member *members; /* every node that is not LEFT, by id */
    uint32_t self;                  /* index of our own node, or OC_RING_NOBODY */
    uint32_t routed_count;
    uint32_t slot_count;
    struct oc_ring_slot *slots;       /* of routed members, by token */
    uint32_t *first;                  /* bucket -> first slot whose token is in it or behind it */
    uint32_t shift;                   /* token >> shift = bucket */
    struct oc_span topology_response; /* GetTopologyResponse{topology} */
    struct oc_span topology;          /* ClusterTopology: the tail of the response */
    struct oc_span state;             /* ClusterState */
    uint8_t *text;                    /* ids, addresses */
    struct oc_buf wire;
};

struct oc_ring_snapshot_config {
    struct oc_span self;  /* our id: never stale to ourselves */
    uint32_t replication; /* 1 to OC_RING_OWNERS_MAX */
    bool epoch_compat;    /* the epoch of Go's nodes instead of ours */
    /* This process is not ACTIVE. An entry of ours that says so is from an earlier run, and is
     * shown as JOINING. */
    bool inactive;
};

/* A picture of the ring now, with one reference; the same as `prev` (may be NULL; then one more
 * reference to it) when nothing that matters changed: heartbeats alone do not. NULL without memory.
 *
 * The epoch is a hash of the whole topology reply: ids, addresses, states, tokens, who is fresh.
 * It is never 0 and differs whenever the reply differs. */
struct oc_ring_snapshot *oc_ring_snapshot(const struct oc_ring *r,
                                          const struct oc_ring_snapshot_config *cfg,
                                          struct oc_ring_snapshot *prev, struct oc_now now);

static inline void oc_ring_snapshot_ref(struct oc_ring_snapshot *s) {
    oc_ref_get(&s->ref);
}
static inline void oc_ring_snapshot_unref(struct oc_ring_snapshot *s) {
    if (s != NULL) {
        oc_ref_put(&s->ref);
    }
}

/* The index of the member with this id, or OC_RING_NOBODY. */
uint32_t oc_ring_member_find(const struct oc_ring_snapshot *s, struct oc_span id);

/* Where the walk for this hash (oc_fnv1a32 of the key) begins: the first slot whose token is
 * strictly greater, wrapping. OC_RING_NOBODY when nobody is routed. */
uint32_t oc_ring_start(const struct oc_ring_snapshot *s, uint32_t hash);

/* The owner's index in members, or OC_RING_NOBODY. */
static inline uint32_t oc_ring_owner(const struct oc_ring_snapshot *s, uint32_t hash) {
    uint32_t at = oc_ring_start(s, hash);

    return at == OC_RING_NOBODY ? OC_RING_NOBODY : s->slots[at].member;
}

/* The first `want` distinct members clockwise; the owner first. How many there are: less than
 * `want` when fewer are routed. want <= OC_RING_OWNERS_MAX. */
uint32_t oc_ring_owners(const struct oc_ring_snapshot *s, uint32_t hash, uint32_t want,
                        uint32_t ret[OC_RING_OWNERS_MAX]);

#endif
