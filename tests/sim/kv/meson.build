# The simulator's definitions of the loop, TCP, peer calls and etcd take the place of those in the libraries.
kv_sim_sources = files('capacity.c', 'check.c', 'drills.c', 'engine.c', 'etcd.c', 'hints.c', 'link.c', 'load.c', 'main.c', 'manager.c',
  'network.c', 'one_sided.c', 'pooling.c', 'ssd.c', 'ssd_files.c', 'tcp.c', '../sim_disk.c', '../sim_world.c')
kv_sim = {'include_directories': inc, 'dependencies': [kv_manager_dep, m_dep],
  'link_args': ['-Wl,-z,muldefs', '-Wl,--wrap=oc_metrics_new,--wrap=oc_movers_new,--wrap=oc_movers_submit']}
sim_kv = executable('sim_kv', kv_sim_sources, kwargs: kv_sim)
test('simulator of the KV cache', sim_kv, args: ['--seeds', '4'], suite: ['unit', 'kv'], timeout: 120)
test('KV cache: blocks read after a torn one exceed 5 % of the pool', sim_kv,
  args: ['--first', '690481181', '--seeds', '1', '--load'], should_fail: true, suite: ['unit', 'kv'], timeout: 120)
test('KV capacity simulation', sim_kv, args: ['--capacity', '24', '4', '2', '1024'], suite: ['unit', 'kv'], timeout: 120)
kv_planted_sources = []
foreach name : ['core/block/admission', 'core/block/lease', 'core/block/pooling', 'core/block/retention', 'core/block/tree', 'core/ticket/pulse', 'kv/transfer/peers',
                'core/catalog/choice', 'core/catalog/finder', 'core/catalog/publisher', 'core/catalog/standing',
                'core/member/hosts', 'core/member/machine', 'core/ticket/spread', 'core/ticket/windows',
                'kv/cluster/catalog_layout', 'kv/cluster/catalog_publish',
                'kv/manager/cache/copies', 'kv/transfer/source', 'kv/transfer/tcp_receive']
  kv_planted_sources += files('../../../src' / name + '.c')
endforeach
executable('sim_kv_planted', kv_sim_sources, kv_planted_sources, kwargs: kv_sim, c_args: '-DOC_PLANTED_BUGS',
  build_by_default: build_planted)
subdir('shared')
test('KV cache: unreachable blocks exceed 5 % of a full pool', sim_kv,
  args: ['--first', '690483028', '--seeds', '1', '--load'], should_fail: true, suite: ['unit', 'kv'], timeout: 120)
test('KV cache: a prefix is late on a link that queues only one packet', sim_kv,
  args: ['--first', '690482267', '--seeds', '1', '--load'], should_fail: true, suite: ['unit', 'kv'], timeout: 120)
