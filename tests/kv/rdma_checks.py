"""Mooncake over verbs. tools/rdma-guest runs these where the devices rxe0 and rxe1 exist."""

import subprocess
from pathlib import Path

from kvharness import manager_binary, mooncake_env
from kvpeers import KIB, MIB, read_through, wait_idle, wait_readable

HOST = "192.0.2.1"
FLAGS = ("--membership-ttl-secs=3600", "--pool-size=16mb", "--http-remote-admin")
# The emulated machine is slow.
FLAGS += ("--peer-stall-ms=600000", "--peer-retry-ms=600000", "--peer-progress-timeout-ms=600000")


def packets(device):
    return int(Path(f"/sys/class/infiniband/{device}/ports/1/hw_counters/rcvd_pkts").read_text())


def member(kv, etcd, node, *flags, wrap=(), **env):
    env = {**mooncake_env(), "MC_FORCE_TCP": "0", **env}
    return kv.member(etcd, node, ["b"], *FLAGS, *flags, host=HOST, env=env, wrap=wrap)


def test_blocks_move_over_the_chosen_device(kv):
    etcd = kv.etcd()
    a, b = (member(kv, etcd, node, "--nics=rxe0") for node in "ab")
    before = packets("rxe0"), packets("rxe1")
    read_through("mooncake", a, b, 2, MIB)
    read_through("mooncake", b, a, 16, 192 * KIB)
    assert packets("rxe0") - before[0] >= 5 * MIB // 4096  # RDMA's largest packet.
    assert packets("rxe1") == before[1]
    wait_idle(a, b)

    assert a.stop() == 0
    a.start()
    wait_readable(a, b, "mooncake")
    read_through("mooncake", a, b)

    c = member(kv, etcd, "c", "--transport=mooncake", MC_FORCE_TCP="1")
    read_through("tcp", c, b)
    assert "one of us runs it over RDMA, the other over TCP" in b.log()


def test_auto_takes_mooncake_unless_it_is_missing_or_cannot_start(kv):
    etcd = kv.etcd()
    b = member(kv, etcd, "b")
    assert "started Mooncake protocol=rdma devices=2" in b.log()
    assert "Mooncake" not in member(kv, etcd, "forced", MC_FORCE_TCP="1").log()
    missing = member(kv, etcd, "missing", PATH="/usr/bin")
    assert "its wheel is not installed" in missing.log()
    read_through("shm", missing, b)
    limit = ["prlimit", "--memlock=8388608", "setpriv", "--bounding-set=-ipc_lock"]
    limited = member(kv, etcd, "limited", wrap=limit)
    assert "this host has RDMA, but Mooncake cannot be used" in limited.log()
    read_through("shm", b, limited)


def test_an_unknown_device_is_an_error():
    done = subprocess.run([manager_binary(), "--nics=rxe0,rxe7"], capture_output=True, text=True)
    assert done.returncode == 2
    assert "'rxe7' is not an active RDMA device" in done.stderr
    assert "there are: rxe0,rxe1" in done.stderr
