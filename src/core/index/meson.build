# Optimised also where the checks build without: instrumented tests would spend half of their time here.
index_lib = static_library('oc_index',
  files('departed.c', 'grow.c', 'guard.c', 'index.c', 'load.c', 'node.c', 'shrink.c', 'slab.c', 'spread.c', 'validate.c', 'walk.c'),
  override_options: fuzzing ? ['optimization=1'] : [],
  include_directories: inc, implicit_include_directories: false, dependencies: [base_dep])
index_dep = declare_dependency(link_with: index_lib, dependencies: [base_dep])
