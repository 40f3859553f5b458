exe = executable('test_server_workers', files('test_workers.c'), include_directories: inc,
  implicit_include_directories: false, dependencies: [server_dep, cmocka_dep])
test('server workers', exe, suite: ['unit', 'server'], timeout: 120)
exe = executable('test_server_stall', files('test_stall.c'), include_directories: inc,
  implicit_include_directories: false, dependencies: [stall_dep, cmocka_dep])
test('server stall', exe, suite: ['unit', 'server'])
