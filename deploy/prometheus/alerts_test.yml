# promtool test rules alerts_test.yml: each alert once where it must ring and once where it must not.
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - name: a node that is down, one that is up
    interval: 1m
    input_series:
      - {series: 'up{job="ocache", instance="a"}', values: "0x10"}
      - {series: 'up{job="ocache", instance="b"}', values: "1x10"}
      - {series: 'up{job="other", instance="c"}', values: "0x10"}
    alert_rule_test:
      - {eval_time: 1m, alertname: OcacheDown, exp_alerts: []}
      - eval_time: 3m
        alertname: OcacheDown
        exp_alerts:
          - exp_labels: {severity: page, job: ocache, instance: a}
            exp_annotations:
              summary: "a is down"
              description: "No metrics for two minutes. The process has exited, or its HTTP port is unreachable."

  - name: loading that does not end, and one that does
    interval: 1m
    input_series:
      - {series: 'ocache_ready{instance="a"}', values: "0x20"}
      - {series: 'ocache_ready{instance="b"}', values: "0x8 1x12"}
    promql_expr_test:
      - expr: count(ALERTS{alertname="OcacheNotReady", alertstate="firing"})
        eval_time: 12m
        exp_samples: [{value: 1}]
      - expr: ALERTS{alertname="OcacheNotReady", alertstate="firing", instance="b"}
        eval_time: 12m
        exp_samples: []

  - name: restarts
    interval: 1m
    input_series:
      - {series: 'process_start_time_seconds{job="ocache", instance="a"}', values: "1x5 2x5 3x5 4x20"}
      - {series: 'process_start_time_seconds{job="ocache", instance="b"}', values: "1x5 2x30"}
    promql_expr_test:
      - expr: sum by (instance) (ALERTS{alertname="OcacheRestarts", alertstate="firing"})
        eval_time: 25m
        exp_samples: [{labels: '{instance="a"}', value: 1}]

  - name: failing calls count, misses and bad arguments do not
    interval: 1m
    input_series:
      - {series: 'ocache_rpc_requests_total{instance="a", method="Put", status="error"}', values: "0+10x40"}
      - {series: 'ocache_rpc_requests_total{instance="a", method="Get", status="success"}', values: "0+90x40"}
      - {series: 'ocache_rpc_requests_total{instance="b", method="Put", status="error"}', values: "0+1x40"}
      - {series: 'ocache_rpc_requests_total{instance="b", method="Get", status="not_found"}', values: "0+60x40"}
      - {series: 'ocache_rpc_requests_total{instance="b", method="Put", status="invalid"}', values: "0+39x40"}
    promql_expr_test:
      - expr: sum by (instance) (ALERTS{alertname="OcacheRequestErrors", alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{instance="a"}', value: 1}]

  - name: a storage that fails, one that failed once long ago
    interval: 1m
    input_series:
      - {series: 'ocache_errors_total{instance="a", type="storage", operation="Put"}', values: "0+1x40"}
      - {series: 'ocache_errors_total{instance="b", type="storage", operation="Put"}', values: "0 1x40"}
    promql_expr_test:
      - expr: sum by (instance) (ALERTS{alertname="OcacheStorageErrors", alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{instance="a"}', value: 1}]

  - name: slow gets, and quick ones with one in a thousand that is slow
    interval: 1m
    input_series:
      - {series: 'ocache_rpc_duration_ms_bucket{instance="a", method="Get", le="100"}', values: "0+90x60"}
      - {series: 'ocache_rpc_duration_ms_bucket{instance="a", method="Get", le="250"}', values: "0+100x60"}
      - {series: 'ocache_rpc_duration_ms_bucket{instance="a", method="Get", le="+Inf"}', values: "0+100x60"}
      - {series: 'ocache_rpc_duration_ms_bucket{instance="b", method="Get", le="100"}', values: "0+999x60"}
      - {series: 'ocache_rpc_duration_ms_bucket{instance="b", method="Get", le="250"}', values: "0+1000x60"}
      - {series: 'ocache_rpc_duration_ms_bucket{instance="b", method="Get", le="+Inf"}', values: "0+1000x60"}
    promql_expr_test:
      - expr: sum by (instance) (ALERTS{alertname="OcacheSlowGets", alertstate="firing"})
        eval_time: 40m
        exp_samples: [{labels: '{instance="a"}', value: 1}]

  - name: few hits, but only where there is traffic
    interval: 1m
    input_series:
      - {series: 'ocache_cache_hits_total{instance="a"}', values: "0+600x240"}
      - {series: 'ocache_cache_misses_total{instance="a"}', values: "0+1200x240"}
      - {series: 'ocache_cache_hits_total{instance="b"}', values: "0+1200x240"}
      - {series: 'ocache_cache_misses_total{instance="b"}', values: "0+600x240"}
      - {series: 'ocache_cache_hits_total{instance="c"}', values: "0+1x240"}
      - {series: 'ocache_cache_misses_total{instance="c"}', values: "0+60x240"}
    promql_expr_test:
      - expr: sum by (instance) (ALERTS{alertname="OcacheLowHitRatio", alertstate="firing"})
        eval_time: 3h
        exp_samples: [{labels: '{instance="a"}', value: 1}]

  - name: damage, found now and long ago
    interval: 1m
    input_series:
      - {series: 'ocache_corrupt_records_total{instance="a"}', values: "0x100 2x100"}
      - {series: 'ocache_corrupt_records_total{instance="b"}', values: "0 5x200"}
      - {series: 'ocache_quarantined_segments{instance="a"}', values: "0x100 1x100"}
      - {series: 'ocache_quarantined_segments{instance="b"}', values: "0x200"}
    promql_expr_test:
      - expr: sum by (instance) (ALERTS{alertname="OcacheCorruptRecords", alertstate="firing"})
        eval_time: 110m
        exp_samples: [{labels: '{instance="a"}', value: 1}]
      - expr: sum by (instance) (ALERTS{alertname="OcacheQuarantine", alertstate="firing"})
        eval_time: 180m
        exp_samples: [{labels: '{instance="a"}', value: 1}]

  - name: a log that cannot be written, or not be synced
    interval: 1m
    input_series:
      - {series: 'ocache_log_write_failures_total{instance="a"}', values: "0x10 1x20"}
      - {series: 'ocache_log_sync_failures_total{instance="a"}', values: "0x30"}
      - {series: 'ocache_log_write_failures_total{instance="b"}', values: "0x30"}
      - {series: 'ocache_log_sync_failures_total{instance="b"}', values: "0x10 1x20"}
      - {series: 'ocache_log_write_failures_total{instance="c"}', values: "3x30"}
      - {series: 'ocache_log_sync_failures_total{instance="c"}', values: "3x30"}
    promql_expr_test:
      - expr: sum by (instance) (ALERTS{alertname="OcacheLogFails", alertstate="firing"})
        eval_time: 15m
        exp_samples: [{labels: '{instance="a"}', value: 1}, {labels: '{instance="b"}', value: 1}]

  - name: little room on the volume, and a log that was cut
    interval: 1m
    input_series:
      - {series: 'ocache_filesystem_free_bytes{instance="a"}', values: "536870912x30"}
      - {series: 'ocache_filesystem_free_bytes{instance="b"}', values: "5368709120x30"}
      - {series: 'ocache_recovery_cut_bytes{instance="a"}', values: "4096x30"}
      - {series: 'ocache_recovery_cut_bytes{instance="b"}', values: "0x30"}
    promql_expr_test:
      - expr: sum by (instance) (ALERTS{alertname="OcacheVolumeFull", alertstate="firing"})
        eval_time: 15m
        exp_samples: [{labels: '{instance="a"}', value: 1}]
      - expr: sum by (instance) (ALERTS{alertname="OcachePowerLoss", alertstate="firing"})
        eval_time: 15m
        exp_samples: [{labels: '{instance="a"}', value: 1}]

  - name: limits that are met
    interval: 1m
    input_series:
      - {series: 'ocache_connections_refused_total{instance="a"}', values: "0+1x30"}
      - {series: 'ocache_connections_refused_total{instance="b"}', values: "7x30"}
      - {series: 'ocache_tls_certificate_expiry_seconds{instance="a"}', values: "864000x30"}
      - {series: 'ocache_tls_certificate_expiry_seconds{instance="b"}', values: "8640000x30"}
      - {series: 'ocache_tls_certificate_expiry_seconds{instance="plain"}', values: "0x30"}
      - {series: 'ocache_buffer_waits_refused_total{instance="a"}', values: "0+1x30"}
      - {series: 'ocache_buffer_waits_refused_total{instance="b"}', values: "7x30"}
      - {series: 'process_open_fds{job="ocache", instance="a"}', values: "900x30"}
      - {series: 'process_max_fds{job="ocache", instance="a"}', values: "1000x30"}
      - {series: 'process_open_fds{job="ocache", instance="b"}', values: "500x30"}
      - {series: 'process_max_fds{job="ocache", instance="b"}', values: "1000x30"}
      - {series: 'ocache_unexpected_total{instance="a", site="get.c:1", check="x"}', values: "1x10 2x20"}
      - {series: 'ocache_unexpected_total{instance="b", site="get.c:1", check="x"}', values: "1x30"}
    promql_expr_test:
      - expr: sum by (instance) (ALERTS{alertname="OcacheConnectionsRefused", alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{instance="a"}', value: 1}]
      - expr: sum by (instance) (ALERTS{alertname="OcacheCertificateExpires", alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{instance="a"}', value: 1}]
      - expr: sum by (instance) (ALERTS{alertname="OcacheBuffersExhausted", alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{instance="a"}', value: 1}]
      - expr: sum by (instance) (ALERTS{alertname="OcacheFileDescriptors", alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{instance="a"}', value: 1}]
      - expr: sum by (instance) (ALERTS{alertname="OcacheUnexpected", alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{instance="a"}', value: 1}]

  - name: no space, or space for a short while only
    interval: 1m
    input_series:
      - {series: 'ocache_space_refused_total{instance="a"}', values: "0+1x180"}
      - {series: 'ocache_space_refused_total{instance="b"}', values: "5x180"}
      - {series: 'ocache_cleaner_keys_deleted_total{instance="a", reason="disk_limit"}', values: "0+60x180"}
      - {series: 'ocache_oldest_age_seconds{instance="a"}', values: "1800x180"}
      - {series: 'ocache_cleaner_keys_deleted_total{instance="b", reason="disk_limit"}', values: "0+60x180"}
      - {series: 'ocache_oldest_age_seconds{instance="b"}', values: "86400x180"}
      - {series: 'ocache_cleaner_keys_deleted_total{instance="c", reason="expired"}', values: "0+60x180"}
      - {series: 'ocache_cleaner_keys_deleted_total{instance="c", reason="disk_limit"}', values: "0x180"}
      - {series: 'ocache_oldest_age_seconds{instance="c"}', values: "1800x180"}
    promql_expr_test:
      - expr: sum by (instance) (ALERTS{alertname="OcacheNoSpace", alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{instance="a"}', value: 1}]
      - expr: sum by (instance) (ALERTS{alertname="OcacheEvictsYoungValues", alertstate="firing"})
        eval_time: 150m
        exp_samples: [{labels: '{instance="a"}', value: 1}]

  - name: clusters, one with everything wrong, one that is well, one that changes, and a single node
    interval: 1m
    input_series:
      - {series: 'ocache_cluster_nodes{job="bad", instance="a", status="down"}', values: "1x30"}
      - {series: 'ocache_cluster_nodes{job="bad", instance="b", status="down"}', values: "0x30"}
      - {series: 'ocache_cluster_nodes{job="good", instance="c", status="down"}', values: "0x30"}
      - {series: 'ocache_cluster_nodes{job="good", instance="c", status="active"}', values: "3x30"}
      - {series: 'ocache_cluster_epoch{job="bad", instance="a"}', values: "11x30"}
      - {series: 'ocache_cluster_epoch{job="bad", instance="b"}', values: "12x30"}
      - {series: 'ocache_cluster_epoch{job="good", instance="c"}', values: "21x15 22x15"}
      - {series: 'ocache_cluster_epoch{job="good", instance="d"}', values: "21x18 22x12"}
      - {series: 'ocache_cluster_epoch{job="good", instance="single"}', values: "0x30"}
      - {series: 'ocache_cluster_isolated{job="bad", instance="a"}', values: "1x30"}
      - {series: 'ocache_cluster_isolated{job="good", instance="c"}', values: "0x30"}
      - {series: 'ocache_cluster_circuit_breaker_state{job="bad", instance="a", node_id="n2"}', values: "2x30"}
      - {series: 'ocache_cluster_circuit_breaker_state{job="bad", instance="b", node_id="n2"}', values: "0x30"}
      - {series: 'ocache_cluster_circuit_breaker_state{job="bad", instance="b", node_id="n1"}', values: "1x30"}
      - {series: 'ocache_cluster_route_requests_total{instance="a", result="failed"}', values: "0+2x30"}
      - {series: 'ocache_cluster_route_requests_total{instance="a", result="local"}', values: "0+98x30"}
      - {series: 'ocache_cluster_route_requests_total{instance="b", result="no_active_node"}', values: "0+1x30"}
      - {series: 'ocache_cluster_route_requests_total{instance="b", result="forwarded"}', values: "0+999x30"}
      - {series: 'ocache_cluster_ring_refused_total{instance="a", reason="future"}', values: "0+1x30"}
      - {series: 'ocache_cluster_ring_refused_total{instance="a", reason="old"}', values: "0+1x30"}
      - {series: 'ocache_cluster_ring_refused_total{instance="b", reason="future"}', values: "0x15 1x15"}
      - {series: 'ocache_cluster_id_conflicts_total{instance="a"}', values: "0+1x30"}
      - {series: 'ocache_cluster_id_conflicts_total{instance="b"}', values: "0x15 1x15"}
    promql_expr_test:
      - expr: sum by (job) (ALERTS{alertname="OcacheNodesDown", alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{job="bad"}', value: 1}]
      - expr: sum by (job) (ALERTS{alertname="OcacheRingsDiffer", alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{job="bad"}', value: 1}]
      - expr: sum by (instance) (ALERTS{alertname="OcacheIsolated", alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{instance="a"}', value: 1}]
      - expr: sum by (node_id) (ALERTS{alertname="OcacheMemberUnreachable", alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{node_id="n2"}', value: 1}]
      - expr: sum by (instance) (ALERTS{alertname="OcacheRoutingFails", alertstate="firing"})
        eval_time: 25m
        exp_samples: [{labels: '{instance="a"}', value: 1}]
      - expr: sum by (instance) (ALERTS{alertname="OcacheClockAhead", alertstate="firing"})
        eval_time: 25m
        exp_samples: [{labels: '{instance="a"}', value: 1}]
      - expr: sum by (instance) (ALERTS{alertname="OcacheTwoNodesWithOneId", alertstate="firing"})
        eval_time: 25m
        exp_samples: [{labels: '{instance="a"}', value: 1}]

  - name: a counter is above 0 in its first sample
    interval: 1m
    input_series:
      - {series: 'ocache_unexpected_total{instance="a", site="get.c:1", check="x"}', values: "_x5 1x30"}
      - {series: 'ocache_corrupt_records_total{instance="a"}', values: "_x5 3x30"}
      - {series: 'ocache_corrupt_records_total{instance="b"}', values: "_x5 0x30"}
      - {series: 'ocache_log_write_failures_total{instance="a"}', values: "_x5 0x30"}
      - {series: 'ocache_log_sync_failures_total{instance="a"}', values: "_x5 1x30"}
      - {series: 'ocache_log_write_failures_total{instance="b"}', values: "_x5 0x30"}
      - {series: 'ocache_log_sync_failures_total{instance="b"}', values: "_x5 0x30"}
    promql_expr_test:
      - expr: sum by (instance) (ALERTS{alertname="OcacheUnexpected", alertstate="firing"})
        eval_time: 8m
        exp_samples: [{labels: '{instance="a"}', value: 1}]
      - expr: ALERTS{alertname="OcacheUnexpected"}
        eval_time: 30m
        exp_samples: []
      - expr: sum by (instance) (ALERTS{alertname="OcacheCorruptRecords", alertstate="firing"})
        eval_time: 8m
        exp_samples: [{labels: '{instance="a"}', value: 1}]
      - expr: ALERTS{alertname="OcacheCorruptRecords"}
        eval_time: 30m
        exp_samples: []
      - expr: sum by (instance) (ALERTS{alertname="OcacheLogFails", alertstate="firing"})
        eval_time: 8m
        exp_samples: [{labels: '{instance="a"}', value: 1}]
      - expr: ALERTS{alertname="OcacheLogFails"}
        eval_time: 30m
        exp_samples: []

  - name: OcacheReplicaDown fires for a and not for b
    interval: 1m
    input_series:
      - {series: 'ocache_replication_members{health="down", job="a", instance="a"}', values: "1x40"}
      - {series: 'ocache_replication_members{health="down", job="b", instance="b"}', values: "1x1 0x39"}
    promql_expr_test:
      - expr: sum by (job) (ALERTS{alertname="OcacheReplicaDown", alertstate="firing"})
        eval_time: 35m
        exp_samples: [{labels: '{job="a"}', value: 1}]

  - name: OcacheUnderReplicated fires for a and not for b
    interval: 1m
    input_series:
      - {series: 'ocache_replication_under_replicated_ratio{job="a", instance="a"}', values: "0.4x40"}
      - {series: 'ocache_replication_under_replicated_ratio{job="b", instance="b"}', values: "0.4x12 0x28"}
    promql_expr_test:
      - expr: sum by (job) (ALERTS{alertname="OcacheUnderReplicated", alertstate="firing"})
        eval_time: 35m
        exp_samples: [{labels: '{job="a"}', value: 1}]

  - name: OcacheKeysUnavailable fires for a and not for b
    interval: 1m
    input_series:
      - {series: 'ocache_replication_unavailable_ratio{job="a", instance="a"}', values: "1x40"}
      - {series: 'ocache_replication_unavailable_ratio{job="b", instance="b"}', values: "0x40"}
    promql_expr_test:
      - expr: sum by (job) (ALERTS{alertname="OcacheKeysUnavailable", alertstate="firing"})
        eval_time: 35m
        exp_samples: [{labels: '{job="a"}', value: 1}]

  - name: OcacheReplicationOff fires for a and not for b
    interval: 1m
    input_series:
      - {series: 'ocache_replication_fallback{job="a", instance="a"}', values: "1x40"}
      - {series: 'ocache_replication_fallback{job="b", instance="b"}', values: "1x20 0x20"}
    promql_expr_test:
      - expr: sum by (job) (ALERTS{alertname="OcacheReplicationOff", alertstate="firing"})
        eval_time: 35m
        exp_samples: [{labels: '{job="a"}', value: 1}]

  - name: OcacheDependsOnOneZone fires for a and not for b
    interval: 1m
    input_series:
      - {series: 'ocache_replication_depends_on_one_zone{job="a", instance="a"}', values: "1x40"}
      - {series: 'ocache_replication_depends_on_one_zone{job="b", instance="b"}', values: "1x20 0x20"}
    promql_expr_test:
      - expr: sum by (job) (ALERTS{alertname="OcacheDependsOnOneZone", alertstate="firing"})
        eval_time: 35m
        exp_samples: [{labels: '{job="a"}', value: 1}]

  - name: OcacheMigrationStuck fires for a and not for b
    interval: 1m
    input_series:
      - {series: 'ocache_replication_awaited_members{reason="down", job="a", instance="a"}', values: "1x40"}
      - {series: 'ocache_replication_awaited_members{reason="down", job="b", instance="b"}', values: "1x40"}
      - {series: 'ocache_replication_keys_offered_total{job="a", instance="a"}', values: "5x40"}
      - {series: 'ocache_replication_keys_offered_total{job="b", instance="b"}', values: "0+100x40"}
    promql_expr_test:
      - expr: sum by (job) (ALERTS{alertname="OcacheMigrationStuck", alertstate="firing"})
        eval_time: 35m
        exp_samples: [{labels: '{job="a"}', value: 1}]

  - name: OcacheHintsPending fires for a and not for b
    interval: 1m
    input_series:
      - {series: 'ocache_replication_hints{job="a", instance="a"}', values: "9x40"}
      - {series: 'ocache_replication_hints{job="b", instance="b"}', values: "9x9 0x31"}
    promql_expr_test:
      - expr: sum by (job) (ALERTS{alertname="OcacheHintsPending", alertstate="firing"})
        eval_time: 35m
        exp_samples: [{labels: '{job="a"}', value: 1}]

  - name: OcacheHintsOverflowed fires for a and not for b
    interval: 1m
    input_series:
      - {series: 'ocache_replication_hint_overflows_total{job="a", instance="a"}', values: "0x10 1x30"}
      - {series: 'ocache_replication_hint_overflows_total{job="b", instance="b"}', values: "0x40"}
    promql_expr_test:
      - expr: sum by (job) (ALERTS{alertname="OcacheHintsOverflowed", alertstate="firing"})
        eval_time: 35m
        exp_samples: [{labels: '{job="a"}', value: 1}]

  - name: OcacheJournalFails fires for a and not for b
    interval: 1m
    input_series:
      - {series: 'ocache_replication_journal_failures_total{job="a", instance="a"}', values: "0+1x40"}
      - {series: 'ocache_replication_journal_failures_total{job="b", instance="b"}', values: "0x40"}
    promql_expr_test:
      - expr: sum by (job) (ALERTS{alertname="OcacheJournalFails", alertstate="firing"})
        eval_time: 35m
        exp_samples: [{labels: '{job="a"}', value: 1}]
