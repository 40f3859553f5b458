kv_manager_deps = [server_dep, kv_channel_dep, kv_device_dep, kv_pool_dep, kv_ssd_dep, kv_transfer_dep, jansson_dep, ssl_dep]
kv_manager_lib = static_library('oc_kv_manager',
  files('copies.c', 'engines.c', 'http.c', 'manager.c', 'metrics.c', 'query.c', 'requests.c', 'session.c', 'stage.c'),
  include_directories: inc, implicit_include_directories: false, dependencies: kv_manager_deps)
kv_manager_dep = declare_dependency(link_with: kv_manager_lib, dependencies: kv_manager_deps)
