"""Verifies large loads on the GPU. The manager would need a core for each 5 to 10 GB/s."""

from __future__ import annotations

import contextlib
import ctypes
import logging
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, NamedTuple, cast

import numpy as np

from ..._client.errors import RateLimitedLog
from ..._client.layout import Piece

if TYPE_CHECKING:
    import torch

    from .crc import SlotCrcs

# The manager verifies a smaller copy on a few cores, while the GPU moves it.
_MIN_BYTES = 32 << 20

_logger = logging.getLogger("orbitkv")


# Restores the blocks at these positions of a load, verified by the manager. Returns their count.
Repeat = Callable[[list[int]], int]


class Check(NamedTuple):
    """Of one restore, which fills `checksums`."""

    crcs: SlotCrcs
    slots: range
    block_ids: list[int]
    checksums: ctypes.Array[ctypes.c_uint32]
    repeat: Repeat


def compile_kernel() -> None:
    """For the current GPU. vLLM can register its cache after its JIT monitor has started."""
    import torch

    with contextlib.suppress(Exception):  # Checks.open() reports the same error.
        from .crc import SlotCrcs

        SlotCrcs([[(0, 0, 0)]], torch.device("cuda", torch.cuda.current_device()))


class Checks:
    def __init__(self) -> None:
        self._crcs: SlotCrcs | None = None
        self._is_trusted = True
        self._log = RateLimitedLog()

    def open(self, slots: Sequence[Sequence[Piece]], device: torch.device) -> None:
        """If the kernel cannot run, the manager verifies every load."""
        if self._crcs or not self._is_trusted:
            return
        try:
            from .crc import STEP_BYTES, SlotCrcs

            table = [[_place(piece) for piece in slot] for slot in slots]
            if all(size % STEP_BYTES == 0 for slot in table for *_, size in slot):
                self._crcs = SlotCrcs(table, device)
        except Exception as error:
            self._give_up(f"its kernel cannot run: {error!r}")

    def close(self) -> None:
        self._crcs = None

    def _give_up(self, reason: str) -> None:
        self._crcs, self._is_trusted = None, False
        _logger.warning("OrbitKV leaves the checksums of loads to the manager, because %s", reason)

    def plan(
        self, slots: range, block_ids: list[int], block_bytes: int, repeat: Repeat
    ) -> Check | None:
        crcs = self._crcs
        if crcs is None or len(block_ids) * block_bytes < _MIN_BYTES:
            return None
        return Check(crcs, slots, block_ids, (ctypes.c_uint32 * len(block_ids))(), repeat)

    def count_correct(self, check: Check, blocks: int) -> int:
        """How many of the leading `blocks` are correct, up to the first that is not."""
        wrong = self._find_wrong(check, np.arange(blocks))
        if wrong and self._is_trusted:
            self._log.warn("OrbitKV has loaded %d blocks with a wrong checksum", len(wrong))
            # The manager drops those that are damaged in its pool. A pass that has stopped waiting
            # for a load may also have written to its last block.
            if check.repeat(wrong) == len(wrong) and self._find_wrong(check, np.array(wrong)):
                self._give_up("its kernel rejects blocks that the manager has found intact")
        return wrong[0] if wrong else blocks

    def _find_wrong(self, check: Check, positions: Any) -> list[int]:
        """Of an array of positions in the load. A checksum of 0 needs no check."""
        expected = np.ctypeslib.as_array(check.checksums)[positions]
        if not expected.any():
            return []
        weights = np.arange(1, 2 * len(check.slots), 2, dtype=np.uint32)
        block_ids = np.array(check.block_ids)[positions].tolist()
        try:
            found = check.crcs.compute(check.slots, block_ids) @ weights
        except Exception as error:
            self._give_up(f"its kernel has failed: {error!r}")
            return list(positions.tolist())
        return list(positions[(found != expected) & (expected != 0)].tolist())


def _place(piece: Piece) -> tuple[int, int, int]:
    tensor = cast("torch.Tensor", piece.buffer)
    return tensor.data_ptr() + piece.offset, piece.stride or piece.nbytes, piece.nbytes
