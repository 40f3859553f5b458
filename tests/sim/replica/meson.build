# The simulator's definitions of the loop take the place of those in the libraries.
replica_sim_sources = files('drains.c', 'excuses.c', 'local.c', 'main.c', 'merges.c', 'model.c', 'remote.c', 'service.c',
  'network.c', 'node.c', 'overlap.c', 'peers.c', 'power.c', 'rejoins.c', 'requests.c', 'scenarios.c',
  'scripts.c', 'starts.c', '../sim_disk.c', '../sim_world.c')
foreach name : ['op/op', 'op/races', 'op/rules', 'replica/get', 'replica/multi', 'replica/put', 'replica/request',
  'replica/scan', 'replica/worker']
  replica_sim_sources += files('../../../src/object' / name + '.c')
endforeach
replica_sim = {'include_directories': inc, 'dependencies': [replica_dep, store_dep],
  'link_args': ['-Wl,-z,muldefs', '-Wl,--wrap=oc_replica_purge']}
sim_replica = executable('sim_replica', replica_sim_sources, kwargs: replica_sim)
test('simulator of replication', sim_replica, args: ['--seeds', '10', '--step', '3'], suite: 'unit', timeout: 240)
# Under ASan, only ./check --long runs the suite `slow`. tools/hammer runs the scripts with more seeds.
foreach seed : ['1', '2']
  test('replication, situations that went wrong, seed ' + seed, sim_replica,
    args: ['--scripts', '--first', seed, '--seeds', '1'], suite: ['unit', 'slow'], timeout: 480)
endforeach
# No old value is read in these scripts, but versions fall.
foreach case : [['stamps rise if a clock is set back between two nodes\' turns', '82'],
                ['stamps rise if a node starts alone after a power loss has set the clocks back', '83']]
  test('replication, ' + case[0], find_program('sh'),
    args: [fails_with, 'was written through', sim_replica, '--rising', '--seeds', '1', '--script', case[1]],
    suite: ['unit', 'slow'], should_fail: true)
endforeach
test('replication, stamps rise if a held node takes over from one with a fast clock', find_program('sh'),
  args: [fails_with, 'was written through', sim_replica, '--rising', '--first', '228', '--seeds', '1', '--script', '99'],
  suite: ['unit', 'slow'], should_fail: true)
foreach seed : ['12', '35819', '6118421', '772158295', '772162594', '772164199', '772165843', '772170929',
  '772175067', '772175606', '1575174838', '397938016', '67682959', '67683218', '1051931594',
  '1051929732', '1051929233', '1051943298', '67683747', '456636879', '729090971', '729092062',
  '1905544421', '412000152', '412001960', '412001778', '412021147', '2104', '7434', '709745253',
  '974465126', '974465394', '974465889', '974466066', '567461064', '567461272', '76989327', '76990129',
  '905180733', '447018753', '447020624', '490652552', '490653573', '627849334', '763407895', '338990414',
  '338991038', '338992524', '490654506', '544184460', '987895451', '987896150', '820166447', '820168449', '820169979',
  '803346714', '803347374', '803348783', '803356029', '803360854', '803363734', '803364044',
  '5000139', '5001804', '5004639', '803353249', '803356158', '804229468', '820168651',
  '833429792', '833430257', '113511938', '833431378', '113512198']
  test('replication, seed ' + seed, sim_replica, args: ['--first', seed, '--seeds', '1'],
    suite: ['unit', 'slow'], timeout: 240)
endforeach
executable('sim_replica_planted', replica_sim_sources, replica_sources, kwargs: replica_sim,
  c_args: '-DOC_PLANTED_BUGS', build_by_default: false)
replica_rest = executable('sim_replica_rest', 'rest.c', 'played.c', include_directories: inc, dependencies: replica_dep)
test('replication, a change of presence journals no tokens', replica_rest, args: ['8'], suite: 'unit')
test('replication, a late hello ends no later lease', executable('sim_replica_late_hellos', 'late_hellos.c', 'played.c',
  include_directories: inc, dependencies: replica_dep), suite: 'unit')
test('replication, a late copy does not replace an invalidated write', executable('sim_replica_late_copies', 'late_copies.c',
  'played.c', include_directories: inc, dependencies: replica_dep), suite: 'unit')
