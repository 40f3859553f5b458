kv_ssd_deps = [io_dep, ssd_index_dep, request_dep]
kv_ssd_lib = static_library('oc_kv_ssd', files('attach.c', 'erase.c', 'files.c', 'io.c', 'metrics.c', 'read.c', 'ssd.c'),
  include_directories: inc, c_args: conf_args, implicit_include_directories: false, dependencies: kv_ssd_deps)
kv_ssd_dep = declare_dependency(link_with: kv_ssd_lib, dependencies: kv_ssd_deps)
