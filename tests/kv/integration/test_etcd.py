"""Managers whose etcd is behind a proxy, slow or away."""

from kvharness import Process, etcd_binary, wait_for
from kvpeers import NO_RETRIES, NO_STALLS, join, read_new_chain


def test_leases_are_renewed_through_etcds_proxy(kv):
    etcd, address = kv.etcd(), f"127.0.0.1:{kv.reserve_port()}"
    command = [etcd_binary(), "grpc-proxy", "start", f"--endpoints={etcd.endpoint}"]
    command += [f"--listen-addr={address}", f"--advertise-client-url={address}"]
    command += [f"--data-dir={kv.directory / 'proxy'}"]
    kv.own(Process(kv.directory / "proxy.log", command, {"no_proxy": "*"})).spawn()
    etcd.endpoint = f"http://{address}"
    a, b = join(kv, etcd, "ab", "a", NO_STALLS, NO_RETRIES, "--membership-ttl-secs=24")
    wait_for(lambda: a.metric("orbitkv_membership_keepalives_total") >= 2, "two renewals")
    read_new_chain(a, b)
    assert b.stop() == 0
    a.wait_metric("orbitkv_membership_members", 1)
