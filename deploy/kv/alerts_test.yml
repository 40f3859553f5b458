# promtool test rules alerts_test.yml. Each alert must fire for the instance `bad` and not for `good`.
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - interval: 1m
    input_series:
      - {series: 'up{job="orbitkv", instance="bad"}', values: 0x40}
      - {series: 'up{job="orbitkv", instance="good"}', values: 1x40}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="OrbitkvDown", alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'orbitkv_membership_admitting{instance="bad"}', values: 0x40}
      - {series: 'orbitkv_membership_admitting{instance="good"}', values: 0x2 1x38}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="OrbitkvNotRegistered", alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'orbitkv_remote_misses_total{reason="discovery_failed", instance="bad"}', values: 0+60x40}
      - {series: 'orbitkv_remote_misses_total{reason="discovery_failed", instance="good"}', values: 0x40}
      - {series: 'orbitkv_remote_misses_total{reason="not_found", instance="bad"}', values: 0x40}
      - {series: 'orbitkv_remote_misses_total{reason="not_found", instance="good"}', values: 0+600x40}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="OrbitkvCatalogUnreachable", alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'orbitkv_catalog_replicas_available{instance="bad"}', values: 1x40}
      - {series: 'orbitkv_catalog_replicas_available{instance="good"}', values: 1x5 2x35}
      - {series: 'orbitkv_catalog_replicas{instance="bad"}', values: 2x40}
      - {series: 'orbitkv_catalog_replicas{instance="good"}', values: 2x40}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="OrbitkvCatalogDegraded", alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'orbitkv_placement_changing{instance="bad"}', values: 1x40}
      - {series: 'orbitkv_placement_changing{instance="good"}', values: 1x5 0x35}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="OrbitkvPlacementChangeStuck", alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'orbitkv_inventory_missing_blocks{instance="bad"}', values: 5x40}
      - {series: 'orbitkv_inventory_missing_blocks{instance="good"}', values: 5x5 0x35}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="OrbitkvCatalogFull", alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'orbitkv_inventory_snapshots_started_total{instance="bad"}', values: 0+9x40}
      - {series: 'orbitkv_inventory_snapshots_started_total{instance="good"}', values: 0+9x40}
      - {series: 'orbitkv_inventory_snapshots_completed_total{instance="bad"}', values: 0x40}
      - {series: 'orbitkv_inventory_snapshots_completed_total{instance="good"}', values: 0+9x40}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="OrbitkvSnapshotsRepeat", alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'orbitkv_remote_fetch_total{status="error", instance="bad"}', values: 0+20x40}
      - {series: 'orbitkv_remote_fetch_total{status="error", instance="good"}', values: 0+1x40}
      - {series: 'orbitkv_remote_fetch_total{status="ok", instance="bad"}', values: 0+60x40}
      - {series: 'orbitkv_remote_fetch_total{status="ok", instance="good"}', values: 0+60x40}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="OrbitkvPeerReadsFail", alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]
  # The verdict on a short episode lasts for ten minutes.
  - interval: 1m
    input_series:
      - {series: 'orbitkv_slow_peers{instance="bad"}', values: 1x20 0 1x20}
      - {series: 'orbitkv_slow_peers{instance="good"}', values: 0x16 1x10 0x13}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="OrbitkvPeerSlow", alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'orbitkv_pool_pinned_bytes{instance="bad"}', values: 75x40}
      - {series: 'orbitkv_pool_pinned_bytes{instance="good"}', values: 75x40}
      - {series: 'orbitkv_pool_retained_bytes{instance="good"}', values: 65x40}
      - {series: 'orbitkv_pool_capacity_bytes{instance="bad"}', values: 100x40}
      - {series: 'orbitkv_pool_capacity_bytes{instance="good"}', values: 100x40}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="OrbitkvPoolPinned", alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'orbitkv_transport_reads_overdue{instance="bad"}', values: 1x40}
      - {series: 'orbitkv_transport_reads_overdue{instance="good"}', values: 1x3 0x37}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="OrbitkvHoldsOverdue", alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'orbitkv_cache_block_corruptions_total{instance="bad"}', values: 0x10 1x30}
      - {series: 'orbitkv_cache_block_corruptions_total{instance="good"}', values: 0x40}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="OrbitkvCorruption", alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'orbitkv_ssd_failing_paths{instance="bad"}', values: 1x40}
      - {series: 'orbitkv_ssd_failing_paths{instance="good"}', values: 0x40}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="OrbitkvSsdFailing", alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]
  # `bad` exceeds its size only with compaction. `good` writes 0.86 of it in a burst, and `unknown` has no size.
  - interval: 5m
    input_series:
      - {series: 'orbitkv_ssd_write_bytes_total{instance="bad"}', values: 0+3x20 60x20}
      - {series: 'orbitkv_ssd_moved_bytes_total{instance="bad"}', values: 0+1x20 20x20}
      - {series: 'orbitkv_ssd_filesystem_bytes{instance="bad"}', values: 70x40}
      - {series: 'orbitkv_ssd_write_bytes_total{instance="good"}', values: 0+3x20 60x20}
      - {series: 'orbitkv_ssd_moved_bytes_total{instance="good"}', values: 0x40}
      - {series: 'orbitkv_ssd_filesystem_bytes{instance="good"}', values: 70x40}
      - {series: 'orbitkv_ssd_write_bytes_total{instance="unknown"}', values: 0+3x20 60x20}
      - {series: 'orbitkv_ssd_moved_bytes_total{instance="unknown"}', values: 0x40}
      - {series: 'orbitkv_ssd_filesystem_bytes{instance="unknown"}', values: 0x40}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="OrbitkvSsdWear", alertstate="firing"})
        eval_time: 3h
        exp_samples: [{labels: '{instance="bad"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'orbitkv_shared_failing{instance="bad"}', values: 1x40}
      - {series: 'orbitkv_shared_failing{instance="good"}', values: 0x25 1 0x14}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="OrbitkvSharedTierFailing", alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'orbitkv_tls_certificate_expiry_seconds{instance="bad"}', values: 86400x40}
      - {series: 'orbitkv_tls_certificate_expiry_seconds{instance="good"}', values: 8640000x40}
      - {series: 'orbitkv_tls_certificate_expiry_seconds{instance="plain"}', values: 0x40}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="OrbitkvCertificateExpires", alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'orbitkv_credential_reload_failed{instance="bad"}', values: 1x40}
      - {series: 'orbitkv_credential_reload_failed{instance="good"}', values: 1x3 0x37}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="OrbitkvReloadFailed", alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'orbitkv_events_topics{instance="bad"}', values: 1x40}
      - {series: 'orbitkv_events_subscriptions{instance="bad"}', values: 0x40}
      - {series: 'orbitkv_events_topics{instance="good"}', values: 1x40}
      - {series: 'orbitkv_events_subscriptions{instance="good"}', values: 1x40}
      - {series: 'orbitkv_events_topics{instance="off"}', values: 0x40}
      - {series: 'orbitkv_events_subscriptions{instance="off"}', values: 0x40}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="OrbitkvNoRouter", alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'orbitkv_gpu_missing{instance="bad"}', values: 1x40}
      - {series: 'orbitkv_gpu_missing{instance="good"}', values: 1x3 0x37}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="OrbitkvGpuMissing", alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'orbitkv_gpus_lost{instance="bad"}', values: 0x20 1 0x19}
      - {series: 'orbitkv_gpus_lost{instance="good"}', values: 0x40}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="OrbitkvGpuContextLost", alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'orbitkv_gpu_staging_engines{instance="bad"}', values: 1x40}
      - {series: 'orbitkv_gpu_staging_engines{instance="good"}', values: 1x3 0x37}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="OrbitkvEngineStaging", alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'orbitkv_rdma_missing{instance="bad"}', values: 1x40}
      - {series: 'orbitkv_rdma_missing{instance="good"}', values: 1x3 0x37}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="OrbitkvRdmaMissing", alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{instance="bad"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'vllm:orbitkv_connected{instance="bad"}', values: 0x40}
      - {series: 'sglang:orbitkv_connected{instance="lost"}', values: 1x3 0x37}
      - {series: 'vllm:orbitkv_connected{instance="good"}', values: 0x3 1x37}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="OrbitkvEngineWithoutManager", alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{instance="bad"}', value: 1}, {labels: '{instance="lost"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'vllm:orbitkv_unshared{reason="code", instance="bad"}', values: 1x40}
      - {series: 'sglang:orbitkv_unshared{reason="weights", instance="other"}', values: 1x40}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="OrbitkvEngineSharesNothing", alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{instance="bad"}', value: 1}, {labels: '{instance="other"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'vllm:orbitkv_mode{mode="basic", instance="bad"}', values: 1x40}
      - {series: 'vllm:orbitkv_mode{mode="basic", instance="good"}', values: 0x40}
      - {series: 'vllm:orbitkv_mode{mode="full", instance="good"}', values: 1x40}
      - {series: 'sglang:orbitkv_mode{mode="off", instance="off"}', values: 1x40}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="OrbitkvEngineNotInFullMode", alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{instance="bad"}', value: 1}, {labels: '{instance="off"}', value: 1}]
