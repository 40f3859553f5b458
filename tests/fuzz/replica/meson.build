fuzz_targets += [['replica_input', files('fuzz_input.c'), [replica_dep]]]
