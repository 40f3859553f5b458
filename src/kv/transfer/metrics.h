/* The metrics of reading from peers and of serving them. */
#ifndef OC_KV_TRANSFER_METRICS_H
#define OC_KV_TRANSFER_METRICS_H

#include "base/metrics.h"
#include "core/kv/request/miss.h"
#include "core/kv/ticket/ticket.h"

enum oc_kv_stage { OC_KV_DISCOVERY, OC_KV_WINDOW, OC_KV_AUTHORIZATION, OC_KV_READ, OC_KV_RELEASE };
enum oc_kv_fetch_status {
    OC_KV_FETCH_OK,
    OC_KV_FETCH_REJECTED,
    OC_KV_FETCH_ERROR,
    OC_KV_FETCH_CANCELLED
};
enum oc_kv_rejection { OC_KV_REJECTED_BYTES, OC_KV_REJECTED_SESSIONS };

#define OC_KV_TIMED .buckets = &oc_buckets_latency, .decimals = 9
#define OC_KV_TRANSFER_METRICS(X)                                                                  \
    X(COUNTER, FETCHES, "orbitkv_remote_fetch_total", "Fetches from peers, by status.",            \
      .labels = {&by_status})                                                                      \
    X(COUNTER, FETCH_BYTES, "orbitkv_remote_fetch_bytes_total",                                    \
      "Verified bytes fetched from peers for engines.")                                            \
    X(HISTOGRAM, FETCH_TIME, "orbitkv_remote_fetch_duration_seconds",                              \
      "Latency of a fetch from a peer.", OC_KV_TIMED)                                              \
    X(HISTOGRAM, STAGE_TIME, "orbitkv_remote_stage_duration_seconds",                              \
      "Latency of each stage of a fetch.", .labels = {&by_stage}, OC_KV_TIMED)                     \
    X(COUNTER, MISSES, "orbitkv_remote_misses_total",                                              \
      "Queries and lookups that peers could not complete.", .labels = {&by_miss})                  \
    X(COUNTER, COALESCED, "orbitkv_query_coalesced_reads_total",                                   \
      "Queries that joined a running fetch.")                                                      \
    X(GAUGE, RECORDS, "orbitkv_transfer_completion_outstanding",                                   \
      "Tickets in use or not yet acknowledged as closed.")                                         \
    X(COUNTER, CLOSE_RETRIES, "orbitkv_transfer_completion_retries_total",                         \
      "Repeated attempts to close a ticket.")                                                      \
    X(COUNTER, NO_RECORD, "orbitkv_transfer_completion_rejections_total",                          \
      "Fetches skipped because too many were waiting for a ticket.")                               \
    X(COUNTER, TICKET_WAITS, "orbitkv_transfer_ticket_waits_total",                                \
      "Fetches that waited for a ticket.")                                                         \
    X(COUNTER, PINGS, "orbitkv_peer_pings_total",                                                  \
      "Connections opened to check whether a peer responds.")                                      \
    X(COUNTER, STALLS, "orbitkv_peer_stalls_total",                                                \
      "Times that a peer stopped answering (--peer-stall-ms).")                                    \
    X(GAUGE, SLOW_PEERS, "orbitkv_slow_peers",                                                     \
      "Peers that send much more slowly than the others. /status names them.")                     \
    X(COUNTER, GRANT_WAITS, "orbitkv_transfer_grant_waits_total",                                  \
      "Authorizations that waited for the transfer budget.")                                       \
    X(GAUGE, GRANT_QUEUE, "orbitkv_transfer_grant_queue",                                          \
      "Authorizations that are waiting for the transfer budget.")                                  \
    X(COUNTER, RECEIVED_BYTES, "orbitkv_transfer_received_bytes_total",                            \
      "Payload bytes received, before verification.")                                              \
    X(COUNTER, SENT_BYTES, "orbitkv_transfer_sent_bytes_total",                                    \
      "Payload bytes sent to peers over TCP, or granted for another transport.")                   \
    X(COUNTER, STRIPED_BYTES, "orbitkv_transfer_striped_bytes_total",                              \
      "Received bytes of blocks that were each spread over several TCP connections.")              \
    X(COUNTER, ZERO_COPY_BYTES, "orbitkv_transfer_zero_copy_bytes_total",                          \
      "Payload bytes sent to peers over TCP without a copy.")                                      \
    X(COUNTER, READ_BY, "orbitkv_transport_read_bytes_total",                                      \
      "Verified bytes fetched from peers, by transport.", .labels = {&by_transport})               \
    X(COUNTER, GRANTED_BY, "orbitkv_transport_granted_bytes_total",                                \
      "Bytes that peers were allowed to read, by transport.", .labels = {&by_transport})           \
    X(GAUGE, OVERDUE_READS, "orbitkv_transport_reads_overdue",                                     \
      "Abandoned Mooncake reads that still own their buffers.")                                    \
    X(COUNTER, GRANTS, "orbitkv_transfer_grants_total", "Transfers granted to peers.")             \
    X(COUNTER, REFERRALS, "orbitkv_transfer_referrals_total",                                      \
      "Requesters that were referred to another copy (--transfer-fanout).")                        \
    X(COUNTER, RETURNS, "orbitkv_transfer_returns_total",                                          \
      "Grants to requesters that returned after a failed referral.")                               \
    X(COUNTER, RELEASES, "orbitkv_transfer_releases_total", "Granted transfers that have ended.")  \
    X(COUNTER, WINDOWS, "orbitkv_transfer_windows_opened_total", "Windows issued to peers.")       \
    X(GAUGE, HELD_BYTES, "orbitkv_transfer_reserved_bytes", "Bytes pinned for peers.")             \
    X(GAUGE, HOLDS, "orbitkv_transfer_lock_active", "Transfers that peers have been granted.")     \
    X(COUNTER, EXPIRED, "orbitkv_transfer_lock_timeouts_total",                                    \
      "Grants that were revoked after a timeout.  ")                                               \
    X(COUNTER, REJECTIONS, "orbitkv_transfer_lock_rejections_total",                               \
      "Authorizations refused by a budget.", .labels = {&by_rejection})                            \
    X(COUNTER, MOVED_IN_BYTES, "orbitkv_pooling_received_bytes_total",                             \
      "Verified bytes of blocks that peers have migrated here.")                                   \
    X(COUNTER, MOVED_BYTES, "orbitkv_pooling_moved_bytes_total",                                   \
      "Bytes of blocks migrated to peers.")                                                        \
    X(COUNTER, POOLING_FAILURES, "orbitkv_pooling_failures_total",                                 \
      "Migration offers to peers that failed or moved nothing.")                                   \
    X(COUNTER, POOLING_YIELDS, "orbitkv_pooling_yields_total",                                     \
      "Times that migration yielded to the engines' transfers.")                                   \
    X(GAUGE, SURPLUS_BYTES, "orbitkv_pooling_surplus_bytes",                                       \
      "Bytes in the pool that are evicted first, because a peer keeps them.")                      \
    X(COUNTER, SURPLUS_EVICTED, "orbitkv_pooling_surplus_evicted_bytes_total",                     \
      "Evicted bytes that were surplus.")                                                          \
    X(GAUGE, DRAINING, "orbitkv_pooling_draining",                                                 \
      "1 from the start of a drain until it is cancelled.")                                        \
    X(COUNTER, BAD_READS, "orbitkv_transfer_reads_refused_total",                                  \
      "Read requests that were malformed or had no valid token.")

#define OC_KV_TRANSFER_ID(kind, id, ...) OC_KV_T_##id,
enum oc_kv_transfer_metric { OC_KV_TRANSFER_METRICS(OC_KV_TRANSFER_ID) };

int oc_kv_transfer_metrics_new(struct oc_metrics **ret);
const char *oc_kv_miss_name(enum oc_kv_miss miss);
const char *oc_kv_transport_name(enum oc_transport transport);

/* For metrics with at most one label. */
static inline void oc_kv_count(struct oc_metrics *m, unsigned id, unsigned label, int64_t n) {
    oc_metrics_add(m, id, oc_metrics_series(m, id, label, 0, 0), n);
}
static inline void oc_kv_observe(struct oc_metrics *m, unsigned id, unsigned label, uint64_t ns) {
    oc_metrics_observe(m, id, oc_metrics_series(m, id, label, 0, 0), ns);
}
static inline void oc_kv_gauge(struct oc_metrics *m, unsigned id, uint64_t value) {
    oc_metrics_set(m, id, oc_metrics_series(m, id, 0, 0, 0), (int64_t)value);
}

#endif
