# One folder per module; each test is an executable on cmocka, named after what it drives.
subdir('base')
subdir('codec')
subdir('evict')
subdir('index')
subdir('seglog')
if cluster_tests
  subdir('ring')
  subdir('swim')
endif
subdir('io')
subdir('rpc')
subdir('store')
subdir('client')
subdir('object')
