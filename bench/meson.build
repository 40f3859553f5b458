# Benchmarks. The programs here are the raw ceilings and the load; `bench/run` drives them and the node and
# prints ratios. They use nothing of ours, so that a fault of ours cannot hide in its own yardstick.
bench_nghttp2 = [nghttp2_dep]
executable('echo_server', 'load/echo_server.c', dependencies: bench_nghttp2)
executable('load', 'load/load.c', dependencies: bench_nghttp2)
executable('versus_load', 'load/versus_load.c')
executable('pair', 'pair/pair.c', 'pair/tls_pair.c', dependencies: ssl_dep)
subdir('index')
subdir('evict')
subdir('kv')
