# Tests of eviction: verdicts, the ghost table, and the benchmark's reference cache.
foreach name, extra : {'cache': files('../../../bench/evict/cache.c'), 'gain': [], 'policy': []}
  exe = executable('test_evict_' + name, 'test_evict_' + name + '.c', extra,
    include_directories: [inc, include_directories('../../../bench/evict')],
    implicit_include_directories: false, dependencies: [evict_dep, cmocka_dep])
  test('evict ' + name, exe, suite: ['unit'], timeout: 60)
endforeach
