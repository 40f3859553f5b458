"""A manager on a host that it shares with other users, or in a restricted container."""

import subprocess

import pytest
from container import CONTAINER
from kvharness import manager_binary

JOIN = "--etcd-endpoints=http://127.0.0.1:1 --node-id=a"
DENIED = "NUMA interleaving was denied"


def failed_start(kv, *flags, wrap=()):
    defaults = [f"--bootstrap-socket={kv.sockets}/new", "--http-addr=127.0.0.1:0"]
    command = [*wrap, manager_binary(), *defaults, *flags]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode == 1, done.stderr
    return done.stderr


@pytest.mark.parametrize(
    ("flags", "cause"),
    [
        ("--bootstrap-socket={socket}", "belongs to another process or user"),
        ("--bootstrap-socket={socket}-missing/s", "No such file or directory"),
        ("--http-addr=127.0.0.1:{taken}", "stop it or pass --http-addr"),
        (JOIN + " --addr=127.0.0.1:{taken}", "stop it or pass --addr"),
        (JOIN + " --addr=127.0.0.1:{free} --transfer-port={taken}", "or pass --transfer-port"),
        ("--addr=127.0.0.1:{taken}", "the pool needs"),  # A standalone manager does not open it.
    ],
)
def test_the_socket_and_ports_are_checked_before_the_pool(kv, manager, flags, cause):
    """No host has room for this pool, so the error shows which check came first."""
    flags = flags.format(socket=manager.socket, taken=manager.http_port, free=kv.reserve_port())
    assert cause in failed_start(kv, "--pool-size=1000tb", *flags.split())
    assert not (kv.sockets / "new").exists()
    assert manager.connect().namespace("model", 4).save([b"key"], b"data") == 1


@pytest.mark.needs("network", "mounts")
def test_denied_numa_interleaving_is_logged(kv):
    # This directory ends the start after the pool is allocated.
    flags = ["--pool-size=1mb", "--ssd-cache-path=/dev/null/ssd"]
    log = failed_start(kv, *flags, wrap=[*CONTAINER, "--"])
    (line,) = (line for line in log.splitlines() if DENIED in line)
    assert "Operation not permitted" in line
    assert "SYS_NICE" in line
    assert DENIED not in kv.manager().log()
    assert DENIED not in failed_start(
        kv, *flags, "--disable-numa-affinity", wrap=[*CONTAINER, "--"]
    )
