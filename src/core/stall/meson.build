stall_lib = static_library('oc_stall', files('stall.c'),
  include_directories: inc, implicit_include_directories: false, dependencies: [base_dep])
stall_dep = declare_dependency(link_with: stall_lib, dependencies: [base_dep])
