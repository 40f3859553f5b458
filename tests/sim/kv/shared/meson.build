# The simulator defines the loop, the I/O threads and libocache, so it takes the tier's sources.
shared_sim = {'include_directories': inc, 'dependencies': [request_dep, ssd_index_dep],
  'sources': [files('main.c', 'objects.c', 'world.c'), kv_shared_sources, shared_core_sources]}
sim_shared = executable('sim_shared', kwargs: shared_sim)
test('simulator of the shared tier', sim_shared, args: ['--seeds', '10'],
  suite: ['unit', 'kv'], timeout: 120)
executable('sim_shared_planted', kwargs: shared_sim, c_args: '-DOC_PLANTED_BUGS', build_by_default: build_planted)
test('shared tier, a hung write does not hold up a refill', sim_shared,
  args: ['--first', '690480460', '--seeds', '1'], suite: ['unit', 'kv'], timeout: 240)
test('shared tier, a manager that never read the lost root does not undo its drop', sim_shared,
  args: ['--first', '412000427', '--seeds', '1'], suite: ['unit', 'kv'], timeout: 240)
