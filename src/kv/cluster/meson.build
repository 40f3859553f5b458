kv_members_lib = static_library('oc_kv_members', files('members.c'),
  include_directories: inc, implicit_include_directories: false, dependencies: [etcd_dep, member_dep])
kv_members_dep = declare_dependency(link_with: kv_members_lib, dependencies: [etcd_dep, member_dep])
