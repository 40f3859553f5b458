/* A layout says which members hold a key, and which of them serves it. It is an immutable, counted
 * snapshot of the member table, of this node's doubts and of the ranges that it holds.
 * Any thread may read it. See docs/design/replication.md. */
#ifndef OC_CORE_REPLICA_LAYOUT_H
#define OC_CORE_REPLICA_LAYOUT_H

#include "base/mem.h"
#include "base/minmax.h"

#define OC_FACTOR_MAX   5u
#define OC_PARTIES_MAX  24u
#define OC_MEMBERS_MAX  4096u
#define OC_LEASE_MAX_MS 60000u
#define OC_NO_MEMBER    UINT32_MAX
#define OC_NOT_HELD     UINT64_MAX

/* For one `directory_id` a role only advances. The numbers of both enums are on the wire. */
enum oc_role {
    OC_ROLE_JOINING, /* receives writes and copies, owns nothing yet */
    OC_ROLE_FULL,
    OC_ROLE_DRAINING, /* still an owner while its successors receive copies */
    OC_ROLE_REMOVED,
};

enum oc_presence_state {
    OC_PRESENCE_READY,
    OC_PRESENCE_CATCHING_UP, /* waits for hints */
    OC_PRESENCE_FILLING,     /* waits for hints and for copies of all its ranges */
    OC_PRESENCE_STOPPING,    /* hands its keys over */
    OC_PRESENCE_STOPPED,
};

/* Calls of writes; see pace.c. */
struct oc_load {
    _Atomic uint32_t waiting, answered, failed;
};

/* The parts of a member that rarely change. Counted, and immutable except for `load`. */
struct oc_seat {
    struct oc_ref ref;
    uint64_t key;            /* oc_seat_key of the id; identifies the member in messages */
    uint64_t zone_key;       /* 0: no zone */
    struct oc_span id, addr; /* each followed by a zero byte */
    struct oc_span zone;     /* likewise */
    struct oc_span tokens;   /* 32 bits each */
    struct oc_load load;     /* of our writes to it */
};

uint64_t oc_seat_key(struct oc_span id);
/* Copies everything. NULL when out of memory. */
struct oc_seat *oc_seat_new(struct oc_span id, struct oc_span addr, struct oc_span zone,
                            struct oc_span tokens);

/* The first position in a sorted array whose seat key is not below `key`. */
static inline uint32_t oc_seat_position(const void *array, uint32_t count, uint64_t key,
                                        uint64_t (*key_at)(const void *array, uint32_t at)) {
    uint32_t low = 0;

    for (uint32_t high = count; low < high;) {
        uint32_t mid = low + (high - low) / 2;

        if (key_at(array, mid) < key) {
            low = mid + 1;
        } else {
            high = mid;
        }
    }
    return low;
}

struct oc_layout_member {
    struct oc_seat *seat;
    enum oc_role role;
    enum oc_presence_state presence;
    bool up; /* it takes part in reads and writes; else it is *out*, or down */
    bool voter;
    bool evicts;        /* as in enum oc_hello_flags; false for this node */
    bool replaces;      /* as in struct oc_row */
    bool covered;       /* it is restarting, and its stand-ins have all its values */
    bool awaits_copies; /* it catches up, and hints alone may not bring it all values */
    bool witness;       /* it was up throughout our absences, and has told us its hints */
    uint64_t session;   /* changes when it comes in or restarts: connect anew */
    /* Of a member that is down: */
    uint64_t lease_ends_ns; /* the read lease that we gave it */
    uint64_t doubt_seq;     /* it may have hints for our entries up to this sequence number */
};

/* All tokens in order. Layouts share it while no seat changes. */
struct oc_token_table {
    struct oc_ref ref;
    uint32_t count;
    struct oc_token_slot {
        uint32_t token, member;
    } slots[];
};

/* From `first` to the next range's `first`, entries with a sequence number above `since` are valid.
 * Older ones date from before this node last began to receive the range's writes. */
struct oc_held_range {
    uint32_t first; /* a hash */
    uint32_t unused;
    uint64_t since; /* or OC_NOT_HELD */
};

#define OC_HELD_STEPS 256u

