foreach name : ['candidates', 'choice', 'directory', 'finder', 'full', 'stream', 'wire']
  exe = executable('test_catalog_' + name, 'test_' + name + '.c', include_directories: inc,
    dependencies: [name == 'wire' ? kv_cluster_dep : catalog_dep, ticket_dep, cmocka_dep])
  test('catalog ' + name, exe, suite: ['unit', 'kv'] + (name in ['full', 'stream'] ? ['slow'] : []), timeout: 120)
endforeach
