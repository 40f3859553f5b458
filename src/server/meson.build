# Makes a C array of files; the name of the array follows.
embed = [find_program('python3'), files('../proto/embed.py'), '@INPUT@', '@OUTPUT@']
ui_common_js = files('ui/common.js')
ui_css = custom_target('ui_css.c', input: 'ui/page.css', output: 'ui_css.c', command: embed + ['oc_ui_css'])

server_lib = static_library('oc_server', files('daemon.c', 'metrics.c', 'standby.c', 'ui.c', 'watchdog.c', 'workers.c'), ui_css,
  link_whole: static_library('oc_build_info', files('build_info.c'),
    include_directories: inc, implicit_include_directories: false,
    c_args: [conf_args, '-DOC_COMMIT="@0@"'.format(git_commit)]),
  include_directories: inc, implicit_include_directories: false,
  dependencies: [base_dep, io_dep, rpc_dep, stall_dep, thread_dep])
server_dep = declare_dependency(link_with: server_lib, dependencies: [base_dep, io_dep, rpc_dep, stall_dep, thread_dep])
