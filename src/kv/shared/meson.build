kv_shared_sources = files('aging.c', 'layout.c', 'link.c', 'metrics.c', 'purge.c', 'read.c', 'shared.c', 'survey.c', 'write.c')
kv_shared_deps = [io_dep, client_dep, shared_core_dep, request_dep]
kv_shared_lib = static_library('oc_kv_shared', kv_shared_sources,
  include_directories: inc, implicit_include_directories: false, dependencies: kv_shared_deps)
kv_shared_dep = declare_dependency(link_with: kv_shared_lib, dependencies: kv_shared_deps)
