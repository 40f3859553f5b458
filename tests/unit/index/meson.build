# Tests of index: against a model, the contract clause by clause, memory.
index_model = static_library('index_model', files('model.c'), include_directories: inc,
  implicit_include_directories: false, dependencies: [index_dep, cmocka_dep])
foreach name : ['model', 'rules', 'memory', 'guard']
  exe = executable('test_index_' + name, 'test_index_' + name + '.c', link_with: index_model,
    dependencies: [index_dep, cmocka_dep])
  test('index ' + name, exe, suite: name == 'memory' ? ['unit', 'slow', 'kernel'] : ['unit'], timeout: 300)
endforeach
