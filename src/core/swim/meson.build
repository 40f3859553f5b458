swim_sources = files('contacts.c', 'envelope.c', 'facts.c', 'join.c', 'members.c', 'packet.c', 'probe.c', 'queue.c', 'send.c',
    'stream.c', 'swim.c', 'tag.c', 'twin.c')
swim_lib = static_library('oc_swim', swim_sources,
  include_directories: inc, implicit_include_directories: false, dependencies: [codec_dep, m_dep])
swim_dep = declare_dependency(link_with: swim_lib, dependencies: [codec_dep, m_dep])

# For the simulator, which defines `enum oc_plant oc_planted` and turns one bug on at a time.
swim_planted_lib = static_library('oc_swim_planted', swim_sources, ring_sources,
  include_directories: inc, implicit_include_directories: false, c_args: ['-DOC_PLANTED_BUGS'],
  dependencies: [codec_dep, m_dep], build_by_default: false)
