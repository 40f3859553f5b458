replica_sources = files('clock.c', 'fetch.c', 'handoff.c', 'heat.c', 'jobs.c', 'layout.c', 'passes.c',
  'pending.c', 'probes.c', 'purges.c', 'replica.c', 'room.c', 'serve.c', 'slice.c', 'wire.c', 'write.c')
foreach name : ['absence', 'adopt', 'check', 'found', 'hello', 'hints', 'journal', 'lease', 'links', 'members', 'next',
  'operator', 'pace', 'peers', 'progress', 'recover', 'removal', 'self', 'standing', 'table', 'view', 'vote']
  replica_sources += files('members' / name + '.c')
endforeach
replica_lib = static_library('oc_replica', replica_sources,
  include_directories: inc, implicit_include_directories: false,
  dependencies: [base_dep, codec_dep, index_dep, ring_dep])
replica_dep = declare_dependency(link_with: replica_lib, dependencies: [base_dep, codec_dep, index_dep, ring_dep])
