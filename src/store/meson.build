store_sources = files(
  'log/expiry_time.c', 'log/files.c', 'log/live.c', 'log/moved.c', 'log/recover.c', 'log/recover_tail.c',
  'log/replaced.c', 'log/salvage.c', 'log/seglog_append.c', 'log/seglog_sync.c', 'log/segments.c', 'log/segscan.c',
  'log/space.c', 'log/spares.c', 'log/valfile.c', 'log/vclock.c', 'log/versions.c',
  'tier/tier.c', 'tier/tier_mem.c', 'tier/tier_table.c',
  'objects/absence.c', 'objects/admit.c', 'objects/checkpoint.c', 'objects/format.c', 'objects/load_limit.c',
  'objects/objects.c', 'objects/objects_clear.c', 'objects/objects_hot.c',
  'objects/objects_list.c', 'objects/objects_load.c', 'objects/objects_read.c',
  'objects/objects_scan.c', 'objects/objects_upload.c', 'objects/objects_write.c', 'objects/reclaim.c',
  'objects/reclaim_drop.c', 'objects/reclaim_files.c', 'objects/reclaim_policy.c', 'objects/reclaim_room.c',
  'objects/reclaim_choose.c', 'objects/reclaim_walk.c', 'objects/sweep.c', 'objects/tick.c',
  'objects/upload_limit.c',
)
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
