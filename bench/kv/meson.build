executable('kv_bench', 'bare.c', 'kv_bench.c', link_with: liborbitkv, include_directories: inc,
  dependencies: [thread_dep, ssl_dep])
shared_module('pause_meter', 'pause_meter.c', name_prefix: '')
