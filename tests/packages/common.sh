# shellcheck shell=bash
# For the scripts that run in the fresh system.

eventually() { # COMMAND...
    local deadline=$((SECONDS + 300))
    until "$@"; do
        [ $SECONDS -lt $deadline ] || return 1
        sleep 0.5
    done
}

ready() { eventually curl -fs "http://127.0.0.1:$1/ready"; } # PORT

is() { [ "$("${@:2}")" = "$1" ]; } # OUTPUT COMMAND...

pid_of() { systemctl show --property MainPID --value "$1"; } # UNIT

save_and_restore_a_block() { # COMMAND THAT RUNS PYTHON...
    "$@" -c '
import orbitkv
blocks, out = orbitkv.connect(timeout=60).namespace("model", 4), bytearray(4)
assert blocks.save([b"key"], b"data") == blocks.restore([b"key"], out) == 1 and out == b"data"'
}
