cluster_tests = get_option('cluster_tests')

# For code that nobody times or ships: it compiles in half the time.
quick_args = get_option('optimization') in ['2', '3'] ? ['-O1'] : []
cmocka_dep = declare_dependency(dependencies: cmocka_dep, compile_args: quick_args)

# Tests make gigabytes of values. A sanitizer that looked at each word took half of their time.
value_lib = static_library('test_value', 'unit/value.c', include_directories: inc, implicit_include_directories: false,
  c_args: '-fno-sanitize=all', override_options: ['optimization=3'], dependencies: base_dep)

subdir('unit')
subdir('cluster')
subdir('sim')
subdir('fuzz')
