/* Our own entry's life: JOINING -> ACTIVE -> LEAVING -> left. A machine: events with the time go
 * in, the entry in the ring changes (and is then among the ring's changes, to be announced), and a
 * set of effects comes back.
 *
 * Timestamps of our entry only grow: a change takes effect elsewhere only with a strictly newer
 * second, so a change within one second borrows the next; heartbeats wait until the clock has
 * caught up. Seconds so far ahead that others refused them do not count. */
#ifndef OC_CORE_RING_LIFECYCLE_H
#define OC_CORE_RING_LIFECYCLE_H

#include "core/ring/tokens.h"

enum oc_lifecycle_phase {
    OC_LIFE_IDLE, /* not started */
    OC_LIFE_JOINING,
    OC_LIFE_ACTIVE,
    OC_LIFE_LEAVING,
    OC_LIFE_LEFT,
};

/* Effects. */
#define OC_LIFE_SAVE_TOKENS 1u /* write `tokens` to the token file, durably */
#define OC_LIFE_CHANGED     2u /* our entry changed: announce the ring's changes */
#define OC_LIFE_DONE        4u /* LEFT was put: announce it, then leave the membership */

struct oc_lifecycle_config {
    struct oc_span id;
    struct oc_span addr; /* host:port where others reach our gRPC service */
    struct oc_span zone;
    uint32_t tokens;       /* how many to have */
    uint64_t heartbeat_ns; /* below one second it is one second */
    uint64_t leaving_ns;   /* how long LEAVING is shown before LEFT */
};

struct oc_lifecycle_stats {
    uint64_t heartbeats;
    uint64_t coalesced;   /* heartbeats that fell into a second already told */
    uint64_t overwritten; /* our entry came back changed: another process with our id, or an echo */
    uint64_t tokens_lost; /* to conflicts */
    uint64_t tokens_back; /* of them, when their claimant was gone */
};

struct oc_lifecycle {
    struct oc_lifecycle_config cfg; /* its spans are copies */
    uint8_t *text;
    uint8_t *addr; /* in it, with room for every other */
    enum oc_lifecycle_phase phase;
    bool ready;       /* told before the entry was registered */
    uint32_t *tokens; /* ours, ascending */
    uint32_t token_count;
    /* Our tokens before the first conflict; each is ours again when nobody else claims it. */
    uint32_t *home;
    uint32_t home_count; /* 0: none is lost */
    uint64_t lost_at;    /* the ring's version when we last looked */
    int64_t registered_s;
    int64_t told_s;     /* timestamp of the last entry we put */
    int64_t repaired_s; /* wall second in which an overwritten entry was last put again */
    uint64_t next_beat_ns;
    uint64_t left_at_ns;
    struct oc_lifecycle_stats stats;
};

/* Whether others can do anything with this address: a host and a port, and the host is not the
 * wildcard. With ":9000" every node would take itself for the owner of everybody's keys. */
bool oc_ring_addr_ok(struct oc_span addr);

/* OC_E_INVALID for an id or an address that will not do, OC_E_EXHAUSTED. */
int oc_lifecycle_init(struct oc_lifecycle *l, const struct oc_lifecycle_config *cfg);
void oc_lifecycle_done(struct oc_lifecycle *l);

/* Register as JOINING. Call once the ring of others is known (after the first join, or when it is
 * clear that there is nobody). Tokens: the file's (may be none); else those of our entry as others
 * still know it; else new ones that nobody has. Tokens of an ACTIVE node are replaced. 0 and
 * *ret_effects, or OC_E_EXHAUSTED. */
int oc_lifecycle_start(struct oc_lifecycle *l, struct oc_ring *r, struct oc_rng *rng,
                       const uint32_t *file_tokens, uint32_t file_count, struct oc_now now,
                       uint32_t *ret_effects);

/* The store is open and the listener is bound: ACTIVE. May come before start. */
uint32_t oc_lifecycle_ready(struct oc_lifecycle *l, struct oc_ring *r, struct oc_now now);

/* The node cannot store values. It is JOINING again until the next oc_lifecycle_ready. */
uint32_t oc_lifecycle_withdraw(struct oc_lifecycle *l, struct oc_ring *r, struct oc_now now);

/* The ring's clock jumped (clock.h): send a heartbeat with the new time. */
uint32_t oc_lifecycle_clock_jumped(struct oc_lifecycle *l, struct oc_ring *r, int64_t jump_s,
                                   struct oc_now now);

/* Others reach us at another address from now on. One that will not do changes nothing. */
uint32_t oc_lifecycle_move(struct oc_lifecycle *l, struct oc_ring *r, struct oc_span addr,
                           struct oc_now now);

/* Stop taking keys: LEAVING now, LEFT after leaving_ns (by tick). Before start: DONE at once. */
uint32_t oc_lifecycle_leave(struct oc_lifecycle *l, struct oc_ring *r, struct oc_now now);

/* LEFT now, whatever leaving_ns says: what LEAVING was shown for is done. */
uint32_t oc_lifecycle_end(struct oc_lifecycle *l, struct oc_ring *r, struct oc_now now);

/* Time passed: heartbeat, LEFT when due, tokens back that were lost to a node that is gone. */
uint32_t oc_lifecycle_tick(struct oc_lifecycle *l, struct oc_ring *r, struct oc_now now);

/* The ring was merged: put our entry again when others changed it (a tombstone after we were
 * silent, an echo of an earlier life), and replace tokens that were lost to a conflict. */
uint32_t oc_lifecycle_merged(struct oc_lifecycle *l, struct oc_ring *r, struct oc_rng *rng,
                             struct oc_now now);

/* The earliest mono_ns at which tick has something to do; UINT64_MAX: nothing. */
uint64_t oc_lifecycle_next(const struct oc_lifecycle *l);

#endif
