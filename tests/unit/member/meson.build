# Tests of core/kv/member. The gate in tests/unit/etcd runs it against real etcd.
foreach name : ['failover', 'machine', 'record']
  exe = executable('test_member_' + name, 'test_' + name + '.c', include_directories: inc,
    implicit_include_directories: false, dependencies: [member_dep, cmocka_dep])
  test('kv member ' + name, exe, suite: ['unit', 'kv'])
endforeach
