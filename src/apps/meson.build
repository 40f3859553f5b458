# The programs. "Built" is the date of the commit, so that the same source gives the same binary.
version_args = ['-DOC_VERSION="' + meson.project_version() + '"', '-DOC_COMMIT="' + git_commit + '"',
  '-DOC_BUILT="' + git_date + '"']

ocache_exe = executable('ocache', files('ocache.c', 'ocache_config.c'),
  include_directories: inc, implicit_include_directories: false, c_args: version_args,
  dependencies: [object_dep, store_dep, opt_file_dep], install: true)

ocachecli_load_src = files('ocachecli_bench_load.c')
ocachecli = executable('ocachecli',
  files('ocachecli.c', 'ocachecli_bench.c', 'ocachecli_bench_report.c', 'ocachecli_cluster.c', 'ocachecli_commands.c',
    'ocachecli_copy.c', 'ocachecli_drain.c', 'ocachecli_files.c', 'ocachecli_info.c', 'ocachecli_replication.c',
    'ocachecli_forget.c', 'ocachecli_objects.c', 'ocachecli_pipeline.c', 'ocachecli_text.c'),
  ocachecli_load_src,
  include_directories: inc, c_args: [conf_args, version_args], implicit_include_directories: false,
  dependencies: [client_dep, io_dep, base_dep, jansson_dep, thread_dep, m_dep], install: true)
install_man('../../deploy/man/ocache.1', '../../deploy/man/ocachecli.1')

# systemd looks into lib/systemd/system below /usr and /usr/local.
configure_file(input: '../../deploy/ocache.service.in', output: 'ocache.service',
  configuration: {'bindir': get_option('prefix') / get_option('bindir')},
  install: true, install_dir: get_option('prefix') / 'lib' / 'systemd' / 'system')

# Completions, by the programs themselves; not by ones that are built to find faults.
if get_option('b_sanitize') == 'none' and not fuzzing and meson.can_run_host_binaries()
  share = get_option('prefix') / get_option('datadir')
  completions = {
    'bash': ['@0@.bash', share / 'bash-completion' / 'completions'],
    'zsh': ['_@0@', share / 'zsh' / 'site-functions'],
    'fish': ['@0@.fish', share / 'fish' / 'vendor_completions.d'],
  }
  foreach shell, where : completions
    custom_target('completion_ocache_' + shell, output: where[0].format('ocache'),
      command: [ocache_exe, '-completion', shell], capture: true, install: true, install_dir: where[1])
    custom_target('completion_ocachecli_' + shell, output: where[0].format('ocachecli'),
      command: [ocachecli, 'completion', shell], capture: true, install: true, install_dir: where[1])
  endforeach
endif

kv_manager_exe = executable('orbitkv-cache-manager', files('orbitkv_config.c', 'orbitkv_manager.c'),
  include_directories: inc, implicit_include_directories: false, dependencies: [kv_manager_dep], install: true)
# The manager looks for it in its own folder.
configure_file(input: '../../python/orbitkv_mooncake.py', output: 'orbitkv-mooncake-adapter', copy: true,
  install: true, install_dir: get_option('bindir'))
install_man('../../deploy/man/orbitkv-cache-manager.1')
configure_file(input: '../../deploy/kv/orbitkv-cache-manager@.service.in', output: 'orbitkv-cache-manager@.service',
  configuration: {'bindir': get_option('prefix') / get_option('bindir')},
  install: true, install_dir: get_option('prefix') / 'lib' / 'systemd' / 'system')
