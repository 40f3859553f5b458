/* What the service shows on its metrics page: one table (base/metrics.h). Names and labels that
 * existing dashboards use keep their meaning; there is none that never moves. */
#ifndef OC_OBJECT_METRICS_H
#define OC_OBJECT_METRICS_H

#include <stdbool.h>
#include <stdint.h>

#include "base/metrics.h"
#include "core/codec/resp_refusals.h"

/* Order of the method table. */
enum oc_svc_method {
    OC_SVC_M_PUT,
    OC_SVC_M_PUT_OBJECT,
    OC_SVC_M_GET,
    OC_SVC_M_DELETE,
    OC_SVC_M_LIST,
    OC_SVC_M_LIST_LOCAL,
    OC_SVC_M_LIST_VALUES,
    OC_SVC_M_LIST_LOCAL_VALUES,
    OC_SVC_M_TOPOLOGY,
    OC_SVC_M_MULTI_GET,
    OC_SVC_M_DELETE_PREFIX,
    OC_SVC_M_STAT,
    OC_SVC_M_PUT_IF,
    OC_SVC_M_DELETE_IF,
    OC_SVC_M_SET_TTL,
    OC_SVC_M_MULTI_PUT,
    OC_SVC_M_MULTI_DELETE,
    OC_SVC_METHODS,
};

/* Operations on the storage, and where the value lies: one record of the log, or a file of its own.
 */
enum oc_svc_storage_op { OC_SVC_O_PUT, OC_SVC_O_GET, OC_SVC_O_DELETE, OC_SVC_STORAGE_OPS };

extern const struct oc_metric_label oc_svc_by_method, oc_svc_by_status, oc_svc_by_op,
    oc_svc_by_value_op, oc_svc_by_place, oc_svc_by_direction, oc_svc_by_movers, oc_svc_by_size,
    oc_svc_by_network, oc_svc_by_error, oc_svc_by_client, oc_svc_by_usage, oc_svc_by_failed,
    oc_svc_by_handshake, oc_svc_by_route, oc_svc_by_owner, oc_svc_by_routing_error,
    oc_svc_by_member, oc_svc_by_entry, oc_svc_by_gossip, oc_svc_by_message, oc_svc_by_outcome,
    oc_svc_by_reason, oc_svc_by_health, oc_svc_by_role, oc_svc_by_presence, oc_svc_by_wait,
    oc_svc_by_command, oc_svc_by_close;
extern const struct oc_metric_buckets oc_svc_duration_buckets, oc_svc_size_buckets;

