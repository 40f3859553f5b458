exe = executable('test_aging_tables', files('test_tables.c', 'tables.c'), include_directories: inc,
  implicit_include_directories: false,
  dependencies: [store_dep, block_dep, catalog_dep, shared_core_dep, cmocka_dep])
test('aging tables', exe, suite: ['unit', 'slow'], timeout: 60)
