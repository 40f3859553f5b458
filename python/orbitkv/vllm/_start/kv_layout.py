"""The order of vLLM's KV cache that keeps GPU copies large.

With vLLM's default, each layer of each block is a copy of its own. With blocks outermost, a
block's layers are neighbours and become one copy. Portable blocks need each head in one piece.
"""

from __future__ import annotations

from typing import Any

from .._internals.callers import layout_choice

# Below this, batched copies were measured at a fifth of the bus's speed on an H100.
SMALL_COPY_BYTES = 28 << 10

_PLAIN_SPECS = (
    "AttentionSpec",
    "FullAttentionSpec",
    "SlidingWindowSpec",
    "ChunkedLocalAttentionSpec",
)
# Kernels may divide other blocks, and vLLM then refuses to start with blocks outermost.
_WHOLE_BLOCK_TOKENS = (16, 32, 64)


def preferred_layout(heads_apart: bool = False) -> str | None:
    """None leaves the choice to vLLM."""
    choice = layout_choice()
    # MultiConnector refuses to start if its children differ, and NIXL and others have a preference.
    if choice.has_other_connectors:
        return None
    names = choice.candidates or ["BLHNC"]
    merging = _merging_layout(names, choice.specs)
    if not heads_apart:
        return merging
    if merging and "BLHNC" in names:
        return "BLHNC"
    return next((name for name in names if name.endswith("HNC")), None)


def _merging_layout(names: list[str], specs: list[Any]) -> str | None:
    """A layout with blocks outermost, if all layers have equal, small pages of plain attention."""
    if len({spec.page_size_bytes for spec in specs}) > 1 or not all(
        type(spec).__name__ in _PLAIN_SPECS
        and spec.block_size in _WHOLE_BLOCK_TOKENS
        and spec.page_size_bytes < SMALL_COPY_BYTES
        for spec in specs
    ):
        return None
    # The same order within a layer's block as vLLM's own choice keeps stored blocks usable.
    return next((name for name in (f"BL{names[0][2:]}", "BLHNC", "BLNHC") if name in names), None)
