replica_sources = files('check.c', 'clock.c', 'fetch.c', 'handoff.c', 'heat.c',
  'pace.c', 'progress.c', 'hints.c', 'jobs.c', 'journal.c', 'layout.c', 'lease.c',
  'passes.c', 'pending.c', 'rejoin.c', 'replica.c', 'serve.c', 'slice.c', 'split.c', 'table.c', 'view.c',
  'wire.c', 'write.c')
replica_lib = static_library('oc_replica', replica_sources,
  include_directories: inc, implicit_include_directories: false,
  dependencies: [base_dep, codec_dep, index_dep, ring_dep])
replica_dep = declare_dependency(link_with: replica_lib, dependencies: [base_dep, codec_dep, index_dep, ring_dep])