/* Counted as it happens. */
#define OC_SVC_COUNTED(X)                                                                          \
    X(COUNTER, rpc_requests, "ocache_rpc_requests_total", "Finished calls.",                       \
      .labels = {&oc_svc_by_method, &oc_svc_by_status})                                            \
    X(COUNTER, client_calls, "ocache_client_calls_total",                                          \
      "Finished gRPC and HTTP calls, without those from other nodes.",                             \
      .labels = {&oc_svc_by_outcome})                                                              \
    X(HISTOGRAM, rpc_duration, "ocache_rpc_duration_ms",                                           \
      "Request latency in milliseconds, including the transfer.", .labels = {&oc_svc_by_method},   \
      .buckets = &oc_svc_duration_buckets, .decimals = 6)                                          \
    X(COUNTER, errors, "ocache_errors_total", "Requests that failed with a storage error.",        \
      .labels = {&oc_svc_by_error, &oc_svc_by_failed})                                             \
    X(COUNTER, storage_operations, "ocache_storage_operations_total", "Storage operations.",       \
      .labels = {&oc_svc_by_op, &oc_svc_by_place, &oc_svc_by_status}, .sparse = true)              \
    X(COUNTER, storage_bytes, "ocache_storage_bytes_total", "Bytes of the values put and read.",   \
      .labels = {&oc_svc_by_value_op, &oc_svc_by_place})                                           \
    X(HISTOGRAM, object_size, "ocache_object_size_bytes", "Sizes of the objects put and read.",    \
      .labels = {&oc_svc_by_value_op}, .buckets = &oc_svc_size_buckets)                            \
    X(COUNTER, stream_bytes, "ocache_stream_bytes_transferred_total",                              \
      "Value bytes uploaded and downloaded.", .labels = {&oc_svc_by_direction})                    \
    X(COUNTER, hits, "ocache_cache_hits_total", "Gets that found their key.")                      \
    X(COUNTER, misses, "ocache_cache_misses_total", "Gets that did not find their key.")           \
    X(COUNTER, conditions_failed, "ocache_conditions_failed_total",                                \
      "Writes whose condition did not hold, counted by the node that decided.")                    \
    X(COUNTER, stale_reads, "ocache_stale_reads_total",                                            \
      "Values served that predate a rejoin and may be stale (-rejoin keep).", .sparse = true)      \
    X(COUNTER, values_omitted, "ocache_list_values_omitted_total",                                 \
      "Values omitted from list pages because they are too large.")                                \
    X(COUNTER, route_requests, "ocache_cluster_route_requests_total",                              \
      "Calls by where they were served.", .labels = {&oc_svc_by_route}, .sparse = true)            \
    X(COUNTER, key_lookups, "ocache_cluster_key_lookups_total", "Keys whose owner was looked up.", \
      .sparse = true)                                                                              \
    X(COUNTER, key_checks, "ocache_cluster_local_key_checks_total",                                \
      "Keys by whether this node owns them.", .labels = {&oc_svc_by_owner}, .sparse = true)        \
    X(COUNTER, routing_errors, "ocache_cluster_routing_errors_total",                              \
      "Calls to other nodes that could not be made.", .labels = {&oc_svc_by_routing_error},        \
      .sparse = true)                                                                              \
    X(COUNTER, forwarded_bytes, "ocache_cluster_forwarded_bytes_total",                            \
      "Value bytes forwarded between clients and other nodes.", .labels = {&oc_svc_by_direction},  \
      .sparse = true)                                                                              \
    X(COUNTER, resp_commands, "ocache_resp_commands_total", "Redis commands received.",            \
      .labels = {&oc_svc_by_command}, .sparse = true)                                              \
    X(COUNTER, resp_errors, "ocache_resp_errors_total", "Redis commands that got an error reply.", \
      .sparse = true)                                                                              \
    X(COUNTER, resp_failures, "ocache_resp_failures_total",                                        \
      "Redis commands that got an error reply although they were valid and permitted.",            \
      .sparse = true)                                                                              \
    X(HISTOGRAM, resp_duration, "ocache_resp_duration_ms",                                         \
      "Time until the reply to a Redis command on keys is complete, in milliseconds.",             \
      .buckets = &oc_svc_duration_buckets, .decimals = 6, .sparse = true)                          \
    X(COUNTER, resp_bytes, "ocache_resp_network_bytes_total",                                      \
      "Bytes sent and received on the Redis port.", .labels = {&oc_svc_by_network},                \
      .sparse = true)                                                                              \
    X(GAUGE, resp_connections, "ocache_resp_connections", "Open connections on the Redis port.",   \
      .sparse = true)                                                                              \
    X(COUNTER, resp_closed, "ocache_resp_closed_total",                                            \
      "Connections on the Redis port that the node closed.", .labels = {&oc_svc_by_close},         \
      .sparse = true)                                                                              \
    X(GAUGE, buffer_waiting, "ocache_buffer_waiting", "Operations waiting for a buffer.")          \
    X(COUNTER, buffer_waits, "ocache_buffer_waits_total",                                          \
      "Operations that had to wait for a buffer.")                                                 \
    X(COUNTER, buffer_refused, "ocache_buffer_waits_refused_total",                                \
      "Operations refused because no buffer was free.")

