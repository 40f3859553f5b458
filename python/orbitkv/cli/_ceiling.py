"""The cluster's recent hit rate beside its ceiling, which one manager gathers from the others."""

from __future__ import annotations

from typing import TypedDict, cast

from ._manager import Manager, percent, print_table, printable

_NAMES_SHOWN = 5
_KINDS = {
    "restores": "These figures count restores and leases.",
    "lookups": "These figures count plain lookups.",
    "mixed": "These figures count plain lookups on some managers, and restores on the others.",
}


class Missing(TypedDict):
    node_id: str
    reason: str
    registered: bool


class Ceiling(TypedDict):
    """The fields of GET /ceiling that are printed."""

    kind: str  # A manager of 0.9.0 leaves it out.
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


def collect(manager: Manager, local: bool) -> Ceiling:
    return cast(Ceiling, manager.call("GET", "/ceiling?local" if local else "/ceiling"))


def show(ceiling: Ceiling) -> None:
    print()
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
        if sentence := _KINDS.get(ceiling.get("kind", "")):
            print(sentence)
    else:
        print(f"No blocks were queried in the last {minutes} minutes.")
    for note in ceiling["notes"]:
        print(printable(note))
    if names := [f"{m['node_id']} ({m['reason']})" for m in ceiling["missing"][:_NAMES_SHOWN]]:
        others = ceiling["missing_members"] - len(names)
        print(printable(f"Missing: {', '.join(names)}" + (f" and {others} more" if others else "")))
