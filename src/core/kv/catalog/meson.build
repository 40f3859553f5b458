catalog_lib = static_library('oc_catalog',
  files('ages.c', 'candidates.c', 'choice.c', 'directory.c', 'finder.c', 'placement.c', 'publisher.c', 'records.c', 'standing.c',
    'table.c'),
  include_directories: inc, implicit_include_directories: false, dependencies: [block_dep, member_dep])
catalog_dep = declare_dependency(link_with: catalog_lib, dependencies: [block_dep, member_dep])