/* Asked for when the page is written. */
#define OC_SVC_NODE_METRICS(X)                                                                     \
    X(GAUGE, ready, "ocache_ready", "1 while this node is ready.")                                 \
    X(GAUGE, streams_active, "ocache_streams_active", "Calls in progress.")                        \
    X(GAUGE, connections_active, "ocache_connections_active", "Open connections.",                 \
      .labels = {&oc_svc_by_client})                                                               \
    X(COUNTER, connections_accepted, "ocache_connections_accepted_total", "Connections accepted.") \
    X(COUNTER, connections_refused, "ocache_connections_refused_total",                            \
      "Connections refused because too many are open.")                                            \
    X(COUNTER, handshakes, "ocache_tls_handshakes_total", "TLS handshakes by result.",             \
      .labels = {&oc_svc_by_handshake})                                                            \
    X(GAUGE, tls_expiry, "ocache_tls_certificate_expiry_seconds",                                  \
      "Unix time at which the node's certificate expires.")                                        \
    X(COUNTER, auth_refused, "ocache_auth_refused_total", "Requests without a valid token.")       \
    X(COUNTER, auth_denied, "ocache_auth_denied_total", "Requests outside their token's scope.")   \
    X(COUNTER, network_bytes, "ocache_network_bytes_total", "Bytes sent and received.",            \
      .labels = {&oc_svc_by_network})                                                              \
    X(COUNTER, calls_started, "ocache_rpc_calls_started_total",                                    \
      "Calls started, over all services.")                                                         \
    X(COUNTER, streams_refused, "ocache_rpc_streams_refused_total", "Streams refused by a limit.") \
    X(COUNTER, resets, "ocache_rpc_resets_received_total", "Streams that peers reset.")            \
    X(COUNTER, rapid_resets, "ocache_rpc_rapid_reset_closed_total",                                \
      "Connections closed for resetting too fast.")                                                \
    X(COUNTER, protocol_errors, "ocache_rpc_protocol_errors_total",                                \
      "Connections closed for breaking the protocol.")                                             \
    X(COUNTER, stalled, "ocache_rpc_stalled_closed_total",                                         \
      "Calls and connections ended for making no progress.")                                       \
    X(COUNTER, keepalive, "ocache_rpc_keepalive_closed_total",                                     \
      "Connections closed for not answering pings.")                                               \
    X(GAUGE, receive_used, "ocache_rpc_receive_used_bytes", "Request bytes not consumed yet.")     \
    X(COUNTER, receive_denied, "ocache_rpc_receive_denied_total",                                  \
      "Times that -receive-memory delayed a sender.")                                              \
    X(GAUGE, send_used, "ocache_rpc_send_used_bytes", "Response bytes queued.")                    \
    X(COUNTER, http1_requests, "ocache_http1_requests_total", "Requests over HTTP/1.1.")           \
    X(GAUGE, mover_queue, "ocache_mover_queue", "Jobs waiting for an I/O thread.",                 \
      .labels = {&oc_svc_by_movers})                                                               \
    X(COUNTER, mover_jobs, "ocache_mover_jobs_total", "Jobs submitted to I/O threads.",            \
      .labels = {&oc_svc_by_movers})                                                               \
    X(COUNTER, mover_refused, "ocache_mover_refused_total",                                        \
      "I/O jobs deferred because the queue was full.", .labels = {&oc_svc_by_movers})              \
    X(GAUGE, buffer_used, "ocache_buffer_used_bytes", "Value buffers in use.",                     \
      .labels = {&oc_svc_by_size})                                                                 \
    X(GAUGE, buffer_mapped, "ocache_buffer_mapped_bytes", "Value buffers allocated.",              \
      .labels = {&oc_svc_by_size})                                                                 \
    X(GAUGE, buffer_limit, "ocache_buffer_limit_bytes", "Limit on value buffers.",                 \
      .labels = {&oc_svc_by_size})                                                                 \
    X(GAUGE, forward_used, "ocache_cluster_forward_used_bytes", "Buffers in use for forwarding.",  \
      .sparse = true)                                                                              \
    X(COUNTER, forward_denied, "ocache_cluster_forward_denied_total",                              \
      "Times that no forwarding buffer was free.", .sparse = true)                                 \
    X(GAUGE, fs_free, "ocache_filesystem_free_bytes", "Free bytes of the data directory's volume.")

