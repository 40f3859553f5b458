shared_core_sources = files('backlog.c', 'format.c', 'purge.c', 'root.c', 'memo.c')
shared_core_lib = static_library('oc_shared', shared_core_sources,
  include_directories: inc, implicit_include_directories: false, dependencies: [ssd_index_dep])
shared_core_dep = declare_dependency(link_with: shared_core_lib, dependencies: [ssd_index_dep])
