/* The ring: one entry per node (address, state, tokens, heartbeat second), merged by the rules that
 * dskit's nodes merge by, so that any mix of nodes converges on the same ring.
 *
 * A structure, not thread-safe: the membership thread owns it. What workers look keys up in is the
 * immutable snapshot of core/ring/snapshot.h. Everything is bounded by `struct oc_ring_limits`; a
 * refused entry is counted, never an error of the whole merge. */
#ifndef OC_CORE_RING_RING_H
#define OC_CORE_RING_RING_H

#include "base/clock.h"
#include "base/list.h"
#include "core/codec/dskit.h"
#include "core/ring/clock.h"
#include "core/ring/pool.h"

#define OC_RING_TEXT_MAX    256 /* bytes of an id, an address, a zone */
#define OC_RING_UNKNOWN_MAX 256 /* bytes of fields kept for newer peers */
#define OC_RING_NODES_MAX   65535

struct oc_ring_limits {
    uint32_t max_nodes;          /* tombstones included; at most OC_RING_NODES_MAX */
    uint32_t max_tokens;         /* of one node */
    uint32_t max_desc_bytes;     /* of a descriptor after decompression */
    int64_t max_ahead_s;         /* a heartbeat further in the future is a broken clock: refused */
    int64_t heartbeat_timeout_s; /* older is stale: not routed to */
    int64_t tombstone_s;         /* how long a LEFT entry is kept */
    int64_t forget_s;            /* a node silent for longer is declared LEFT; 0: never */
    struct oc_ring_pool *pool;   /* NULL: this ring's token lists are its own */
};

/* 1024 nodes of at most 4096 tokens, 24 MiB, 60 s ahead, 60 s timeout, 10 min, 10 min. */
void oc_ring_limits_default(struct oc_ring_limits *ret);

struct oc_ring_node {
    struct oc_span id;
    struct oc_span addr; /* where clients and nodes reach its gRPC service */
    struct oc_span zone;
    struct oc_span unknown; /* fields of newer peers, as they came */
    uint8_t *text;          /* what the four spans point into */
    uint32_t *tokens;       /* ascending, distinct */
    uint32_t token_count;
    uint32_t token_cap;
    int64_t timestamp_s;  /* wall second of its last heartbeat: the clock of all merging */
    int64_t registered_s; /* 0: unknown */
    enum oc_ring_state state;
    uint64_t
        content;     /* hash of all but its timestamp; 0: changed here, not as its owner tells it */
    bool told;       /* announced whole since the content changed */
    bool unresolved; /* its tokens were not yet compared with those of others */
    uint64_t heard_mono_ns; /* when its timestamp last moved, here */
    int64_t alive_ns;       /* when it sent that heartbeat, by our monotonic clock */
    int64_t back_s;         /* wall second since which it was never silent or gone, here */
    struct oc_list changed; /* in the ring's list of changes, or alone */
};

struct oc_ring_stats {
    uint64_t merges;
    uint64_t updates;        /* entries taken */
    uint64_t beats;          /* of them heartbeats that came without their entry */
    uint64_t behind;         /* heartbeats of entries that we do not have as they are now */
    uint64_t refused_future; /* heartbeat beyond max_ahead_s */
    uint64_t refused_form;   /* bad id, or text or tokens beyond a limit */
    uint64_t refused_full;   /* no room for another node, or no memory */
    uint64_t ignored_old;    /* unknown and older than anything we would still keep */
    uint64_t malformed;      /* descriptors refused as a whole */
    uint64_t conflicts;      /* tokens that two nodes claimed */
    uint64_t tombstones_purged;
    uint64_t forgotten;    /* silent nodes declared LEFT by us */
    uint64_t foreign_keys; /* pairs of another key or codec, skipped */
};

struct oc_ring {
    struct oc_ring_limits limits;
    struct oc_ring_node **nodes; /* by id, bytewise */
    uint32_t count;
    uint32_t cap;
    uint64_t version; /* moves when anything but heartbeats changed */
    struct oc_list changed;
    uint32_t unresolved; /* nodes whose tokens changed since the last search for conflicts */
    uint32_t *scratch;   /* max_tokens */
    struct oc_buf plain; /* a descriptor being read or written */
    struct {             /* an entry that a heartbeat said is not as we have it; no length: none */
        uint8_t id[OC_RING_TEXT_MAX];
        size_t id_len;
        uint64_t content;
        uint64_t ask_at_ns; /* 0: not yet decided */
    } want;
    struct oc_ring_clock clock;
    struct oc_ring_stats stats;
};

