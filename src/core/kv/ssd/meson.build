ssd_index_lib = static_library('oc_ssd_index', files('clean.c', 'format.c', 'index.c', 'reclaim.c', 'recover.c', 'write.c'),
  include_directories: inc, implicit_include_directories: false, dependencies: [block_dep])
ssd_index_dep = declare_dependency(link_with: ssd_index_lib, dependencies: [block_dep])
