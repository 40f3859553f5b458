"""Stop the manager of this host or container, and wait until it has ended.

In a cluster, its newest blocks first migrate to its peers. Its engines go on without the cache.
"""

from __future__ import annotations

import argparse
import os
import signal
import time
from pathlib import Path

from . import _local
from ._home import Home
from ._manager import Failure, add_socket_argument

_DEFAULT_DRAIN_S = 20
_BEYOND_DRAIN_S = 60
_POLL_S = 0.05


def add_arguments(parser: argparse.ArgumentParser) -> None:
    add_socket_argument(parser)


def has_ended(pid: int) -> bool:
    try:
        state = Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()[0]
        return state == b"Z" and len(os.listdir(f"/proc/{pid}/task")) == 1
    except OSError:
        return True


def stop(named_socket: str | None, beyond_drain_s: float) -> bool:
    """False if there was no manager. It waits for the manager's drain timeout, and so much more."""
    local = _local.find(named_socket)
    drain_s = local.facts.get("drain_ms", 1000 * _DEFAULT_DRAIN_S) / 1000 if local else 0
    timeout_s = drain_s + beyond_drain_s
    late = Failure(f"the manager is still stopping after {timeout_s:.0f} s")
    try:
        if Home(local.socket if local else _local.sockets(named_socket)[0]).stop(timeout_s):
            return True
    except TimeoutError:
        raise late from None
    if not local:
        return False
    if local.pid == 0:
        raise Failure(f"the manager at {local.socket} runs in another container; stop that")
    try:
        os.kill(local.pid, signal.SIGTERM)
    except PermissionError:
        raise Failure(f"the manager at {local.socket} belongs to another user") from None
    except ProcessLookupError:
        return True
    deadline_s = time.monotonic() + timeout_s
    while not has_ended(local.pid):
        if time.monotonic() > deadline_s:
            raise late
        time.sleep(_POLL_S)
    return True


def run(args: argparse.Namespace) -> int:
    if stop(args.socket, _BEYOND_DRAIN_S):
        print("the manager has stopped")
        return 0
    for path in _local.sockets(args.socket):
        if _local.is_taken(path):
            raise Failure(f"the manager at {path} does not answer, or belongs to another user")
    print("no manager is running")
    return 0
