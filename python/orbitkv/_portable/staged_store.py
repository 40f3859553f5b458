"""Portable blocks for an engine whose pages have another order, through a staging buffer."""

from __future__ import annotations

import contextlib
import functools
import threading
from collections.abc import Callable, Mapping, Sequence
from typing import Any

import torch

from .._adapter.options import Options
from .._adapter.store import Store
from .._client.cache import Cache, Operation
from .._client.chains import Chain
from .._client.layout import Layout, Piece
from .format import Cell, Form, layouts_of
from .tensors import gather, states_in

# For each direction. It has room for at least one page.
_STAGING_BYTES = 32 << 20


class _Staging:
    def __init__(
        self, cache: Cache, form: Form, cells: Sequence[Cell], states: Sequence[Any]
    ) -> None:
        page = states[0][0]
        page_bytes = page.nbytes * len(states)
        cell_bytes = page_bytes // len(cells)
        self.capacity = max(_STAGING_BYTES // page_bytes, 1)
        memory = cache.allocate(self.capacity * page_bytes)
        shape = (self.capacity, *page.shape[:-1], -1)
        self.pages = torch.frombuffer(memory, dtype=page.dtype).view(shape)
        pieces = {
            cell: Piece(memory, cell_bytes, page_bytes, index * cell_bytes)
            for index, cell in enumerate(cells)
        }
        self._layouts = layouts_of(pieces, form.runs(cells))
        self.lock = threading.Lock()

    def transfer(
        self, start: Callable[[Sequence[bytes], Layout, range], Operation], keys: Sequence[bytes]
    ) -> int:
        with contextlib.ExitStack() as stack:
            ids = range(len(keys))
            copies = [stack.enter_context(start(keys, layout, ids)) for layout in self._layouts]
            return min(copy.wait() or 0 for copy in copies)


class StagedStore(Store):
    """`states` are views of the engine's K and V: (page, head, layer, token, element).

    `cells` names their heads and layers, in that order.
    """

    def __init__(
        self,
        cache: Cache,
        options: Options,
        identity: Mapping[str, object],
        form: Form,
        cells: Sequence[Cell],
        states: Sequence[Any],
    ) -> None:
        super().__init__(cache, options, {**identity, **form.identity}, form.slot_bytes)
        self._states = states
        self._saves = _Staging(cache, form, cells, states)
        self._loads = _Staging(cache, form, cells, states)

    def save_pages(
        self, keys: Sequence[bytes], pages: Sequence[int], drop_mark: int | None = None
    ) -> int:
        names, staging, done = self._named(keys), self._saves, 0
        start = functools.partial(self._copies.start_save, drop_mark=drop_mark)
        while batch := names.cut(done, done + staging.capacity):
            with staging.lock, torch.inference_mode():
                for place, page in enumerate(pages[done : done + len(batch)]):
                    gather(staging.pages[place], [state[page] for state in self._states])
                saved = staging.transfer(start, batch)
            done += saved
            if saved < len(batch):
                break
        return done

    def restore_pages(self, keys: Sequence[bytes], pages: Sequence[int]) -> int:
        return self._restore(keys, pages, self._copy_out)

    def _copy_out(self, names: Chain, pages: Sequence[int]) -> int:
        staging, done = self._loads, 0
        while batch := names[done : done + staging.capacity]:
            with staging.lock, torch.inference_mode():
                loaded = staging.transfer(self._copies.start_restore, batch)
                staged = states_in(staging.pages, len(self._states))
                for place, page in enumerate(pages[done : done + loaded]):
                    for state, source in zip(self._states, staged, strict=True):
                        state[page].copy_(source[place])
            done += loaded
            if loaded < len(batch):
                break
        return done
