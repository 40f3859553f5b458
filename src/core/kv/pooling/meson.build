pooling_lib = static_library('oc_pooling', files('pooling.c'),
  include_directories: inc, implicit_include_directories: false, dependencies: [block_dep])
pooling_dep = declare_dependency(link_with: pooling_lib, dependencies: [block_dep])