struct oc_layout {
    struct oc_ref ref;
    uint64_t generation;
    uint64_t view, epoch; /* of the member table */
    uint32_t factor, next_factor;
    uint32_t self; /* OC_NO_MEMBER once this node is removed */
    uint32_t count, zones;
    bool steady;   /* every member is FULL, READY and up, and the factor is not changing */
    bool changing; /* a join, a drain or another factor is pending */
    bool fallback; /* a node without replication is in the ring: route by the ring alone */
    bool all_up;
    bool standbys;    /* every member that is up is known to write to them */
    bool starting;    /* it may have gone back in time, so it must take and show no progress yet */
    bool same_owners; /* every key has the owners and future owners of the layout before */
    bool doubts;      /* some member has a doubt_seq */
    bool hides;       /* ... and that covers entries which this node holds */
    const char *refusal;   /* why this node serves no key, as a literal; NULL if it does */
    bool has_lost;         /* a member is down without having stopped gracefully */
    uint64_t distrust_seq; /* the values of entries up to here must reach no other node */
    uint64_t absent_seq;   /* the newest entry when this node was last out */
    uint64_t ready_seq;    /* the newest entry when this node last caught up, in this run */
    struct oc_token_table *tokens;
    struct oc_held_range *held;
    uint32_t held_count;
    uint32_t held_at[OC_HELD_STEPS + 1]; /* the range of each top byte's first hash, and the last */
    struct oc_layout_member members[];   /* not REMOVED, by seat key */
};

/* Who takes part in the operations on one key. */
struct oc_plan {
    uint32_t hash;
    uint32_t count;
    /* A write reaches each party or leaves a hint for it. The owners come first. */
    uint32_t parties[OC_PARTIES_MAX];
    uint32_t owners, future; /* bits over `parties`: owners now, and after the pending changes */
    uint32_t up;             /* bits over `parties` */
    uint32_t standby;        /* the bit of a party that only keeps values for the owners, or 0 */
    uint32_t primary;        /* the member that serves reads and coordinates, or OC_NO_MEMBER */
    uint64_t write_after_ns; /* until then a party that is down may still serve reads */
    uint64_t doubt_seq;      /* our entries up to this sequence number may be stale */
};

/* Zeroed, with room for `count` members and one reference. NULL when out of memory. */
struct oc_layout *oc_layout_new(uint32_t count);
/* Once the members are filled in. `before` may be NULL. OC_E_EXHAUSTED. */
int oc_layout_finish(struct oc_layout *l, const struct oc_layout *before);
uint32_t oc_layout_find(const struct oc_layout *l, uint64_t key); /* or OC_NO_MEMBER */

/* `hash` is oc_fnv1a32 of the key. */
void oc_layout_plan(const struct oc_layout *l, uint32_t hash, struct oc_plan *ret);
uint32_t oc_layout_primary(const struct oc_layout *l, struct oc_span key); /* or OC_NO_MEMBER */
/* The bit of `member` in the plan's sets; 0 if it is no party. */
uint32_t oc_plan_bit(const struct oc_plan *p, uint32_t member);

/* Whether there are several zones, and one of them has at least half of the votes. */
bool oc_layout_depends_on_a_zone(const struct oc_layout *l);

uint64_t oc_held_since(const struct oc_held_range *held, uint32_t count, uint32_t hash);
/* Call it once `held` is set. */
void oc_layout_index_held(struct oc_layout *l);
static inline uint64_t oc_layout_since(const struct oc_layout *l, uint32_t hash) {
    const uint32_t *at = &l->held_at[hash >> 24];

    return oc_held_since(l->held + at[0], at[1] - at[0] + 1, hash);
}

/* All uses but the first can outlast this node's part in the key's range. */
enum oc_entry_use {
    OC_USE_SERVE,  /* a read, or a copy for any member */
    OC_USE_FINISH, /* a write that this node began in an earlier layout */
    OC_USE_RETURN, /* the value of a hint, for an owner of the key */
};
/* The rule for trust: only an entry with a greater sequence number may be served, or have its value
 * sent to another node. The node must also be fresh. */
uint64_t oc_layout_trusted_after(const struct oc_layout *l, const struct oc_plan *p,
                                 enum oc_entry_use use);
/* Whether the value of our entry may follow a hint to this member. */
bool oc_layout_may_deliver(const struct oc_layout *l, uint32_t hash, uint64_t seq, uint32_t to);
/* Whether this node is the primary of `key`, and its entry with this sequence number is trusted. */
bool oc_layout_serves(const struct oc_layout *l, struct oc_span key, uint64_t seq);

typedef void oc_hold_fn(void *arg, const struct oc_plan *plan, struct oc_held_range *range);
/* Appends new held ranges to the empty `out`. `update` gets each stretch of hashes with one plan
 * in `l` and one range in `before`, and may change it. It may leave out stretches that were not
 * held and of which this node has not become a party. OC_E_EXHAUSTED. */
int oc_layout_hold(const struct oc_layout *l, const struct oc_held_range *before,
                   size_t before_count, oc_hold_fn *update, void *arg, struct oc_buf *out);

#endif
