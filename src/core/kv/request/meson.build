request_lib = static_library('oc_request',
  files('background.c', 'budget.c', 'fill.c', 'forecast.c', 'load.c', 'load_order.c', 'rates.c', 'requests.c', 'result.c', 'resume.c', 'run.c', 'sample.c', 'save.c', 'slide.c', 'survey.c', 'tier.c', 'watch.c'),
  include_directories: inc, implicit_include_directories: false, dependencies: [demand_dep, lease_dep, pooling_dep])
request_dep = declare_dependency(link_with: request_lib, dependencies: [demand_dep, lease_dep, pooling_dep])
