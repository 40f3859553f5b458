fuzz_rpc_parts = files('../../unit/rpc/mem_io.c', '../../unit/rpc/service.c')
fuzz_targets += [
  ['h2_server', [files('fuzz_h2_server.c'), fuzz_rpc_parts], [rpc_dep]],
  ['http1_server', [files('fuzz_http1_server.c'), fuzz_rpc_parts], [rpc_dep]],
  ['http1_verdict', [files('fuzz_http1_verdict.c'), fuzz_rpc_parts], [rpc_dep, llhttp_dep]],
]
fuzz_targets += [['token_file', files('fuzz_token_file.c'), [rpc_dep]]]
fuzz_targets += [['peer_proof', files('fuzz_peer_proof.c'), [rpc_dep]]]
# It defines the loop and TCP itself, so the linker takes neither from their library.
fuzz_targets += [['h2_client', files('fuzz_h2_client.c'), [rpc_client_dep]]]
