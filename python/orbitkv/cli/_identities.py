"""Finds the engines that have one model but share no blocks."""

from __future__ import annotations

import itertools
import json
import re
from collections.abc import Iterator
from typing import Any, NamedTuple

from ._manager import Failure, Manager, name_list

_MAX_DIFFERENCES = 8
_MAX_FILES = 4
_SHOWN_CHARACTERS = 200
_DIGEST = re.compile("[0-9a-f]{32}")
# These differ between the ranks or the groups of layers of one engine.
_OF_ONE_PART = ("part", "layers", "pool")
_RANK_AND_COUNT = ("tensor_rank", "pipeline_rank", "context_rank")
_OF_CODE = ("code", "libraries", "packages")
_NAMES = {
    "code": "the model's own code or hooks",
    "libraries": "the files of transformers or timm",
    "packages": "the engine's files, plug-ins or worker class",
    "share": "orbitkv.share",
    "scope": "orbitkv.cache_scope",
    "ranks": "parallelism, kernel, device or model configuration",
    "cells": "KV heads, kernel, device or scales",
    "tensor_rank": "tensor ranks",
    "pipeline_rank": "pipeline ranks",
    "context_rank": "context ranks",
}


class _Engine(NamedTuple):
    name: str
    settings: dict[str, str]
    model: str
    files: dict[str, str]  # a digest of each weight file, if it has reported them
    packages: dict[str, tuple[str, str]]  # likewise, the version and a digest of each


class Comparison(NamedTuple):
    differences: list[str]  # a sentence for each kind of engine that differs from its model's first
    gaps: list[str]  # a sentence for each reason why engines were left out


def compare(manager: Manager, local: bool = False) -> Comparison:
    """The manager asks its peers itself, so their HTTP ports need not be open."""
    try:
        page = manager.call("GET", "/identities/cluster" + ("?local" if local else ""))
    except Failure as failure:
        return Comparison([], [f"the engines were not compared: {failure}"])
    engines = _engines(page["identities"])
    sentences = itertools.chain(_other_settings(engines), _other_files(engines))
    gaps = []
    if absent := [f"{m['node_id']} ({m['reason']})" for m in page["missing"] if m["registered"]]:
        gaps.append(f"the engines on {name_list(absent)} were not compared")
    if page["truncated"]:
        gaps.append("some engines were not compared, because there are too many kinds")
    return Comparison(list(itertools.islice(sentences, _MAX_DIFFERENCES)), gaps)


def _other_settings(engines: list[_Engine]) -> Iterator[str]:
    kinds: dict[str, list[_Engine]] = {}
    for engine in engines:
        known = kinds.setdefault(engine.settings["weights"], [])
        if all(engine.settings != other.settings for other in known):
            known.append(engine)
    for first, *others in kinds.values():
        for other in others:
            what = _compare(first.settings, other.settings, _other_packages(first, other))
            yield f"{first.name} and {other.name} have the same weights, but differ in {what}"


def _other_files(engines: list[_Engine]) -> Iterator[str]:
    """Two folders hold one model if it has one name, or if one has all files of the other."""
    by_weights = {each.settings["weights"]: each for each in engines}
    for first, second in itertools.combinations(by_weights.values(), 2):
        left, right = first.files.items(), second.files.items()
        if not left or not right:
            if first.model and first.model == second.model:
                yield f"{first.name} and {second.name} have the same model name, but other weights"
        elif left == right:
            yield (
                f"{first.name} and {second.name} have the same weight files, but differ in "
                "--load-format or in a second repository, or a folder changed while one of them "
                "started (see its log)"
            )
        elif first.model == second.model or left < right or right < left:
            names = sorted({name for name, _ in left ^ right})
            more = f" and {len(names) - _MAX_FILES} more" if len(names) > _MAX_FILES else ""
            yield (
                f"{first.name} and {second.name} differ in the weight files "
                f"{', '.join(map(repr, names[:_MAX_FILES]))}{more} (unused files count too, so "
                "give both the same files)"
            )


def _engines(rows: list[dict[str, Any]]) -> list[_Engine]:
    engines = []
    for row in rows:
        try:
            settings = _settings({**json.loads(row["identity"]), "tenant": row["tenant"]})
            details = json.loads(row.get("details", "{}"))
            listed = details.get("files", {})
            files = {name: str(contents) for name, contents in listed.items()}
            listed = details.get("packages", {})
            packages = {name: (str(version), str(code)) for name, (version, code) in listed.items()}
        except (ValueError, LookupError, TypeError, AttributeError, RecursionError):
            continue  # The identity is not an adapter's.
        name = f"{row['id']} on {row['node_id']}"
        engines.append(_Engine(name, settings, row.get("model", ""), files, packages))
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


def _other_packages(first: _Engine, second: _Engine) -> list[str]:
    """Empty unless both have reported their packages."""
    if not first.packages or not second.packages:
        return []
    found = []
    for name in sorted({*first.packages, *second.packages}):
        left, right = first.packages.get(name), second.packages.get(name)
        if left == right:
            continue
        if left and right and left[0] == right[0]:
            found.append(f"{name} (both {_version(left)}, but with other files)")
        else:
            found.append(f"{name} ({_version(left)} and {_version(right)})")
    return found[:_MAX_FILES]


def _version(package: tuple[str, str] | None) -> str:
    if package is None:
        return "not used"
    return repr(package[0]) if package[0] else "without a version"


def _compare(first: dict[str, str], second: dict[str, str], packages: list[str]) -> str:
    names = [name for name in {**first, **second} if first.get(name) != second.get(name)]
    advice = ""
    # Other modes and other engines have other entries, so those say nothing more.
    if "share" in names:
        names = ["share"]
    elif first["engine"].split()[:1] != second["engine"].split()[:1]:
        names, advice = ["engine"], " (orbitkv.share 'engines' allows that)"
    elif {"ranks", "tensor_rank", "pipeline_rank"} & set(names):
        advice = " (orbitkv.share 'ranks' allows differing parallelism)"
    names.sort(key=lambda name: name in _OF_CODE)
    parts = [_with_values(name, first, second) for name in names]
    if packages and set(_OF_CODE) & set(names):
        parts[-1] += f": {', '.join(packages)}"
    return ", ".join(parts) + advice


def _with_values(name: str, *engines: dict[str, str]) -> str:
    """A digest would tell the reader nothing."""
    values = [settings.get(name, "default") for settings in engines]
    if any(len(value) > _SHOWN_CHARACTERS or _DIGEST.search(value) for value in values):
        return _NAMES.get(name, name)
    return f"{_NAMES.get(name, name)} ({' and '.join(map(repr, values))})"
