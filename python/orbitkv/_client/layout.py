"""Describes where an engine keeps its blocks."""

from __future__ import annotations

import array
import contextlib
import ctypes
from collections.abc import Sequence
from typing import NamedTuple

from . import native
from .buffers import integer, region_of
from .errors import InvalidArgumentError


class Piece(NamedTuple):
    """One contiguous part of every block, such as one layer's.

    That of block id `i` is the `nbytes` bytes at `offset + i * stride` in `buffer`. The stride
    defaults to `nbytes`.
    """

    buffer: object
    nbytes: int
    stride: int | None = None
    offset: int = 0


class Layout:
    """The pieces that fill a namespace's slots from `first_slot` on, in order.

    They must fill a whole number of slots, and no piece may span two. The layout keeps their
    buffers alive. `block_count` is the number of block ids that fit into all buffers.
    """

    def __init__(self, pieces: Sequence[Piece], first_slot: int = 0) -> None:
        if not pieces:
            raise InvalidArgumentError("a layout needs at least one piece")
        native_pieces = (native.Piece * len(pieces))()
        self._regions = []
        counts = []
        for index, piece in enumerate(pieces):
            name = f"pieces[{index}]"
            region = region_of(piece.buffer, f"{name}.buffer")
            nbytes = integer(piece.nbytes, f"{name}.nbytes", 1, region.nbytes)
            offset = integer(piece.offset, f"{name}.offset", 0, region.nbytes - nbytes)
            stride = nbytes
            if piece.stride is not None:
                stride = integer(piece.stride, f"{name}.stride", nbytes)
            native_pieces[index] = native.Piece(region.address + offset, nbytes, stride)
            self._regions.append(region)
            counts.append((region.nbytes - offset - nbytes) // stride + 1)
        self.block_count = min(*counts, 1 << 32)
        self.readonly = any(region.readonly for region in self._regions)
        self._gpu_regions = list({r[:2]: r for r in self._regions if r.stream}.values())
        self._native = native.Layout(
            native_pieces, len(pieces), integer(first_slot, "first_slot", 0)
        )

    def _block_ids(self, block_ids: Sequence[int], count: int) -> ctypes.Array[ctypes.c_uint32]:
        # An engine pays for this once for each layer. The slow way below names what is wrong.
        if isinstance(block_ids, (list, range)):
            with contextlib.suppress(TypeError, OverflowError):
                packed = array.array("I", block_ids)
                if len(packed) == count and max(packed, default=0) < self.block_count:
                    return (ctypes.c_uint32 * count).from_buffer(packed)
        ids = [integer(block_id, "a block id", 0, self.block_count - 1) for block_id in block_ids]
        if len(ids) != count:
            raise InvalidArgumentError(f"there are {len(ids)} block ids for {count} hashes")
        return (ctypes.c_uint32 * count)(*ids)