/* What the membership knows; 0 on a node that stands alone. */
#define OC_SVC_CLUSTER_METRICS(X)                                                                  \
    X(GAUGE, cluster_nodes, "ocache_cluster_nodes", "Nodes in the ring by their state.",           \
      .labels = {&oc_svc_by_member})                                                               \
    X(GAUGE, cluster_members, "ocache_cluster_gossip_members",                                     \
      "Nodes that take part in the gossip, this one included.")                                    \
    X(GAUGE, cluster_isolated, "ocache_cluster_isolated",                                          \
      "1 while this node expects peers and sees none, or refuses requests.")                       \
    X(COUNTER, misdirected, "ocache_cluster_misdirected_calls_total",                              \
      "Calls refused because they were meant for another node or cluster.")                        \
    X(GAUGE, cluster_clock_offset, "ocache_cluster_clock_offset_seconds",                          \
      "How far the system clock is ahead of the cluster's time; negative if it is behind.")        \
    X(COUNTER, gossip_foreign, "ocache_cluster_gossip_foreign_total",                              \
      "Gossip refused because it came from another cluster.")                                      \
    X(GAUGE, cluster_tokens, "ocache_cluster_tokens_owned",                                        \
      "Ring tokens (virtual nodes) of this node.")                                                 \
    X(GAUGE, cluster_epoch, "ocache_cluster_epoch",                                                \
      "The epoch that ocachecli shows, modulo 2^53: equal on nodes that see the same ring.")       \
    X(COUNTER, cluster_added, "ocache_cluster_nodes_added_total", "Nodes added to the ring.")      \
    X(COUNTER, cluster_removed, "ocache_cluster_nodes_removed_total",                              \
      "Nodes removed from the ring.")                                                              \
    X(COUNTER, cluster_down, "ocache_cluster_nodes_marked_down_total",                             \
      "Nodes whose heartbeat timed out.")                                                          \
    X(COUNTER, cluster_heartbeats, "ocache_cluster_heartbeats_total", "Heartbeats of this node.")  \
    X(COUNTER, cluster_updates, "ocache_cluster_ring_updates_total",                               \
      "Ring updates received, including heartbeats.")                                              \
    X(COUNTER, cluster_refused, "ocache_cluster_ring_refused_total", "Ring entries rejected.",     \
      .labels = {&oc_svc_by_entry})                                                                \
    X(COUNTER, cluster_absences, "ocache_cluster_absences_total",                                  \
      "Times that this node rejoined after others had served its keys.")                           \
    X(COUNTER, cluster_conflicts, "ocache_cluster_token_conflicts_total",                          \
      "Tokens that two nodes claimed.")                                                            \
    X(COUNTER, cluster_id_conflicts, "ocache_cluster_id_conflicts_total",                          \
      "Times that another process, or an earlier run, used this node's id.")                       \
    X(COUNTER, cluster_token_file, "ocache_cluster_token_file_writes_total",                       \
      "Writes of the token file.", .labels = {&oc_svc_by_outcome})                                 \
    X(COUNTER, cluster_probes, "ocache_cluster_probes_total", "Liveness probes sent.")             \
    X(COUNTER, cluster_probes_failed, "ocache_cluster_probes_failed_total",                        \
      "Liveness probes that got no answer.")                                                       \
    X(COUNTER, cluster_suspicions, "ocache_cluster_suspicions_total",                              \
      "Nodes that were suspected.")                                                                \
    X(COUNTER, cluster_deaths, "ocache_cluster_deaths_total", "Nodes that were declared dead.")    \
    X(COUNTER, cluster_refutations, "ocache_cluster_refutations_total",                            \
      "Times that this node refuted a suspicion.")                                                 \
    X(COUNTER, cluster_lookups, "ocache_cluster_seed_lookups_total", "DNS lookups of the seeds.",  \
      .labels = {&oc_svc_by_outcome})                                                              \
    X(COUNTER, gossip_packets, "ocache_cluster_gossip_packets_total", "Gossip packets.",           \
      .labels = {&oc_svc_by_network})                                                              \
    X(COUNTER, gossip_streams, "ocache_cluster_gossip_exchanges_total",                            \
      "Gossip streams, by the side that opened them.", .labels = {&oc_svc_by_network})             \
    X(COUNTER, gossip_bytes, "ocache_cluster_gossip_bytes_total", "Gossip bytes.",                 \
      .labels = {&oc_svc_by_network})                                                              \
    X(GAUGE, gossip_connections, "ocache_cluster_gossip_connections", "Open gossip connections.",  \
      .labels = {&oc_svc_by_network})                                                              \
    X(COUNTER, gossip_refused, "ocache_cluster_gossip_refused_total",                              \
      "Incoming gossip packets and connections rejected.", .labels = {&oc_svc_by_gossip})          \
    X(COUNTER, gossip_messages_refused, "ocache_cluster_gossip_messages_refused_total",            \
      "Gossip messages rejected.", .labels = {&oc_svc_by_message})                                 \
    X(COUNTER, gossip_failed, "ocache_cluster_gossip_failed_total",                                \
      "Outgoing gossip connections that failed.")                                                  \
    X(COUNTER, gossip_dropped, "ocache_cluster_gossip_dropped_total",                              \
      "Outgoing gossip dropped because a queue or buffer was full.")

