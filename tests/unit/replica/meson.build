# Tests of core/replica. Its protocol is tested in tests/sim/replica.
exe = executable('test_replica_layout', 'test_layout.c', include_directories: inc,
  implicit_include_directories: false, dependencies: [replica_dep, cmocka_dep])
test('replica layout', exe, suite: 'unit')
