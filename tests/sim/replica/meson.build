# The simulator's definitions of the loop take the place of those in the libraries.
replica_sim_sources = files('drains.c', 'local.c', 'main.c', 'majority.c', 'model.c', 'remote.c', 'service.c',
  'network.c', 'new_members.c', 'node.c', 'overlap.c', 'peers.c', 'planned.c', 'power.c', 'requests.c', 'scenarios.c',
  'scripts.c', 'sizes.c', 'starts.c', '../sim_disk.c', '../sim_world.c')
foreach name : ['op/op', 'op/races', 'op/rules', 'remote/missing', 'replica/get', 'replica/multi', 'replica/put', 'replica/request',
  'replica/scan', 'replica/worker']
  replica_sim_sources += files('../../../src/object' / name + '.c')
endforeach
replica_sim = {'include_directories': inc, 'dependencies': [replica_dep, store_dep],
  'link_args': ['-Wl,-z,muldefs', '-Wl,--wrap=oc_replica_purge']}
sim_replica = executable('sim_replica', replica_sim_sources, kwargs: replica_sim)
executable('sim_replica_planted', replica_sim_sources, replica_sources, kwargs: replica_sim,
  c_args: '-DOC_PLANTED_BUGS', build_by_default: false)
replica_rest = executable('sim_replica_rest', 'rest.c', 'played.c', include_directories: inc, dependencies: replica_dep)
test('replication, a change of presence journals no tokens', replica_rest, args: ['8'], suite: 'unit')
test('replication, a late copy does not replace an invalidated write', executable('sim_replica_late_copies', 'late_copies.c',
  'played.c', include_directories: inc, dependencies: replica_dep), suite: 'unit')

# Twenty seeds in a row have each kind of fault at each factor. tools/hammer runs the long ranges.
test('simulator of replication', sim_replica, args: ['--seeds', '20'], suite: 'sim', timeout: 240)
foreach first : [21, 81, 141]
  test('replication, 60 seeds from @0@'.format(first), sim_replica,
    args: ['--first', first.to_string(), '--seeds', '60'], suite: first == 21 ? 'sim' : 'long', timeout: 600)
endforeach
foreach case : [['planned changes at factor 2', '205'], ['outages during changes at factor 3', '212']]
  test('replication, ' + case[0], sim_replica, args: ['--first', case[1], '--seeds', '1'], suite: 'sim_asan', timeout: 600)
endforeach
test('replication, a repaired partition puts no serving member out', sim_replica,
  args: ['--first', '10833', '--seeds', '1'], suite: 'sim', timeout: 600)
test('replication, every script', sim_replica, args: ['--scripts', '--seeds', '1'], suite: 'sim', timeout: 600)

# Pinned seeds: situation, script, seed. Each of these fails with a mutant in mutants.ini.
replica_pinned = [
  ['a key leaves its owner and returns during a small put', 'drain_as_a_join_ends_with_small_values/1', '25'],
  ['a restore is noticed if it loses only writes whose replies are late', 'restore_before_replies_arrive/2', '10'],
  ['a restore is noticed if it loses only writes that were overtaken', 'restore_without_late_writes/2', '21'],
  ['a restore is noticed if it loses only a purge', 'restore_without_a_purge/2', '26'],
  ['a stand-in that was out drops its range', 'serve_before_a_stand_in/1', '1'],
  ['an owner that misses the end of a join drops its values', 'miss_the_end_of_a_join/1', '1'],
  ['a member that has lost its hints causes a drop', 'lose_power_with_hints/2', '61'],
  ['a quick restart causes no reset', 'random', '38'],
  ['a majority serves beside a broken link', 'partition_in_every_shape/3', '4'],
  ['new nodes wait for their seeds', 'start_without_the_seeds/2', '1'],
  ['an open write does not replace a later one when its key returns', 'random', '2603'],
  ['a drained node joins again after a power loss', 'forget_a_drain/2', '1'],
  ['stamps rise if a power loss sets all clocks back', 'lose_power_after_a_pause/3', '1'],
  ['a stand-in keeps its values until an owner has them', 'stop_all_owners/2', '1'],
  ['a node that returns gets the values that were handed over meanwhile', 'change_at_random/1', '61'],
  ['a join does not remove the member with the only copies', 'return_after_a_join/1', '1'],
  ['a cluster does not start again beside a silent member', 'lose_the_disks_of_former_voters/2', '1'],
  ['a cluster does not start again beside a silent seed', 'lose_the_disks_beside_new_nodes/2', '2'],
  ['a node that has lost its whole journal is refilled', 'lose_power_and_the_journal/2', '3'],
  ['three nodes survive a crash right after a scale-in', 'crash_after_a_scale_in/2', '1'],
  ['a node with a damaged vote file needs every voter', 'start_with_a_damaged_vote/2', '1'],
]
# Each of these fails with a planted bug in main.c. The tests above have the seeds of the other bugs.
replica_pinned += [
  ['a node without a lease serves no read', 'random', '268'],
  ['a write waits for the lease of a member that it skips', 'write_past_a_member/3', '13'],
  ['an uncommitted write is not read', 'random', '253'],
  ['a waiting read does not outlast its primary', 'race_on_two_primaries/3', '495'],
  ['a restored volume is refilled', 'restore_a_volume/2', '3'],
  ['a member that was absent too is no witness', 'return_before_the_last_writer/1', '2'],
]
foreach case : replica_pinned
  test('replication, ' + case[0], sim_replica, args: ['--script', case[1], '--first', case[2], '--seeds', '1'],
    suite: 'sim', timeout: 120)
endforeach

foreach case : [
  ['a clock is set back between two nodes\' turns', 'take_turns_with_a_clock_set_back/2'],
  ['a node starts alone after a power loss has set the clocks back', 'lose_power_and_start_alone/2'],
]
  test('replication, stamps rise if ' + case[0], sim_replica, args: ['--rising', '--script', case[1], '--seeds', '1'],
    suite: 'sim', timeout: 120)
endforeach
