"""CRC32C of the slots of blocks in GPU memory, as a Triton kernel.

With rows of 2^k bits, P(x^(2^k)) = P(x)^(2^k) is a multiple of the polynomial P. So a shift
register of 32 rows reduces a slot to 32 rows with the same CRC, by XOR alone. Only those rows need
multiplications, each word by its own power of x.
"""

from __future__ import annotations

from typing import Any

import numpy as np
import torch
import triton
import triton.language as tl

_ROW_WORDS = 64
# So many rows are read at once. More would take long to compile.
_STEP_ROWS = 8
# Every piece's size must be a multiple of this.
STEP_BYTES = _STEP_ROWS * _ROW_WORDS * 4
_POLYNOMIAL = 0x82F63B78  # with its bits reversed, as are all values here


@triton.jit
def _push(rows: tl.tuple, row: tl.tensor, polynomial: tl.constexpr) -> tl.tuple:
    shifted: tl.tuple = ()
    for n in tl.static_range(32):
        value = row if n == 31 else rows[(n + 1) % 32]
        if (polynomial >> n) & 1:
            value = value ^ rows[0]
        shifted = shifted + (value,)  # noqa: RUF005 (Triton cannot unpack a tuple)
    return shifted


@triton.jit(do_not_specialize=["first_slot"])
def _kernel(
    pieces: tl.tensor,
    slot_starts: tl.tensor,
    powers: tl.tensor,
    block_ids: tl.tensor,
    crcs: tl.tensor,
    first_slot: tl.tensor,
    row_words: tl.constexpr,
    step_rows: tl.constexpr,
    polynomial: tl.constexpr,
) -> None:
    block, slot = tl.program_id(0), first_slot + tl.program_id(1)
    block_id, words = tl.load(block_ids + block), tl.arange(0, row_words)
    rows: tl.tuple = ()
    for _row in tl.static_range(32):
        rows = rows + (tl.zeros((row_words,), tl.uint32),)  # noqa: RUF005
    inverted = tl.where(words == 0, -1, 0).to(tl.uint32)  # CRC32C inverts the first word.
    for piece in range(tl.load(slot_starts + slot), tl.load(slot_starts + slot + 1)):
        address = tl.load(pieces + 3 * piece) + block_id * tl.load(pieces + 3 * piece + 1)
        data = address.to(tl.pointer_type(tl.uint32)) + words
        for at in range(0, tl.load(pieces + 3 * piece + 2) // 4, step_rows * row_words):
            rows = _push(rows, tl.load(data + at) ^ inverted, polynomial)
            inverted = tl.zeros_like(inverted)
            for n in tl.static_range(1, step_rows):
                rows = _push(rows, tl.load(data + at + n * row_words), polynomial)
    total = tl.zeros((row_words,), tl.uint32)
    for number in range(32):
        power, row = tl.load(powers + number * row_words + words), rows[0]
        rows = _push(rows, row, 0)
        for _bit in range(32):
            total ^= power * (row >> 31)
            power, row = (power >> 1) ^ ((power & 1) * polynomial), row << 1
    crc = tl.xor_sum(total, 0) ^ 0xFFFFFFFF
    tl.store(crcs + block * tl.num_programs(1) + tl.program_id(1), crc)


def _powers() -> Any:
    """x^(32 n) mod P for each word of the 32 rows, where n is 1 for the last."""
    powers, power = [], 1 << 31
    for _ in range(32 * _ROW_WORDS * 32):
        power = (power >> 1) ^ (power & 1) * _POLYNOMIAL
        powers.append(power)
    return np.array(powers[::-32], np.uint32)


class SlotCrcs:
    """`slots` has the address, stride and size in bytes of each piece of each slot.

    It uses a stream of its own, and no copy engine, in which it would wait behind the loads.
    """

    def __init__(self, slots: list[list[tuple[int, int, int]]], device: torch.device) -> None:
        pieces = np.array([piece for slot in slots for piece in slot], np.int64)
        assert not (pieces[:, :2] % 4).any() and not (pieces[:, 2] % STEP_BYTES).any()
        starts = np.cumsum([0, *map(len, slots), 0], dtype=np.int32)
        self._tables = [torch.from_numpy(each).to(device) for each in (pieces, starts, _powers())]
        self._stream = torch.cuda.Stream(device, priority=-1)
        self.compute(range(len(slots), len(slots) + 1), [0])  # An empty slot compiles the kernel.

    def compute(self, slots: range, block_ids: list[int]) -> Any:
        """An array with a row for each block. Any thread may call it."""
        # A new thread is on GPU 0, where leaving the block below would create a context.
        torch.cuda.set_device(self._stream.device)
        with torch.cuda.stream(self._stream):
            ids = torch.tensor(block_ids, dtype=torch.int64, pin_memory=True)
            crcs = torch.empty(len(ids), len(slots), dtype=torch.uint32, pin_memory=True)
            arguments = *self._tables, ids, crcs, slots.start, _ROW_WORDS, _STEP_ROWS, _POLYNOMIAL
            _kernel[crcs.shape](*arguments, num_warps=_ROW_WORDS // 32)
            done = torch.cuda.Event(blocking=True)
            done.record()
            done.synchronize()
        return crcs.numpy()
