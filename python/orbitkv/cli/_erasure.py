"""Follows the erasure of dropped blocks, and finds the namespaces that a model's drop cannot."""

from __future__ import annotations

import sys
import time
from typing import Any

from ._manager import Failure, Manager, printable

_FIRST_PAUSE_S, _LAST_PAUSE_S = 0.05, 1.0
_SEARCH_S = 5  # of the shared tier, without --wait
_STATES = {
    "pool": "is still applying a drop",
    "ssd": "has not erased its SSD; see `orbitkv status` if that lasts",
    "shared": "has not erased the shared tier; see `orbitkv status` if that lasts",
    "events": "can still replay the tokens",
    "silent": "does not answer",
    "unregistered": "is not registered in etcd, so it cannot ask the others",
    "other_release": "is of another release, and does not report its erasure",
}
_SEGMENTS = (
    "not covered: the object cache keeps deleted bytes in its segments until it reclaims those"
)


def _ask(manager: Manager, of_model: bool) -> dict[str, Any] | None:
    """None from a manager of 0.9.0 or older."""
    path = "/cache/erasure?unnamed=1" if of_model else "/cache/erasure"
    if manager.request("GET", path)[0] == 404:
        return None
    return manager.call("POST", path)


def _is_settled(report: dict[str, Any], waits: bool) -> bool:
    if report["searching"]:
        return False
    return not waits or all(row["state"] == "other_release" for row in report["pending"])


def _follow(manager: Manager, of_model: bool, wait_s: int | None) -> dict[str, Any] | None:
    deadline_s, pause_s = time.monotonic() + (wait_s or _SEARCH_S), _FIRST_PAUSE_S
    while report := _ask(manager, of_model):
        if _is_settled(report, wait_s is not None) or time.monotonic() >= deadline_s:
            break
        time.sleep(pause_s)
        pause_s = min(2 * pause_s, _LAST_PAUSE_S)
    return report


def _warn(text: str) -> None:
    print(printable(f"orbitkv: warning: {text}"), file=sys.stderr)


def _list_unnamed(names: list[str]) -> None:
    if names:
        _warn(
            "these namespaces have blocks, but no record of their model, as when release 0.9.0 "
            "has stored them. To drop them too, run:"
        )
    for name in sorted(names):
        print(printable(f"  orbitkv drop {name}"), file=sys.stderr)


def warn_of_unnamed(manager: Manager) -> list[str]:
    """The drop has succeeded, so nothing here fails the command."""
    try:
        report = _follow(manager, of_model=True, wait_s=None)
    except Failure as failure:
        _warn(f"cannot look for namespaces without a model: {failure}")
        return []
    if report is None:
        return []
    _list_unnamed(report["unnamed"])
    if report["searching"]:
        _warn("the shared tier may have more namespaces without a model; --wait lists them")
    return list(report["unnamed"])


def wait(manager: Manager, of_model: bool, timeout_s: int) -> str:
    """Returns what to tell the user, or raises Failure."""
    report = _follow(manager, of_model, timeout_s)
    if report is None:
        raise Failure(f"{manager.address} {_STATES['other_release']}")
    _list_unnamed(report["unnamed"])
    problems = [
        f"{row['node_id'] or 'the manager'} {_STATES.get(row['state'], 'has not finished')}"
        for row in report["pending"]
    ]
    if report["searching"]:
        problems.append("the shared tier is still being searched for namespaces without a model")
    if report["unnamed"]:
        problems.append(f"{len(report['unnamed'])} namespace(s) without a model remain")
    if problems:
        raise Failure(f"the erasure is not confirmed: {'; '.join(problems)}")
    done = "erased and synced on every registered manager"
    return f"{done}\n{_SEGMENTS}" if report["shared_tier"] else done
