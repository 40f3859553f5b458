kv_device_lib = static_library('oc_kv_device', files('checks.c', 'copy.c', 'gpu.c', 'gpu_copy.c', 'region.c'),
  include_directories: inc, implicit_include_directories: false, dependencies: [io_dep, block_dep, kv_cuda_dep])
kv_device_dep = declare_dependency(link_with: kv_device_lib, dependencies: [io_dep, block_dep, kv_cuda_dep])
