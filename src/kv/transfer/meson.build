kv_transfer_sources = files('fetch.c', 'metrics.c', 'source.c', 'tcp_receive.c', 'tcp_send.c')
kv_transfer_deps = [io_dep, rpc_dep, block_dep, ticket_dep, kv_cluster_dep, kv_proto_deps['orbitkv_transfer']]
kv_transfer_lib = static_library('oc_kv_transfer', kv_transfer_sources, files('remote.c'),
  include_directories: inc, implicit_include_directories: false, dependencies: kv_transfer_deps)
kv_transfer_dep = declare_dependency(link_with: kv_transfer_lib, dependencies: kv_transfer_deps)
