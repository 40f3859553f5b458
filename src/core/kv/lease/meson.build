lease_lib = static_library('oc_lease', files('admission.c', 'lease.c', 'notices.c', 'overflow.c', 'pins.c', 'ration.c', 'retention.c'),
  include_directories: inc, implicit_include_directories: false, dependencies: [block_dep])
lease_dep = declare_dependency(link_with: lease_lib, dependencies: [block_dep])
