seglog_sources = files('checkpoint.c', 'cut.c', 'footer.c', 'hlc.c', 'marks.c', 'record.c',
  'scan.c', 'steps.c')
seglog_lib = static_library('oc_seglog',
  seglog_sources,
  include_directories: inc, implicit_include_directories: false, dependencies: [base_dep])
seglog_dep = declare_dependency(link_with: seglog_lib, dependencies: [base_dep])
