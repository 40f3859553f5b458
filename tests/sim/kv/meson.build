# The simulator's definitions of the loop, TCP, peer calls, etcd and libocache take the place of those in the libraries.
kv_sim_sources = files('capacity.c', 'check.c', 'drills.c', 'drops.c', 'engine.c', 'etcd.c', 'fleet.c', 'hints.c', 'link.c', 'load.c', 'main.c', 'manager.c',
  'network.c', 'objects.c', 'one_sided.c', 'outages.c', 'pooling.c', 'ranks.c', 'shared.c', 'ssd.c', 'ssd_files.c', 'tcp.c', '../sim_disk.c', '../sim_world.c')
kv_sim = {'include_directories': inc, 'dependencies': [kv_manager_dep, m_dep],
  'link_args': ['-Wl,-z,muldefs', '-Wl,--wrap=oc_metrics_new,--wrap=oc_movers_new,--wrap=oc_movers_submit',
    '-Wl,--wrap=oc_metrics_free,--wrap=oc_movers_free,--wrap=oc_kv_copy_start']}
sim_kv = executable('sim_kv', kv_sim_sources, kwargs: kv_sim)
foreach first : ['1', '9', '17', '25']
  test('KV simulator, seeds from ' + first, sim_kv, args: ['--first', first, '--seeds', '8'],
    suite: [first == '1' ? 'sim' : 'long', 'kv'], timeout: 600)
endforeach
# This seed has one-sided reads, and is quick because its fault scenario has only two managers.
test('KV simulator, seed 45', sim_kv, args: ['--first', '45', '--seeds', '1'],
  suite: ['sim_asan', 'kv'], timeout: 600, priority: 1)
test('KV capacity simulation', sim_kv, args: ['--capacity', '24', '4', '2', '1024'], suite: ['unit', 'kv'], timeout: 120)
kv_planted_sources = []
foreach name : ['core/kv/lease/admission', 'core/kv/lease/lease', 'core/kv/lease/notices', 'core/kv/lease/retention', 'core/kv/block/tree', 'core/kv/ticket/pulse', 'kv/transfer/peers',
                'core/kv/catalog/choice', 'core/kv/catalog/finder', 'core/kv/catalog/publisher', 'core/kv/catalog/standing',
                'core/kv/member/failover', 'core/kv/member/hosts', 'core/kv/member/machine', 'core/kv/ticket/spread', 'core/kv/ticket/windows',
                'kv/cluster/catalog_layout', 'kv/cluster/catalog_publish',
                'core/kv/request/resume', 'core/kv/request/save', 'kv/transfer/source', 'kv/transfer/tcp_receive']
  kv_planted_sources += files('../../../src' / name + '.c')
endforeach
executable('sim_kv_planted', kv_sim_sources, kv_planted_sources, pooling_sources, shared_core_sources, kv_shared_sources, kwargs: kv_sim, c_args: '-DOC_PLANTED_BUGS',
  build_by_default: false)
# A pinned seed needs a mutant in mutants.ini that fails it.
test('KV simulator, the chunks of a prompt get room in their order', sim_kv,
  args: ['--first', '67528764', '--seeds', '1', '--load'], suite: ['sim', 'kv'], timeout: 120)
test('KV simulator, a chunk that follows an evicted one takes little room', sim_kv,
  args: ['--first', '225398826', '--seeds', '1', '--load'], suite: ['sim', 'kv'], timeout: 120)
test('KV simulator, a short failover delay waits for peers after an outage of etcd', sim_kv,
  args: ['--first', '744188974', '--seeds', '1', '--outages'], suite: ['sim', 'kv'], timeout: 120)
test('KV simulator, a failed first attempt does not cut a prefix', sim_kv,
  args: ['--first', '744188971', '--seeds', '1', '--load'], suite: ['sim', 'kv'], timeout: 120)
test('KV simulator, a spared state that became surplus is superseded on its keeper', sim_kv,
  args: ['--first', '307053400', '--seeds', '1'], suite: ['sim', 'kv'], timeout: 120)
# Such a queue can drop every ping for the whole stall time.
test('KV cache, a peer behind a full packet queue is not taken for dead', find_program('sh'),
  args: [fails_with, 'could arrive in time was cut', sim_kv, '--first', '189', '--seeds', '1', '--load', '--packet-queues'],
  suite: ['sim', 'kv'], timeout: 120, should_fail: true)
# A power loss can take the beginning of a chain whose end has moved to a peer. The restarted host then finds its old
# copies of that end, and keeps them, because the catalog lists their parent.
test('KV simulator, duplicates on SSD after a power loss are counted', sim_kv,
  args: ['--first', '870073', '--seeds', '1', '--load'], suite: ['sim', 'kv'], timeout: 120)
