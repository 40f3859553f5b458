ticket_lib = static_library('oc_ticket', files('book.c', 'history.c', 'pulse.c', 'queue.c', 'speed.c', 'spread.c', 'stripe.c', 'windows.c'),
  include_directories: inc, implicit_include_directories: false, dependencies: [base_dep])
ticket_dep = declare_dependency(link_with: ticket_lib, dependencies: [base_dep])
