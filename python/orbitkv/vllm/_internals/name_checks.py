"""Looks for the entries of names.py in the installed vLLM."""

from __future__ import annotations

import logging

from ..._adapter.modes import LOSSES
from ..._adapter.names import missing_from
from .names import Names, Speedup
from .release import ReleaseError, is_reviewed, is_within, supported_releases


def check_names(*tables: Names) -> None:
    if missing := ", ".join(name for table in tables for name in _missing_from(table)):
        raise ReleaseError(f"vLLM lacks {missing}, which OrbitKV needs ({supported_releases()})")


def is_available(speedup: Speedup) -> bool:
    return not _missing_from(speedup.names)


def warn_if_lost(*speedups: Speedup) -> bool:
    """Whether any is. One line names them all, and the metrics get them from LOSSES."""
    found = []
    for speedup in speedups:
        if missing := ", ".join(_missing_from(speedup.names)):
            cause = f"vLLM lacks {missing}"
        elif speedup.needs_review and not is_reviewed():
            cause = "it is untested with this vLLM"
        else:
            continue
        LOSSES.add(speedup.loss)
        found.append(f"{speedup.loss} ({cause})")
    if found:
        logging.getLogger("orbitkv").warning(
            "features are off, so %s. %s", "; ".join(found), supported_releases()
        )
    return bool(found)


def of_this_release(table: Names) -> dict[str, list[str]]:
    found: dict[str, list[str]] = {}
    for key, entries in table.items():
        for entry in entries.split():
            name, _, releases = entry.partition("@")
            if is_within(releases):
                found.setdefault(key, []).append(name)
    return found


def _missing_from(table: Names) -> list[str]:
    """The full names of what the installed vLLM lacks."""
    return missing_from(of_this_release(table))
