codec_lib = static_library('oc_codec',
  files('base64.c', 'cache_list_pb.c', 'cache_pb.c', 'digest.c', 'dskit.c', 'grant.c', 'grpc_frame.c',
    'http_digest.c', 'http_origin.c', 'http_query.c', 'json.c', 'lzw.c',
    'memberlist.c', 'memberlist_scan.c', 'msgpack.c', 'pb.c', 'pb_stream.c', 'percent.c', 'resp.c',
    'resp_change.c', 'resp_key.c', 'resp_refusals.c', 'resp_script.c', 'snappy.c', 'stored_type.c'),
  include_directories: inc, c_args: conf_args, implicit_include_directories: false,
  dependencies: [base_dep, update_dep, snappy_dep, isal_dep, ssl_dep])
codec_dep = declare_dependency(link_with: codec_lib, dependencies: [base_dep, update_dep, snappy_dep])
