fuzz_targets += [['ring_merge', files('fuzz_merge.c'), [ring_dep]]]
fuzz_targets += [['ring_identity', files('fuzz_identity.c'), [ring_dep, swim_dep]]]
