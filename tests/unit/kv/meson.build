exe = executable('test_kv_stream_copy', 'test_stream_copy.c', include_directories: inc,
  implicit_include_directories: false, dependencies: [base_dep, cmocka_dep])
test('kv stream copy', exe, suite: ['unit', 'kv'])

exe = executable('test_kv_client', 'test_client.c', include_directories: inc,
  implicit_include_directories: false, dependencies: [kv_client_dep, kv_manager_dep, cmocka_dep])
test('kv client', exe, suite: ['unit', 'kv', 'kv_threads'], timeout: 300)

exe = executable('test_kv_load_order', 'test_load_order.c', include_directories: inc,
  implicit_include_directories: false, dependencies: [base_dep, request_dep, cmocka_dep])
test('kv load order', exe, suite: ['unit', 'kv'])

exe = executable('test_kv_pool_size', 'test_pool_size.c', include_directories: inc,
  implicit_include_directories: false, dependencies: [kv_pool_dep, cmocka_dep])
test('kv pool size', exe, suite: ['unit', 'kv'])
