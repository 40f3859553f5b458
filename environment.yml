# Everything that ./quickstart, ./check and `pip install .` need, without root:
#   conda env create -f environment.yml && conda activate ocache
# tools/package builds the wheels in it, so its glibc is the oldest that they support.
name: ocache
channels:
  - conda-forge
  - nodefaults
dependencies:
  - gcc=13
  - gxx=13
  - sysroot_linux-64=2.28
  - sysroot_linux-aarch64=2.28
  - meson
  - ninja
  - pkg-config
  - python=3.12
  - pip
  # Libraries
  - isa-l
  - jansson
  - libnghttp2
  - liburing
  - openssl=3
  - protobuf-c
  - snappy
  - xxhash
  - yaml
  # For the quick start and the tests
  - ccache
  - cmocka
  - curl
  - etcd
  - libfaketime
