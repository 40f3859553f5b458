"""The manager's default HTTP listener, in network namespaces with and without IPv6."""

import pytest
from kvharness import Process, manager_binary, request
from kvhosts import Host

pytestmark = pytest.mark.needs("network")


def start(kv, *commands):
    host = kv.enter_context(Host())
    for command in commands:
        host.run(command)
    kv.enter_context(host.entered())
    flags = ["--pool-size=1mb", f"--bootstrap-socket={kv.sockets}/a"]
    manager = kv.own(Process(kv.directory / "a.log", [manager_binary(), *flags]))
    manager.spawn()
    manager.wait_until(lambda: request("127.0.0.1", 9091, "GET", "/ready")[0] == 200, "/ready")


def test_both_families_are_served_and_the_managers_user_may_post_on_each(kv):
    start(kv, "ip addr add 10.0.0.1/24 dev lo", "ip addr add fd00::1/64 dev lo nodad")
    for ip in "127.0.0.1", "::1", "10.0.0.1", "fd00::1":
        assert request(ip, 9091, "GET", "/health")[0] == 200
        assert request(ip, 9091, "POST", "/cache/sync")[0] == 200


def test_a_host_with_ipv6_turned_off_starts(kv):
    start(kv, "sysctl -qw net.ipv6.conf.all.disable_ipv6=1")
