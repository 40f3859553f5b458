# Tests of core/replica. Its protocol is tested in tests/sim/replica.
foreach name : ['layout', 'probes', 'table']
  exe = executable('test_replica_' + name, 'test_' + name + '.c', include_directories: inc,
    implicit_include_directories: false, dependencies: [replica_dep, cmocka_dep])
  test('replica ' + name, exe, suite: 'unit')
endforeach
executable('replica_wire_echo', 'wire_echo.c', include_directories: inc,
  implicit_include_directories: false, dependencies: replica_dep)
