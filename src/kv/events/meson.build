kv_events_deps = [server_dep, block_dep, kvevents_dep, kv_proto_deps['orbitkv_channel'], dependency('dl')]
kv_events_lib = static_library('oc_kv_events', files('events.c', 'gate.c', 'publisher.c', 'zmq.c'),
  include_directories: inc, implicit_include_directories: false, dependencies: kv_events_deps)
kv_events_dep = declare_dependency(link_with: kv_events_lib, dependencies: kv_events_deps)
