# Tests of base: one executable per header or pair of headers.
foreach name : ['base', 'log', 'mem', 'metrics', 'opt', 'parse']
  exe = executable('test_base_' + name, 'test_' + name + '.c', include_directories: inc,
    implicit_include_directories: false, dependencies: [base_dep, cmocka_dep, jansson_dep])
  test('base ' + name, exe, suite: ['unit', 'base'] + (name == 'mem' ? ['kernel'] : []))
endforeach

exe = executable('test_base_opt_file', 'test_opt_file.c', include_directories: inc,
  implicit_include_directories: false, dependencies: [opt_file_dep, cmocka_dep])
test('base opt_file', exe, suite: ['unit', 'base'])
