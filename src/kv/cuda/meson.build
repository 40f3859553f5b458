kv_cuda_deps = [base_dep, thread_dep, cc.find_library('dl', required: false)]
kv_cuda_lib = static_library('oc_kv_cuda', files('driver.c', 'queue.c', 'sharing.c'),
  include_directories: inc, implicit_include_directories: false, dependencies: kv_cuda_deps)
kv_cuda_dep = declare_dependency(link_with: kv_cuda_lib, dependencies: kv_cuda_deps)
