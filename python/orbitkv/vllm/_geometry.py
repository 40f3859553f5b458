"""Divides an engine's cache into namespaces: one for each group of layers on each host."""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any

from .._identity import digest
from ._messages import MARKS, Geometry, Rank, RankId
from ._rules import Rules


def geometries(
    model: Mapping[str, Any], scope: str, rules: Rules, ranks: Mapping[RankId, Rank]
) -> list[Geometry]:
    """The first is of a group with the rule "prefix"."""
    order = sorted(ranks)
    descriptions = digest([[rank, ranks[rank].description] for rank in order])
    engine = {**model, "ranks": descriptions, "scope": scope}
    found = []
    for group in [*rules.chains, *rules.tails]:
        for host in dict.fromkeys(ranks[rank].host for rank in order):
            geometry = Geometry("", {}, [], group, host)
            sources: dict[RankId, int] = {}
            for rank in order:
                source, slots = _slots(rank, ranks[rank], group)
                if ranks[rank].host == host and slots:
                    if source not in sources:
                        sources[source] = len(geometry.slot_bytes)
                        geometry.slot_bytes += slots
                    geometry.first_slots[rank] = sources[source]
            # Stored blocks of one group on one host have an identity without a part.
            whole = len(rules.groups) == 1 and list(sources) == order
            part = {} if whole else {"part": [group, digest(list(sources))[:16]]}
            geometry.identity = json.dumps({**engine, **part})
            if sources:
                found.append(geometry)
    return found


def _slots(rank_id: RankId, rank: Rank, group: int) -> tuple[RankId, list[int]]:
    """The lowest rank that has the same bytes, and the sizes of the group's slots."""
    if group == MARKS:
        return (0, 0), [1]
    stage, shard = rank_id
    groups = rank.slot_groups or [0] * len(rank.slot_bytes)
    sizes = [size for size, own in zip(rank.slot_bytes, groups, strict=True) if own == group]
    return (stage, shard - shard % rank.replicas.get(group, 1)), sizes
