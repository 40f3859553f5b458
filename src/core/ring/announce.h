/* What the ring tells others through the membership: each change once, and what it asks for. The
 * one place where the two meet, so that every driver does the same. */
#ifndef OC_CORE_RING_ANNOUNCE_H
#define OC_CORE_RING_ANNOUNCE_H

#include "base/rng.h"
#include "core/ring/kv.h"
#include "core/swim/swim.h"

/* Call after everything that may have changed the ring. An entry goes out whole when anything but
 * its heartbeat changed, when it is a tombstone, or when some member would not understand a
 * heartbeat alone; 60 bytes instead of 2,600 otherwise. Messages that find no room reach others by
 * push/pull.
 *
 * Whoever hears heartbeats of an entry that it does not have asks its owner for everything, after a
 * moment in which the entry itself may come. `self`: our id. */
void oc_ring_announce(struct oc_ring *r, struct oc_swim *s, struct oc_span self, struct oc_rng *rng,
                      struct oc_now now);

#endif
