"""The cluster's recent hit rate beside its ceiling, which one manager gathers from the others."""

from __future__ import annotations

from typing import TypedDict, cast

from ._manager import Failure, Manager, percent, print_table, printable

_NAMES_SHOWN = 5
_PEERS_TRIED = 3


class Missing(TypedDict):
    node_id: str
    reason: str


class Ceiling(TypedDict):
    """The fields of GET /ceiling that are printed."""

    window_seconds: int
    blocks: int
    hit_blocks: int
    evicted_blocks: int
    new_blocks: int
    failed_blocks: int
    skipped_blocks: int
    conclusion: str
    missing_members: int
    missing: list[Missing]
    notes: list[str]


def collect(manager: Manager, peers: list[Manager], local: bool) -> Ceiling | None:
    """If the manager is too old to have it, a few of `peers` are asked. None if all fail."""
    for each in [manager, *peers[:_PEERS_TRIED]]:
        try:
            patient = each.at(each.address, manager.timeout_s)
            return cast(Ceiling, patient.call("GET", "/ceiling?local" if local else "/ceiling"))
        except Failure:
            continue
    return None


def show(ceiling: Ceiling | None) -> None:
    print()
    if ceiling is None:
        print(
            "The ceiling is unknown: no manager that was asked reports it (0.6 and older cannot)."
        )
        return
    minutes, blocks = ceiling["window_seconds"] // 60, ceiling["blocks"]
    if blocks:
        parts = {
            "HIT RATE": ceiling["hit_blocks"],
            "CEILING": ceiling["hit_blocks"] + ceiling["evicted_blocks"],
            "EVICTED": ceiling["evicted_blocks"],
            "NEW": ceiling["new_blocks"],
            "SKIPPED": ceiling["skipped_blocks"],
            "FAILED": ceiling["failed_blocks"],
        }
        shares = [percent(part, blocks) for part in parts.values()]
        print_table([[f"BLOCKS IN {minutes} MIN", *parts], [blocks, *shares]])
        print(printable(ceiling["conclusion"]))
    else:
        print(f"No blocks were queried in the last {minutes} minutes.")
    for note in ceiling["notes"]:
        print(printable(note))
    if names := [f"{m['node_id']} ({m['reason']})" for m in ceiling["missing"][:_NAMES_SHOWN]]:
        others = ceiling["missing_members"] - len(names)
        print(printable(f"Missing: {', '.join(names)}" + (f" and {others} more" if others else "")))