/* OC_E_EXHAUSTED without memory, OC_E_INVALID for limits out of range. */
int oc_ring_init(struct oc_ring *r, const struct oc_ring_limits *limits);
void oc_ring_done(struct oc_ring *r);

/* NULL: not there. LEFT entries are found as well. */
const struct oc_ring_node *oc_ring_find(const struct oc_ring *r, struct oc_span id);

/* Heard of within the timeout, by the monotonic clock. A timestamp in the future is fresh. */
static inline bool oc_ring_fresh(const struct oc_ring *r, const struct oc_ring_node *n,
                                 struct oc_now now) {
    return ((int64_t)now.mono_ns - n->alive_ns) / (int64_t)OC_NS_PER_S <=
           r->limits.heartbeat_timeout_s;
}

/* Whether any node but `self` is ACTIVE and fresh. */
bool oc_ring_other_active(const struct oc_ring *r, struct oc_span self, struct oc_now now);

static inline int64_t oc_now_s(struct oc_now now) {
    return (int64_t)(now.wall_ns / OC_NS_PER_S);
}

/* Merge a descriptor (protobuf, not compressed). An entry wins with a newer timestamp, or as LEFT
 * with an equal one; everything else about it is ignored. `local_cas`: the descriptor is the whole
 * ring as an editor of ours left it, so what is missing in it becomes LEFT now. Tokens that two
 * nodes then claim go to one of them: ACTIVE before JOINING before LEAVING, then the
 * smaller id; losers keep their timestamps and are not announced.
 * The number of entries taken, or OC_E_INVALID when the bytes are malformed (nothing taken). */
int oc_ring_merge(struct oc_ring *r, struct oc_span desc, bool local_cas, struct oc_now now);

/* A heartbeat without its entry: `content` is what its owner's entry hashes to. Taken when that is
 * the one that we have; else the ring notes that it is behind. Whether it was taken. */
bool oc_ring_beat(struct oc_ring *r, struct oc_span id, int64_t timestamp_s, uint64_t content,
                  struct oc_now now);

/* Put one entry as it is, without asking timestamps; used for our own. Spans are copied; `tokens`
 * in any order. As a merge it may lose tokens to others, or take them. */
int oc_ring_put(struct oc_ring *r, const struct oc_dskit_instance *in, const uint32_t *tokens,
                uint32_t token_count, struct oc_now now);

/* Time passed: purge tombstones, declare silent nodes LEFT (never `self`) with the timestamp that
 * they had, so that one heartbeat of theirs undoes it. Call about once a second. */
void oc_ring_tick(struct oc_ring *r, struct oc_span self, struct oc_now now);

/* An operator says that this node is gone for good: LEFT, as of now, or of its last heartbeat when
 * that claims to be later: no heartbeat from before this moment undoes it, also where a later one
 * was heard than here, but one from after it does, if the operator was wrong. OC_E_NOT_FOUND:
 * unknown or LEFT already. */
int oc_ring_forget(struct oc_ring *r, struct oc_span id, struct oc_now now);

/* Announce it again: who refused it as too far in the future may take it by now. */
void oc_ring_repeat(struct oc_ring *r, struct oc_span id);

/* Whether any entry claims this token. */
bool oc_ring_claimed(const struct oc_ring *r, uint32_t token);

/* Entries that were taken or put since they were last asked for, each once, to be announced to
 * others. NULL: no more. Valid until the next call that changes the ring. */
const struct oc_ring_node *oc_ring_next_change(struct oc_ring *r);

/* Append the whole ring, tombstones included, or one entry, as a descriptor. */
int oc_ring_encode(const struct oc_ring *r, struct oc_buf *out);
int oc_ring_encode_node(const struct oc_ring_node *n, struct oc_buf *out);

/* Sort, drop duplicates; the new count. */
uint32_t oc_ring_tokens_normalise(uint32_t *tokens, uint32_t count);

/* Text that is not empty, at most OC_RING_TEXT_MAX bytes, UTF-8 and without control characters. */
bool oc_ring_id_ok(struct oc_span id);

/* The epoch as Go's nodes compute it (for -epoch-compat): FNV-1a 64 over "id:state:tokens;" of all
 * entries that are not LEFT, by id; 0 for an empty ring. It does not see addresses or health. */
uint64_t oc_ring_epoch_compat(const struct oc_ring *r);

#endif
