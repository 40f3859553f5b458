"""Weights that an engine rewrites in its own steps, as it does when it moves experts."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Any

from .model_edits import Writer
from .weight_checksum import checksum, named_weights
from .weight_signs import Signs, signs_of

EXPERTS = r"\.experts\."


class MovingWeights:
    """They keep their checksum through the engine's writes, and get another one by any other."""

    def __init__(self, models: Sequence[Any], names: re.Pattern[str]) -> None:
        self._names = names
        self._signs, self._checksum = self._signs_of(models), checksum(models, names.search)
        self._moved = {self._checksum: self._checksum}  # from the latest contents to the first

    def note(self, models: Sequence[Any], writer: Writer) -> None:
        """Attributes the changes since the last call."""
        before, self._signs = self._signs, self._signs_of(models)
        if writer is Writer.ENGINE and self._signs != before:
            self._moved = {checksum(models, self._names.search): self._checksum}
        elif writer is Writer.UPDATE or self._signs != before:
            self._read(models)

    def checksum(self, models: Sequence[Any]) -> bytes:
        """Of all weights. Call note() first."""
        self._read(models)
        return checksum(models, lambda name: not self._names.search(name)) + self._checksum

    def _read(self, models: Sequence[Any]) -> None:
        found = checksum(models, self._names.search)
        self._checksum = self._moved.get(found, found)

    def _signs_of(self, models: Sequence[Any]) -> Signs:
        return signs_of([each for name, each in named_weights(models) if self._names.search(name)])
