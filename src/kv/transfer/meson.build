kv_transfer_sources = files('fetch.c', 'fetcher.c', 'metrics.c', 'peers.c', 'review.c', 'source.c', 'tcp_receive.c', 'tcp_send.c', 'transport.c')
kv_transfer_deps = [io_dep, rpc_dep, server_dep, request_dep, ticket_dep, kv_channel_dep, kv_cluster_dep,
  kv_proto_deps['orbitkv_transfer'], dependency('dl')]
kv_transfer_lib = static_library('oc_kv_transfer', kv_transfer_sources,
  files('discovery.c', 'mooncake.c', 'mooncake_api.c', 'mooncake_engine.c', 'parts.c', 'remote.c', 'shm.c', 'tier.c', 'transports.c', 'verify.c'),
  include_directories: inc, implicit_include_directories: false, dependencies: kv_transfer_deps)
kv_transfer_dep = declare_dependency(link_with: kv_transfer_lib, dependencies: kv_transfer_deps)
