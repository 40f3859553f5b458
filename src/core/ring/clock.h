/* The ring's clock. Ring entries are ordered by timestamps in Unix seconds, so nodes must agree on
 * the time, and a step of one system clock must not disturb that. The ring's clock starts at the
 * system clock and then runs with the monotonic one. It changes in three ways:
 *   - It jumps to the time of the peers when most of them keep sending heartbeats with another
 *     time, or when one of them has the time to which our system clock was stepped.
 *   - It moves slowly towards the system clock, as far as the peers stay close.
 *   - On a node without peers or their tombstones it is the system clock.
 * Every `now` that core/ring gets should come from oc_ring_now. */
#ifndef OC_CORE_RING_CLOCK_H
#define OC_CORE_RING_CLOCK_H

#include "base/clock.h"
#include "base/span.h"

#define OC_RING_CLOCK_TOLERANCE_S 10 /* clocks that differ by no more agree */
#define OC_RING_CLOCK_PEERS       16

/* A peer whose heartbeats are outside the tolerance. */
struct oc_ring_clock_peer {
    uint64_t id;         /* a hash; 0: a free place */
    int64_t timestamp_s; /* its newest heartbeat */
    int64_t lead_s;      /* of that heartbeat over our clock */
    uint64_t heard_ns;   /* when it came */
    uint64_t since_ns;   /* when this lead was first seen */
    bool active;
};

struct oc_ring_clock {
    uint64_t offset_ns;       /* ring time minus monotonic time, modulo 2^64 */
    uint64_t tried_offset_ns; /* of the system clock, when we last jumped to it */
    struct oc_ring_clock_peer peers[OC_RING_CLOCK_PEERS];
};

struct oc_ring;

void oc_ring_clock_start(struct oc_ring *r, struct oc_now system);
struct oc_now oc_ring_now(const struct oc_ring *r, struct oc_now system);
/* How far the system clock is ahead of the ring's. */
int64_t oc_ring_clock_offset_s(const struct oc_ring *r, struct oc_now system);

/* Call once a second. `alone`: gossip knows no live peer. Returns the seconds by which the clock
 * jumped, usually 0; then call oc_lifecycle_clock_jumped. */
int64_t oc_ring_clock_tick(struct oc_ring *r, struct oc_span self, bool alone,
                           struct oc_now system);

/* Some peer's time disagrees with ours, and none agrees: our view of the ring may be wrong. */
bool oc_ring_clock_in_doubt(const struct oc_ring *r, struct oc_span self, struct oc_now now);

#endif
