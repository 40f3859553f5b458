"""What LMCache's lookups show about each model's chunks, and its keys leave out."""

from __future__ import annotations

import collections
import logging
import threading
from collections.abc import Sequence

_MAX_MODELS = 4096
# The numbers that known models with multi-head latent attention (MLA) keep for a token in a layer.
# LMCache gives MLA the same form as fused keys and values, so only the width tells them apart.
_MLA_WIDTHS = (288, 320, 576, 656)

Tensors = Sequence[tuple[Sequence[int], str]]  # the shape and the data type of each in a chunk


def _is_mla(shape: Sequence[int]) -> bool:
    has_one_plane = len(shape) == 3 or shape[0] == 1
    return has_one_plane and shape[-1] in _MLA_WIDTHS


class Layouts:
    """A model's first lookup precedes its loads and stores. Any thread may call it."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        # What ends the keys of each model. None for one that is refused.
        self._endings: collections.OrderedDict[str, str | None] = collections.OrderedDict()

    def note(self, keys: Sequence[str], tensors: Tensors) -> None:
        if not keys or not tensors:
            return
        model = _model(keys[0])
        ending: str | None = "@@" + ",".join(sorted({dtype for _, dtype in tensors}))
        if any(_is_mla(shape) for shape, _ in tensors):
            ending = None
        with self._lock:
            before = self._endings.pop(model, "")
            self._endings[model] = ending
            if len(self._endings) > _MAX_MODELS:
                self._endings.popitem(last=False)
        if ending is None and before is not None:
            logging.getLogger("orbitkv").warning(
                "OrbitKV loads and saves nothing for %r, which has the layout of multi-head latent "
                "attention: LMCache has returned incorrect chunks for it (use OrbitKVConnector)",
                model,
            )

    def complete(self, keys: Sequence[str]) -> list[str] | None:
        """The keys with their data types, or None if a model is refused."""
        completed = []
        with self._lock:
            for key in keys:
                if (ending := self._endings.get(_model(key), "")) is None:
                    return None
                completed.append(key + ending)
        return completed


def _model(key: str) -> str:
    return key.partition("@")[0]
