fuzz_targets += [['kv_channel', files('fuzz_channel.c'), [kv_manager_dep]]]
# It defines the loop, TCP and the calls itself, so it takes the transfer sources instead of their library.
fuzz_targets += [['kv_transfer', [files('fuzz_transfer.c'), kv_transfer_sources],
  [request_dep, ticket_dep, kv_proto_deps['orbitkv_transfer']]]]
fuzz_targets += [['kv_ssd', files('fuzz_ssd.c'), [ssd_index_dep]]]
fuzz_targets += [['kv_prefix', files('fuzz_prefix.c'), [kv_manager_dep]]]
fuzz_targets += [['kv_zmtp', files('fuzz_zmtp.c'), [kvevents_dep]]]
fuzz_targets += [['kv_shared', files('fuzz_shared.c'), [shared_core_dep]]]
fuzz_targets += [['kv_pooling', files('fuzz_pooling.c'), [kv_pooling_dep]]]
fuzz_targets += [['kv_retention', files('fuzz_retention.c'), [kv_manager_dep]]]
fuzz_targets += [['kv_ceiling', files('fuzz_ceiling.c'), [kv_manager_dep]]]
fuzz_targets += [['kv_drops', files('fuzz_drops.c'), [drop_record_dep]]]
