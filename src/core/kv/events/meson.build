kvevents_lib = static_library('oc_kvevents', files('batch.c', 'descriptions.c', 'holders.c', 'question.c', 'zmtp.c'),
  include_directories: inc, implicit_include_directories: false, dependencies: [block_dep, codec_dep])
kvevents_dep = declare_dependency(link_with: kvevents_lib, dependencies: [block_dep, codec_dep])
