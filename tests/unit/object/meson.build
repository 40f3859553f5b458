# Tests of object. What it does over the wire is driven by tests/e2e.
names = ['get', 'machine', 'node', 'reflection', 'rules', 'http', 'ui', 'want', 'watch']
if cluster_tests
  names += ['gossip', 'gossip_keys', 'op', 'peers', 'route']
endif
foreach name : names
  exe = executable('test_object_' + name, 'test_' + name + '.c', include_directories: inc,
    implicit_include_directories: false, dependencies: [object_dep, client_dep, cmocka_dep])
  suites = ['unit', 'object'] + {'machine': ['kernel']}.get(name, [])
  test('object ' + name, exe, suite: suites, timeout: 120)
endforeach
