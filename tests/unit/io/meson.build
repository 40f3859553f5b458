# Tests of io. The rig bounds every loop's life; the peers are plain sockets.
io_rig = static_library('io_rig', files('echo.c', 'rig.c'),
  include_directories: inc, implicit_include_directories: false, dependencies: [io_dep, cmocka_dep])
foreach name : ['disk', 'loop', 'movers', 'net', 'tcp', 'tls']
  exe = executable('test_io_' + name, files('test_' + name + '.c'),
    include_directories: inc, c_args: conf_args, link_with: io_rig,
    dependencies: [io_dep, cmocka_dep])
  test('io_' + name, exe, suite: ['unit', 'io'] + (name == 'disk' ? ['kernel'] : []), timeout: 120)
endforeach
test('io_clock', executable('test_io_clock', 'test_clock.c', include_directories: inc, c_args: conf_args,
  link_args: '-Wl,--wrap=clock_gettime', dependencies: [io_dep, cmocka_dep]), suite: ['unit', 'io'])
test('io_shm', executable('test_io_shm', 'test_shm.c', include_directories: inc,
  dependencies: [io_dep, cmocka_dep]), suite: ['unit', 'kernel'])
