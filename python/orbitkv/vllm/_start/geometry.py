"""Divides an engine's cache into namespaces: one for each group of layers on each host."""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any

from ..._identity.model import digest
from ..._portable.format import RANKS, Cell, Form, refuse
from .._common.messages import MARKS, Geometry, Rank, RankId
from .._common.rules import Rules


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


def portable_geometries(
    model: Mapping[str, Any], scope: str, rules: Rules, ranks: Mapping[RankId, Rank], mode: str
) -> list[Geometry]:
    """The same for portable blocks. A namespace has the cells of its host's ranks."""
    if mode == RANKS:
        model = {**model, **_cell_contents(ranks)}
    found = []
    hosts = dict.fromkeys(ranks[rank].host for rank in sorted(ranks))
    for group in [*rules.chains, *rules.tails]:
        all_cells = {cell for rank in ranks.values() for cell in _cells(rank, group)}
        for host in hosts:
            cells = {rank: _cells(each, group) for rank, each in ranks.items() if each.host == host}
            form = Form(mode, {cell: n for own in cells.values() for cell, n in own.items()})
            runs = {rank: form.runs(own) for rank, own in cells.items() if own}
            if runs:
                division = {"hosts": len(hosts)} if len(form.slot_bytes) < len(all_cells) else {}
                identity = json.dumps({**model, **form.identity, **division, "scope": scope})
                first_slots = {rank: own[0].start for rank, own in runs.items()}
                geometry = Geometry(identity, first_slots, form.slot_bytes, group, host, runs=runs)
                geometry.parts, geometry.has_vllm_hashes = rules.parts, mode == RANKS
                found.append(geometry)
    return found


def _cells(rank: Rank, group: int) -> dict[Cell, int]:
    """The size of each."""
    if group == MARKS:
        return {Cell(0, MARKS): 1}
    layers = (layer for layer in rank.layers if layer.group == group)
    return {Cell(head, layer.number): layer.cell_bytes for layer in layers for head in layer.heads}


def _cell_contents(ranks: Mapping[RankId, Rank]) -> dict[str, Any]:
    """The entries of the identity that the workers supply."""
    layers: dict[int, dict[str, Any]] = {}
    for rank in ranks.values():
        for layer in rank.layers:
            if layers.setdefault(layer.number, layer.contents) != layer.contents:
                refuse(RANKS, "tensor ranks with different devices, kernels or scales")
    return {
        "config": sorted({rank.description["config"] for rank in ranks.values()}),
        "kernels": sorted({layer["kernel"] for layer in layers.values()}),
        "devices": sorted({str(layer["device"]) for layer in layers.values()}),
        "cells": digest(layers),
    }
