"""Reads the figures of gpu-check: what limits a host's restores, and where its pool lies."""

from __future__ import annotations

import math
import re
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, NamedTuple

# The rule of docs/reference/kv/capacity.md.
_BASE_CORES, _CORE_GB_S = 2, 10.0
# A resource is the limit once this part of it is in use.
_FULL = 0.8
# Drivers copy pieces of this size nearly as fast as one large buffer.
_LARGE_KIB = 64
_SYSTEM = Path("/sys/devices/system")


class Restore(NamedTuple):
    """The speed of all GPUs at once with one size of pieces."""

    piece_kib: int
    gb_s: float
    core_gb_s: float | None  # for each second of the manager's CPU time, if that is known


class Sizing(NamedTuple):
    limit: str  # "link", "cpu", "pieces" or "unknown"
    link_gb_s: float
    cores: int  # that would fill the links
    slow_pieces_kib: list[int]
    text: list[str]


def size(
    restores: Sequence[Restore], link_gb_s: float, gpus: int, copies: Mapping[str, Any] | None
) -> Sizing:
    """`copies` is that part of the manager's status."""
    best = max(restores, key=lambda restore: restore.gb_s)
    limit, verdict = _limit(best, link_gb_s, gpus, copies)
    text = [f"Restores reach {best.gb_s:.2f} GB/s, and the links {link_gb_s:.2f} GB/s. {verdict}"]
    small = (each for each in restores if each.piece_kib < best.piece_kib)
    slow = sorted({each.piece_kib for each in small if each.gb_s < _FULL * best.gb_s})
    if slow:
        sizes = ", ".join(map(str, slow))
        text.append(f"With pieces of {sizes} KiB, their size is the limit: use larger blocks.")
    core_gb_s = best.core_gb_s or _CORE_GB_S
    cores = _BASE_CORES + math.ceil(link_gb_s / core_gb_s)
    origin = "measured" if best.core_gb_s else "assumed"
    text.append(
        f"For restores at full links the manager needs {cores} cores: {_BASE_CORES}, and one "
        f"for each {core_gb_s:.1f} GB/s ({origin}).{_has(copies)}"
    )
    return Sizing(limit, round(link_gb_s, 3), cores, slow, text)


def _has(copies: Mapping[str, Any] | None) -> str:
    return f" It may use {copies['cpus']}." if copies else ""


def _limit(
    best: Restore, link_gb_s: float, gpus: int, copies: Mapping[str, Any] | None
) -> tuple[str, str]:
    if best.gb_s >= _FULL * link_gb_s:
        return "link", "The link is the limit."
    if not copies or not best.core_gb_s:
        return "unknown", "Only the manager's status (--manager) shows if its CPU is the limit."
    threads = gpus * copies["threads"]["gpu"]
    if _FULL * min(copies["cpus"], threads) * best.core_gb_s < link_gb_s:
        more = "raise --gpu-threads" if threads < copies["cpus"] else "give the manager more cores"
        return "cpu", f"The CPU is the limit: {more}, or lower --verify-percent."
    if best.piece_kib < _LARGE_KIB:
        return "pieces", "The size of the pieces is the limit: use larger blocks."
    return "unknown", "No limit was found: stop other work, or try a larger --mib."


def _socket_of(node: int | str | None) -> int | None:
    """A socket can have several NUMA nodes. None for a node without CPUs, or an unknown one."""
    try:
        cpu = re.split("[-,\n]", (_SYSTEM / f"node/node{node}/cpulist").read_text())[0]
        return int((_SYSTEM / f"cpu/cpu{cpu}/topology/physical_package_id").read_text())
    except (OSError, ValueError):
        return None


def socket_warnings(gpus: Sequence[Mapping[str, Any]], pool_nodes: Sequence[int]) -> list[str]:
    pool = {socket for socket in map(_socket_of, pool_nodes) if socket is not None}
    if not pool and (_SYSTEM / "node/node1").exists():
        return [
            "the pool's socket is unknown: that needs --manager, and in a container a manager "
            "that may call get_mempolicy"
        ]
    warnings = []
    for gpu in gpus:
        own = _socket_of(gpu["numa_node"])
        if own is not None and (others := sorted(pool - {own})):
            part = "a part of the pool" if own in pool else "the pool"
            warnings.append(
                f"GPU {gpu['number']} is on socket {own}, but {part} is on socket "
                f"{', '.join(map(str, others))}; one manager for each socket avoids that"
            )
    return warnings
