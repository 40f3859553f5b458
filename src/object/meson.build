# The page at /ui, as C arrays.
ui_sources = []
foreach kind, input : {'html': files('ui/page.html'), 'js': ui_common_js + files('ui/page.js')}
  ui_sources += custom_target('ui_' + kind + '.c', input: input, output: 'ui_' + kind + '.c',
    command: embed + ['oc_ui_' + kind])
endforeach
ui_lib = static_library('oc_ui', ui_sources, c_args: ['-w'], implicit_include_directories: false)
# The decision alone, for the simulator: it needs nothing but the ring.
route_choice_lib = static_library('oc_route_choice', 'route_choice.c',
  include_directories: inc, implicit_include_directories: false, dependencies: [base_dep, ring_dep, route_dep])
route_choice_planted_lib = static_library('oc_route_choice_planted', 'route_choice.c',
  include_directories: inc, implicit_include_directories: false, c_args: ['-DOC_PLANTED_BUGS'],
  dependencies: base_dep, build_by_default: false)
# The membership without its thread: the simulator links it to a clock, timers, names, movers and a network of its own.
membership_sources = files('gossip_addr.c', 'gossip_tokens.c', 'membership.c', 'membership_away.c', 'membership_drive.c',
  'membership_join.c')
membership_lib = static_library('oc_membership', membership_sources,
  include_directories: inc, implicit_include_directories: false, dependencies: [base_dep, core_dep, io_dep, thread_dep])
membership_planted_lib = static_library('oc_membership_planted', membership_sources,
  include_directories: inc, implicit_include_directories: false, c_args: ['-DOC_PLANTED_BUGS'],
  dependencies: [base_dep, io_dep, thread_dep], build_by_default: false)
object_lib = static_library('oc_object',
  files(
    'admin.c',
    'buffers.c',
    'cluster.c',
    'commit.c',
    'disk_watch.c',
    'fan.c',
    'forward.c',
    'forward_many.c', 'forward_prefix.c', 'forward_stat.c',
    'forward_put.c',
    'get.c',
    'gets.c',
    'gossip.c',
    'gossip_keys.c',
    'http_answer.c',
    'http_api.c',
    'http_json.c',
    'http_page.c',
    'http_put.c',
    'http_query.c',
    'http_topology.c',
    'http_ui.c',
    'list.c',
    'list_cluster.c',
    'list_merge.c',
    'membership_thread.c',
    'metrics.c',
    'metrics_cluster.c',
    'multi.c',
    'multi_delete.c',
    'node.c',
    'node_check.c', 'node_config.c',
    'node_work.c',
    'pages.c',
    'peers_metrics.c',
    'put.c',
    'ring_peers.c',
    'route.c',
    'rules.c',
    'security.c',
    'service.c',
    'ui.c',
    'upload.c',
    'want.c',
    'watch.c',
  ),
  link_whole: [membership_lib, route_choice_lib, ui_lib],
  include_directories: inc, implicit_include_directories: false,
  dependencies: [base_dep, core_dep, io_dep, rpc_dep, rpc_client_dep, server_dep, store_dep, descriptor_dep, thread_dep])
object_dep = declare_dependency(link_with: object_lib,
  dependencies: [base_dep, core_dep, io_dep, rpc_dep, rpc_client_dep, server_dep, store_dep])

# A node inside another program. Only shared: what it stands on is its own matter.
libocache_node = shared_library('ocache_node',
  link_whole: object_lib,
  dependencies: [base_dep, core_dep, io_dep, rpc_dep, rpc_client_dep, server_dep, store_dep, thread_dep],
  link_args: '-Wl,--version-script=' + meson.current_source_dir() / 'libocache_node.map',
  link_depends: files('libocache_node.map'),
  # Raise it when struct ocache_node_config grows. Older programs then keep their own library.
  version: '1.0.0', soversion: '1', install: true)
libocache_node_dep = declare_dependency(link_with: libocache_node,
  include_directories: include_directories('../../include'))
install_headers('../../include/ocache_node.h')
import('pkgconfig').generate(
  name: 'ocache-node', filebase: 'ocache-node', version: meson.project_version(),
  description: 'A node of the OCache object cache inside a program',
  libraries: ['-L${libdir}', '-locache_node'], requires: ['ocache'])
