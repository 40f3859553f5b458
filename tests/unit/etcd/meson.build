exe = executable('test_etcd_gate', 'test_gate.c', 'server.c', include_directories: inc,
  implicit_include_directories: false,
  c_args: '-DDEFAULT_ETCD_BIN="@0@"'.format(meson.project_source_root() / '.deps/bin/etcd'),
  dependencies: [kv_members_dep, cmocka_dep, ssl_dep, thread_dep])
test('kv etcd gate', exe, suite: ['unit', 'kv'], priority: 1, timeout: 300)

exe = executable('test_etcd_client', 'test_client.c', include_directories: inc,
  implicit_include_directories: false, dependencies: [etcd_dep, cmocka_dep])
test('kv etcd client', exe, suite: ['unit', 'kv'])
