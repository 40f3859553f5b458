# The simulator's definitions of the loop, TCP, peer calls, etcd and libocache take the place of those in the libraries.
kv_sim_sources = files('capacity.c', 'check.c', 'drills.c', 'engine.c', 'etcd.c', 'hints.c', 'link.c', 'load.c', 'main.c', 'manager.c',
  'network.c', 'objects.c', 'one_sided.c', 'pooling.c', 'shared.c', 'ssd.c', 'ssd_files.c', 'tcp.c', '../sim_disk.c', '../sim_world.c')
kv_sim = {'include_directories': inc, 'dependencies': [kv_manager_dep, m_dep],
  'link_args': ['-Wl,-z,muldefs', '-Wl,--wrap=oc_metrics_new,--wrap=oc_movers_new,--wrap=oc_movers_submit',
    '-Wl,--wrap=oc_metrics_free,--wrap=oc_movers_free']}
sim_kv = executable('sim_kv', kv_sim_sources, kwargs: kv_sim)
# Under ASan these are the longest tests, so they start first.
foreach seed : ['1', '2', '3', '4']
  test('simulator of the KV cache, seed ' + seed, sim_kv, args: ['--first', seed, '--seeds', '1'],
    suite: ['unit', 'kv'], timeout: 300, priority: 1)
endforeach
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
foreach case : [['saves after a gap do not overtake one that waits for room', '690483028', '--load'],
                ['saves after a gap displace nothing while the catalog hangs', '718313463', '--load'],
                ['blocks that move from SSD are not written to the shared tier', '718313365', '--faults'],
                ['the chunks of a prompt get room in their order', '67528764', '--load'],
                ['a prefix is on time on a slow link with a short queue', '690482267', '--load']]
  test('KV cache, ' + case[0], sim_kv, args: ['--first', case[1], '--seeds', '1', case[2]],
    suite: ['unit', 'kv', 'slow'], timeout: 120)
endforeach
# Such a queue can drop every ping for the whole stall time.
test('KV cache, a peer behind a full packet queue is not taken for dead', find_program('sh'),
  args: [fails_with, 'could arrive in time was cut', sim_kv, '--first', '61', '--seeds', '60', '--load', '--packet-queues'],
  suite: ['unit', 'kv', 'slow'], timeout: 120, should_fail: true)
