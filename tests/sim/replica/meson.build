# The simulator's definitions of the loop take the place of those in the libraries.
replica_sim_sources = files('drains.c', 'excuses.c', 'local.c', 'main.c', 'merges.c', 'model.c', 'remote.c', 'service.c',
  'network.c', 'new_members.c', 'node.c', 'overlap.c', 'peers.c', 'power.c', 'rejoins.c', 'requests.c', 'scenarios.c',
  'scripts.c', 'starts.c', '../sim_disk.c', '../sim_world.c')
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
test('replication, a late hello ends no later lease', executable('sim_replica_late_hellos', 'late_hellos.c', 'played.c',
  include_directories: inc, dependencies: replica_dep), suite: 'unit')
test('replication, a late copy does not replace an invalidated write', executable('sim_replica_late_copies', 'late_copies.c',
  'played.c', include_directories: inc, dependencies: replica_dep), suite: 'unit')

# Twenty seeds in a row have each kind of fault at each factor. tools/hammer runs the long ranges.
test('simulator of replication', sim_replica, args: ['--seeds', '20'], suite: 'sim', timeout: 240)
foreach first : [21, 81, 141]
  test('replication, 60 seeds from @0@'.format(first), sim_replica,
    args: ['--first', first.to_string(), '--seeds', '60'], suite: 'sim', timeout: 600)
endforeach
foreach case : [['planned changes at factor 2', '205'], ['outages during changes at factor 3', '212']]
  test('replication, ' + case[0], sim_replica, args: ['--first', case[1], '--seeds', '1'], suite: 'sim_asan', timeout: 600)
endforeach
test('replication, every script', sim_replica, args: ['--scripts', '--seeds', '1'], suite: 'sim', timeout: 600)

# Pinned seeds: situation, script, seed. Each of these fails with a mutant in mutants.ini.
replica_pinned = [
  ['a member returns as a new one while others are away, factor 1', 'return_as_a_new_member/1', '4'],
  ['a member returns as a new one while others are away, factor 2', 'return_as_a_new_member/2', '2'],
  ['a member returns as a new one while others are away, factor 3', 'return_as_a_new_member/3', '4'],
  ['a drained node that was cut off does not empty the cache', 'miss_the_end_of_a_drain/3', '804226307'],
  ['a node that is cut off as it changes sides does not purge alone', 'purge_while_changing_sides/2', '6'],
  ['a removed writer that has dropped its values outdates older ones', 'remove_the_only_writer/2', '7'],
  ['a removed writer flushes the cache if its hints have overflowed', 'rejoin_with_overflowed_hints/2', '4'],
  ['a removed writer replays its hints to new owners, also after a crash', 'rejoin_with_hints_of_keys/2', '5'],
  ['a removed writer does not flush for hints that it has handed over', 'scale_down_and_up/2', '11'],
  ['a merge drops values again once the other owner knows this node', 'merge_one_way/1', '8'],
  ['a joining stand-in drops its values at a lapse', 'purge_and_restart_in_a_one_way_merge_with_digests/1', '21'],
  ['a put outlasts a change of the owner of its key', 'drain_after_drain/1', '113511980'],
  ['a key leaves its owner and returns during a small put', 'drain_as_a_join_ends_with_small_values/1', '5'],
  ['a restore is noticed if its last reply arrives between two hellos', 'restore_before_replies_arrive/2', '118'],
  ['a restore is noticed if it loses only writes whose replies are late', 'restore_before_replies_arrive/2', '2'],
  ['a writer keeps its log until the members know of a removal', 'rejoin_after_an_unheard_removal/2', '3'],
  ['stamps rise if a power loss sets all clocks back slightly', 'lose_power_and_a_moment/3', '3'],
  ['a restore is noticed if it loses only writes that were overtaken', 'restore_without_late_writes/2', '27'],
  ['a restore is noticed if it loses only a purge', 'restore_without_a_purge/2', '9'],
  ['a removed writer first hears that the skipped node has a new disk', 'rejoin_beside_a_new_disk/2', '6'],
  ['nodes that stopped together start into a split', 'restart_all_into_a_split/3', '36'],
  ['stand-ins that restart together keep their values', 'keep_handed_values/1', '3'],
  ['a stand-in learns of the writes of a later one', 'stand_in_by_turns/1', '2'],
]
# Each of these fails with a planted bug in main.c. The tests above have the seeds of the other bugs.
replica_pinned += [
  ['a node without a lease serves no read', 'random', '247'],
  ['a write waits for the lease of a member that it skips', 'write_past_a_member/3', '6'],
  ['an uncommitted write is not read', 'random', '214'],
  ['the log of a long split outdates the other side', 'split_for_long/2', '4'],
  ['a waiting read does not outlast its primary', 'race_on_two_primaries/3', '192'],
  ['ranges that were gained in a split are dropped', 'change_during_a_split/2', '220'],
  ['the log of a short split is replayed', 'evict_during_a_split/1', '8'],
  ['a restored volume is refilled', 'restore_a_volume/2', '3'],
  ['a restore is noticed if it loses only the markers of hints', 'restore_during_a_catch_up/2', '2'],
  ['a refill during a split is not trusted', 'overflow_during_a_change/5', '36'],
  ['a copy on its way to the store does not escape a drop', 'refill_slowly_after_an_overflow/5', '97'],
  ['no copy comes from a range that is about to be dropped', 'refill_slowly_after_an_overflow/5', '147'],
  ['a merge drops values whose later writes have expired', 'merge_after_expiry/1', '12'],
  ['a member that was absent too is no witness', 'return_before_the_last_writer/3', '5'],
]
foreach case : replica_pinned
  test('replication, ' + case[0], sim_replica, args: ['--script', case[1], '--first', case[2], '--seeds', '1'],
    suite: 'sim', timeout: 120)
endforeach

# Expected failures: what should hold, the message, and the arguments.
foreach case : [
  # No old value is read in these three, but versions fall.
  ['stamps rise if a clock is set back between two nodes\' turns', 'was written through',
   ['--rising', '--script', 'take_turns_with_a_clock_set_back/2']],
  ['stamps rise if a node starts alone after a power loss has set the clocks back', 'was written through',
   ['--rising', '--script', 'lose_power_and_start_alone/2']],
  ['stamps rise if a held node takes over from one with a fast clock', 'was written through',
   ['--rising', '--script', 'replace_the_token_by_force/2', '--first', '228']],
  ['a node stays out if its tokens change just before its admission', 'n0 serves beside',
   ['--script', 'change_the_token_before_admission/2', '--first', '173']],
  ['no miss if a key leaves its owner and returns during a large put', 'is not on its owner',
   ['--script', 'drain_as_a_join_ends/1', '--first', '177']],
]
  test('replication, ' + case[0], find_program('sh'), args: [fails_with, case[1], sim_replica, '--seeds', '1', case[2]],
    suite: 'sim', timeout: 120, should_fail: true)
endforeach
