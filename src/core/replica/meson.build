replica_sources = files('clock.c', 'fetch.c', 'handoff.c', 'heat.c', 'jobs.c', 'layout.c', 'passes.c',
  'pending.c', 'probes.c', 'purges.c', 'replica.c', 'room.c', 'serve.c', 'slice.c', 'wire.c', 'write.c', 'members/absence.c',
  'members/admission.c', 'members/check.c',
  'members/hints.c', 'members/journal.c', 'members/lease.c', 'members/members.c', 'members/merge.c', 'members/operator.c',
  'members/pace.c', 'members/progress.c', 'members/rejoin.c', 'members/rules.c', 'members/self.c',
  'members/split.c', 'members/table.c', 'members/view.c')
replica_lib = static_library('oc_replica', replica_sources,
  include_directories: inc, implicit_include_directories: false,
  dependencies: [base_dep, codec_dep, index_dep, ring_dep])
replica_dep = declare_dependency(link_with: replica_lib, dependencies: [base_dep, codec_dep, index_dep, ring_dep])
