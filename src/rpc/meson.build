# Used by both sides.
rpc_mem_lib = static_library('oc_rpc_mem', files('auth.c', 'h2_mem.c', 'h2_shared.c', 'peer_proof.c'),
  include_directories: inc, c_args: conf_args, implicit_include_directories: false,
  dependencies: [base_dep, io_dep, codec_dep, nghttp2_dep, ssl_dep, thread_dep])

rpc_client_lib = static_library('oc_rpc_client',
  files('client.c', 'client_call.c', 'client_conn.c', 'client_dial.c', 'client_proof.c', 'peers.c',
    'peers_board.c'), link_with: rpc_mem_lib,
  include_directories: inc, c_args: conf_args, implicit_include_directories: false,
  dependencies: [base_dep, io_dep, codec_dep, route_dep, nghttp2_dep, thread_dep])
rpc_client_dep = declare_dependency(link_with: rpc_client_lib,
  dependencies: [io_dep, codec_dep, route_dep, nghttp2_dep])

rpc_server_lib = static_library('oc_rpc_server',
  files('conn.c', 'grpc_call.c', 'grpc_recv.c', 'h2.c', 'h2_send.c', 'h2_window.c', 'health.c',
    'http.c', 'http1.c', 'http1_send.c', 'http_call.c', 'reflection.c', 'reflection_set.c', 'server.c',
    'server_proof.c', 'server_tick.c'), link_with: rpc_mem_lib,
  include_directories: inc, c_args: conf_args, implicit_include_directories: false,
  dependencies: [base_dep, io_dep, codec_dep, nghttp2_dep, llhttp_dep, ssl_dep, thread_dep])
rpc_dep = declare_dependency(link_with: rpc_server_lib,
  dependencies: [base_dep, io_dep, codec_dep, nghttp2_dep])
