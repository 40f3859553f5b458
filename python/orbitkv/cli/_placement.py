"""Show the catalog nodes, or change them while the cluster runs.

`set` fills the new nodes while the old ones keep serving, and returns once lookups have switched.
It replaces any change in progress. Setting the current nodes cancels the change.
"""

from __future__ import annotations

import argparse
import json
import sys
import time
from collections.abc import Callable
from typing import Any
from urllib.parse import urlencode

from ._manager import Failure, Manager, print_table

_POLL_S = 0.1
_WRITE_S = 15


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("action", choices=("show", "set"))
    parser.add_argument(
        "nodes", nargs="*", metavar="ID", help="node ids, separated by spaces or commas"
    )
    parser.add_argument(
        "--replicas", type=int, metavar="N", help="replicas per shard (default: unchanged)"
    )
    parser.add_argument(
        "--timeout",
        type=float,
        default=300,
        metavar="SECONDS",
        help="how long to wait for the switch; 0 does not wait (default: %(default)s)",
    )


def _read(manager: Manager) -> dict[str, Any]:
    cluster = manager.status()["cluster"]
    if cluster is None:
        raise Failure(f"{manager.address} is not in a cluster")
    return dict(cluster["placement"])


def _wait(
    manager: Manager, done: Callable[[dict[str, Any]], bool], timeout_s: float
) -> dict[str, Any]:
    deadline_s = time.monotonic() + timeout_s
    while not done(placement := _read(manager)) and time.monotonic() < deadline_s:
        time.sleep(_POLL_S)
    return placement


def _summary(hosts: dict[str, Any]) -> tuple[list[str], int]:
    return [node["node_id"] for node in hosts["nodes"]], hosts["replicas"]


def _set(manager: Manager, args: argparse.Namespace) -> dict[str, Any]:
    current_nodes, replicas = _summary(_read(manager)["current"])
    nodes = sorted(",".join(args.nodes).split(",")) if args.nodes else current_nodes
    wanted = nodes, replicas if args.replicas is None else args.replicas
    query = urlencode({"nodes": ",".join(nodes), "replicas": wanted[1]}, errors="replace")
    before = manager.call("POST", f"/placement?{query}", accept=(200, 202))

    def is_wanted(placement: dict[str, Any]) -> bool:
        return _summary(placement["next"] or placement["current"]) == wanted

    placement = _wait(manager, is_wanted, _WRITE_S)
    if not is_wanted(placement) and placement["generation"] == before["generation"]:
        raise Failure("etcd did not confirm the change; check `orbitkv placement show`")
    if placement["next"] is not None and args.timeout > 0:
        note = f"waiting up to {args.timeout:g} s for the new nodes; Ctrl-C ends only the wait"
        print(note, file=sys.stderr)
    placement = _wait(manager, lambda p: p["next"] is None or not is_wanted(p), args.timeout)
    if not is_wanted(placement):
        raise Failure("another change replaced this one; check `orbitkv placement show`")
    if placement["next"] is not None and args.timeout > 0:
        nodes_left = (
            n for n in placement["next"]["nodes"] if n["state"] not in ("ready", "unused")
        )
        states = ", ".join(f"{node['node_id']} is {node['state']}" for node in nodes_left)
        raise Failure(
            f"the change is still in progress ({states or 'about to switch'}); a node stays "
            "filling while a member cannot reach it or its --catalog-budget is too small"
        )
    return placement


def print_hosts(title: str, hosts: dict[str, Any]) -> None:
    rows = [[n["node_id"], n["state"], " ".join(map(str, n["shards"]))] for n in hosts["nodes"]]
    print_table([[title, "STATE", f"SHARDS (replicas: {hosts['replicas']})"], *rows])


def run(args: argparse.Namespace) -> int:
    manager = Manager.of(args)
    if (args.action == "set") != (bool(args.nodes) or args.replicas is not None):
        raise Failure("`set` needs node ids or --replicas, and `show` takes neither")
    placement = _set(manager, args) if args.action == "set" else _read(manager)
    if args.json:
        print(json.dumps(placement, indent=2))
        return 0
    print_hosts("CATALOG NODE", placement["current"])
    if placement["next"] is not None:
        print()
        print_hosts("NEXT CATALOG NODE", placement["next"])
    return 0
