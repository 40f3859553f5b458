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

from ._manager import Failure, Manager, print_table, printable, size


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("name", nargs="?", help="a model, a namespace as listed, or `all`")


def _query_for(given: str, namespaces: list[dict[str, Any]]) -> str:
    if re.fullmatch("all|[0-9a-fA-F]{64}", given):
        return f"namespace={given.lower()}"
    # `orbitkv status` shows 12 digits.
    if names := [n["name"] for n in namespaces if given == n["name"][:12]]:
        return f"namespace={names[0]}"
    if re.fullmatch("|[0-9a-f]{12}", given) and all(n.get("model") != given for n in namespaces):
        raise Failure(f"{given!r} is not a name that `orbitkv drop` lists")
    return f"model={quote(os.fsencode(given), safe='')}"


def _drop(manager: Manager, given: str, namespaces: list[dict[str, Any]], as_json: bool) -> None:
    query = _query_for(given, namespaces)
    reply = manager.call("POST", f"/cache/drop?{query}")
    if reply.get("unknown"):
        raise Failure(
            f"{given!r} is not a name that `orbitkv drop` lists on any registered manager. If "
            "it is right, you are done: the drop is recorded, and applies when an engine uses it"
        )
    print(json.dumps(reply) if as_json else "dropped on every registered manager")
    kind, _, name = query.partition("=")
    if kind == "namespace" and name not in ("all", *(n["name"] for n in namespaces)):
        warning = f"{manager.address} had no such namespace; check the name"
        print(printable(f"orbitkv: warning: {warning}"), file=sys.stderr)


def run(args: argparse.Namespace) -> int:
    manager = Manager.of(args, timeout_s=30)
    namespaces = manager.call("GET", "/namespaces")["namespaces"]
    if args.name is not None:
        _drop(manager, args.name, namespaces, args.json)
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
