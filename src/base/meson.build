base_lib = static_library('oc_base',
  files('check.c', 'err.c', 'event.c', 'hash.c', 'heap.c', 'hist.c', 'log.c', 'map.c', 'mem.c',
    'metrics.c', 'metrics_text.c', 'opt.c', 'opt_complete.c', 'opt_dump.c',
    'opt_help.c', 'opt_value.c', 'parse.c', 'rng.c', 'stream_copy.c', 'text.c'),
  include_directories: inc, c_args: conf_args, implicit_include_directories: false,
  dependencies: [xxhash_dep, isal_dep, thread_dep, m_dep])
base_dep = declare_dependency(link_with: base_lib, include_directories: inc, dependencies: [thread_dep, m_dep])

# Apart, because only the node reads configuration files and libyaml is for that alone.
opt_file_lib = static_library('oc_opt_file', files('opt_file.c'),
  include_directories: inc, implicit_include_directories: false, dependencies: [base_dep, yaml_dep])
opt_file_dep = declare_dependency(link_with: opt_file_lib, dependencies: [base_dep, yaml_dep])
