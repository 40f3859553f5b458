fuzz_targets += [['kv_member_records', files('fuzz_records.c'), [member_dep]],
                 ['kv_etcd_replies', files('fuzz_replies.c'), [member_dep, etcd_dep]]]
