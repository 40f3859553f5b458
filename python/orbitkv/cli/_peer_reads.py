"""What managers have recently read from each peer, and which peers they find slow."""

from __future__ import annotations

from collections import defaultdict
from statistics import median_low
from typing import TypedDict

from ._manager import name_list, print_table, printable, size

_PEERS_SHOWN = 20


class Reads(TypedDict):
    """A member's `recent_reads` in /status."""

    window_seconds: int
    bytes: int
    fetches: int
    failures: int
    bytes_per_second: int | None
    median_bytes_per_second: int | None
    slow: bool


class Member(TypedDict, total=False):
    node_id: str
    recent_reads: Reads


class Peer(TypedDict):
    """The reads of all managers from one peer."""

    node_id: str
    bytes: int
    fetches: int
    failures: int
    bytes_per_second: int | None
    readers: int
    slow_for: list[str]
    problem: str | None


class Summary(TypedDict):
    window_seconds: int | None
    peers: list[Peer]
    partial: bool
    missing: list[str]


def reads_by_peer(members: list[Member]) -> dict[str, Reads]:
    """The peers that a manager has fetched from."""
    reads = {member["node_id"]: member["recent_reads"] for member in members}
    return {name: r for name, r in reads.items() if r["fetches"] or r["bytes"] or r["slow"]}


def slowness(reads: Reads | None) -> str | None:
    if reads is None or not reads["slow"]:
        return None
    rate, median = _speed(reads["bytes_per_second"]), _speed(reads["median_bytes_per_second"])
    return (
        f"slow: it sends {rate}, and the median peer {median}; check its network link and its load"
    )


def _speed(bytes_per_second: int | None) -> str:
    return f"{size(bytes_per_second)}/s" if bytes_per_second else "-"


def _merge(node_id: str, by_reader: dict[str, Reads]) -> Peer:
    rates = [rate for reads in by_reader.values() if (rate := reads["bytes_per_second"])]
    slow_for = sorted(reader for reader, reads in by_reader.items() if reads["slow"])
    problem = None
    if slow_for:
        text = slowness(by_reader[slow_for[0]])
        problem = f"{node_id} is {text} (seen from {name_list(slow_for)})"
    return {
        "node_id": node_id,
        "bytes": sum(reads["bytes"] for reads in by_reader.values()),
        "fetches": sum(reads["fetches"] for reads in by_reader.values()),
        "failures": sum(reads["failures"] for reads in by_reader.values()),
        "bytes_per_second": median_low(rates) if rates else None,
        "readers": len(by_reader),
        "slow_for": slow_for,
        "problem": problem,
    }


def summarize(readers: dict[str, dict[str, Reads] | None]) -> Summary:
    """A reader is None if it did not answer or was not asked. Slow peers come first."""
    by_peer: dict[str, dict[str, Reads]] = defaultdict(dict)
    window_seconds = None
    for reader, peers in readers.items():
        for name, reads in (peers or {}).items():
            by_peer[name][reader] = reads
            window_seconds = reads["window_seconds"]
    merged = [_merge(name, by_reader) for name, by_reader in by_peer.items()]
    merged.sort(key=lambda p: (-len(p["slow_for"]), -p["failures"], -p["bytes"], p["node_id"]))
    missing = sorted(reader for reader, peers in readers.items() if peers is None)
    return {
        "window_seconds": window_seconds,
        "peers": merged,
        "partial": bool(missing),
        "missing": missing,
    }


def print_slow_peers(summary: Summary) -> None:
    for peer in summary["peers"]:
        if peer["problem"]:
            print("\n" + printable(peer["problem"]))


def print_summary(summary: Summary) -> None:
    if peers := summary["peers"]:
        minutes = (summary["window_seconds"] or 0) // 60
        rows = [["PEER", f"SENT IN {minutes} MIN", "THROUGHPUT", "FAILED FETCHES", "SLOW FOR"]]
        for p in peers[:_PEERS_SHOWN]:
            failed = f"{p['failures']} of {p['fetches']}"
            slow = f"{len(p['slow_for'])} of {p['readers']} readers" if p["slow_for"] else "-"
            rows.append(
                [p["node_id"], size(p["bytes"]), _speed(p["bytes_per_second"]), failed, slow]
            )
        if len(peers) > _PEERS_SHOWN:
            rows.append([f"and {len(peers) - _PEERS_SHOWN} more, which --json lists"])
        print()
        print_table(rows)
    if summary["partial"]:
        names = name_list(summary["missing"])
        print("\n" + printable(f"the figures on peers are partial: they lack the reads of {names}"))
