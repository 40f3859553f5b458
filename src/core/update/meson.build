update_lib = static_library('oc_update', files('change.c', 'number.c'),
  include_directories: inc, implicit_include_directories: false, dependencies: [base_dep])
update_dep = declare_dependency(link_with: update_lib, dependencies: [base_dep])
