kv_pool_lib = static_library('oc_kv_pool', files('pool.c', 'size.c'),
  include_directories: inc, implicit_include_directories: false, dependencies: [io_dep, block_dep])
kv_pool_dep = declare_dependency(link_with: kv_pool_lib, dependencies: [io_dep, block_dep])
