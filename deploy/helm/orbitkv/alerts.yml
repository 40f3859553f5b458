# Do not edit: tools/gendocs copies this from deploy/kv/alerts.yml.
# Alerts for KV cache managers, which the job `orbitkv` scrapes. alerts_test.yml tests each of them.
groups:
  - name: orbitkv
    rules:
      - alert: OrbitkvDown
        expr: up{job="orbitkv"} == 0
        for: 2m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} is down"
          description: "Its engines compute every prefix. Check the process and its log."
      - alert: OrbitkvNotRegistered
        expr: orbitkv_membership_admitting == 0
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} is not registered in etcd"
          description: "It caches locally only. `orbitkv doctor` gives the reason."
      - alert: OrbitkvCatalogUnreachable
        expr: sum by (instance) (rate(orbitkv_remote_misses_total{reason=~"discovery_.*"}[5m])) > 0.1
        for: 10m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} cannot reach a catalog node"
          description: "Most remote lookups miss. `orbitkv status` shows which node is absent."
      - alert: OrbitkvCatalogDegraded
        expr: 0 < orbitkv_catalog_replicas_available < orbitkv_catalog_replicas
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} reaches fewer catalog replicas than the placement has"
          description: "Lookups still work. Start the node that `orbitkv placement show` names, or replace it."
      - alert: OrbitkvPlacementChangeStuck
        expr: orbitkv_placement_changing == 1
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} is still filling new catalog nodes"
          description: "`orbitkv placement show` names them. Check that all members reach them, and their --catalog-budget."
      - alert: OrbitkvCatalogFull
        expr: orbitkv_inventory_missing_blocks > 0
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} has blocks that do not fit the catalog"
          description: "Peers cannot find them. Raise --catalog-budget on the catalog nodes."
      - alert: OrbitkvSnapshotsRepeat
        expr: increase(orbitkv_inventory_snapshots_started_total[10m]) > 5 and increase(orbitkv_inventory_snapshots_completed_total[10m]) == 0
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} starts inventory snapshots and completes none"
          description: "Check the connection to the catalog nodes, or raise --inventory-journal-bytes."
      - alert: OrbitkvPeerReadsFail
        expr: sum by (instance) (rate(orbitkv_remote_fetch_total{status="error"}[5m])) / sum by (instance) (rate(orbitkv_remote_fetch_total[5m])) > 0.1
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} fails more than a tenth of its reads from peers"
          description: "`orbitkv doctor` names the peer and the step."
      - alert: OrbitkvPeerSlow
        expr: avg_over_time(orbitkv_slow_peers[5m]) > 0.5
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} reads from a peer that is much slower than the others"
          description: "`orbitkv status` names the peer. Check its network link and its load."
      - alert: OrbitkvPoolPinned
        expr: (orbitkv_pool_pinned_bytes - orbitkv_pool_retained_bytes or orbitkv_pool_pinned_bytes) / orbitkv_pool_capacity_bytes > 0.7
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} has most of its pool pinned"
          description: "Saves may be dropped. GET /instances shows the engines that hold leases."
      - alert: OrbitkvHoldsOverdue
        expr: orbitkv_transport_reads_overdue > 0
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} keeps buffers pinned for a stalled read"
          description: "Mooncake has not ended a read from a peer, and may still write to its buffers. Restart the manager if this grows."
      - alert: OrbitkvCorruption
        expr: increase(orbitkv_cache_block_corruptions_total[1h]) > 0
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} dropped a block with a wrong checksum"
          description: "No wrong byte was served. Test the host's memory."
      - alert: OrbitkvSsdFailing
        expr: orbitkv_ssd_failing_paths > 0
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} cannot write to an SSD"
          description: "Its log names the directory and the error."
      # The last number is the drives' rating in drive writes per day.
      - alert: OrbitkvSsdWear
        expr: (increase(orbitkv_ssd_write_bytes_total[1d]) + increase(orbitkv_ssd_moved_bytes_total[1d])) / (orbitkv_ssd_filesystem_bytes > 0) > 1
        for: 1h
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} makes {{ $value | humanize }} drive writes per day"
          description: "Compare that with the SSDs' rating. Add drives, set --ssd-write-policy reuse, or raise this threshold."
      - alert: OrbitkvSharedTierFailing
        expr: avg_over_time(orbitkv_shared_failing[5m]) > 0.5
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} cannot use its shared tier"
          description: "Its blocks miss. `orbitkv doctor` gives the reason."
      - alert: OrbitkvCertificateExpires
        expr: (orbitkv_tls_certificate_expiry_seconds > 0) - time() < 7 * 86400
        labels: {severity: ticket}
        annotations:
          summary: "The {{ $labels.use }} certificate of {{ $labels.instance }} expires within a week"
          description: "Renew it."
      - alert: OrbitkvReloadFailed
        expr: orbitkv_credential_reload_failed > 0
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} could not reload a certificate, token or password"
          description: "It uses the old one. Its log names the file and the cause. For the etcd password, also send SIGHUP."
      - alert: OrbitkvNoRouter
        expr: orbitkv_events_topics > 0 and orbitkv_events_subscriptions == 0
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} publishes KV events that nobody reads"
          description: "Check the router, and --kv-events-connect or --kv-events-addr."
      - alert: OrbitkvGpuMissing
        expr: orbitkv_gpu_missing > 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} cannot use a GPU that it should have"
          description: "Its engines copy through host memory. `orbitkv doctor` gives the reason; fix it and restart the manager. Without GPUs, set --devices none."
      - alert: OrbitkvGpuContextLost
        expr: max_over_time(orbitkv_gpus_lost[15m]) > 0
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} has lost the CUDA context of a GPU"
          description: "Restart the manager unless a liveness probe has, and look for Xid errors in the kernel's log."
      - alert: OrbitkvEngineStaging
        expr: orbitkv_gpu_staging_engines > 0
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} has engines that copy through host memory"
          description: "That is slower than CUDA IPC. `orbitkv doctor` gives the reason."
      - alert: OrbitkvRdmaMissing
        expr: orbitkv_rdma_missing > 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} uses TCP instead of RDMA"
          description: "`orbitkv doctor` gives the reason; fix it and restart the manager. If TCP is intended, set --transport tcp."
      - alert: OrbitkvEngineWithoutManager
        expr: vllm:orbitkv_connected == 0 or sglang:orbitkv_connected == 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "The engine {{ $labels.instance }} cannot reach its manager, and caches nothing"
          description: "Its log has the socket and the cause. Run `orbitkv doctor` in the engine's environment."
      - alert: OrbitkvEngineSharesNothing
        expr: vllm:orbitkv_unshared > 0 or sglang:orbitkv_unshared > 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "The engine {{ $labels.instance }} shares no blocks, because OrbitKV cannot identify its {{ $labels.reason }}"
          description: "Its log has a warning with the cause and the remedy. Fix that, and restart the engine."
      - alert: OrbitkvEngineNotInFullMode
        expr: vllm:orbitkv_mode{mode!="full"} > 0 or sglang:orbitkv_mode{mode!="full"} > 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "The connector in {{ $labels.instance }} is in {{ $labels.mode }} mode"
          description: "It does not know this release of the engine, whose log has the cause. Upgrade orbitkv, or go back to a supported release."
