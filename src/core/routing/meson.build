routing_lib = static_library('oc_routing', files('batch.c', 'descriptions.c', 'holders.c', 'question.c', 'zmtp.c'),
  include_directories: inc, implicit_include_directories: false, dependencies: [block_dep, codec_dep])
routing_dep = declare_dependency(link_with: routing_lib, dependencies: [block_dep, codec_dep])
