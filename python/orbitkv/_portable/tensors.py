"""The bytes within a cell, for engines that reorder them and for the check of a kernel's order."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import torch


def gather(cells: Any, states: Sequence[Any]) -> None:
    """Fills cells from K and V, or from MLA's one state. All end in the axes (token, element)."""
    for place, state in zip(states_in(cells, len(states)), states, strict=True):
        place.copy_(state)


def states_in(cells: Any, count: int = 2) -> Sequence[Any]:
    """Views of K and V."""
    return tuple(cells.chunk(count, -1))


def sample_states(shape: Sequence[int], dtype: Any, device: Any) -> tuple[Any, Any]:
    """Keys and values that a kernel stores, to show where it puts each element."""
    generator = torch.Generator("cpu").manual_seed(0)
    keys, values = torch.randn(2, *shape, generator=generator, device="cpu").to(device, dtype)
    return keys, values


def hold(cells: Any, keys: Any, values: Any) -> bool:
    """Whether cells (head, token, element) have these states (token, head, element)."""
    pairs = zip(states_in(cells.cpu()), (keys, values), strict=True)
    return all(torch.equal(found, state.cpu().transpose(0, 1)) for found, state in pairs)
