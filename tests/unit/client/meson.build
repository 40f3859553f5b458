# The gRPC client against a server of raw bytes, and libocache's rules.
client_rig = static_library('client_rig', files('fixture.c', 'raw.c'),
  include_directories: inc, implicit_include_directories: false,
  dependencies: [rpc_client_dep, cmocka_dep])
client_play = static_library('client_play', files('play.c'),
  include_directories: inc, implicit_include_directories: false,
  dependencies: [client_dep, cmocka_dep])
foreach name : ['bounds', 'calls', 'change', 'channel', 'flow', 'library', 'repeat', 'threads']
  exe = executable('test_client_' + name, files('test_' + name + '.c'),
    include_directories: inc, c_args: conf_args, link_with: [client_play, client_rig],
    dependencies: [client_dep, rpc_dep, cmocka_dep])
  test('client_' + name, exe, suite: ['unit', 'client'], timeout: 120)
endforeach

exe = executable('test_client_bench_load', files('test_bench_load.c'), ocachecli_load_src,
  include_directories: inc, c_args: conf_args, dependencies: [base_dep, cmocka_dep, m_dep])
test('client_bench_load', exe, suite: ['unit', 'client'], timeout: 60)

# The example of the documentation, as C11 and as C++, linked against the shared library as others do.
example = files('../../../examples/ocache_example.c')
example_c = executable('ocache_example', example, dependencies: [libocache_dep],
  override_options: ['c_std=c11'], c_args: ['-U_GNU_SOURCE', '-pedantic'],
  implicit_include_directories: false)
if not meson.is_cross_build() # The shell could not start it.
  test('client_example_usage', find_program('sh'), args: ['-c', '"$0"; test $? = 2', example_c],
    suite: ['unit', 'client'])
endif
if get_option('b_sanitize') == 'none' and add_languages('cpp', required: false, native: false)
  executable('ocache_example_cpp', files('example.cpp'), dependencies: [libocache_dep],
    include_directories: include_directories('../../../examples'),
    override_options: ['cpp_std=c++11'], cpp_args: ['-pedantic', '-Wall', '-Wextra'])
endif
