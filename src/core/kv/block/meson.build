block_lib = static_library('oc_block',
  files('ages.c', 'check.c', 'earlier.c', 'entry.c', 'epochs.c', 'expiry.c', 'extent.c', 'fields.c', 'index.c', 'labels.c', 'namespace.c', 'order.c', 'reach.c', 'room.c',
    'scan.c', 'store.c', 'tree.c', 'view.c'),
  include_directories: inc, implicit_include_directories: false, dependencies: [base_dep, evict_dep])
block_dep = declare_dependency(link_with: block_lib, dependencies: [base_dep, evict_dep])
