client_lib = static_library('oc_client',
  files('async.c', 'change.c', 'client.c', 'cluster.c', 'error.c', 'failover.c', 'future.c', 'objects.c', 'op.c', 'replication.c', 'request.c',
    'response.c', 'secure.c', 'split.c', 'sync.c'),
  include_directories: inc, c_args: conf_args, implicit_include_directories: false,
  dependencies: [base_dep, codec_dep, io_dep, route_dep, rpc_client_dep, proto_dep])
client_dep = declare_dependency(link_with: client_lib,
  dependencies: [rpc_client_dep, codec_dep, route_dep, io_dep, base_dep, proto_dep])

# What others link: the same objects, shared with only the public names visible, and static in one archive.
libocache_shared = shared_library('ocache',
  link_whole: client_lib,
  dependencies: [rpc_client_dep, codec_dep, route_dep, io_dep, base_dep, proto_dep],
  link_args: '-Wl,--version-script=' + meson.current_source_dir() / 'libocache.map',
  link_depends: files('libocache.map'),
  version: meson.project_version(), soversion: '0', install: true)
libocache_static = static_library('ocache',
  link_whole: [client_lib, rpc_client_lib, rpc_mem_lib, io_lib, codec_lib, update_lib, route_lib, proto_lib, base_lib],
  install: true)
libocache_dep = declare_dependency(link_with: libocache_shared,
  include_directories: include_directories('../../include'))
install_headers('../../include/ocache.h')
import('pkgconfig').generate(
  name: 'ocache', filebase: 'ocache', version: meson.project_version(),
  description: 'C client of the OCache object cache',
  libraries: ['-L${libdir}', '-locache'],
  libraries_private: ['-lpthread', '-lm', '-lxxhash'] + (isal_dep.found() ? ['-lisal'] : []) + (resolv_dep.found() ? ['-lresolv'] : []),
  requires_private: ['libnghttp2', 'libprotobuf-c', 'openssl'] + (uring_dep.found() ? ['liburing'] : []))
