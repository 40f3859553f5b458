curve_lib = static_library('oc_curve', files('curve.c'),
  include_directories: inc, implicit_include_directories: false, dependencies: [block_dep])
curve_dep = declare_dependency(link_with: curve_lib, dependencies: [block_dep])