/* What the store knows; 0 until it has loaded. */
#define OC_SVC_STORE_METRICS(X)                                                                    \
    X(GAUGE, keys, "ocache_keys_total", "Keys; expired ones count until they are swept.")          \
    X(GAUGE, bytes, "ocache_bytes_total", "Bytes of the stored values.")                           \
    X(GAUGE, key_bytes, "ocache_key_bytes", "Bytes of the keys.")                                  \
    X(GAUGE, index_bytes, "ocache_index_bytes", "Memory of the index.")                            \
    X(GAUGE, index_limit_bytes, "ocache_index_limit_bytes",                                        \
      "Memory that the index may use before values are evicted.")                                  \
    X(GAUGE, tombstones, "ocache_tombstones", "Tombstones in the index.")                          \
    X(GAUGE, segments, "ocache_segments_total", "Segments of the log.")                            \
    X(GAUGE, value_files, "ocache_value_files", "Values stored in separate files.")                \
    X(GAUGE, disk_usage, "ocache_disk_usage_bytes", "Bytes on disk, garbage included.",            \
      .labels = {&oc_svc_by_usage})                                                                \
    X(GAUGE, disk_cap, "ocache_disk_cap_bytes", "Disk limit.")                                     \
    X(GAUGE, disk_ratio, "ocache_disk_usage_ratio", "Disk usage as a fraction of the limit.",      \
      .decimals = 6)                                                                               \
    X(GAUGE, open_files, "ocache_fd_cache_size", "Segments and value files held open.")            \
    X(COUNTER, appended_bytes, "ocache_log_appended_bytes_total", "Bytes appended to the log.")    \
    X(COUNTER, appended_records, "ocache_log_appended_records_total",                              \
      "Records appended to the log.")                                                              \
    X(COUNTER, synced_bytes, "ocache_log_synced_bytes_total", "Bytes made durable.")               \
    X(COUNTER, syncs, "ocache_log_syncs_total", "Log fsyncs.")                                     \
    X(COUNTER, sync_failures, "ocache_log_sync_failures_total", "Log fsyncs that failed.")         \
    X(COUNTER, write_failures, "ocache_log_write_failures_total", "Log appends that failed.")      \
    X(COUNTER, corrupt, "ocache_corrupt_records_total", "Records that failed their checksum.")     \
    X(GAUGE, lost, "ocache_lost_entries", "Keys whose record proved unreadable.")                  \
    X(GAUGE, quarantined, "ocache_quarantined_segments", "Segments with unreadable parts.")        \
    X(COUNTER, checkpoints, "ocache_checkpoints_total", "Checkpoints written.")                    \
    X(GAUGE, checkpoint_bytes, "ocache_checkpoint_bytes", "Size of the last checkpoint.")          \
    X(GAUGE, live_bytes, "ocache_live_bytes", "Disk space used by live values.")                   \
    X(GAUGE, garbage_bytes, "ocache_garbage_bytes",                                                \
      "Disk space that is not live: garbage, reserved space and metadata.")                        \
    X(GAUGE, moved_segments, "ocache_moved_segments",                                              \
      "Segments that hold records copied by compaction or eviction.")                              \
    X(GAUGE, oldest_age, "ocache_oldest_age_seconds", "Age of the oldest segment of the log.")     \
    X(COUNTER, cleaned, "ocache_cleaner_keys_deleted_total",                                       \
      "Keys removed because they expired, were evicted, were unreadable or were stale (-rejoin "   \
      "drop).",                                                                                    \
      .labels = {&oc_svc_by_reason})                                                               \
    X(COUNTER, evicted_bytes, "ocache_cleaner_bytes_freed_total", "Bytes of evicted values.")      \
    X(COUNTER, evicted_files, "ocache_evicted_files_total",                                        \
      "Evicted values that were stored in separate files.")                                        \
    X(COUNTER, compactions, "ocache_recompaction_segments_total", "Segments compacted.")           \
    X(COUNTER, copied_records, "ocache_recompaction_entries_copied_total",                         \
      "Records copied by compaction.")                                                             \
    X(COUNTER, copied_bytes, "ocache_recompaction_bytes_copied_total",                             \
      "Bytes copied by compaction.")                                                               \
    X(COUNTER, kept_records, "ocache_eviction_entries_kept_total",                                 \
      "Records copied because the eviction policy keeps them.")                                    \
    X(COUNTER, kept_bytes, "ocache_eviction_bytes_kept_total",                                     \
      "Bytes copied because the eviction policy keeps them.")                                      \
    X(COUNTER, reclaimed_segments, "ocache_reclaimed_segments_total", "Segments removed.")         \
    X(COUNTER, reclaimed_bytes, "ocache_recompaction_bytes_freed_total",                           \
      "Bytes of the segments that were removed.")                                                  \
    X(COUNTER, reclaim_read, "ocache_reclaim_read_bytes_total", "Bytes read to reclaim space.")    \
    X(COUNTER, carried, "ocache_carried_tombstones_total",                                         \
      "Tombstones copied because an older record may still be on disk.")                           \
    X(COUNTER, space_refused, "ocache_space_refused_total",                                        \
      "Times that a write found no space and nothing to reclaim.")                                 \
    X(GAUGE, unlink_queue, "ocache_deletion_queue_depth", "Value files that wait to be removed.")  \
    X(GAUGE, unlink_queue_bytes, "ocache_deletion_queue_bytes",                                    \
      "Disk space of the value files that wait to be removed.")                                    \
    X(COUNTER, memory_hits, "ocache_memory_hits_total", "Lookups that found the value in memory.") \
    X(COUNTER, memory_misses, "ocache_memory_misses_total",                                        \
      "Lookups that did not find the value in memory.")                                            \
    X(COUNTER, memory_inserted, "ocache_memory_inserted_total",                                    \
      "Values added to the memory tier.")                                                          \
    X(COUNTER, memory_evicted, "ocache_memory_evicted_total",                                      \
      "Values evicted from the memory tier.")                                                      \
    X(COUNTER, memory_refused, "ocache_memory_refused_total",                                      \
      "Values that did not fit in the memory tier.")                                               \
    X(GAUGE, memory_values, "ocache_memory_values", "Values in memory.")                           \
    X(GAUGE, memory_used, "ocache_memory_used_bytes", "Memory used by the memory tier.")           \
    X(GAUGE, memory_mapped, "ocache_memory_mapped_bytes",                                          \
      "Memory mapped by the memory tier, including free pages.")                                   \
    X(GAUGE, memory_limit, "ocache_memory_limit_bytes", "Limit of the memory tier (-memory).")     \
    X(COUNTER, recovery_runs, "ocache_recovery_runs_total", "Completed recoveries at startup.")    \
    X(COUNTER, recovered, "ocache_recovery_keys_recovered_total", "Keys recovered at startup.")    \
    X(GAUGE, recovery_bytes, "ocache_recovery_bytes", "Bytes read at start.")                      \
    X(GAUGE, recovery_cut, "ocache_recovery_cut_bytes",                                            \
      "Bytes dropped at start after a power loss.")                                                \
    X(GAUGE, recovery_dropped, "ocache_recovery_dropped_values",                                   \
      "Values dropped at start because they may have been replaced or have expired.")              \
    X(GAUGE, recovery_ms, "ocache_recovery_duration_ms", "Duration of the recovery at startup.")

