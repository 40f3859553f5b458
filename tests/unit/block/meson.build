foreach name : ['admission', 'bids', 'chains', 'curve', 'demand', 'drops', 'flight', 'growth', 'history', 'order', 'pace', 'queue', 'rates', 'requests', 'reserve', 'retention', 'kvevents', 'shared', 'ssd', 'stages', 'store', 'stripe', 'ticket', 'watch']
  exe = executable('test_block_' + name, 'test_' + name + '.c', include_directories: inc,
    link_args: name == 'shared' ? ['-Wl,--wrap=realloc'] : [],
    implicit_include_directories: false, dependencies: [curve_dep, drop_record_dep, request_dep, kvevents_dep, shared_core_dep, ticket_dep, cmocka_dep])
  test('kv ' + name, exe, suite: ['unit', 'kv'] + (name in ['chains', 'curve', 'demand'] ? ['slow'] : []), timeout: 120)
endforeach
