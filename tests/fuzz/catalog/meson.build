foreach name : ['locate_reply', 'locate_request', 'sync_reply', 'sync_request']
  fuzz_targets += [['kv_catalog_' + name, files('fuzz_' + name + '.c'), [kv_cluster_dep]]]
endforeach
