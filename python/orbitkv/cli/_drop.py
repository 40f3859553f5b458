"""Invalidate a namespace's blocks on every manager and tier, or list the namespaces.

Without a name, it only lists them. Use it when cached blocks are incorrect. An ordinary weight
update needs no drop.
"""

from __future__ import annotations

import argparse
import json
import re
import sys
from typing import Any

from ._manager import Failure, Manager, print_table, printable, size


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("name", nargs="?", help="a namespace or a model as listed, or `all`")


def _names_for(given: str, namespaces: list[dict[str, Any]]) -> list[str]:
    if re.fullmatch("all|[0-9a-fA-F]{64}", given):
        return [given]
    # `orbitkv status` shows 12 digits.
    names = [n["name"] for n in namespaces if given in (n["name"][:12], n.get("model"))]
    if not given or not names:
        raise Failure(f"{given!r} is not a name that `orbitkv drop` lists")
    return names


def run(args: argparse.Namespace) -> int:
    manager = Manager.of(args, timeout_s=30)
    namespaces = manager.call("GET", "/namespaces")["namespaces"]
    if args.name is not None:
        names = _names_for(args.name, namespaces)
        replies = [manager.call("POST", f"/cache/drop?namespace={name}") for name in names]
        print(json.dumps(replies[-1]) if args.json else "dropped on every registered manager")
        if names[0].lower() not in ("all", *(n["name"] for n in namespaces)):
            warning = f"{manager.address} had no such namespace; check the name"
            print(printable(f"orbitkv: warning: {warning}"), file=sys.stderr)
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
