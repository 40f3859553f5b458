"""Invalidate a model's blocks on every manager and tier, or list the namespaces.

Without a name, it only lists them. Use it when cached blocks are incorrect. An ordinary weight
update needs no drop.
"""

from __future__ import annotations

import argparse
import json
import os
import re
import sys
from typing import Any
from urllib.parse import quote

from . import _erasure
from ._drain import seconds
from ._manager import Failure, Manager, print_table, printable, size


def add_arguments(parser: argparse.ArgumentParser) -> None:
    add = parser.add_argument
    add("name", nargs="?", help="a model, a namespace as listed, or `all`")
    add("--wait", action="store_true", help="until every manager has erased all dropped blocks")
    add("--timeout", metavar="SECONDS", type=seconds, default=600, help="of --wait; default: 600")


def _query_for(given: str, namespaces: list[dict[str, Any]]) -> str:
    if re.fullmatch("all|[0-9a-fA-F]{64}", given):
        return f"namespace={given.lower()}"
    # `orbitkv status` shows 12 digits.
    if names := [n["name"] for n in namespaces if given == n["name"][:12]]:
        return f"namespace={names[0]}"
    if re.fullmatch("|[0-9a-f]{12}", given) and all(n.get("model") != given for n in namespaces):
        raise Failure(f"{given!r} is not a name that `orbitkv drop` lists")
    return f"model={quote(os.fsencode(given), safe='')}"


def _await_erasure(manager: Manager, args: argparse.Namespace, of_model: bool) -> None:
    text = _erasure.wait(manager, of_model, args.timeout)
    print(text, file=sys.stderr if args.json else sys.stdout)


def _drop(manager: Manager, args: argparse.Namespace, namespaces: list[dict[str, Any]]) -> None:
    query = _query_for(args.name, namespaces)
    reply = manager.call("POST", f"/cache/drop?{query}")
    is_unknown = reply.get("unknown")
    if not is_unknown and not args.json:
        print("dropped on every registered manager", flush=True)
    kind, _, name = query.partition("=")
    if kind == "namespace" and name not in ("all", *(n["name"] for n in namespaces)):
        warning = f"{manager.address} had no such namespace; check the name"
        print(printable(f"orbitkv: warning: {warning}"), file=sys.stderr)
    if args.wait:
        _await_erasure(manager, args, of_model=kind == "model")
    elif kind == "model" and (unnamed := _erasure.warn_of_unnamed(manager)):
        reply["unnamed"] = unnamed
    if is_unknown:
        raise Failure(
            f"{args.name!r} is not a name that `orbitkv drop` lists on any registered manager. If "
            "it is right, you are done: the drop is recorded, and applies when an engine uses it"
        )
    if args.json:
        print(json.dumps(reply))


def run(args: argparse.Namespace) -> int:
    manager = Manager.of(args, timeout_s=30)
    namespaces = manager.call("GET", "/namespaces")["namespaces"]
    if args.name is not None:
        _drop(manager, args, namespaces)
        return 0
    if args.wait:
        _await_erasure(manager, args, of_model=False)
        return 0
    if args.json:
        print(json.dumps(namespaces, indent=2))
        return 0
    rows = [
        [
            n["name"],
            size(n["block_bytes"]),
            n["blocks"],
            n["ssd_blocks"],
            " ".join(n["instances"]),
            n.get("model", ""),
        ]
        for n in namespaces
    ]
    print_table([["NAME", "BLOCK SIZE", "IN DRAM", "ON SSD", "ENGINES", "MODEL"], *rows])
    return 0
