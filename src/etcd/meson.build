etcd_lib = static_library('oc_etcd', files('client.c', 'wire.c'),
  include_directories: inc, implicit_include_directories: false, dependencies: [rpc_client_dep, kv_proto_deps['etcd']])
etcd_dep = declare_dependency(link_with: etcd_lib, dependencies: [rpc_client_dep])
