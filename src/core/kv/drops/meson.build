drop_record_lib = static_library('oc_drop_record', files('record.c'),
  include_directories: inc, implicit_include_directories: false, dependencies: [member_dep, ssd_index_dep])
drop_record_dep = declare_dependency(link_with: drop_record_lib, dependencies: [member_dep, ssd_index_dep])
