kv_client_lib = static_library('oc_kv_client', files('calls.c', 'client.c', 'describe.c', 'device.c', 'feed.c', 'link.c', 'memory.c', 'op.c', 'set.c', 'stream_mark.c'),
  include_directories: inc, implicit_include_directories: false, dependencies: [kv_channel_dep, kv_cuda_dep, io_dep])
kv_client_dep = declare_dependency(link_with: kv_client_lib, dependencies: [kv_channel_dep, kv_cuda_dep, io_dep])

# It takes only the clock and shared memory from io, so an engine loads neither OpenSSL nor nghttp2.
liborbitkv = shared_library('orbitkv',
  link_whole: kv_client_lib, dependencies: [kv_channel_dep, kv_cuda_dep, io_dep],
  # nodelete: a thread that watches a CUDA stream can outlive its client.
  link_args: '-Wl,-z,nodelete,--version-script=' + meson.current_source_dir() / 'liborbitkv.map',
  link_depends: files('liborbitkv.map'),
  version: meson.project_version(), soversion: '0', install: true)
install_headers('../../../include/orbitkv.h')
import('pkgconfig').generate(
  name: 'orbitkv', filebase: 'orbitkv', version: meson.project_version(),
  description: 'C client of the OCache KV cache for LLM inference',
  libraries: ['-L${libdir}', '-lorbitkv'])
