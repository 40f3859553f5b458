pooling_sources = files('area.c', 'check.c', 'drain.c', 'handoffs.c', 'loans.c', 'moves.c', 'offer.c', 'pooling.c', 'reserve.c')
pooling_lib = static_library('oc_pooling', pooling_sources,
  include_directories: inc, implicit_include_directories: false, dependencies: [lease_dep, ssd_index_dep])
pooling_dep = declare_dependency(link_with: pooling_lib, dependencies: [lease_dep, ssd_index_dep])
