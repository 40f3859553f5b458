/* Why blocks were not delivered: as a tier reports it, and as an engine's request counts it. */
#ifndef OC_CORE_KV_REQUEST_MISS_H
#define OC_CORE_KV_REQUEST_MISS_H

#include <stdbool.h>

/* Why a tier did not supply a block. The names are the labels of the peers' metric. */
#define OC_KV_MISSES(X)                                                                            \
    X(NOT_FOUND, "not_found")                                                                      \
    X(NOT_REGISTERED, "not_registered")                                                            \
    X(DISCOVERY_TIMEOUT, "discovery_timeout")                                                      \
    X(DISCOVERY_FAILED, "discovery_failed")                                                        \
    X(WINDOW_TIMEOUT, "window_timeout")                                                            \
    X(AUTHORIZATION_TIMEOUT, "authorization_timeout")                                              \
    X(TRANSFER_TIMEOUT, "transfer_timeout")                                                        \
    X(UNREACHABLE, "unreachable")                                                                  \
    X(STALE, "stale")                                                                              \
    X(SOURCE_BUDGET, "source_budget")                                                              \
    X(TICKET_BUDGET, "ticket_budget")                                                              \
    X(POOL_FULL, "pool_full")                                                                      \
    X(TRANSFER_FAILED, "transfer_failed")                                                          \
    X(CHECKSUM, "checksum")                                                                        \
    X(BAD_REPLY, "bad_reply")

#define OC_KV_MISS_ID(id, name) OC_KV_MISS_##id,
enum oc_kv_miss { OC_KV_MISSES(OC_KV_MISS_ID) OC_KV_NO_MISS };

/* False if the tier works, and at most lacks the block. */
static inline bool oc_kv_is_failure(enum oc_kv_miss miss) {
    return miss != OC_KV_NO_MISS && miss != OC_KV_MISS_NOT_FOUND && miss != OC_KV_MISS_STALE;
}

/* The metrics of the SSD and the shared tier have fewer labels. This is the index into not_found,
 * checksum, io_error, timeout, pool_full and unavailable. */
unsigned oc_kv_storage_label(enum oc_kv_miss miss);
#define OC_KV_STORAGE_LABELS 6u

/* Why a queried block was not delivered. */
enum oc_kv_reason {
    OC_KV_NOT_CACHED,
    OC_KV_BUDGET,
    OC_KV_POOL_FULL,
    OC_KV_DEADLINE,
    OC_KV_CANCELLED,
    OC_KV_SSD_FAILED,
    OC_KV_PEER_FAILED,
    OC_KV_SHARED_FAILED,
    OC_KV_REASONS,
};

/* More exists, but there is no room for it. */
static inline bool oc_kv_is_limit(enum oc_kv_reason reason) {
    return reason == OC_KV_BUDGET || reason == OC_KV_POOL_FULL;
}

#endif
