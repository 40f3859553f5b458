/* What makes a retention belong to the cluster. A manager logs its engines' retains and releases as
 * notices, and each member reads that log from its own position. Notices name no keys.
 *
 * Notices can be late or repeated, and those of two managers can cross. So they have stamps, and a
 * release ends only a retention whose last retain is older. Stamps come from a clock that starts at
 * the wall time and jumps forward to that of any message. Two events can be misordered only if they
 * are closer together than both the clocks' difference and the delay of a notice. */
#ifndef OC_CORE_KV_LEASE_NOTICES_H
#define OC_CORE_KV_LEASE_NOTICES_H

#include "core/kv/lease/retention.h"

/* A member that falls further behind misses notices, and its retentions end by their own time. */
#define OC_KV_NOTICES_MAX 16384u
#define OC_KV_STAMP_MAX   ((uint64_t)INT64_MAX)

/* Wire numbers. */
enum oc_kv_notice_kind {
    OC_KV_NOTICE_RELEASED,
    OC_KV_NOTICE_RETAINED,
    OC_KV_NOTICE_OUTLASTS, /* answers RETAINED: the name already has a longer time */
    OC_KV_NOTICE_HANDED_OFF,
    OC_KV_NOTICE_OVERFLOW_ENDED, /* passes HANDED_OFF on to all members; see overflow.h */
    OC_KV_NOTICE_KINDS
};

struct oc_kv_notice {
    enum oc_kv_notice_kind kind;
    uint8_t share;
    struct oc_span name;
    uint64_t stamp;
    uint64_t expires_ns; /* on our monotonic clock */
    uint64_t addressee;  /* oc_hash_key of the only node id that it concerns; 0: all */
};

struct oc_kv_notices {
    struct oc_kv_retentions *retentions;
    uint64_t offset_ns;         /* of the clock from the monotonic one, modulo 2^64 */
    uint64_t end;               /* the position of the next notice */
    struct oc_kv_notice **ring; /* it is made for the first one */
};

void oc_kv_notices_init(struct oc_kv_notices *n, struct oc_kv_retentions *retentions,
                        uint64_t now_ns, uint64_t wall_ns);
void oc_kv_notices_done(struct oc_kv_notices *n);

/* A stamp above all that were given or heard before. */
uint64_t oc_kv_notices_stamp(struct oc_kv_notices *n, uint64_t now_ns);
/* A member's clock. One above OC_KV_STAMP_MAX is ignored. */
void oc_kv_notices_hear(struct oc_kv_notices *n, uint64_t stamp, uint64_t now_ns);

/* Stamps and logs what has just been done here. It copies the name. */
void oc_kv_notices_post(struct oc_kv_notices *n, struct oc_kv_notice notice, uint64_t now_ns);
/* Applies another manager's notice, which may log an answer. */
void oc_kv_notices_apply(struct oc_kv_notices *n, struct oc_kv_notice notice, uint64_t now_ns);
/* The next notice for this addressee from *position on, which it advances; or NULL. */
const struct oc_kv_notice *oc_kv_notices_next(const struct oc_kv_notices *n, uint64_t addressee,
                                              uint64_t *position);

#endif
