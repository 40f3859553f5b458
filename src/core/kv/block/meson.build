block_lib = static_library('oc_block',
  files('check.c', 'epochs.c', 'extent.c', 'index.c', 'order.c', 'reach.c', 'room.c',
    'scan.c', 'ssd.c', 'ssd_format.c', 'ssd_reclaim.c', 'ssd_recover.c', 'ssd_write.c', 'store.c', 'tree.c'),
  include_directories: inc, implicit_include_directories: false, dependencies: [base_dep, evict_dep])
block_dep = declare_dependency(link_with: block_lib, dependencies: [base_dep, evict_dep])
