member_lib = static_library('oc_member', files('access.c', 'contact.c', 'departed.c', 'drop_keys.c', 'failover.c', 'hosts.c', 'listed.c', 'machine.c', 'record.c', 'requests.c', 'setup.c', 'view.c'),
  include_directories: inc, implicit_include_directories: false, dependencies: [base_dep, jansson_dep])
member_dep = declare_dependency(link_with: member_lib, dependencies: [base_dep, jansson_dep])
