#!/bin/sh
# Runs a fuzz target on a fixed number of inputs, and leaves its corpus unchanged. usage: PROGRAM CORPUS RUNS
set -eu
found=$(mktemp -d)
trap 'rm -rf "$found"' EXIT
"$1" -seed=1 -runs="$3" -rss_limit_mb=2048 -artifact_prefix="$1." "$found" "$2"
