/* The handoffs that this manager's limit on pins has displaced. Pooling passes their blocks to
 * peers, which pin them under the same name. A record stays until its handoff ends, so that those
 * peers can be told. At a limit, the oldest records are forgotten. */
#ifndef OC_CORE_KV_LEASE_OVERFLOW_H
#define OC_CORE_KV_LEASE_OVERFLOW_H

#include "base/list.h"
#include "base/span.h"

struct oc_kv_displaced {
    struct oc_list link;
    uint8_t share;
    struct oc_span name;
    uint64_t expires_ns;
    size_t offered, count; /* of `codes` */
    uint64_t codes[];      /* parents first */
};

struct oc_kv_overflow {
    struct oc_list waiting, offered; /* oldest first */
    size_t records, codes;
    /* There is a new record. It must not call the store. NULL: none are kept. */
    void (*on_work)(void *arg);
    void *on_work_arg;
};

void oc_kv_overflow_init(struct oc_kv_overflow *o);
void oc_kv_overflow_clear(struct oc_kv_overflow *o);
/* A record whose codes the caller fills in, or NULL. It copies the name. */
struct oc_kv_displaced *oc_kv_overflow_add(struct oc_kv_overflow *o, uint8_t share,
                                           struct oc_span name, uint64_t expires_ns, size_t count);
/* The oldest record with blocks to offer, or NULL. */
struct oc_kv_displaced *oc_kv_overflow_next(struct oc_kv_overflow *o, uint64_t now_ns);
/* The handoff has ended. Returns whether peers may have pinned some of it. */
bool oc_kv_overflow_end(struct oc_kv_overflow *o, uint8_t share, struct oc_span name);

#endif
