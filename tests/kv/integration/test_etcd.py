"""Managers whose etcd is behind a proxy, slow or away."""

import re
import shutil
import time

import pytest
from kvharness import Process, etcd_binary, request, wait_for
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


def require_login(kv, etcd):
    """Returns the flags for a manager."""
    etcd.call("auth/user/add", name="root", password="example")
    etcd.call("auth/role/add", name="root")
    etcd.call("auth/user/grant", user="root", role="root")
    etcd.call("auth/enable")
    (kv.directory / "password").write_text("example")
    return "--etcd-user=root", f"--etcd-password-file={kv.directory / 'password'}"


def logins(etcd):
    text = request(etcd.host, etcd.port, "GET", "/metrics")[1]
    found = re.findall(r'grpc_server_started_total{grpc_method="Authenticate".* (\d+)', text)
    return sum(map(int, found))


def test_neither_a_slow_login_nor_a_hang_causes_another_login(kv):
    etcd = kv.etcd()
    etcd.kill()
    etcd.command.append("--bcrypt-cost=12")
    flags = require_login(kv, etcd.start())
    manager = kv.member(etcd, "a", "a", *flags, start=False).start(ready=False)
    wait_for(lambda: logins(etcd), "the login to begin")
    etcd.pause()
    time.sleep(3.5)  # Longer than the deadline of other calls.
    etcd.resume()
    wait_for(manager.is_ready, "the registration")
    assert logins(etcd) == 1

    etcd.pause()
    wait_for(lambda: not manager.is_ready(), "the manager to give up its connection")
    etcd.resume()
    wait_for(manager.is_ready, "a new connection")
    assert logins(etcd) == 1


@pytest.mark.long
def test_a_token_is_given_up_when_etcd_has_lost_its_data(kv):
    etcd = kv.etcd()
    for _ in range(100):
        etcd.call("kv/put", key=b"other", value=b"")
    manager = kv.member(etcd, "a", "a", *require_login(kv, etcd))
    manager.pause()
    etcd.kill()
    shutil.rmtree(kv.directory / "etcd-1")
    require_login(kv, etcd.start())
    manager.resume()
    manager.wait_metric("orbitkv_membership_epoch", 2)