foreach case : [['purges end in time beside a slow disk', '690480469', '39'],
                ['a late hello from a lone node keeps the factor', '690480513', '56'],
                ['a late hello from a stray node does not bring in its group', '44', '114'],
                ['a node that restarts in a long split stays on the larger side', '690480544', '10'],
                ['a delayed write does not outlive the eviction of a later one', '412000184', '59'],
                ['a new hint does not wait for the values of older ones', '412000328', '55'],
                ['a delete fails if a majority that has stopped may have written past it', '804226227', '108'],
                ['a put fails in the same way if its entry was evicted', '7000039', '108'],
                ['a drained node that was cut off gives no value to a new one', '410', '106'],
                ['a drained node that was cut off does not empty the cache', '804226307', '106'],
                ['an admitted node does not forward to a held one that rejects it', '1637', '99'],
                ['a hello that times out in a pause does not make its member down', '804226352', '84'],
                ['a separate cluster outdates the larger side of a split', '804226291', '78'],
                ['layouts rest after a stray group has given up its log', '804226510', '112'],
                ['a copy on its way to the store does not escape a drop', '97', '121'],
                ['no copy comes from a range that is about to be dropped', '128', '121'],
                ['a node that has just changed sides does not purge alone', '833428679', '13'],
                ['a node that is cut off as it changes sides does not purge alone', '6', '122'],
                ['a removed writer that has dropped its values outdates older ones', '7', '123'],
                ['a removed writer flushes the cache if its hints have overflowed', '4', '124'],
                ['a removed writer does not flush for hints that it has handed over', '11', '16'],
                ['a removed writer that has lost its rejoin in a crash still flushes', '122', '124'],
                ['a removed writer replays its hints to new owners, also after a crash', '5', '125'],
                ['a merge drops values again once the other owner knows this node', '8', '126'],
                ['an owner refuses values that the other cluster took before the merge', '172380753', '126'],
                ['a purge counts as the last write after two restarts', '32', '128'],
                ['a joining stand-in drops its values at a lapse', '21', '129'],
                ['a put outlasts a change of its key\'s owner', '113511980', '20'],
                ['a restore is noticed if its last reply arrives between two hellos', '118', '133'],
                ['a writer keeps its log until the members know of a removal', '3', '136'],
                ['a group in chaos merges with calls one way', '172380636', '77'],
                ['layouts rest after a late hint', '804226272', '78'],
                ['stamps rise after all nodes lose power', '690480567', '37'],
                ['stamps rise with a lead that has grown', '412000008', '37'],
                ['the primary of most writes is passed over if its disk is slow', '690480539', '44']]
  test('replication, ' + case[0], sim_replica, args: ['--first', case[1], '--seeds', '1', '--script', case[2]],
    suite: 'unit', timeout: 240)
endforeach
test('replication, stamps rise if a power loss sets all clocks back slightly', sim_replica,
  args: ['--seeds', '10', '--script', '72'], suite: ['unit', 'slow'], timeout: 240)
test('replication, writes wait for the lease of a drained node', sim_replica,
  args: ['--seeds', '10', '--script', '106'], suite: ['unit', 'slow'], timeout: 240)
foreach case : [['writes that were overtaken', '118', '40'], ['the markers of hints', '119', '5'], ['a purge', '120', '60'],
                ['writes whose replies are late', '133', '10']]
  test('replication, a restore is noticed if it loses only ' + case[0], sim_replica,
    args: ['--seeds', case[2], '--script', case[1]], suite: ['unit', 'slow'], timeout: 240)
endforeach
foreach case : [['a removed writer first hears that the skipped node has a new disk', '130'],
                ['a key leaves its owner and returns during a small put', '135']]
  test('replication, ' + case[0], sim_replica, args: ['--seeds', '16', '--script', case[1]],
    suite: ['unit', 'slow'], timeout: 240)
endforeach
test('replication, nodes that stopped together start into a split', sim_replica,
  args: ['--first', '26', '--seeds', '30', '--script', '117'], suite: ['unit', 'slow'], timeout: 240)
foreach seed : ['63', '571', '744']
  test('replication, two stops behind a cut link, seed ' + seed, sim_replica,
    args: ['--first', seed, '--seeds', '1', '--script', '109'], suite: 'unit', timeout: 240)
endforeach
test('replication, a hint that a split has held up causes no miss at factor 1', find_program('sh'),
  args: [fails_with, 'missed through', sim_replica, '--first', '15', '--seeds', '1', '--script', '139'],
  suite: ['unit', 'slow'], timeout: 240, should_fail: true)
test('replication, a node stays out if its tokens change just before its admission', find_program('sh'),
  args: [fails_with, 'n0 serves beside', sim_replica, '--first', '173', '--seeds', '1', '--script', '140'],
  suite: ['unit', 'slow'], timeout: 240, should_fail: true)
foreach case : [['no miss if a node crashes while another has stepped aside', '49', '142', 'key 6 missed through n1'],
                ['no miss if a key leaves its owner and returns during a large put', '177', '143', 'is not on its owner'],
                ['a cluster keeps its values when a restarted group meets it', '2989', '141', 'not on its owner n7']]
  test('replication, ' + case[0], find_program('sh'),
    args: [fails_with, case[3], sim_replica, '--first', case[1], '--seeds', '1', '--script', case[2]],
    suite: ['unit', 'slow'], timeout: 240, should_fail: true)
endforeach
foreach case : [['no miss if the only owner falls behind long after a split', '113513664', 'key 1 missed through n0'],
                ['no miss if the only owner crashes while a joining node is cut off', '5000938', 'key 3 missed through n1'],
                ['no miss after a crash between two cuts', '803373878', 'key 18 missed through n3'],
                ['no miss after lost calls, a cut and a crash', '803377358', 'key 2 missed through n6']]
  test('replication, ' + case[0], find_program('sh'), args: [fails_with, case[2], sim_replica, '--first', case[1], '--seeds', '1'],
    suite: ['unit', 'slow'], timeout: 240, should_fail: true)
endforeach
