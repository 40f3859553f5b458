routing_lib = static_library('oc_routing', files('batch.c', 'descriptions.c', 'holders.c'),
  include_directories: inc, implicit_include_directories: false, dependencies: [codec_dep])
routing_dep = declare_dependency(link_with: routing_lib, dependencies: [codec_dep])
