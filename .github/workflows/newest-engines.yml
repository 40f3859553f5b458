name: Newest engines

on:
  schedule:
    - cron: "17 5 * * 1,4"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  main-job:
    strategy:
      fail-fast: false
      matrix:
        engine: [vllm, sglang]
    env:
      ENGINE: ${{ matrix.engine }}
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    container:
      image: debian:12
      # The tests make network namespaces, use io_uring and keep files in memory.
      options: --privileged --init --shm-size 10g
    steps:
      - run: apt-get update && apt-get install -y --no-install-recommends ca-certificates git procps
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: git config --system --add safe.directory "$GITHUB_WORKSPACE"
      - run: ./check deps
      - name: Find the newest release
        # One that needs a newer Python must fail this job, and not be passed over.
        run: |
          version=$(.venv/bin/pip index versions --ignore-requires-python "$ENGINE" | sed -n "s/^$ENGINE (\(.*\))\$/\1/p")
          test -n "$version"
          echo "OCACHE_$(echo "$ENGINE" | tr '[:lower:]' '[:upper:]')_VERSION=$version" | tee -a "$GITHUB_ENV"
      - run: ./check "$ENGINE"
        env:
          # Our last release does not know this engine.
          PYTEST_ADDOPTS: -k "not last_release"
      - name: Check the names of every feature
        if: ${{ !cancelled() && matrix.engine == 'vllm' }}
        run: tools/engines run tests/kv/engine/support/vllm_name_checks.py
      - uses: actions/upload-artifact@v4
        if: failure()
        with:
          name: logs-${{ matrix.engine }}
          path: build-check/logs
