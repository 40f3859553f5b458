/* Runs the retentions (core/block/retention.h) on the control loop. A retention and a prefetch
 * both bring their keys in with a set whose waiter has `prefetch`. */
#ifndef OC_KV_MANAGER_HINTS_H
#define OC_KV_MANAGER_HINTS_H

#include "core/block/retention.h"
#include "io/loop.h"

struct oc_kv_cache;
struct oc_kv_set_part;

struct oc_kv_hints {
    struct oc_kv_retentions retentions;
    struct oc_loop *loop;
    struct oc_timer timer; /* runs only while keys are retained */
};

void oc_kv_hints_start(struct oc_kv_hints *h, struct oc_kv_store *store, struct oc_loop *loop,
                       uint64_t limit_bytes);
/* Ends all retentions. */
void oc_kv_hints_stop(struct oc_kv_hints *h);

/* As oc_kv_retain, for at most OC_KV_REQUEST_PARTS parts. OC_AGAIN: the keys are retained, but some
 * are not in the pool. */
int oc_kv_hints_retain(struct oc_kv_hints *h, struct oc_kv_retention_name name, uint64_t ttl_ms,
                       const struct oc_kv_set_part *parts, size_t part_count, struct oc_error *err);

#endif
