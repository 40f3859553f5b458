# libFuzzer targets, one line per target: name, source, dependencies. Built with -Dfuzz=true and clang;
# without it each target is built as a replayer that runs the corpus once, so that gcc builds test it too.
fuzz_targets = []
# Each module adds its own list in a file of its own, so that they do not collide.
foreach m : ['base', 'codec', 'io', 'object', 'ring', 'replica', 'seglog', 'swim', 'rpc', 'member', 'catalog', 'kv']
  subdir(m)
endforeach
cluster_targets = ['codec_dskit', 'codec_memberlist', 'io_srv', 'object_gossip_keys', 'ring_merge', 'swim_input']
short_run = find_program('short.sh')
foreach t : fuzz_targets
  if t[0] in cluster_targets and not cluster_tests
    continue
  endif
  if fuzzing
    exe = executable('fuzz_' + t[0], t[1], dependencies: t[2], include_directories: inc,
      c_args: ['-fsanitize=fuzzer'], link_args: ['-fsanitize=fuzzer'])
    test('fuzz ' + t[0], short_run, args: [exe, meson.current_source_dir() / 'corpus' / t[0], '2000'],
      suite: t[0].startswith('kv_') ? ['fuzz', 'kv'] : 'fuzz', timeout: 300)
  else
    exe = executable('fuzz_' + t[0], [t[1], files('replay.c')], dependencies: t[2], include_directories: inc)
    test('fuzz corpus ' + t[0], exe, args: [meson.current_source_dir() / 'corpus' / t[0]],
      suite: t[0].startswith('kv_') ? ['unit', 'kv'] : 'unit')
  endif
endforeach
