/* The handoffs that this manager's limit on pins has displaced. Pooling passes their blocks to
 * peers, which pin them under the same name. A record stays until its handoff ends, so that those
 * peers can be told. At its limit, a tenant forgets its own records. */
#ifndef OC_CORE_KV_LEASE_OVERFLOW_H
#define OC_CORE_KV_LEASE_OVERFLOW_H

#include "base/list.h"
#include "base/span.h"
#include "core/kv/lease/ration.h"

#define OC_KV_OVERFLOW_PAUSE_MS 100u

struct oc_kv_displaced {
    struct oc_list link;
    uint8_t share;
    struct oc_span name;
    uint64_t expires_ns;
    bool is_saved; /* no more of its blocks will arrive */
    bool was_offered;
    size_t next, count; /* of `codes`; those before `next` are placed, or were not here */
    uint64_t codes[];   /* parents first; 0 once a peer has the block */
};

struct oc_kv_overflow {
    struct oc_list waiting, offered;
    struct oc_kv_displaced *moving; /* the one that pooling works on; NULL once it has ended */
    size_t records;
    struct oc_kv_ration record_ration, code_ration;
    uint64_t paused_until_ns[OC_KV_SHARES_MAX];
    /* There are blocks to offer. It must not call the store. May be NULL. */
    void (*on_work)(void *arg);
    void *on_work_arg;
};

void oc_kv_overflow_init(struct oc_kv_overflow *o, size_t share_count);
void oc_kv_overflow_clear(struct oc_kv_overflow *o);
/* A record whose codes the caller fills in, or NULL. It copies the name. */
struct oc_kv_displaced *oc_kv_overflow_add(struct oc_kv_overflow *o, uint8_t share,
                                           struct oc_span name, uint64_t expires_ns, size_t count);
/* The next record with blocks to offer now, or NULL. */
struct oc_kv_displaced *oc_kv_overflow_next(struct oc_kv_overflow *o, uint64_t now_ns);
/* No peer has taken any of `moving`. Its tenant pauses, and then tries its other records first. */
void oc_kv_overflow_refused(struct oc_kv_overflow *o, uint64_t now_ns);
/* The handoff's last blocks have arrived, so those that were missing are looked for again. */
void oc_kv_overflow_note_saved(struct oc_kv_overflow *o, uint8_t share, struct oc_span name);
/* Whether this handoff was displaced, and no more of its blocks will arrive. */
bool oc_kv_overflow_has_saved(struct oc_kv_overflow *o, uint8_t share, struct oc_span name);
/* The handoff has ended. Returns whether peers may have pinned some of it. */
bool oc_kv_overflow_end(struct oc_kv_overflow *o, uint8_t share, struct oc_span name);

#endif
