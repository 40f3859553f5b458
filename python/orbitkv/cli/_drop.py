"""Drop a namespace's blocks from every manager and tier; without a name, list the namespaces.

Use it when cached blocks are wrong. An ordinary update of weights needs no drop.
"""

from __future__ import annotations

import argparse
import json
import sys

from ._manager import Failure, Manager, print_table, printable, size


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("name", nargs="?", help="a name from the list, or `all`")


def run(args: argparse.Namespace) -> int:
    manager = Manager.of(args, timeout_s=30)
    namespaces = manager.call("GET", "/namespaces")["namespaces"]
    if args.name is not None:
        if not (args.name.isascii() and args.name.isalnum()):
            raise Failure(f"{args.name!r} is not a name that `orbitkv drop` lists")
        for listed in namespaces:  # `orbitkv status` shows 12 digits.
            if listed["name"][:12] == args.name:
                args.name = listed["name"]
        reply = manager.call("POST", f"/cache/drop?namespace={args.name}")
        print(json.dumps(reply) if args.json else "dropped on every registered manager")
        if args.name.lower() not in ("all", *(n["name"] for n in namespaces)):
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