/* 0 on a node without replication. */
#define OC_SVC_REPLICA_METRICS(X)                                                                  \
    X(GAUGE, replica_factor, "ocache_replication_factor",                                          \
      "Replication factor in effect; 0 on a node without replication.")                            \
    X(GAUGE, replica_next_factor, "ocache_replication_next_factor",                                \
      "Replication factor after the pending change, if any.")                                      \
    X(GAUGE, replica_fallback, "ocache_replication_fallback",                                      \
      "1 while a node of the ring does not replicate, so that keys have one copy.")                \
    X(GAUGE, replica_members, "ocache_replication_members",                                        \
      "Members by health, as this node sees them.", .labels = {&oc_svc_by_health})                 \
    X(GAUGE, replica_roles, "ocache_replication_member_roles", "Members by role.",                 \
      .labels = {&oc_svc_by_role})                                                                 \
    X(GAUGE, replica_presences, "ocache_replication_member_presences", "Members by presence.",     \
      .labels = {&oc_svc_by_presence})                                                             \
    X(GAUGE, replica_awaited, "ocache_replication_awaited_members",                                \
      "Members that a join, a drain or a change of the factor waits for.",                         \
      .labels = {&oc_svc_by_wait})                                                                 \
    X(GAUGE, replica_under, "ocache_replication_under_replicated_ratio",                           \
      "Share of the ring with fewer up-to-date owners up than the factor. An upper bound "         \
      "while members are filling, as after a removal.",                                            \
      .decimals = 6)                                                                               \
    X(GAUGE, replica_unavailable, "ocache_replication_unavailable_ratio",                          \
      "1 while this node refuses requests, for example without a majority; otherwise 0. /ready "   \
      "has the cause.",                                                                            \
      .decimals = 6)                                                                               \
    X(GAUGE, replica_copy_left, "ocache_replication_copy_remaining_entries",                       \
      "Entries that this node's current copy pass has yet to check.")                              \
    X(GAUGE, replica_copy_total, "ocache_replication_copy_entries",                                \
      "All entries of this node's current copy pass; 0 if there is none.")                         \
    X(GAUGE, replica_hints, "ocache_replication_hints",                                            \
      "Hints that this node holds for other members.")                                             \
    X(GAUGE, replica_hint_bytes, "ocache_replication_hint_bytes", "Memory used by hints.")         \
    X(GAUGE, replica_pending, "ocache_replication_pending_writes",                                 \
      "Writes stored here and not yet known to be committed.")                                     \
    X(GAUGE, replica_markers, "ocache_replication_markers",                                        \
      "Entries that stand for a deleted or outdated value.")                                       \
    X(COUNTER, replica_hints_recorded, "ocache_replication_hints_recorded_total",                  \
      "Hints recorded for members that missed a write.")                                           \
    X(COUNTER, replica_hints_delivered, "ocache_replication_hints_delivered_total",                \
      "Hints delivered.")                                                                          \
    X(COUNTER, replica_hint_overflows, "ocache_replication_hint_overflows_total",                  \
      "Times that -hint-memory ran out, which invalidates a member's entries.")                    \
    X(COUNTER, replica_journal_failures, "ocache_replication_journal_failures_total",              \
      "Failed writes to coordinator/replica.")                                                     \
    X(COUNTER, replica_offered, "ocache_replication_keys_offered_total",                           \
      "Keys offered to other members by copy passes and repairs.")                                 \
    X(COUNTER, replica_values_sent, "ocache_replication_values_sent_total",                        \
      "Values sent to other members in the background.")                                           \
    X(COUNTER, replica_bytes_sent, "ocache_replication_sent_bytes_total",                          \
      "Bytes of the values sent in the background.")                                               \
    X(COUNTER, replica_leftovers, "ocache_replication_leftovers_removed_total",                    \
      "Entries removed because this node no longer owns them.")                                    \
    X(COUNTER, replica_repairs, "ocache_replication_repairs_total",                                \
      "Comparisons with another member's digest.")                                                 \
    X(COUNTER, replica_completed, "ocache_replication_completed_writes_total",                     \
      "Writes that this node completed because no commit arrived.")                                \
    X(COUNTER, replica_hellos, "ocache_replication_hellos_total", "Hellos sent to other members.") \
    X(COUNTER, replica_views, "ocache_replication_view_changes_total",                             \
      "Changes of the member table.")                                                              \
    X(COUNTER, replica_resets, "ocache_replication_resets_total",                                  \
      "Times that this node dropped its values because its data directory had lost writes.")       \
    X(COUNTER, replica_range_drops, "ocache_replication_range_drops_total",                        \
      "Times that this node dropped values because another had lost track of its writes.")         \
    X(COUNTER, replica_lent, "ocache_replication_values_lent_total",                               \
      "Values sent to another owner that lacked them when they were read.")                        \
    X(COUNTER, replica_aside, "ocache_replication_passed_over_total",                              \
      "Times that this node was passed over because it held up writes.")                           \
    X(GAUGE, replica_zone_risk, "ocache_replication_depends_on_one_zone",                          \
      "1 if there are several zones, and one of them has at least half of the votes.")             \
    X(COUNTER, replica_rejoins, "ocache_replication_rejoins_total",                                \
      "Times that this node was removed and joined again.")

