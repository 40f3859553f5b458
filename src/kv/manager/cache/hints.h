/* Runs the retentions (core/kv/lease/retention.h) on the control loop. A retention and a prefetch
 * both bring their keys in with a set whose waiter has `prefetch`. */
#ifndef OC_KV_MANAGER_CACHE_HINTS_H
#define OC_KV_MANAGER_CACHE_HINTS_H

#include "core/kv/lease/notices.h"
#include "io/loop.h"

struct oc_kv_cache;
struct oc_kv_lease;
struct oc_kv_set_part;
struct oc_kv_waiter;

struct oc_kv_hints {
    struct oc_kv_retentions retentions;
    /* Gets what the other managers must hear of. NULL: standalone. */
    void (*on_notice)(void *arg, struct oc_kv_notice notice);
    void *on_notice_arg;
    struct oc_loop *loop;
    struct oc_timer timer;   /* runs only while keys are retained */
    struct oc_list requests; /* whose keys are being marked, in order */
    struct oc_timer marker;
};

/* `h` must be the member of a struct oc_kv_cache. */
void oc_kv_hints_start(struct oc_kv_hints *h, struct oc_kv_store *store, struct oc_loop *loop,
                       uint64_t limit_bytes);
/* Ends all retentions. */
void oc_kv_hints_stop(struct oc_kv_hints *h);

static inline void oc_kv_hints_post(const struct oc_kv_hints *h, struct oc_kv_notice notice) {
    if (h->on_notice != NULL) {
        h->on_notice(h->on_notice_arg, notice);
    }
}

/* As oc_kv_retain, for at most OC_KV_REQUEST_PARTS parts. OC_AGAIN: the keys are retained, but some
 * are not in the pool. */
int oc_kv_hints_retain(struct oc_kv_hints *h, struct oc_kv_retention_name name, uint64_t ttl_ms,
                       const struct oc_kv_set_part *parts, size_t part_count, struct oc_error *err);
/* The same in slices, for at most OC_KV_REQUEST_KEYS keys, followed by their prefetch. It is an
 * operation as in cache.h, with a refusal as its error. An interrupt ends only the prefetch. */
void oc_kv_cache_retain(struct oc_kv_cache *c, struct oc_kv_retention_name name, uint64_t ttl_ms,
                        const struct oc_kv_set_part *parts, size_t part_count,
                        struct oc_kv_lease *lease, struct oc_kv_waiter *w);
/* As oc_kv_handoff_begin, for at most OC_KV_REQUEST_PARTS parts. */
int oc_kv_hints_begin_handoff(struct oc_kv_hints *h, struct oc_kv_retention_name name,
                              uint64_t ttl_ms, const struct oc_kv_set_part *parts,
                              size_t part_count, const void *saver, struct oc_error *err);
/* As oc_kv_retention_release, on every member. Earlier requests for the name mark nothing more. */
uint64_t oc_kv_hints_release(struct oc_kv_hints *h, struct oc_kv_retention_name name);

#endif
