"""Copies keys and values to and from stored blocks, which have another order.

The blocks pass in chunks through one buffer on the model's GPU, where they are reordered. The
manager copies to and from that buffer directly if it can, and otherwise the client stages them.
"""

from __future__ import annotations

import itertools
import threading
from collections.abc import Sequence
from typing import Any

import torch

from .._adapter.drops import DropWatch
from .._client.cache import Cache, Keys, Namespace
from .._client.chains import Chain
from .._client.layout import Layout, Piece
from .._portable.tensors import states_in

_BUFFER_BYTES = 128 << 20  # A link needs about 2.5 ms for it, which hides a chunk's fixed costs.


class _Buffer:
    """Room for `count` blocks. `states` has views of each layer's K and V in turn.

    Their axes are (head, block, token, size).
    """

    def __init__(self, cache: Cache, blocks: Blocks, count: int, device: Any) -> None:
        layers, _, heads, tokens, size = blocks.shape
        shape = (heads, layers, tokens, 2 * size) if blocks.is_portable else blocks.shape
        with torch.inference_mode(False):  # Calls outside that mode must be able to write it.
            self.data = torch.empty((count, *shape), dtype=blocks.dtype, device=device)
            if blocks.is_portable:
                halves = [half.permute(2, 1, 0, 3, 4) for half in states_in(self.data)]
            else:
                halves = [self.data[:, :, index].permute(1, 2, 0, 3, 4) for index in (0, 1)]
            self.states = [half[layer] for layer in range(layers) for half in halves]
        self._registration = cache.register(self.data) if self.data.is_cuda else None
        stride, sizes = sum(blocks.slot_bytes), blocks.slot_bytes
        slots = zip(sizes, itertools.accumulate(sizes, initial=0), strict=False)
        self.layout = Layout([Piece(self.data, nbytes, stride, offset) for nbytes, offset in slots])

    def await_kernels(self) -> None:
        """A copy follows only the current stream, and the next caller may have another."""
        if self.data.is_cuda:
            torch.cuda.current_stream(self.data.device).synchronize()


class Blocks:
    """A namespace's blocks, each with (layer, K and V, head, token, size) elements.

    The states that it takes and returns are each layer's K and V in turn, with the axes
    (1, head, token, size). Threads may share it, and their copies take turns.
    """

    def __init__(
        self,
        cache: Cache,
        namespace: Namespace,
        shape: tuple[int, ...],
        dtype: Any,
        portable_slot_bytes: Sequence[int] = (),
    ) -> None:
        self.shape, self.dtype, self.is_portable = shape, dtype, bool(portable_slot_bytes)
        self.slot_bytes = portable_slot_bytes or [namespace.block_bytes]
        self._cache, self._namespace, self._block_tokens = cache, namespace, shape[3]
        self._drops = DropWatch(cache, [namespace])
        self._buffer: _Buffer | None = None
        self._lock = threading.Lock()

    def close(self) -> None:
        self._namespace.close()
        self._buffer = None

    def drop_mark(self) -> int | None:
        """The manager applies an earlier drop of the model when it first sees the namespace."""
        self._drops.follow()
        return self._cache.drop_mark()

    def restore(self, hashes: list[bytes], dtypes: tuple[Any, Any], device: Any) -> list[Any]:
        """The states of the longest cached prefix. A miss allocates nothing, and returns none."""
        if not hashes:
            return []
        keys = [Keys(self._namespace, hashes, prefix=True)]
        # The lease reads from the SSD and from peers while the first chunks are copied.
        with self._lock, self._cache.start_lease(keys, sliding=True, overlap=True) as lease:
            count = lease.wait() or 0
            if lease.limited:  # Blocks in the local pool can be restored without a lease.
                count = max(count, self._namespace.lookup(hashes))
            if count == 0:
                return []
            layers, _, heads, tokens, size = self.shape
            shape = (heads, count, tokens, size)
            states = [torch.empty(shape, dtype=dtype, device=device) for dtype in dtypes * layers]
            count = self._fill(states, hashes[:count], self._buffer_for(count, device))
        return [state[:, :count].flatten(1, 2)[None] for state in states] if count else []

    def _fill(self, states: list[Any], hashes: list[bytes], buffer: _Buffer) -> int:
        done = 0
        while chunk := hashes[done : done + len(buffer.data)]:
            with self._namespace.start_restore(chunk, buffer.layout, range(len(chunk))) as copy:
                count = copy.wait() or 0
            for state, stored in zip(states, buffer.states, strict=True):
                state[:, done : done + count] = stored[:, :count]
            done += count
            if count < len(chunk):
                break
        buffer.await_kernels()
        return done

    def save(self, hashes: list[bytes], states: Sequence[Any], drop_mark: int | None = None) -> int:
        """Returns the number of leading blocks that are now cached."""
        if self._namespace.lookup(hashes) == len(hashes):
            return len(hashes)
        tokens, done = len(hashes) * self._block_tokens, 0
        blocks = [each.detach()[0, :, :tokens].unflatten(1, (len(hashes), -1)) for each in states]
        with self._lock:
            buffer = self._buffer_for(len(hashes), states[0].device)
            while chunk := hashes[done : done + len(buffer.data)]:
                for state, stored in zip(blocks, buffer.states, strict=True):
                    stored[:, : len(chunk)] = state[:, done : done + len(chunk)]
                chain = Chain(chunk, hashes[done - 1] if done else b"")
                blocks_of_chunk = chain, buffer.layout, range(len(chunk))
                with self._namespace.start_save(*blocks_of_chunk, drop_mark=drop_mark) as copy:
                    count = copy.wait() or 0
                done += count
                if count < len(chunk):
                    break
            buffer.await_kernels()
        return done

    def _buffer_for(self, count: int, device: Any) -> _Buffer:
        """It grows by doubling, because the manager has to open each new one."""
        # The client cannot copy to other accelerators, and PyTorch calls AMD's GPUs "cuda" too.
        if device.type != "cuda" or torch.version.hip:
            device = torch.device("cpu")
        limit = max(_BUFFER_BYTES // self._namespace.block_bytes, 1)
        count = min(1 << (count - 1).bit_length(), limit)
        buffer = self._buffer
        if buffer is None or len(buffer.data) < count or buffer.data.device != device:
            buffer = self._buffer = None  # The old one is freed first.
            buffer = self._buffer = _Buffer(self._cache, self, count, device)
        return buffer
