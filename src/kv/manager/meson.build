kv_manager_deps = [server_dep, curve_dep, drop_record_dep, kv_channel_dep, kv_device_dep, kv_events_dep, kv_pool_dep, kv_pooling_dep, kv_shared_dep, kv_ssd_dep, kv_transfer_dep,
  kv_proto_deps['orbitkv_ceiling'], kv_proto_deps['orbitkv_drop'], kv_proto_deps['orbitkv_retention'], jansson_dep, ssl_dep]
kv_ui_sources = []
foreach kind, input : {'html': files('ui/page.html'), 'js': ui_common_js + files('ui/page.js')}
  kv_ui_sources += custom_target('kv_ui_' + kind + '.c', input: input, output: 'ui_' + kind + '.c',
    command: embed + ['oc_kv_ui_' + kind])
endforeach
kv_manager_lib = static_library('oc_kv_manager',
  files('ceiling_wire.c', 'census.c', 'footprint.c', 'handoff.c', 'manager.c', 'notifier.c', 'probe.c', 'retention_wire.c', 'security.c', 'stage.c', 'standby.c'),
  files('drop/drop.c', 'drop/erasure.c', 'drop/file.c', 'drop/models.c', 'drop/peers.c'),
  files('engines/engines.c', 'engines/feed.c', 'engines/fresh.c', 'engines/identities.c', 'engines/leases.c', 'engines/requests.c', 'engines/session.c', 'engines/tenants.c'),
  files('cache/cache.c', 'cache/copies.c', 'cache/evictions.c', 'cache/hints.c', 'cache/metrics.c', 'cache/restore.c', 'cache/upkeep.c'),
  files('http/access.c', 'http/ceiling.c', 'http/hint_routes.c', 'http/http.c', 'http/namespaces.c', 'http/peer_reads.c', 'http/placement.c', 'http/prefix.c', 'http/status.c'), kv_ui_sources,
  include_directories: inc, implicit_include_directories: false, dependencies: kv_manager_deps)
kv_manager_dep = declare_dependency(link_with: kv_manager_lib, dependencies: kv_manager_deps)
