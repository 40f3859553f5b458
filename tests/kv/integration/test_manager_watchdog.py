"""A manager with a stuck event loop says so, and one with a slow disk stays alive."""

import contextlib
import signal

import pytest
from kvharness import hashes, payload
from kvshared import Node, shared
from kvssd import ssd
from stalls import Stalls


@pytest.fixture
def stalls(tmp_path):
    with contextlib.closing(Stalls(tmp_path / "stalls")) as made:
        yield made


def wait_logged(manager, text):
    manager.wait_until(lambda: text in manager.log(), repr(text))


@pytest.mark.parametrize("thread", ["kv-control-0", "kv-transfer-0", "oc-client"])
def test_probes_fail_until_a_stuck_loop_runs_again(kv, stalls, thread):
    flags = ["--membership-ttl-secs=120", *shared(Node(kv, "node").start())]
    manager = kv.member(kv.etcd(), "a", "a", *flags, env=stalls.env)
    assert stalls.notifies()
    with stalls.holding(thread):
        wait_logged(manager, f"thread {thread} is stuck")
        for path in "/health", "/ready":
            status, text = manager.get(path)
            assert (status, "an event loop is stuck" in text) == (503, True), path
        assert not stalls.notifies(within_s=2)
    wait_logged(manager, f"thread {thread} runs again")
    assert stalls.notifies()
    assert manager.get("/health") == (200, "ok")
    manager.wait_until(manager.is_ready, "readiness")


def test_sigterm_ends_a_manager_whose_reload_waits_for_a_stuck_loop(kv, stalls):
    manager = kv.manager(env=stalls.env)
    with stalls.holding("kv-control-0"):
        wait_logged(manager, "is stuck")
        manager.process.send_signal(signal.SIGHUP)
        assert manager.stop() == 1
    assert "exiting without a drain" in manager.log()


def test_a_stalled_ssd_is_logged_and_fails_no_probe(kv, faults, disk):
    manager = kv.manager(*ssd(disk), env=faults.env)
    faults.on("stall_write")
    manager.connect().namespace("model", 4096).save(hashes(4), payload(4 * 4096))
    wait_logged(manager, "has waited for a disk or driver")
    assert manager.get("/health") == (200, "ok")
    assert manager.is_ready()
