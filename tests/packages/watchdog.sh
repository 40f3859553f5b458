#!/bin/bash
# The packaged units, with their own timeouts. Each server is stuck in turn while the other is healthy.
exec >/dev/console 2>&1
set -Eex
trap 'journalctl --no-pager -n 30 -u ocache -u "orbitkv*"' ERR
cd /root
# shellcheck source=/dev/null
. ./common.sh

manager=orbitkv-cache-manager@engine

restarts_of() { systemctl show --property NRestarts --value "$1"; }
has_logged() { journalctl -u "$1" | grep -q "$2"; } # UNIT TEXT

stall_until_restart() { # THREAD UNIT PORT HEALTHY_UNIT
    local healthy since=$SECONDS
    healthy=$(pid_of "$4")
    touch "/run/stalls/$1"
    is 0 restarts_of "$2"
    eventually is 1 restarts_of "$2"
    ((SECONDS - since >= 60 && SECONDS - since < 150))
    rm "/run/stalls/$1"
    ready "$3"
    eventually has_logged "$2" "thread $1 is stuck"
    eventually has_logged "$2" 'Watchdog timeout'
    is "$healthy" pid_of "$4"
}

mkdir /run/stalls
printf 'LD_PRELOAD=/usr/lib/stalls.so\nSTALLS=/run/stalls\n' | tee -a /etc/default/{ocache,orbitkv}
useradd engine
systemctl restart ocache $manager
ready 9001
ready 9091
ocachecli put key value

stall_until_restart oc-worker-0 ocache 9001 $manager
is value ocachecli get key
stall_until_restart kv-control-0 $manager 9091 ocache
save_and_restore_a_block runuser -u engine -- python3
printf '\nall steps passed\n'
