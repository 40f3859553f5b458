"""Stores the pages of a pool as they lie in memory, for engines with equal settings.

This imports no SGLang.
"""

from __future__ import annotations

from typing import Any, NoReturn

import torch

from .._adapter.options import Options
from .._adapter.store import Store, view_at
from .._client.cache import Cache
from .._client.layout import Layout, Piece
from ._internals.release import UnsupportedFeature


def refuse(feature: str) -> NoReturn:
    raise UnsupportedFeature(f"OrbitKVStorage does not support {feature}")


def _flattened(values: list[Any]) -> list[int]:
    flat = []
    for value in values:
        if isinstance(value, list):
            flat.extend(value)
        else:
            flat.append(value)
    return flat


def _regions(pool: Any, page: int, span: int) -> list[tuple[int, int]]:
    """The address and size of each part of a page. A pool may group the parts in lists."""
    addresses, sizes = pool.get_page_buffer_meta(torch.arange(span) + page * span)
    return list(zip(_flattened(addresses), _flattened(sizes), strict=True))


def pieces_of(what: str, pool: Any, span: int) -> list[Piece]:
    """A host pool describes single pages. Its first, second and last page give the strides."""
    last = pool.size // span - 1
    pages = [_regions(pool, page, span) for page in (0, 1, last)]
    scales = getattr(pool, "k_scale_host", None)
    if scales is not None and scales.data_ptr() not in dict(pages[0]):
        refuse(f"{what}, whose pages lack their scales (use another --kv-cache-dtype)")
    pieces = []
    for (base, size), (second, _), (final, _) in zip(*pages, strict=True):
        if final != base + last * (second - base):
            refuse(f"the host layout {pool.layout}, whose pages are not evenly spaced")
        pieces.append(Piece(view_at(base, final - base + size), size, second - base))
    return pieces


class ExactPool(Store):
    """The stored pages of one pool. Each takes `span` of its slots."""

    def __init__(
        self,
        cache: Cache,
        options: Options,
        identity: dict[str, object],
        pieces: list[Piece],
        span: int,
        copier: Cache | None,
    ) -> None:
        self.page_bytes = sum(piece.nbytes for piece in pieces)
        self.is_per_rank = identity["tensor_rank"] is not None
        super().__init__(cache, options, identity, self.page_bytes, copier)
        self._layout, self._span = Layout(pieces), span

    def copy(
        self,
        keys: list[bytes],
        slots: Any,
        load: bool,
        drop_mark: int | None = None,
        min_rate: int = 0,
    ) -> int:
        """Returns how many pages were copied. `slots` has the pool's index of each token."""
        pages = (slots[:: self._span] // self._span).tolist()
        if load:
            return self.restore(keys, self._layout, pages, min_rate)
        return self.save(keys, self._layout, pages, drop_mark)
