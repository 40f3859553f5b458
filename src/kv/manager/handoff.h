/* The reader's side of a handoff, and the source's answers to it. The handoff itself is a
 * retention (hints.h).
 *
 * A reader names a handoff as "SOURCE/NAME". That text has passed through clients, so the source is
 * only ever looked up among the members, and is asked only about the reader's own keys. */
#ifndef OC_KV_MANAGER_HANDOFF_H
#define OC_KV_MANAGER_HANDOFF_H

#include "kv/manager/cache/cache.h"

/* This manager as a SOURCE: its node id, or "" if it is standalone. */
const char *oc_kv_handoff_source(const struct oc_kv_cache *c);

/* An operation as in load.h, without blocks in its result. It ends when each key is here or at the
 * source, when no more of them can come, or after `limit_ms`. The source's copies are then in the
 * candidate cache, so a load of them asks no catalog.
 *
 * OC_E_PRECONDITION: the source is unknown, but its blocks may come through the shared tier. */
void oc_kv_handoff_await(struct oc_kv_cache *c, struct oc_span handoff, uint64_t limit_ms,
                         const struct oc_kv_set_part *parts, size_t part_count,
                         struct oc_kv_waiter *w);
/* Ends the handoff here and at its source. A NAME alone ends it on every member. */
void oc_kv_handoff_end(struct oc_kv_cache *c, uint8_t share, struct oc_span handoff);

extern const struct oc_method oc_kv_handoff_method;

#endif
