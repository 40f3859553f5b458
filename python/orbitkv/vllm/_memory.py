"""Where a worker's KV tensors are, and how the manager reaches them."""

from __future__ import annotations

import platform
from typing import Any

import torch

from .._client import Cache, Registration
from .._layout import Piece
from ._config import refuse


def _piece(buffer: object, tensor: Any, block_count: int) -> Piece:
    """Some kernels divide a block into several rows of the tensor, and some reorder its axes."""
    rows, rest = divmod(len(tensor), block_count)
    row = 1
    for stride, size in sorted(zip(tensor.stride()[1:], tensor.shape[1:], strict=True)):
        if rest or (size > 1 and stride != row):
            refuse("KV cache layouts in which a layer's block is not contiguous")
        row *= size
    step, width = tensor.stride(0), tensor.element_size()
    nbytes = ((rows - 1) * step + row) * width
    return Piece(buffer, nbytes, rows * step * width, tensor.storage_offset() * width)


class HostMemory:
    """Moves the still empty tensors, and the layers' views of them, to registered memory."""

    def __init__(self, cache: Cache, tensors: list[Any], views: list[Any], blocks: int) -> None:
        old = tensors[0].untyped_storage()
        if any(t.untyped_storage().data_ptr() != old.data_ptr() for t in tensors + views):
            refuse("KV caches that are not one allocation")
        # Free the old memory first: there may be no room for both.
        nbytes = old.nbytes()
        old.resize_(0)
        memory = cache.allocate(nbytes)
        new = torch.frombuffer(memory, dtype=torch.uint8).untyped_storage()
        with torch.inference_mode():
            for tensor in tensors + views:
                tensor.set_(new, tensor.storage_offset(), tensor.shape, tensor.stride())
        self.pieces = [_piece(memory, tensor, blocks) for tensor in tensors]

    def describe(self) -> list[object]:
        from vllm import _cpu_ops  # Only now is the device known to be a CPU.

        return [
            # Kernels order the bytes within a block differently, although the shape is the same.
            _cpu_ops.cpu_attn_reshape_and_cache.__module__,
            platform.machine(),
            torch.backends.cpu.get_cpu_capability(),
            torch.cpu._is_amx_tile_supported(),
        ]


class GpuMemory:
    """Registers the tensors where they are."""

    def __init__(self, cache: Cache, tensors: list[Any], blocks: int) -> None:
        self._device = tensors[0].device
        self._registrations: list[Registration] = []
        self.pieces = []
        buffers: dict[int, Any] = {}
        for tensor in tensors:
            storage = tensor.untyped_storage()
            if storage.data_ptr() not in buffers:
                whole = tensor.as_strided((storage.nbytes() // tensor.element_size(),), (1,), 0)
                buffers[storage.data_ptr()] = whole
                self._registrations.append(cache.register(whole))
            self.pieces.append(_piece(buffers[storage.data_ptr()], tensor, blocks))

    def describe(self) -> list[object]:
        return ["cuda", torch.cuda.get_device_capability(self._device)]

    def staging_reason(self) -> str | None:
        return next(filter(None, (r.staging_reason for r in self._registrations)), None)

    def close(self) -> None:
        for registration in self._registrations:
            registration.close()
