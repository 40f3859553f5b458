# The page at /ui, as C arrays.
ui_sources = []
foreach kind, input : {'html': files('admin/ui/page.html'), 'js': ui_common_js + files('admin/ui/page.js')}
  ui_sources += custom_target('ui_' + kind + '.c', input: input, output: 'ui_' + kind + '.c',
    command: embed + ['oc_ui_' + kind])
endforeach
ui_lib = static_library('oc_ui', ui_sources, c_args: ['-w'], implicit_include_directories: false)
# The membership without its thread: the simulator links it to a clock, timers, names, movers and a network of its own.
membership_sources = files('membership/gossip_addr.c', 'membership/gossip_tokens.c', 'membership/membership.c',
  'membership/membership_away.c', 'membership/membership_drive.c', 'membership/membership_join.c')
membership_lib = static_library('oc_membership', membership_sources,
  include_directories: inc, implicit_include_directories: false, dependencies: [base_dep, core_dep, io_dep, thread_dep])
membership_planted_lib = static_library('oc_membership_planted', membership_sources,
  include_directories: inc, implicit_include_directories: false, c_args: ['-DOC_PLANTED_BUGS'],
  dependencies: [base_dep, io_dep, thread_dep], build_by_default: false)
object_lib = static_library('oc_object',
  files(
    'admin/access.c',
    'admin/admin.c',
    'admin/collect.c',
    'admin/http_ui.c',
    'admin/metrics_cluster.c',
    'admin/metrics_replication.c',
    'admin/pages.c',
    'admin/replication.c',
    'admin/status.c',
    'admin/ui.c',
    'admin/watch.c',
    'grpc/methods.c',
    'grpc/read.c',
    'grpc/write.c',
    'http/http_answer.c',
    'http/http_api.c',
    'http/http_json.c',
    'http/http_objects.c',
    'http/http_page.c',
    'http/http_put.c',
    'http/http_topology.c',
    'local/commit.c',
    'local/get.c',
    'local/gets.c',
    'local/list.c',
    'local/local.c',
    'local/multi.c',
    'local/multi_delete.c',
    'local/put.c',
    'local/upload.c',
    'membership/gossip.c',
    'membership/gossip_keys.c',
    'membership/membership_thread.c',
    'node/cluster.c',
    'node/disk_watch.c',
    'node/node.c',
    'node/node_check.c',
    'node/node_config.c',
    'node/node_work.c',
    'node/security.c',
    'node/service.c',
    'op/buffers.c',
    'op/guard.c',
    'op/metrics.c',
    'op/op.c',
    'op/rules.c',
    'op/service.c',
    'op/want.c',
    'remote/fan.c',
    'remote/forward.c',
    'remote/forward_many.c',
    'remote/forward_prefix.c',
    'remote/forward_put.c',
    'remote/forward_stat.c',
    'remote/list_cluster.c',
    'remote/peers_metrics.c',
    'remote/remote.c',
    'remote/ring_peers.c',
    'replica/exchange.c',
    'replica/get.c',
    'replica/host.c',
    'replica/multi.c',
    'replica/push.c',
    'replica/put.c',
    'replica/request.c',
    'replica/scan.c',
    'replica/storage.c',
    'replica/worker.c',
    'route/route.c',
    'route/view.c',
  ),
  link_whole: [membership_lib, route_choice_lib, list_merge_lib, ui_lib],
  include_directories: inc, implicit_include_directories: false,
  dependencies: [base_dep, core_dep, io_dep, rpc_dep, rpc_client_dep, server_dep, store_dep, jansson_dep, descriptor_dep, thread_dep])
object_dep = declare_dependency(link_with: object_lib,
  dependencies: [base_dep, core_dep, io_dep, rpc_dep, rpc_client_dep, server_dep, store_dep, jansson_dep])

# A node inside another program. Only shared: what it stands on is its own matter.
libocache_node = shared_library('ocache_node',
  link_whole: object_lib,
  dependencies: [base_dep, core_dep, io_dep, rpc_dep, rpc_client_dep, server_dep, store_dep, jansson_dep, thread_dep],
  link_args: '-Wl,--version-script=' + meson.current_source_dir() / 'node/libocache_node.map',
  link_depends: files('node/libocache_node.map'),
  # Raise it when struct ocache_node_config grows. Older programs then keep their own library.
  version: '1.0.0', soversion: '1', install: true)
libocache_node_dep = declare_dependency(link_with: libocache_node,
  include_directories: include_directories('../../include'))
install_headers('../../include/ocache_node.h')
import('pkgconfig').generate(
  name: 'ocache-node', filebase: 'ocache-node', version: meson.project_version(),
  description: 'A node of the OCache object cache inside a program',
  libraries: ['-L${libdir}', '-locache_node'], requires: ['ocache'])
