name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: true

jobs:
  check:
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 240
    container:
      image: debian:12
      # The tests make network namespaces, use io_uring and keep files in memory.
      options: --privileged --init --shm-size 10g
    steps:
      - run: apt-get update && apt-get install -y --no-install-recommends bzip2 ca-certificates git procps
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # Tests read earlier releases.
          persist-credentials: false
      - run: git config --system --add safe.directory "$GITHUB_WORKSPACE"
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - run: .ci/run
      - uses: actions/upload-artifact@v4
        if: failure()
        with:
          name: logs-${{ runner.arch }}
          path: build-check/logs
