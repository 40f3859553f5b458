"""Tells a library from a user's module of the same name, and finds a package's version."""

from __future__ import annotations

import contextlib
import functools
import importlib.metadata
import importlib.util
import json
import os
import re
import sys
from collections.abc import Collection, Iterator
from importlib.machinery import ModuleSpec
from pathlib import Path
from typing import NamedTuple
from urllib.parse import unquote, urlsplit

ENGINES = ("sglang", "vllm")
# An engine starts without these, so a user's module can have their names. Each has a word from the
# metadata of its distribution, because a user's distribution can have the name too.
_MAKERS = {
    "accelerate": "huggingface",
    "compressed_tensors": "safetensors",
    "kernels": "huggingface",
    "peft": "huggingface",
    "timm": "pytorch-image-models",
    "torchvision": "pytorch",
    "typing_extensions": "typing",
}


def is_library(module: str, libraries: Collection[str], file: str | None = None) -> bool:
    """Whether the module is part of Python or of one of `libraries`, which can name modules too.

    `file` is the module's own. Without it, the module is the one that an import would give.
    """
    package = module.partition(".")[0]
    if package in sys.stdlib_module_names:
        file = file or _file_of(package)
        return file is None or _is_of_python(file)
    if package not in libraries and module not in libraries:
        return False
    if package in ENGINES:  # The one that runs us counts by its files, wherever they are.
        return f"{__name__.partition('.')[0]}.{package}" in sys.modules
    if package in _MAKERS:
        file = file or _file_of(package)
        return file is not None and _is_installed(package, file)
    return True


def spec_of(package: str) -> ModuleSpec | None:
    """It imports nothing. None if there is no such package, or if no import has made it."""
    with contextlib.suppress(ValueError):
        return importlib.util.find_spec(package)
    return None


def _file_of(package: str) -> str | None:
    """Or its folder. None if it is built into Python, or does not exist."""
    spec = spec_of(package)
    if spec is None:
        return getattr(sys.modules.get(package), "__file__", None)
    if spec.has_location:
        return spec.origin
    return next(iter(spec.submodule_search_locations or ()), None)


@functools.cache
def _is_of_python(file: str) -> bool:
    path, root = Path(file), Path(os.__file__).parent
    if path.parent.name == "lib-dynload":
        return True
    if not path.is_relative_to(root):
        return False
    return path.relative_to(root).parts[0].partition(".")[0] in sys.stdlib_module_names


@functools.cache
def _is_installed(package: str, file: str) -> bool:
    for distribution in importlib.metadata.distributions(name=package):
        metadata = distribution.read_text("METADATA") or distribution.read_text("PKG-INFO") or ""
        if _MAKERS[package] in metadata.lower() and _has_file(distribution, package, file):
            return True
    return False


def has_distribution(package: str) -> bool:
    """Whether one has installed the package that an import gives, and not just one of its name."""
    if (file := _file_of(package)) is None:
        return False
    providers = [each for each, names in _provided_names(tuple(sys.path)) if package in names]
    providers += importlib.metadata.distributions(name=package)
    return any(_has_file(each, package, file) for each in providers)


def _has_file(distribution: importlib.metadata.Distribution, package: str, file: str) -> bool:
    return any(
        Path(file).is_relative_to(place) or Path(file).resolve().is_relative_to(place.resolve())
        for place in _places_of(package, distribution)
    )


def _places_of(package: str, distribution: importlib.metadata.Distribution) -> Iterator[Path]:
    yield Path(str(distribution.locate_file(package)))
    yield Path(str(distribution.locate_file(f"{package}.py")))
    origin = json.loads(distribution.read_text("direct_url.json") or "{}")
    if origin.get("dir_info", {}).get("editable"):
        yield Path(unquote(urlsplit(origin["url"]).path))


def version_of(package: str) -> str:
    """Of the distributions that provide it, as `fla-core` provides `fla`. Empty without any.

    importlib's packages_distributions() examines every installed file, which takes seconds, and in
    Python 3.10 it misses a distribution without top_level.txt.
    """
    versions: dict[str, str] = {}
    for distribution, names in _provided_names(tuple(sys.path)):
        if package in names:
            versions.setdefault(distribution.name, distribution.version)
    if not versions:  # An editable install need not list its packages.
        with contextlib.suppress(importlib.metadata.PackageNotFoundError):
            return importlib.metadata.version(package)
    return " ".join(str(versions[name]) for name in sorted(versions, key=str))


class Share(NamedTuple):
    """The part of a namespace package that one of its modules can rely on."""

    providers: str  # the names of the distributions that have installed it
    version: str
    others: frozenset[str]  # the entries of its folder that belong to unrelated distributions


def share_of(module: str) -> Share:
    """Unrelated distributions can fill one namespace package, as they do `google`.

    Related are the ones that have installed this module, and those of them that they require.
    """
    package, _, below = module.partition(".")
    providers: dict[str, importlib.metadata.Distribution] = {}
    for distribution, names in _provided_names(tuple(sys.path)):
        if package in names:
            providers.setdefault(_normalized(distribution.name), distribution)
    entries = {name: _entries_of(package, each) for name, each in providers.items()}
    # An editable install lists no files, so it may have any module.
    related = [n for n, own in entries.items() if not own or _stem(below) in map(_stem, own)]
    for name in related:
        required = {_normalized(each) for each in providers[name].requires or ()}
        related += sorted(required.intersection(providers).difference(related))
    kept = {entry for name in related for entry in entries[name]}
    version = " ".join(providers[name].version for name in sorted(related))
    return Share(" ".join(sorted(related)), version, frozenset().union(*entries.values()) - kept)


def _normalized(requirement: str) -> str:
    """The name of its distribution."""
    name = re.split(r"[^\w.-]", requirement, maxsplit=1)[0]
    return re.sub(r"[-_.]+", "-", name).lower()


def _stem(entry: str) -> str:
    return entry.partition(".")[0]


def _entries_of(package: str, distribution: importlib.metadata.Distribution) -> set[str]:
    """What it has installed directly in that package's folder."""
    record = distribution.read_text("RECORD") or ""
    return set(re.findall(rf"^{re.escape(package)}/([^/,\n]+)", record, re.MULTILINE))


@functools.lru_cache(maxsize=1)
def _provided_names(
    path: tuple[str, ...],
) -> list[tuple[importlib.metadata.Distribution, frozenset[str]]]:
    found = []
    for distribution in importlib.metadata.distributions(path=list(path)):
        listed = distribution.read_text("top_level.txt") or distribution.read_text("RECORD") or ""
        tops = {line.partition("/")[0] for line in listed.splitlines()}
        modules = (top for top in tops if not top.endswith("-info"))
        found.append((distribution, frozenset(top.partition(".")[0] for top in modules)))
    return found
