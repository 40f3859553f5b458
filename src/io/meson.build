io_lib = static_library('oc_io',
  files('activity.c', 'addr.c', 'aead.c', 'clock.c', 'connect.c', 'disk_many.c', 'disk_open.c', 'disk_posix.c', 'fd_watch.c', 'listener.c', 'loop.c',
    'movers.c', 'names.c', 'path.c', 'shm.c', 'srv.c', 'tcp.c', 'tcp_owner.c', 'timers.c', 'tls.c', 'tls_conn.c', 'tls_key.c', 'tls_pem.c', 'tls_watch.c', 'udp.c',
    'host/cgroup.c', 'host/cpus.c', 'host/memory.c', 'host/process.c'),
  include_directories: inc, c_args: conf_args, implicit_include_directories: false,
  dependencies: [base_dep, uring_dep, thread_dep, ssl_dep, resolv_dep])
io_dep = declare_dependency(link_with: io_lib, dependencies: [base_dep, uring_dep, ssl_dep, resolv_dep])
