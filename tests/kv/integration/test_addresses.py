"""The address that a manager chooses or advertises."""

import json

import pytest
from kvharness import hashes, payload
from kvhosts import bridged_hosts

pytestmark = pytest.mark.needs("network")
FLAGS = (
    "--transport=tcp",
    "--peer-stall-ms=30000",
    "--drain-timeout-secs=0",
    "--http-remote-admin",
)


@pytest.fixture
def lan(kv):
    hub, hosts = bridged_hosts(kv, 2)
    kv.enter_context(hub.entered())
    return kv.etcd("10.0.0.254"), hosts


def start(kv, etcd, host, node_id, *flags):
    """Without the harness's --addr."""
    with host.entered():
        manager = kv.member(etcd, node_id, "ab", *FLAGS, *flags, host=host.address, start=False)
        if "--addr" in manager.command:
            at = manager.command.index("--addr")
            del manager.command[at : at + 2]
        return manager.start()


def assert_shared(a, b, endpoints):
    for manager in a, b:
        manager.wait_metric("orbitkv_membership_members", 2)
    members = json.loads(a.get("/status")[1])["cluster"]["members"]
    assert sorted(member["endpoint"] for member in members) == endpoints
    for seed, (source, reader) in enumerate([(a, b), (b, a)]):
        keys, data, out = hashes(4, seed), payload(4096, seed), bytearray(4096)
        source.connect().namespace("model", 1024).save(keys, data)
        source.sync()
        assert reader.connect().namespace("model", 1024).restore(keys, out) == 4
        assert out == data and reader.metric("orbitkv_remote_fetch_bytes_total") == len(data)


def test_the_default_is_the_address_that_routes_to_etcd(kv, lan):
    etcd, hosts = lan
    a, b = (start(kv, etcd, host, name) for host, name in zip(hosts, "ab", strict=True))
    assert_shared(a, b, ["10.0.0.1:50055", "10.0.0.2:50055"])


def test_a_host_behind_mapped_ports_advertises_them(kv, lan):
    etcd, hosts = lan
    for rule in (
        "add table ip ports",
        "add chain ip ports in { type nat hook prerouting priority 0 ; }",
        "add rule ip ports in tcp dport 31000 redirect to :20055",
        "add rule ip ports in tcp dport 31001 redirect to :20056",
        "add chain ip ports closed { type filter hook prerouting priority -300 ; }",
        "add rule ip ports closed iifname wire tcp dport 20055-20056 drop",
    ):
        hosts[1].run(f"nft {rule}")
    mapped = ["--addr=0.0.0.0:20055", "--advertise-addr=10.0.0.2:31000"]
    mapped += ["--transfer-port=20056", "--advertise-transfer-port=31001"]
    a = start(kv, etcd, hosts[0], "a")
    b = start(kv, etcd, hosts[1], "b", *mapped)
    assert_shared(a, b, ["10.0.0.1:50055", "10.0.0.2:31000"])


def test_the_variables_of_a_kubernetes_service_are_no_options(kv):
    manager = kv.manager(env={"ORBITKV_TRANSFER_PORT": "tcp://10.96.0.7:7001"})
    assert "ORBITKV_TRANSFER_PORT" not in manager.log()
