store_sources = files('checkpoint.c', 'files.c', 'format.c', 'live.c', 'moved.c', 'objects.c', 'objects_hot.c', 'objects_list.c', 'objects_load.c',
  'objects_read.c', 'objects_upload.c', 'objects_write.c', 'recover.c', 'reclaim.c', 'reclaim_drop.c',
  'reclaim_files.c', 'reclaim_walk.c', 'recover_tail.c', 'salvage.c', 'seglog_append.c',
  'seglog_sync.c', 'segments.c', 'segscan.c', 'space.c', 'tick.c', 'tier.c', 'tier_mem.c', 'tier_table.c', 'valfile.c', 'vclock.c')
store_lib = static_library('oc_store', store_sources,
  include_directories: inc, implicit_include_directories: false,
  dependencies: [base_dep, evict_dep, index_dep, seglog_dep, thread_dep])
store_dep = declare_dependency(link_with: store_lib,
  dependencies: [base_dep, evict_dep, index_dep, seglog_dep, io_dep, thread_dep])

# For the simulator, which defines `enum oc_plant oc_planted` and turns one bug on at a time.
store_planted_lib = static_library('oc_store_planted', store_sources, seglog_sources,
  include_directories: inc, implicit_include_directories: false, c_args: ['-DOC_PLANTED_BUGS'],
  dependencies: [base_dep, evict_dep, index_dep, thread_dep], build_by_default: false,
  override_options: ['optimization=1'])
