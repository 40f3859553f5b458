#!/bin/bash
# The life of the Debian packages under systemd: the manual's first steps, an upgrade, removal, purge.
exec >/dev/console 2>&1
set -ex
trap 'journalctl --no-pager -n 30 -u ocache -u "orbitkv*"' ERR
export HOME=/root DEBIAN_FRONTEND=noninteractive
cd /root
# shellcheck source=/dev/null
. ./common.sh

listeners() { ss -Hltn | awk '{ print $4 }' | sort | xargs; }

# Debian 12 has only Redis' client, which takes the same commands.
ln -s /usr/bin/redis-cli /usr/local/bin/valkey-cli
echo 'APT::Get::Assume-Yes "true";' >/etc/apt/apt.conf.d/yes
# shellcheck source=/dev/null
. ./quick-start.sh >shown
is 3 grep -c 'hello, world' shown
is '127.0.0.1:6379 127.0.0.1:9000 127.0.0.1:9001 [::1]:9000 [::1]:9001' listeners
is 403 curl -s -o /dev/null -w '%{http_code}' -H 'Host: other.example' http://127.0.0.1:9001/v1/objects
is ocache stat -c %U "/proc/$(pid_of ocache)"
systemctl is-enabled ocache

# An upgrade restarts the node, and keeps its values and options. The node can read its secrets.
echo secret | install -g ocache -m 0640 /dev/stdin /etc/ocache/tokens
sed -i 's/^#OCACHE_AUTH/OCACHE_AUTH/' /etc/default/ocache
dpkg -i dist/ocache_*.deb
ready 9001
is 401 curl -s -o /dev/null -w '%{http_code}' http://127.0.0.1:9001/metrics
is 'hello, world' ocachecli --token-file /etc/ocache/tokens get greeting

dpkg --remove ocache
is '' listeners
test -s /var/cache/ocache/FORMAT
rm /etc/ocache/tokens
dpkg --purge ocache

useradd engine
systemctl enable --now orbitkv-cache-manager@engine
ready 9091
is 127.0.0.1:9091 listeners
is 403 curl -s -o /dev/null -w '%{http_code}' -H 'Host: other.example' http://127.0.0.1:9091/status
save_and_restore_a_block runuser -u engine -- python3
orbitkv --version
manager=$(pid_of orbitkv-cache-manager@engine)
dpkg -i dist/orbitkv_*.deb
is "$manager" pid_of orbitkv-cache-manager@engine
dpkg --purge orbitkv liborbitkv0
is '' listeners

is '' find /etc /usr /var/cache -iname '*ocache*' -o -iname '*orbitkv*'
printf '\nall steps passed\n'
