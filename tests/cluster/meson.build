# A node whose ring is a file: what tests/e2e/test_forward*.py and bench/run start. And who owns keys by such a file.
executable('ring_node', 'ring_node.c', 'ring_file.c', include_directories: inc, implicit_include_directories: false,
  dependencies: [object_dep])
executable('ring_owners', 'ring_owners.c', 'ring_file.c', include_directories: inc, implicit_include_directories: false,
  dependencies: [ring_dep])
# The program itself, with a load that tests can hold: tests/e2e/test_loading.py.
executable('ocache_held_load', 'held_load.c', objects: ocache_exe.extract_all_objects(recursive: false),
  include_directories: inc, implicit_include_directories: false, link_args: '-Wl,--wrap=oc_vclock_open',
  dependencies: [object_dep, store_dep, opt_file_dep])
# Concurrent clients that record a history: tests/e2e/history.py.
executable('history_load', 'history_load.c', include_directories: inc, implicit_include_directories: false,
  link_args: '-Wl,--wrap=oc_client_call_user', dependencies: [client_dep])
