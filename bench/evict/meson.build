# Hit ratios of the eviction policies: bare (no disk), and through the store.
executable('evict_bench', 'evict_bench.c', 'cache.c', 'trace.c', dependencies: [evict_dep, m_dep])
executable('evict_store_bench', 'store_bench.c', 'trace.c', dependencies: [store_dep, io_dep, evict_dep, m_dep])
# The load of bench/full.
executable('full_load', 'full_load.c', 'cache.c', 'trace.c', dependencies: [evict_dep, m_dep, dependency('threads')])
