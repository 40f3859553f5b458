ring_sources = files('announce.c', 'clock.c', 'identity.c', 'kv.c', 'lifecycle.c', 'pool.c', 'resolve.c', 'ring.c',
  'snapshot.c', 'tokens.c')
ring_lib = static_library('oc_ring', ring_sources,
  include_directories: inc, implicit_include_directories: false, dependencies: [codec_dep])
ring_dep = declare_dependency(link_with: ring_lib, dependencies: [codec_dep])