#define OC_SVC_METRIC_ID(kind, id, ...) OC_SVC_X_##id,
enum oc_svc_metric {
    OC_SVC_COUNTED(OC_SVC_METRIC_ID) OC_SVC_NODE_METRICS(OC_SVC_METRIC_ID)
        OC_SVC_CLUSTER_METRICS(OC_SVC_METRIC_ID) OC_SVC_REPLICA_METRICS(OC_SVC_METRIC_ID)
            OC_SVC_STORE_METRICS(OC_SVC_METRIC_ID) OC_SVC_METRIC_COUNT
};
#undef OC_SVC_METRIC_ID

/* Where a call went. */
enum oc_svc_routed {
    OC_SVC_ROUTE_LOCAL,
    OC_SVC_ROUTE_FORWARDED,
    OC_SVC_ROUTE_ALL,
    OC_SVC_ROUTE_HOPS,
    OC_SVC_ROUTE_NOBODY,
    OC_SVC_ROUTE_FAILED,
};

/* Why a connection on the Redis port was closed. */
enum oc_svc_resp_close {
    OC_SVC_RESP_PROTOCOL,
    OC_SVC_RESP_HANDSHAKE,
    OC_SVC_RESP_STALLED,
    OC_SVC_RESP_IDLE,
    OC_SVC_RESP_MEMORY,
    OC_SVC_RESP_BROKEN, /* a read failed in the middle of a value */
};

