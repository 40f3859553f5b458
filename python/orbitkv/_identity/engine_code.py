"""Describes the code of an engine and of its plug-ins, because forks and patches keep the version.

A published release without plug-ins adds nothing to the identity.
"""

from __future__ import annotations

import importlib.metadata
import os
import sys
import time
from collections.abc import Collection, Iterable, Sequence
from pathlib import Path

from .code_identity import LIBRARIES, unknown_code
from .code_sources import Sources
from .label import Label, Package
from .libraries import is_library
from .model import digest
from .published import PUBLISHED
from .source_files import READ_AHEAD, of_folder

# A build writes its commit and its version into this file.
_GENERATED = "_version.py"
# The kernel sets this flag of a process at fork(), and clears it at exec().
_PF_FORKNOEXEC = 0x40

_digests: dict[tuple[str, ...], str] = {}


def plugins_in(group: str, allowed: Collection[str] | None) -> list[str]:
    """The functions of the entry points that the engine runs. `allowed` is None for all."""
    points = importlib.metadata.entry_points(group=group)
    return [each.value for each in points if allowed is None or each.name in allowed]


def describe_engine(
    engine: str, version: str, extensions: Iterable[str] = (), loaded_before_ns: int | None = None
) -> frozenset[Package]:
    """`extensions` has the full names of the functions and classes that the engine has loaded.

    A file that was written after `loaded_before_ns` may not be the one that the engine runs.
    """
    try:
        if loaded_before_ns:
            loaded_before_ns = max(loaded_before_ns, _imports_began_ns())
        found = {Package(engine, version, files_of(engine, loaded_before_ns))}
        sources = Sources(LIBRARIES, loaded_before_ns)
        for name in extensions:
            module = name.partition(":")[0].strip()
            if not is_library(module, LIBRARIES) and (files := sources.of_import(module)):
                found.add(Package(name, files.version, files.digest))
    except Exception as error:  # It reads packages of any kind.
        return frozenset([Package(engine, version, unknown_code(error))])
    return frozenset(found)


def _imports_began_ns() -> int:
    """This process has imported nothing earlier. 0 if unknown, as after a fork.

    Ray can install a worker's packages after another host has configured the engine.
    """
    try:
        fields = Path("/proc/self/stat").read_bytes().rpartition(b")")[2].split()
    except OSError:
        return 0
    flags, start_ticks = int(fields[6]), int(fields[19])
    if flags & _PF_FORKNOEXEC:
        return 0
    boot_ns = time.time_ns() - time.clock_gettime_ns(time.CLOCK_BOOTTIME)
    return boot_ns + start_ticks * 10**9 // os.sysconf("SC_CLK_TCK")


def files_of(engine: str, loaded_before_ns: int | None = None) -> str:
    """The digest that published.py lists for a release. A process reads the files only once."""
    folders = tuple(sys.modules[engine].__path__)
    if folders not in _digests:
        READ_AHEAD.stop()
        found = [of_folder(each, [_GENERATED], loaded_before_ns) for each in folders]
        _digests[folders] = digest(found)[:32]
    return _digests[folders]


def identity_of_engine(processes: Sequence[frozenset[Package]], label: Label) -> dict[str, str]:
    """It does not depend on the number of processes, unless their code differs."""
    label.packages.update(*processes)
    if all(_is_published(each) for packages in processes for each in packages):
        return {}
    described = [sorted((each.name, each.digest) for each in packages) for packages in processes]
    if len(set(processes)) == 1:
        described = described[:1]
    return {"packages": digest(described)[:32]}


def _is_published(package: Package) -> bool:
    """Builds for other devices have a suffix, as in 0.36.0+cpu."""
    release = package.version.partition("+")[0]
    return PUBLISHED.get(f"{package.name} {release}") == package.digest
