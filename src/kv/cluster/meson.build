kv_members_lib = static_library('oc_kv_members', files('members.c'),
  include_directories: inc, implicit_include_directories: false, dependencies: [etcd_dep, member_dep])
kv_members_dep = declare_dependency(link_with: kv_members_lib, dependencies: [etcd_dep, member_dep])

kv_cluster_deps = [kv_members_dep, kv_channel_dep, catalog_dep, rpc_dep, rpc_client_dep, kv_proto_deps['orbitkv_catalog']]
kv_cluster_lib = static_library('oc_kv_cluster',
  files('calls.c', 'catalog.c', 'catalog_contact.c', 'catalog_host.c', 'catalog_layout.c', 'catalog_locate.c',
    'catalog_metrics.c', 'catalog_publish.c', 'catalog_uses.c', 'catalog_wire.c'),
  include_directories: inc, implicit_include_directories: false, dependencies: kv_cluster_deps)
kv_cluster_dep = declare_dependency(link_with: kv_cluster_lib, dependencies: kv_cluster_deps)
