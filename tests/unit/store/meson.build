# Tests of store, on the real disk in a directory of their own.
store_rig = static_library('store_rig', files('rig.c'),
  include_directories: inc, implicit_include_directories: false, dependencies: [store_dep, cmocka_dep])
# These have no second thread but at a start, which is what `recovery` tests.
one_thread = ['aged', 'backlog', 'evict', 'expiry_time', 'full', 'heal', 'limits', 'list', 'mark_streams', 'newest_put', 'objects', 'outdated', 'space', 'reclaim', 'reclaim_faults', 'reclaim_moves']
store_wraps = {'full': ['-Wl,--wrap=syncfs,--wrap=oc_meminfo'], 'recovery': ['-Wl,--wrap=pthread_create']}
foreach name : ['aged', 'backlog', 'evict', 'expiry_time', 'full', 'heal', 'hot', 'limits', 'list', 'mark_streams', 'newest_put', 'objects', 'outdated', 'recovery', 'space', 'reclaim', 'reclaim_start', 'reclaim_faults', 'reclaim_moves', 'stamps', 'threads', 'tier']
  exe = executable('test_store_' + name, files('test_' + name + '.c'),
    link_args: store_wraps.get(name, []),
    include_directories: inc, link_with: [store_rig, value_lib], dependencies: [store_dep, cmocka_dep])
  # Gigabytes through the store. They begin first, or they would end alone.
  heavy = name in ['evict', 'reclaim']
  test('store_' + name, exe, suite: ['unit', 'store'] + (name in one_thread ? ['one_thread'] : []) +
    (heavy or name in ['aged', 'backlog', 'expiry_time', 'full', 'limits', 'outdated'] ? ['slow'] : []) + (name == 'tier' ? ['kernel'] : []),
    priority: heavy ? 1 : 0, timeout: name == 'limits' ? 600 : 240)
endforeach
