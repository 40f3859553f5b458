evict_lib = static_library('oc_evict', files('gain.c', 'ghost.c', 'policy.c', 'recent.c'),
  include_directories: inc, implicit_include_directories: false, dependencies: [base_dep])
evict_dep = declare_dependency(link_with: evict_lib, dependencies: [base_dep])
