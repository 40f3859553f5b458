"""Where a worker's KV tensors are, and how the manager reaches them."""

from __future__ import annotations

import socket
import time
from pathlib import Path

import torch

from ..._adapter.options import Options
from ..._client.cache import Cache, Registration
from ..._client.layout import Piece
from .._common.options import refuse

# Asking a registration for its state takes the model's thread a call, and each layer can have one.
_CHECKS_PER_S = 1000


def host_of(options: Options) -> str:
    """Equal for ranks with one manager. Containers of a machine may share theirs, but need not."""
    machine = Path("/proc/sys/kernel/random/boot_id").read_text().strip()
    return f"{socket.gethostname()} {machine} {options.socket}"


def _piece(buffer: object, tensor: torch.Tensor, block_count: int, kernel_view: object) -> Piece:
    """Some kernels divide a block into several rows of the tensor, and some reorder its axes."""
    rows, rest = divmod(len(tensor), block_count)
    row = 1
    for stride, size in sorted(zip(tensor.stride()[1:], tensor.shape[1:], strict=True)):
        if rest or (size > 1 and stride != row):
            refuse("KV cache layouts in which a layer's block is not contiguous")
        row *= size
    step, width = tensor.stride(0), tensor.element_size()
    nbytes = ((rows - 1) * step + row) * width
    if rows == 1 and isinstance(kernel_view, torch.Tensor) and len(kernel_view) > len(tensor):
        # Only the layer's own view divides the block. If the block is padded, each part has its
        # share of the padding, so the last one ends after the row of `tensor`.
        part_bytes = kernel_view[0].nbytes
        part_step = kernel_view.stride(0) * kernel_view.element_size()
        nbytes += (nbytes // part_bytes - 1) * (part_step - part_bytes)
    return Piece(buffer, nbytes, rows * step * width, int(tensor.storage_offset()) * width)


class Memory:
    """The tensors of one device, where they are. Those on a GPU are registered.

    `kernel_views` has the form in which each tensor's layer uses it, if that is known.
    """

    def __init__(
        self, cache: Cache, tensors: list[torch.Tensor], blocks: int, kernel_views: list[object]
    ) -> None:
        devices = sorted({tensor.device.type for tensor in tensors})
        if devices not in (["cpu"], ["cuda"]):
            refuse(f"KV caches on the device '{', '.join(devices)}'")
        self.on_gpu = devices == ["cuda"]
        self.device = tensors[0].device
        self._registrations: list[Registration] = []
        self._staging_reason: str | None = None
        self._next_check_s = 0.0
        self.pieces: list[Piece] = []
        buffers: dict[int, torch.Tensor] = {}
        for tensor, kernel_view in zip(tensors, kernel_views, strict=True):
            storage = tensor.untyped_storage()
            if storage.data_ptr() not in buffers:
                whole = tensor.as_strided((storage.nbytes() // tensor.element_size(),), (1,), 0)
                buffers[storage.data_ptr()] = whole
                self._registrations += [cache.register(whole)] if self.on_gpu else []
            self.pieces.append(_piece(buffers[storage.data_ptr()], tensor, blocks, kernel_view))

    def describe_gpu(self) -> list[object]:
        return ["cuda", torch.cuda.get_device_capability(self.device)]

    def staging_reason(self) -> str | None:
        if (now_s := time.monotonic()) >= self._next_check_s:
            self._next_check_s = now_s + len(self._registrations) / _CHECKS_PER_S
            reasons = (registration.staging_reason for registration in self._registrations)
            self._staging_reason = next(filter(None, reasons), None)
        return self._staging_reason

    def close(self) -> None:
        """Afterwards it has no pieces, which would keep the memory alive."""
        while self._registrations:
            self._registrations.pop().close()
        self.pieces = []
