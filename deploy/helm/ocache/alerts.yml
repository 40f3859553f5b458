# Do not edit: tools/gendocs copies this from deploy/prometheus/alerts.yml.
# Alerts of an OCache node. `severity: page` wants somebody now, `ticket` somebody tomorrow.
# Every expression is tested in alerts_test.yml; docs/reference/object/metrics.md says what the metrics mean.
# increase() does not see the first sample of a series, so alerts on single events also fire for a new series above 0 (`unless … offset`).
groups:
  - name: ocache
    rules:
      - alert: OcacheDown
        expr: up{job="ocache"} == 0
        for: 2m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} is down"
          description: "No metrics for two minutes. The process has exited, or its HTTP port is unreachable."
      - alert: OcacheNotReady
        expr: ocache_ready == 0
        for: 10m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} is running but not ready"
          description: "Loading has failed, loading or a refill has taken more than ten minutes, the node is cut off, or shutdown is stuck. /ready gives the reason."
      - alert: OcacheRestarts
        expr: changes(process_start_time_seconds{job="ocache"}[30m]) > 2
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} restarted {{ $value }} times in half an hour"
          description: "Check its log, and the kernel log for out-of-memory kills. After such kills, review the memory sizing."

      - alert: OcacheRequestErrors
        expr: |
          sum by (instance) (rate(ocache_rpc_requests_total{status="error"}[5m]))
            / sum by (instance) (rate(ocache_rpc_requests_total[5m])) > 0.05
        for: 10m
        labels: {severity: page}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the calls to {{ $labels.instance }} fail"
          description: "Misses and invalid arguments do not count. See the failures by method, or use -request-logging."
      - alert: OcacheStorageErrors
        expr: sum by (instance) (increase(ocache_errors_total[10m])) > 0
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} has storage errors"
          description: "Disk errors, a full volume, or a disk limit that cannot be met. Check the disk and its free space."
      - alert: OcacheSlowGets
        expr: |
          histogram_quantile(0.99, sum by (instance, le) (rate(ocache_rpc_duration_ms_bucket{method="Get"}[5m]))) > 100
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "The p99 Get latency of {{ $labels.instance }} is {{ $value | humanize }} ms"
          description: "A busy disk, exhausted buffers, or large values: latency includes the whole transfer."
      - alert: OcacheLowHitRatio
        expr: |
          rate(ocache_cache_hits_total[1h]) / (rate(ocache_cache_hits_total[1h]) + rate(ocache_cache_misses_total[1h])) < 0.5
            and rate(ocache_cache_hits_total[1h]) + rate(ocache_cache_misses_total[1h]) > 10
        for: 1h
        labels: {severity: ticket}
        annotations:
          summary: "The hit ratio of {{ $labels.instance }} is only {{ $value | humanizePercentage }}"
          description: "The disk limit is too small, values expire too early, or clients read keys that were never written. If scans displace hot values, try -eviction-policy s3fifo."

      - alert: OcacheCorruptRecords
        expr: |
          increase(ocache_corrupt_records_total[1h]) > 0
            or (ocache_corrupt_records_total > 0 unless ocache_corrupt_records_total offset 15m)
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} found {{ $value | humanize }} corrupt records"
          description: "They were treated as misses. Check this machine's disk and memory."
      - alert: OcacheQuarantine
        expr: ocache_quarantined_segments > 0
        for: 1h
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} keeps {{ $value }} segments with unreadable parts"
          description: "Their readable records are still served. Check the disk."
      - alert: OcacheLogFails
        expr: |
          increase(ocache_log_write_failures_total[10m]) + increase(ocache_log_sync_failures_total[10m]) > 0
            or (ocache_log_write_failures_total + ocache_log_sync_failures_total > 0 unless ocache_log_write_failures_total offset 10m)
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} cannot write or fsync its log"
          description: "Puts are failing, or acknowledged writes may not survive a power loss. Check the kernel log. If the disk has failed, stop the node so that its keys fail over."
      - alert: OcacheVolumeFull
        expr: ocache_filesystem_free_bytes < 1073741824
        for: 10m
        labels: {severity: page}
        annotations:
          summary: "{{ $value | humanize1024 }}B are left on the volume of {{ $labels.instance }}"
          description: "Check what else uses the volume, or lower -max-disk-usage."
      - alert: OcachePowerLoss
        expr: ocache_recovery_cut_bytes > 0
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} lost the last {{ $value | humanize1024 }}B of its log in a power loss"
          description: "-sync controls how much can be lost. The alert clears at the next restart."

      - alert: OcacheCertificateExpires
        expr: ocache_tls_certificate_expiry_seconds > 0 and ocache_tls_certificate_expiry_seconds - time() < 14 * 86400
        labels: {severity: ticket}
        annotations:
          summary: "the TLS certificate of {{ $labels.instance }} expires in less than two weeks"
          description: "Replace the certificate."
      - alert: OcacheConnectionsRefused
        expr: increase(ocache_connections_refused_total[10m]) > 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} is refusing connections"
          description: "It has reached -max-connections or the limit on open files. Raise both."
      - alert: OcacheBuffersExhausted
        expr: increase(ocache_buffer_waits_refused_total[10m]) > 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} refused {{ $value | humanize }} operations because no buffer was free"
          description: "More large transfers than -buffer-memory allows, or clients that read too slowly. Raise it, or find those clients."
      - alert: OcacheFileDescriptors
        expr: process_open_fds{job="ocache"} / process_max_fds{job="ocache"} > 0.85
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its file descriptors"
          description: "Raise LimitNOFILE, or lower -max-connections."
      - alert: OcacheUnexpected
        expr: |
          sum by (instance, site, check) (
            increase(ocache_unexpected_total[1h]) > 0 or (ocache_unexpected_total unless ocache_unexpected_total offset 15m)
          ) > 0
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }}: the check {{ $labels.check }} failed at {{ $labels.site }}"
          description: "A non-fatal internal check failed. Please report it with the log."

      - alert: OcacheNoSpace
        expr: increase(ocache_space_refused_total[10m]) > 0
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} has no space for writes"
          description: "Puts wait or fail: space is not reclaimed as fast as it is written. Free disk space, raise -max-disk-usage, or reduce the write rate."
      - alert: OcacheEvictsYoungValues
        expr: rate(ocache_cleaner_keys_deleted_total{reason="disk_limit"}[1h]) > 0 and on (instance) ocache_oldest_age_seconds < 3600
        for: 1h
        labels: {severity: ticket}
        annotations:
          summary: "Values at {{ $labels.instance }} are evicted within an hour of their put"
          description: "The disk limit is small for this write rate. Raise it or add nodes."

      - alert: OcacheNodesDown
        expr: max by (job) (ocache_cluster_nodes{status="down"}) > 0
        for: 2m
        labels: {severity: page}
        annotations:
          summary: "{{ $value }} nodes of the cluster {{ $labels.job }} are down"
          description: "Other nodes serve their keys, as misses at factor 1. A node stops counting ten minutes after its last heartbeat. Restart it, or run ocachecli cluster forget."
      - alert: OcacheRingsDiffer
        expr: max by (job) (ocache_cluster_epoch > 0) != min by (job) (ocache_cluster_epoch > 0)
        for: 10m
        labels: {severity: page}
        annotations:
          summary: "The nodes of {{ $labels.job }} do not see the same ring"
          description: "A network partition, or two clusters in one job. Compare ocachecli cluster topology on each node."
      - alert: OcacheIsolated
        expr: ocache_cluster_isolated == 1
        for: 2m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} expects other nodes and sees none"
          description: "It refuses requests unless it has a majority or replication is off. Check its network and -seeds."
      - alert: OcacheMemberUnreachable
        expr: max by (job, node_id) (ocache_cluster_circuit_breaker_state) == 2
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "No calls get through to {{ $labels.node_id }}"
          description: "Its gossip works but its gRPC port is unreachable. Check -advertise-addr, firewalls and TLS."
      - alert: OcacheRoutingFails
        expr: |
          sum by (instance) (rate(ocache_cluster_route_requests_total{result=~"failed|hop_limit_exceeded|no_active_node"}[5m]))
            / sum by (instance) (rate(ocache_cluster_route_requests_total[5m])) > 0.01
        for: 10m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} cannot route {{ $value | humanizePercentage }} of its calls"
          description: "No node is ACTIVE, or nodes disagree about the ring."
      - alert: OcacheClockAhead
        expr: increase(ocache_cluster_ring_refused_total{reason="future"}[15m]) > 3 or abs(ocache_cluster_clock_offset_seconds) >= 10
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} disagrees with its peers about the time"
          description: "This node's clock is far from the cluster's time, or it rejects another node's heartbeats as more than a minute ahead. Synchronize the clocks."
      - alert: OcacheTwoNodesWithOneId
        expr: increase(ocache_cluster_id_conflicts_total[15m]) > 3
        labels: {severity: page}
        annotations:
          summary: "Another process uses the node id of {{ $labels.instance }}"
          description: "The log names the other process. Give one of them a new id and an empty data directory."

      - alert: OcacheReplicaDown
        expr: max by (job) (ocache_replication_members{health="down"}) > 0
        for: 3m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $value }} replicas of {{ $labels.job }} are down or stopped"
          description: "Start them, or run ocachecli cluster forget. They are removed after ten minutes."
      - alert: OcacheUnderReplicated
        expr: max by (job) (ocache_replication_under_replicated_ratio) > 0
        for: 30m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the keys of {{ $labels.job }} have too few copies"
          description: "A node is down or still receiving copies, or there are fewer nodes than the factor. Check ocachecli cluster topology."
      - alert: OcacheKeysUnavailable
        expr: ocache_replication_unavailable_ratio > 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} refuses requests"
          description: "It is cut off from the majority, or has not found its cluster. Its /ready endpoint has the cause."
      - alert: OcacheReplicationOff
        expr: max by (job) (ocache_replication_fallback) == 1
        for: 30m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.job }} runs without replication"
          description: "A Go node or a node with -rejoin keep or drop is in the ring. Each key has one copy and may be stale. Finish the migration, and run every node with -rejoin sync."
      - alert: OcacheDependsOnOneZone
        expr: max by (job) (ocache_replication_depends_on_one_zone) == 1
        for: 30m
        labels: {severity: ticket}
        annotations:
          summary: "The loss of one zone could stop {{ $labels.job }}"
          description: "One zone has at least half of the votes. Spread the nodes evenly over three or more zones."
      - alert: OcacheMigrationStuck
        expr: sum by (job) (ocache_replication_awaited_members) > 0 and sum by (job) (rate(ocache_replication_keys_offered_total[5m])) == 0
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "A join, drain or change of the factor in {{ $labels.job }} makes no progress"
          description: "ocachecli cluster topology names the member that it waits for."
      - alert: OcacheHintsPending
        expr: ocache_replication_hints > 0
        for: 30m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} has held hints for half an hour"
          description: "A node keeps failing, or cannot store the writes that it missed. Find it in ocachecli cluster topology, and read its log."
      - alert: OcacheHintsOverflowed
        expr: increase(ocache_replication_hint_overflows_total[1h]) > 0
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} ran out of memory for hints"
          description: "The node that missed the writes drops its values when it returns. Raise -hint-memory."
      - alert: OcacheJournalFails
        expr: increase(ocache_replication_journal_failures_total[10m]) > 0
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} cannot write its replication journal"
          description: "Writes that need a hint fail, and the node does not vote. Check the disk and its free space."
