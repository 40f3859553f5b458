fuzz_targets += [
  ['object_reflection', files('fuzz_reflection.c'), [object_dep, base_dep]],
]
fuzz_targets += [['object_json', files('fuzz_json.c'), [object_dep, jansson_dep]]]
fuzz_targets += [['object_replication_report', files('fuzz_replication_report.c'), [client_dep]]]
fuzz_targets += [['object_query', files('fuzz_query.c'), [object_dep]]]
fuzz_targets += [['object_gossip_keys', files('fuzz_gossip_keys.c'), [object_dep]]]
fuzz_targets += [['object_copy_header', files('fuzz_copy_header.c'), [object_dep]]]
fuzz_targets += [['object_writes', files('fuzz_writes.c'), [object_dep]]]
fuzz_targets += [['object_client_batch', files('fuzz_client_batch.c'), [client_dep]]]
fuzz_targets += [['object_http_batch', files('fuzz_http_batch.c'), [object_dep, jansson_dep]]]
fuzz_targets += [['object_list_token', files('fuzz_list_token.c'), [declare_dependency(link_with: list_merge_lib), codec_dep, jansson_dep]]]
fuzz_targets += [['object_peer_headers', files('fuzz_peer_headers.c'), [object_dep]]]
