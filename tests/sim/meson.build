# For `should_fail`, before a message and a command: any other outcome is unexpected.
fails_with = ['-c', '! "$@" 2>&1 | grep -F "$0"']

# The simulator; see README.md. The first links the objects that ship; the second the same sources built
# with planted bugs, which only ./check --long builds.
if is_variable('store_lib')
sim_sources = files('sim_main.c', 'sim_store.c', 'sim_loss.c', 'sim_read.c', 'sim_scene.c', 'sim_stamps.c', 'sim_upgrade.c',
  'sim_aging.c', 'sim_aging_loads.c', 'sim_unlinks.c', 'sim_disk.c', 'model.c')
sim_store_wraps = ['-Wl,--wrap=oc_valfile_doom,--wrap=oc_drops_add']
sim_store = executable('sim_store', sim_sources, include_directories: inc, link_args: sim_store_wraps,
  link_with: value_lib, dependencies: [store_dep, index_dep, seglog_dep, base_dep])
sim_store_planted = executable('sim_store_planted', sim_sources, include_directories: inc, link_args: sim_store_wraps,
  c_args: ['-DOC_PLANTED_BUGS'], link_with: [store_planted_lib, value_lib], dependencies: [index_dep, base_dep],
  build_by_default: false)
foreach first : ['1', '46']
  test('store simulator, seeds from ' + first, sim_store, args: ['--only', 'crashes', '--first', first, '--seeds', '45'],
    suite: first == '1' ? 'sim' : 'long', timeout: 300)
endforeach
test('store simulator, a doubt ends with its segments', sim_store, args: ['--only', 'both', '--seed', '4340'], suite: 'sim')
foreach first : ['1', '5']
  test('store aging, seeds from ' + first, sim_store, args: ['--only', 'aging', '--first', first, '--seeds', '4'],
    suite: first == '1' ? 'sim' : 'long', timeout: 300)
endforeach
foreach load : ['overwrites-in-a-full-store', 'short-lived-keys', 'idle-after-deletes', 'overwrites-with-room', 'short-ttls',
    'power-losses', 'deletes-after-a-failed-sync', 'segment-ids-wrap']
  test('store aging, ' + load, sim_store, args: ['--load', load], suite: 'sim', timeout: 300)
endforeach
test('store simulator, seeds from 101', sim_store, args: ['--first', '101', '--seeds', '2'], suite: 'sim_asan', timeout: 300)
# A pinned seed needs a mutant in mutants.ini that fails it.
test('store, a failed write stays absent after a power loss', sim_store, args: ['--only', 'crashes', '--seed', '690489596'], suite: 'sim', timeout: 120)
endif

subdir('kv')

if not cluster_tests
  subdir_done()
endif

subdir('replica')

# Membership and ring: what a node runs of them, linked to a world in virtual time. What the driver asks of the machines is
# looked at on its way.
sim_cluster_sources = files('sim_cluster.c', 'sim_disk.c', 'sim_wire.c', 'sim_world.c')
sim_swim_sources = files('sim_swim.c', 'sim_swim_check.c', 'sim_swim_main.c', 'sim_swim_scale.c', 'sim_swim_traffic.c',
  'sim_swim_view.c') + sim_cluster_sources
sim_wraps = ['-Wl,--wrap=oc_swim_new', '-Wl,--wrap=oc_swim_next', '-Wl,--wrap=oc_ring_kv_merge',
  '-Wl,--wrap=oc_ring_snapshot']
sim_objects = io_lib.extract_objects('addr.c') # texts only
sim_swim = executable('sim_swim', sim_swim_sources, include_directories: inc, objects: sim_objects, link_args: sim_wraps,
  link_with: [membership_lib, route_choice_lib], dependencies: [swim_dep, ring_dep, base_dep])
executable('sim_swim_planted', sim_swim_sources, include_directories: inc, objects: sim_objects, link_args: sim_wraps,
  c_args: ['-DOC_PLANTED_BUGS'], link_with: [membership_planted_lib, route_choice_planted_lib, swim_planted_lib],
  dependencies: [codec_dep, route_dep, m_dep], build_by_default: false)
foreach first : ['1', '11']
  test('membership simulator, seeds from ' + first, sim_swim, args: ['--first', first, '--seeds', '10'], suite: 'sim', timeout: 400)
endforeach
test('membership simulator, 100 nodes', sim_swim, args: ['--scale', '100', '--heartbeat', '15'], suite: 'sim', timeout: 400)
# Above 100 nodes the simulator samples in another way.
test('membership simulator, 101 nodes', sim_swim, args: ['--scale', '101', '--tokens', '128', '--heartbeat', '15'],
  suite: 'sim', timeout: 400)
test('membership simulator, seed 102', sim_swim, args: ['--seed', '102'], suite: 'sim_asan', timeout: 400)
exe = executable('test_cluster', 'test_cluster.c', sim_cluster_sources, include_directories: inc, objects: sim_objects,
  link_args: sim_wraps, link_with: membership_lib, dependencies: [swim_dep, ring_dep, base_dep, cmocka_dep])
test('membership of clusters', exe, suite: ['unit', 'slow'], timeout: 240)
exe = executable('test_identity', 'test_identity.c', sim_cluster_sources, include_directories: inc, objects: sim_objects,
  link_args: sim_wraps, link_with: membership_lib, dependencies: [swim_dep, ring_dep, base_dep, cmocka_dep])
test('identity of nodes and clusters', exe, suite: ['unit', 'slow'], timeout: 240)
test('membership, a node that is cut off ignores a clock step', sim_swim,
  args: ['--seed', '690480631'], suite: 'sim', timeout: 240)
