"""Each process is killed or stopped at each step of a request that crosses two managers."""

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest
from kvharness import DEADLINE_S, ROOT, hashes, payload, wait_for
from kvpeers import NO_STALLS, registration, restored, wait_members, wait_readable

BLOCK_BYTES = 256 << 10
STEPS = ["connected", "saving", "saved", "querying", "leased", "restoring", "restored"]
GAUGES = [
    "orbitkv_engine_connections",
    "orbitkv_inflight_bytes",
    "orbitkv_pool_pinned_bytes",
    "orbitkv_query_reserved_bytes",
    "orbitkv_transfer_completion_outstanding",
    "orbitkv_transfer_lock_active",
    "orbitkv_transfer_reserved_bytes",
]

# Saves through one manager and restores through the other. It pauses at the step that it is given.
ENGINE = f"""
import sys, orbitkv
from kvharness import hashes, payload, wait_for

def step(name):
    if name == sys.argv[3]:
        print(name, flush=True)
        sys.stdin.readline()

keys, data, ids = hashes(16, sys.argv[3]), payload(16 * {BLOCK_BYTES}, sys.argv[3]), range(16)
caches = [orbitkv.connect(path, timeout=0.5, lazy=True) for path in sys.argv[1:3]]
writer, reader = (cache.namespace("model", {BLOCK_BYTES}) for cache in caches)
source, target = (cache.allocate(len(data)) for cache in caches)
source[:] = data
step("connected")
with writer.start_save(keys, orbitkv.Layout([orbitkv.Piece(source, {BLOCK_BYTES})]), ids) as save:
    step("saving")
    save.wait()
step("saved")
if sys.argv[3] not in {STEPS[:3]}:
    wait_for(lambda: writer.save(keys, source) and reader.lookup(keys) == 16, "the catalog")
with reader.start_query(keys) as query:
    step("querying")
    query.wait()
    step("leased")
    layout = orbitkv.Layout([orbitkv.Piece(target, {BLOCK_BYTES})])
    with reader.start_restore(keys, layout, ids) as restore:
        step("restoring")
        nbytes = restore.wait() * {BLOCK_BYTES}
    step("restored")
assert target[:nbytes] == data[:nbytes]
"""


def wait_at_rest(*managers):
    def busy():
        pages = [manager.metrics() for manager in managers]
        return [name for page in pages for name in GAUGES if page[name]]

    wait_for(lambda: not busy(), f"{busy()} to return to zero")


def assert_shared(a, b, seed):
    keys, data = hashes(2, seed), payload(2 * BLOCK_BYTES, seed)
    wait_members(a, b)
    wait_readable(a, b)
    with a.connect() as near, b.connect() as far:
        assert near.namespace("check", BLOCK_BYTES).save(keys, data) == 2
        a.sync()
        with b.clock.slowed():
            assert restored(far.namespace("check", BLOCK_BYTES), keys) == data


@pytest.mark.parametrize(
    ("fault", "transport"),
    [
        ("kill", "tcp"),
        pytest.param("kill", "shm", marks=pytest.mark.long),
        pytest.param("stop", "tcp", marks=pytest.mark.long),
    ],
)
@pytest.mark.parametrize("victim", ["engine", "source", "requester", "etcd"])
def test_a_fault_at_any_step_gives_no_wrong_byte_and_leaves_nothing(kv, victim, fault, transport):
    kv.control_clock()
    etcd = kv.etcd()
    flags = [f"--transport={transport}", "--membership-ttl-secs=120"]
    a, b = kv.cluster("a", "b", etcd=etcd, flags=flags)
    process = {"source": a, "requester": b, "etcd": etcd}.get(victim)
    env = {**os.environ, "PYTHONPATH": f"{ROOT}/python:{ROOT}/tests/kv"}
    for step in STEPS:
        command = [sys.executable, "-c", ENGINE, a.socket, b.socket, step]
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        engine = kv.enter_context(subprocess.Popen(command, env=env, text=True, **pipes))
        kv.callback(engine.kill)
        assert engine.stdout.readline() == f"{step}\n"
        if victim == "engine":
            engine.send_signal(signal.SIGKILL if fault == "kill" else signal.SIGSTOP)
            assert_shared(a, b, f"beside {step}")
            engine.send_signal(signal.SIGCONT)
        else:
            process.kill() if fault == "kill" else process.pause()
        engine.communicate("\n", timeout=DEADLINE_S)
        assert engine.returncode == (-9 if (victim, fault) == ("engine", "kill") else 0), step

        if process is not None and fault == "stop":
            process.resume()
        elif process is not None:
            if process is not etcd:  # as its expiry would
                lease = registration(etcd, "a" if process is a else "b")["lease"]
                etcd.call("lease/revoke", ID=lease)
            process.start()
        assert_shared(a, b, f"after {step}")
        wait_at_rest(a, b)


def test_a_fully_pinned_pool_is_a_miss_and_recovers(kv):
    kv.control_clock()
    etcd = kv.etcd()
    a = kv.member(etcd, "a", ["a"], NO_STALLS)
    b = kv.member(etcd, "b", ["a"], "--pool-size=4mb", "--query-budget=4mb", NO_STALLS)
    wait_members(a, b)
    held, other, data = hashes(16), hashes(2, "other"), payload(16 * BLOCK_BYTES)
    with a.connect() as near, b.connect() as far:
        assert near.namespace("model", BLOCK_BYTES).save(other, bytes(2 * BLOCK_BYTES)) == 2
        blocks = far.namespace("model", BLOCK_BYTES)
        a.sync()
        assert blocks.lookup(other) == 2
        assert blocks.save(held, data) == 16
        with blocks.start_query(held) as lease:
            assert lease.wait() == 16 and b.metric("orbitkv_pool_pinned_bytes") == 4 << 20
            assert blocks.save(hashes(1, "new"), bytes(BLOCK_BYTES)) == 0
            assert blocks.restore(other, bytearray(2 * BLOCK_BYTES)) == 0
            out = bytearray(len(data))
            assert blocks.restore(held, out) == 16 and out == data
    assert_shared(a, b, "afterwards")
    wait_at_rest(a, b)


def test_a_thousand_clients_leave_nothing(manager):
    def resources():
        maps = Path(f"/proc/{manager.pid}/maps").read_text()
        return len(os.listdir(f"/proc/{manager.pid}/fd")), maps.count("/memfd:")

    before = resources()
    for wave in range(10):
        leases = []
        for i in range(100):
            cache, keys = manager.connect(), hashes(1, (wave, i))
            blocks, memory = cache.namespace(f"model {i}", 4096), cache.allocate(4096)
            assert blocks.save(keys, memory) == 1
            leases.append(blocks.start_query(keys))
        assert [lease.wait() for lease in leases] == [1] * 100
        assert manager.metric("orbitkv_query_reserved_bytes") == 100 * 4096
        while manager.clients:
            manager.clients.pop().close()
        del cache, blocks, memory, leases
        manager.wait_metric("orbitkv_query_reserved_bytes", 0)
    wait_at_rest(manager)
    wait_for(lambda: all(map(int.__le__, resources(), before)), "descriptors and maps to be freed")
