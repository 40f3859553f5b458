# Tests of codec.
foreach name : ['pb', 'cache_pb', 'text', 'resp'] + (cluster_tests ? ['memberlist', 'dskit'] : [])
  exe = executable('test_codec_' + name, 'test_' + name + '.c', include_directories: inc,
    implicit_include_directories: false, dependencies: [codec_dep, proto_dep, cmocka_dep])
  test('codec ' + name, exe, suite: 'unit')
endforeach
