kv_pooling_deps = [kv_transfer_dep, kv_proto_deps['orbitkv_pooling']]
kv_pooling_lib = static_library('oc_kv_pooling', files('drain.c', 'gaps.c', 'parents.c', 'pooler.c', 'receive.c', 'send.c', 'wire.c'),
  include_directories: inc, implicit_include_directories: false, dependencies: kv_pooling_deps)
kv_pooling_dep = declare_dependency(link_with: kv_pooling_lib, dependencies: kv_pooling_deps)
