demand_lib = static_library('oc_demand', files('ceiling.c', 'demand.c', 'history.c', 'idle.c', 'sample.c'),
  include_directories: inc, implicit_include_directories: false, dependencies: [block_dep])
demand_dep = declare_dependency(link_with: demand_lib, dependencies: [block_dep])
