#!/bin/sh
# The search for planted bugs must be able to fail. $1 is sim_store_planted.
set -eu

expect_failure() {
    text=$1
    shift
    if output=$("$@" 2>&1); then
        echo "it passed: $output"
        exit 1
    fi
    echo "$output" | grep "$text"
}

"$1" --plant 1
expect_failure "NOT FOUND" "$1" --plant 0 --seeds 1
expect_failure "takes 0 to" "$1" --plant 1000
# With 8 MB of data every run fails for lack of memory, with the bug and without it.
expect_failure "NO VERDICT" prlimit --core=0 --data=8000000 "$1" --plant 1
