# Each part is a library of its own, so that a test links only what it drives.
subdir('update')
subdir('codec')
subdir('evict')
subdir('index')
subdir('ring')
subdir('replica')
subdir('route')
subdir('seglog')
subdir('stall')
subdir('swim')
core_dep = declare_dependency(dependencies: [codec_dep, evict_dep, index_dep, replica_dep, ring_dep, route_dep, seglog_dep, swim_dep])

subdir('kv')
