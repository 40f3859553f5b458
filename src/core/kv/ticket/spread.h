/* Keeps a source from sending a popular block to everyone. It remembers who has read each block
 * lately. Once `fanout` managers have, it refers further requesters to them in turn. Those do the
 * same, so the copies spread as a tree. */
#ifndef OC_CORE_KV_TICKET_SPREAD_H
#define OC_CORE_KV_TICKET_SPREAD_H

#include "base/clock.h"
#include "core/kv/ticket/ticket.h"

#define OC_SPREAD_FANOUT_MAX 4u
#define OC_SPREAD_BLOCKS     8192u
/* Twice the life of a cached lookup. After that, requesters know the new copies themselves. */
#define OC_SPREAD_MEMORY_NS (10 * OC_NS_PER_S)

struct oc_spread_table {
    unsigned fanout; /* 0: off */
    struct oc_spread_entry *entries;
};

/* OC_E_EXHAUSTED without memory. A zeroed struct is off. */
int oc_spread_init(struct oc_spread_table *s, unsigned fanout);
void oc_spread_done(struct oc_spread_table *s);

/* Blocks are named by their insertion sequence. */
/* Whether this requester should read the block from us. */
bool oc_spread_allows(const struct oc_spread_table *s, uint64_t sequence,
                      const struct oc_kv_uuid *requester, uint64_t now_ns);
/* Whom it should ask instead, after oc_spread_allows has said no. */
struct oc_kv_uuid oc_spread_refer(struct oc_spread_table *s, uint64_t sequence);
/* A reader beyond the fanout takes the place of an earlier one, which may have lost its copy. */
void oc_spread_granted(struct oc_spread_table *s, uint64_t sequence,
                       const struct oc_kv_uuid *reader, uint64_t now_ns);

#endif
