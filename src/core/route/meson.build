route_lib = static_library('oc_route', files('breaker.c', 'target.c'),
  include_directories: inc, implicit_include_directories: false, dependencies: [base_dep])
route_dep = declare_dependency(link_with: route_lib, dependencies: [base_dep])
# The decision alone, for the simulator: it needs nothing but the ring.
route_choice_lib = static_library('oc_route_choice', 'route_choice.c',
  include_directories: inc, implicit_include_directories: false, dependencies: [base_dep, ring_dep, route_dep])
route_choice_planted_lib = static_library('oc_route_choice_planted', 'route_choice.c',
  include_directories: inc, implicit_include_directories: false, c_args: ['-DOC_PLANTED_BUGS'],
  dependencies: base_dep, build_by_default: false)
list_merge_lib = static_library('oc_list_merge', 'list_merge.c',
  include_directories: inc, implicit_include_directories: false, dependencies: [base_dep, codec_dep, jansson_dep])