struct oc_svc;

int oc_svc_metrics_new(struct oc_svc *s);

/* One without labels. */
void oc_svc_count(struct oc_svc *s, enum oc_svc_metric which, int64_t n);
void oc_svc_count_upload(struct oc_svc *s, uint64_t bytes);
void oc_svc_count_download(struct oc_svc *s, uint64_t bytes);
void oc_svc_count_call(struct oc_svc *s, enum oc_svc_method method, int code, uint64_t duration_ns,
                       bool from_peer);
/* A Redis command that is not supported, as for oc_refusals_add. */
void oc_svc_count_refusal(struct oc_svc *s, struct oc_span command, struct oc_span sub);
/* A copy of the table's entry. False: there are not so many. */
bool oc_svc_refusal_at(struct oc_svc *s, unsigned index, struct oc_refusal *ret);
/* A write that was committed, or not: code is its result. */
void oc_svc_count_write(struct oc_svc *s, bool is_delete, bool file, int code, uint64_t bytes);
/* A read that ended: 0 with the object's size, OC_E_NOT_FOUND (a miss) or a failure. */
void oc_svc_count_read(struct oc_svc *s, bool file, int code, uint64_t bytes);
void oc_svc_count_route(struct oc_svc *s, enum oc_svc_routed where);
void oc_svc_count_routing_error(struct oc_svc *s, int code);
void oc_svc_count_forwarded(struct oc_svc *s, bool upload, uint64_t bytes);
/* A failure of the storage; method is enum oc_svc_method or -1. */
void oc_svc_count_error(struct oc_svc *s, int method);

#endif
