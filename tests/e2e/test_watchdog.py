"""A node with a stuck event loop says so, and one with a slow disk stays alive."""

import contextlib
import os
import ssl
import time
from concurrent.futures import ThreadPoolExecutor

import grpc
import pytest
from certs import Certificates
from cluster import free_ports
from harness import Client
from stalls import Stalls

PROBES = ["/health", "/healthz", "/ready", "/ready/traffic", "/ready/restart"]


@pytest.fixture
def stalls(tmp_path):
    with contextlib.closing(Stalls(tmp_path / "stalls")) as made:
        yield made


@pytest.fixture
def watched(new_node, stalls):
    return lambda *flags, **options: new_node(
        "-workers", 2, *flags, env={**os.environ, **stalls.env}, **options
    )


def wait_logged(node, text):
    node.wait_until(lambda: text in node.log(), repr(text))


@pytest.mark.parametrize("thread", ["oc-worker-0", "oc-worker-1", "oc-membership"])
def test_probes_fail_until_a_stuck_loop_runs_again(watched, stalls, thread):
    gossip = f"127.0.0.1:{free_ports(1)[0]}"
    node = watched("-cluster-enabled", "-node-id", "a", "-cluster-addr", gossip)
    assert stalls.notifies()
    with stalls.holding(thread):
        wait_logged(node, f"thread {thread} is stuck")
        for path in PROBES:
            status, text = node.http("GET", path)
            assert (status, "an event loop is stuck" in text) == (503, True), path
        assert not stalls.notifies(within_s=2)
    wait_logged(node, f"thread {thread} runs again")
    assert stalls.notifies()
    assert node.http("GET", "/health")[0] == 200
    node.wait_ready()
    assert node.stop() == 0


def test_the_watchdog_answers_over_tls(watched, stalls, tmp_path):
    certs = Certificates(tmp_path)
    certs.issue("node")
    flags = ["-tls-cert", certs.path("node.pem"), "-tls-key", certs.path("node.key")]
    node = watched(*flags, wait_ready=False)
    node.credentials = {"tls": ssl.create_default_context(cafile=certs.path("ca.pem"))}
    node.wait_ready()
    with stalls.holding("oc-worker-0"):
        wait_logged(node, "is stuck")
        assert node.http("GET", "/health")[0] == 503
        assert node.stop() == 1


def test_sigterm_ends_a_node_before_the_stuck_loop_is_noticed(watched, stalls):
    node = watched()
    with node.client() as client:
        client.put("key", b"value")
    with stalls.holding("oc-worker-0"):
        assert node.stop() == 1
    assert "thread oc-worker-0 is stuck" in node.log()
    with node.start().client() as client:
        assert client.get("key") == b"value"


@pytest.mark.parametrize("seconds", [14, pytest.param(90, marks=pytest.mark.long)])
def test_a_stalled_disk_is_logged_and_fails_no_liveness_probe(watched, stalls, seconds):
    node = watched()
    own_connection = [("grpc.use_local_subchannel_pool", 1)]
    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(node.client(options=own_connection)) for _ in range(2)]
        for client in clients:
            client.put("key", b"old")
        pool = stack.enter_context(ThreadPoolExecutor())
        with stalls.holding("disk"):
            end_s = time.monotonic() + seconds
            puts = [pool.submit(c.put, "key", b"new", timeout=250) for c in clients]
            for worker in range(2):
                wait_logged(node, f"thread oc-worker-{worker} has waited for a disk")
            assert node.http("GET", "/health")[0] == 200
            assert node.http("GET", "/v1/objects/key")[0] == 503
            with Client(f"{node.host}:{node.http_port}") as c, pytest.raises(grpc.RpcError) as e:
                c.get("key")
            assert e.value.code() == grpc.StatusCode.UNAVAILABLE
            while time.monotonic() < end_s:
                assert stalls.notifies()
                assert node.http("GET", "/health")[0] == 200
        for put in puts:
            put.result()
    wait_logged(node, "thread oc-worker-0 runs again")
    assert stalls.notifies()
    assert node.http("GET", "/v1/objects/key") == (200, "new")
    assert "stuck" not in node.log()
    assert node.stop() == 0


def test_a_suspended_node_is_not_stuck(watched, stalls):
    node = watched()
    assert stalls.notifies()
    with stalls.holding("oc-worker-1"):  # so that the watchdog wakes first
        for _ in range(2):
            assert stalls.notifies()
        node.pause()
        assert not stalls.notifies(within_s=11)
        node.resume()
        assert stalls.notifies()
    assert "thread oc-" not in node.log()
