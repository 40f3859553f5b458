"""Migrate the blocks that only this manager holds to its peers, before you remove its host.

The manager keeps serving engines, but accepts no blocks from peers until --cancel or a restart.
"""

from __future__ import annotations

import argparse
import json
import sys
import time
from typing import Any

from ._manager import Failure, Manager, size

_POLL_S = 0.1
_TIMEOUT_S_MAX = 86400
_PROBLEMS = {
    "timed_out": "the drain ran out of time; run it again, or raise --timeout",
    "no_peer": "no peer takes blocks: the others are absent, draining or have --pooling off",
}


def seconds(text: str) -> int:
    if not text.isdecimal() or not 1 <= int(text) <= _TIMEOUT_S_MAX:
        raise argparse.ArgumentTypeError(f"{text!r} is not 1 to {_TIMEOUT_S_MAX} whole seconds")
    return int(text)


def add_arguments(parser: argparse.ArgumentParser) -> None:
    add = parser.add_argument
    add("--timeout", metavar="SECONDS", type=seconds, default=600, help="default: 600")
    add("--cancel", action="store_true", help="end the drain, and accept blocks from peers again")


def _describe(drain: dict[str, Any]) -> str:
    return (
        f"{size(drain['moved_bytes'])} moved, {size(drain['duplicate_bytes'])} already on peers, "
        f"{size(drain['refused_bytes'])} refused, {size(drain['left_bytes'])} left"
    )


def _follow(manager: Manager) -> dict[str, Any]:
    """The manager keeps the deadline. A terminal gets one changing line, and a log one a second."""
    terminal = sys.stderr.isatty()
    shown_s = time.monotonic()
    while (drain := manager.call("GET", "/pooling")["drain"]) and drain["state"] == "running":
        if terminal or time.monotonic() - shown_s >= 1:
            shown_s = time.monotonic()
            end = "\x1b[K\r" if terminal else "\n"
            print(_describe(drain), end=end, file=sys.stderr, flush=True)
        time.sleep(_POLL_S)
    if terminal:
        print("\x1b[K", end="", file=sys.stderr, flush=True)
    if drain is None:
        raise Failure("the drain was cancelled")
    return dict(drain)


def _await_catalog(manager: Manager, deadline_s: float) -> None:
    while (catalog := manager.call("GET", "/pooling").get("catalog", {})).get("moving"):
        if time.monotonic() >= deadline_s:
            raise Failure("this manager still hosts the catalog; see `orbitkv placement show`")
        time.sleep(_POLL_S)
    if "warning" in catalog:
        print(f"warning: {catalog['warning']}", file=sys.stderr)


def run(args: argparse.Namespace) -> int:
    manager = Manager.of(args)
    if args.cancel:
        reply = manager.call("POST", "/drain/cancel")
        print(json.dumps(reply) if args.json else "the manager takes blocks from peers again")
        return 0
    manager.call("POST", f"/drain?timeout_secs={args.timeout}", accept=(202,))
    deadline_s = time.monotonic() + args.timeout
    drain = _follow(manager)
    print(json.dumps(drain, indent=2) if args.json else _describe(drain))
    _await_catalog(manager, deadline_s)
    problems = [_PROBLEMS[drain["state"]]] if drain["state"] in _PROBLEMS else []
    if drain["refused_bytes"]:
        lost = f"{drain.get('refused_blocks', 'some')} blocks ({size(drain['refused_bytes'])})"
        problems.append(f"the peers have no room for {lost}, which leave with this host")
    if problems:
        raise Failure(
            f"{'; '.join(problems)}. "
            "This manager takes no blocks from peers until `orbitkv drain --cancel`"
        )
    return 0
