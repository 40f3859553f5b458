kv_channel_lib = static_library('oc_kv_channel', files('channel.c', 'removals.c', 'socket.c', 'unpack.c'),
  include_directories: inc, implicit_include_directories: false, dependencies: [base_dep, protobuf_c_dep])
kv_channel_dep = declare_dependency(link_with: kv_channel_lib,
  dependencies: [base_dep, kv_proto_deps['orbitkv_channel']])
