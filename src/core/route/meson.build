route_lib = static_library('oc_route', files('breaker.c', 'target.c'),
  include_directories: inc, implicit_include_directories: false, dependencies: [base_dep])
route_dep = declare_dependency(link_with: route_lib, dependencies: [base_dep])
