# Tests of seglog.
foreach t : ['record', 'footer', 'checkpoint', 'cut', 'hlc', 'marks', 'scan']
  test('seglog ' + t,
    executable('test_seglog_' + t, 'test_' + t + '.c',
      include_directories: inc, dependencies: [seglog_dep, cmocka_dep]),
    suite: 'unit')
endforeach
test('seglog planted',
  executable('test_seglog_planted', 'test_planted.c', seglog_sources,
    include_directories: inc, dependencies: [base_dep, cmocka_dep],
    c_args: ['-DOC_PLANTED_BUGS'], implicit_include_directories: false),
  suite: 'unit')
