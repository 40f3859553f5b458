"""What a program has changed in an engine's model, apart from its weights.

Buffers hold constants, such as rotary tables, but also counters and scratch memory. No name tells
them apart, so the time of a change decides: one during the engine's steps is the engine's own.
"""

from __future__ import annotations

import enum
import os
from collections.abc import Sequence
from typing import Any

from .code_identity import LIBRARIES, describe_additions
from .code_sources import Sources
from .model import digest
from .model_parts import KeptParts, Parts
from .weight_checksum import tensor_checksums


class Writer(enum.Enum):
    """Who has had the model since it was last examined."""

    ENGINE = enum.auto()  # in its steps
    PROGRAM = enum.auto()
    UPDATE = enum.auto()  # a call that may rewrite constants and scratch memory alike


class ModelEdits:
    """The model at the start is the original. Its constants are its buffers and float fields."""

    def __init__(self, models: Sequence[Any]) -> None:
        parts = Parts(models)
        self._classes = parts.classes
        self._code, self._sources = parts.code, Sources(LIBRARIES)
        self._description = self._describe_code(parts.modules)
        self._originals = _contents_of(parts.constants)
        self._marks = parts.marks()
        self._kept: KeptParts | None = None
        self._of_engine: set[str] = set()
        self._edited: set[str] = set()  # These count even if the engine changes them too.
        self._secret = os.urandom(16).hex()
        self.writes = 0  # how often a program was found to have changed a constant

    def parts(self, models: Sequence[Any]) -> Parts:
        """Call note() first."""
        return self._kept or Parts(models)

    def forget_walk(self) -> None:
        self._kept = None

    def note(self, models: Sequence[Any], writer: Writer, keeps_walk: bool = False) -> None:
        """Attributes the changes since the last call.

        A walk that is kept makes the next call cheap, but delays the release of replaced tensors.
        """
        if not (self._kept and self._kept.are_those_of(models)):
            self._kept = KeptParts(models) if keeps_walk else None
        marks = self.parts(models).marks()
        if not keeps_walk:
            self.forget_walk()
        if marks == self._marks:
            return
        changed = {name for name, mark in self._marks.items() if marks.get(name) != mark}
        self._marks = marks
        if writer is Writer.ENGINE:
            self._of_engine |= changed
        elif writer is Writer.PROGRAM and changed:
            self._edited |= changed & self._originals.keys()
            self.writes += 1

    def has_foreign_code(self, parts: Parts) -> bool:
        """Whether its hooks, forward methods or classes differ from those in the identity."""
        if parts.classes != self._classes and any(
            self._classes.get(path, each) is not each for path, each in parts.classes.items()
        ):
            return True
        if parts.code != self._code:
            return True
        return bool(self._code) and self._describe_code(parts.modules) != self._description

    def _describe_code(self, modules: dict[str, Any]) -> frozenset[str] | None:
        try:
            return describe_additions(modules, self._sources)
        except Exception:  # At the start, describe_code() reports it and shares nothing.
            return None

    def constants(self, models: Sequence[Any]) -> dict[str, Any]:
        """Those that decide the output. An unedited integer buffer may be a kernel's counter."""
        found = Parts(models).constants
        return {
            name: found.get(name)
            for name in self._originals
            if name in self._edited or (name not in self._of_engine and _is_real(found.get(name)))
        }

    def has_other_fields(self, models: Sequence[Any]) -> bool:
        """Whether anything but a tensor has changed."""
        fields = (item for item in self.constants(models).items() if not _is_tensor(item[1]))
        if any(value != self._originals[name] for name, value in fields):
            return True
        return self.has_foreign_code(Parts(models))

    def differences(self, models: Sequence[Any]) -> dict[str, object]:
        """From the original. Call note() first."""
        now = _contents_of(self.constants(models))
        found = {name: each for name, each in now.items() if each != self._originals[name]}
        if self.has_foreign_code(Parts(models)):
            found["code"] = self._secret
        return found

    def checksum(self, models: Sequence[Any]) -> bytes:
        """Of the differences, which count as edits from here on. Empty if there are none."""
        found = self.differences(models)
        self._edited |= found.keys()
        return bytes.fromhex(digest(found)) if found else b""


def _is_tensor(value: object) -> bool:
    return value is not None and not isinstance(value, str)


def _is_real(value: Any) -> bool:
    return not _is_tensor(value) or value.is_floating_point() or value.is_complex()


def _contents_of(constants: dict[str, Any]) -> dict[str, object]:
    tensors = {name: value for name, value in constants.items() if _is_tensor(value)}
    sums = (each.hex() for each in tensor_checksums(tensors.values()))
    return {**constants, **dict(zip(tensors, sums, strict=True))}
