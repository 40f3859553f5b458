"""Finds the engines that have the same weights but share no blocks, and names what differs."""

from __future__ import annotations

import json
import re
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from ._manager import Failure, Manager

_MAX_DIFFERENCES = 8
_SHOWN_CHARACTERS = 200
_DIGEST = re.compile("[0-9a-f]{32}")
# These differ between the ranks or the groups of layers of one engine.
_OF_ONE_PART = ("part", "layers", "pool")
_RANK_AND_COUNT = ("tensor_rank", "pipeline_rank", "context_rank")
_NAMES = {
    "share": "orbitkv.share",
    "scope": "orbitkv.cache_scope",
    "ranks": "parallelism, kernel, device or model configuration",
    "cells": "KV heads, kernel, device or scales",
    "tensor_rank": "tensor ranks",
    "pipeline_rank": "pipeline ranks",
    "context_rank": "context ranks",
}


def differences(manager: Manager, status: dict[str, Any]) -> list[str]:
    """A sentence for each kind of engine that differs from the first with its weights."""
    cluster = status["cluster"] or {"node_id": "this host", "members": []}
    managers = {cluster["node_id"]: manager}
    for member in cluster["members"]:
        managers.setdefault(member["node_id"], manager.peer(member))
    kinds: dict[str, list[tuple[str, dict[str, str]]]] = {}
    with ThreadPoolExecutor(32) as pool:
        for node, engines in zip(managers, pool.map(_engines, managers.values()), strict=True):
            for name, settings in engines:
                known = kinds.setdefault(settings["weights"], [])
                if all(settings != other for _, other in known):
                    known.append((f"{name} on {node}", settings))
    sentences = [
        f"{first} and {name} have the same weights, but differ in {_compare(settings, other)}"
        for (first, settings), *others in kinds.values()
        for name, other in others
    ]
    return sentences[:_MAX_DIFFERENCES]


def _engines(manager: Manager) -> list[tuple[str, dict[str, str]]]:
    try:
        rows = manager.call("GET", "/identities").get("identities", [])
    except Failure:  # It is older, or its port is closed to this host.
        return []
    engines = []
    for row in rows:
        try:
            settings = _settings({**json.loads(row["identity"]), "tenant": row["tenant"]})
        except (ValueError, LookupError, TypeError, RecursionError):
            continue  # The identity is not an adapter's.
        engines.append((row["id"], settings))
    return engines


def _settings(identity: dict[str, Any]) -> dict[str, str]:
    if isinstance(identity["weights"], list):
        identity["weights"], identity["weight_version"] = identity["weights"]
    for name in _RANK_AND_COUNT:
        if identity.get(name):
            identity[name] = identity[name][1]
    changed = identity.pop("settings", {})
    entries = {"share": "exact", **changed, **identity}
    return {name: str(value) for name, value in entries.items() if name not in _OF_ONE_PART}


def _compare(first: dict[str, str], second: dict[str, str]) -> str:
    names = [name for name in {**first, **second} if first.get(name) != second.get(name)]
    advice = ""
    # Other modes and other engines have other entries, so those say nothing more.
    if "share" in names:
        names = ["share"]
    elif first["engine"].split()[:1] != second["engine"].split()[:1]:
        names, advice = ["engine"], " (orbitkv.share 'engines' allows that)"
    elif {"ranks", "tensor_rank", "pipeline_rank"} & set(names):
        advice = " (orbitkv.share 'ranks' allows differing parallelism)"
    return ", ".join(_with_values(name, first, second) for name in names) + advice


def _with_values(name: str, *engines: dict[str, str]) -> str:
    """A digest would tell the reader nothing."""
    values = [settings.get(name, "default") for settings in engines]
    if any(len(value) > _SHOWN_CHARACTERS or _DIGEST.search(value) for value in values):
        return _NAMES.get(name, name)
    return f"{_NAMES.get(name, name)} ({' and '.join(map(repr, values))})"
