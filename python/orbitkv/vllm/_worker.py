"""A worker's side: the manager copies this rank's slot directly to and from the live KV tensors."""

from __future__ import annotations

import platform
import socket
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any

import torch
from vllm.distributed.parallel_state import get_pp_group, get_tp_group

from .._client import Namespace, Operation
from .._errors import Error, RateLimitedLog
from .._identity import digest, portable_config
from .._layout import Layout, Piece
from ._config import Options, refuse
from ._messages import EndedSaves, Geometry, Plan, Rank, Transfer


class Worker:
    """Threads wait for the transfers, so that these advance during a forward pass and when idle."""

    def __init__(
        self, vllm_config: Any, options: Options, kv_caches: dict[str, Any], block_count: int
    ) -> None:
        self._rank = (get_pp_group().rank_in_group, get_tp_group().rank_in_group)
        self._cache = options.connect(f"worker-{self._rank[0]}-{self._rank[1]}")
        self._opened: tuple[Namespace, Layout] | None = None
        self._load_thread = ThreadPoolExecutor(1, "orbitkv-load")
        self._save_thread = ThreadPoolExecutor(1, "orbitkv-save")
        self._loads: dict[str, tuple[Future[int], list[int]]] = {}
        self._saves: dict[int, Future[int]] = {}
        self._failed_block_ids: set[int] = set()
        self._log = RateLimitedLog()

        # Layers that share a cache have the same tensor.
        tensors = {tensor.data_ptr(): (name, tensor) for name, tensor in kv_caches.items()}
        owners = dict(tensors.values())
        layers = vllm_config.compilation_config.static_forward_context
        self._pieces = self._register(
            list(owners.values()), [layers[name].kv_cache for name in kv_caches], block_count
        )
        self.description = Rank(
            socket.gethostname(),
            sum(piece.nbytes for piece in self._pieces),
            _describe(vllm_config, owners, layers),
        )

    def _register(self, tensors: list[Any], views: list[Any], block_count: int) -> list[Piece]:
        """Moves the still empty tensors, and the layers' views of them, to registered memory."""
        old = tensors[0].untyped_storage()
        for tensor in tensors + views:
            if tensor.device.type != "cpu":
                refuse(f"KV caches on the device '{tensor.device}', only in host memory")
            if tensor.untyped_storage().data_ptr() != old.data_ptr():
                refuse("KV caches that are not one allocation")
        if any(len(tensor) != block_count or not tensor[0].is_contiguous() for tensor in tensors):
            refuse("KV cache layouts in which a layer's block is not contiguous")
        # Free the old memory first: there may be no room for both.
        nbytes = old.nbytes()
        old.resize_(0)
        memory = self._cache.allocate(nbytes)
        new = torch.frombuffer(memory, dtype=torch.uint8).untyped_storage()
        with torch.inference_mode():
            for tensor in tensors + views:
                tensor.set_(new, tensor.storage_offset(), tensor.shape, tensor.stride())
        return [
            Piece(
                memory,
                tensor[0].nbytes,
                tensor.stride(0) * tensor.element_size(),
                tensor.storage_offset() * tensor.element_size(),
            )
            for tensor in tensors
        ]

    def start_loads(self, plan: Plan) -> None:
        for request_id, transfer in plan.loads.items():
            operation = self._start(plan.geometry, transfer, load=True)
            done = self._load_thread.submit(self._wait, operation)
            self._loads[request_id] = (done, transfer.block_ids)

    def start_saves(self, plan: Plan) -> None:
        for number, transfer in plan.saves.items():
            operation = self._start(plan.geometry, transfer, load=False)
            self._saves[number] = self._save_thread.submit(self._wait, operation)

    def take_ended_loads(self) -> set[str]:
        ended = {request_id for request_id, (done, _) in self._loads.items() if done.done()}
        for request_id in ended:
            done, block_ids = self._loads.pop(request_id)
            self._failed_block_ids.update(block_ids[done.result() :])
        return ended

    def take_failed_block_ids(self) -> set[int]:
        failed, self._failed_block_ids = self._failed_block_ids, set()
        return failed

    def take_ended_saves(self) -> EndedSaves | None:
        ended = [number for number, done in self._saves.items() if done.done()]
        for number in ended:
            del self._saves[number]
        return EndedSaves(ended) if ended else None

    def close(self) -> None:
        """Finishes the transfers that have started."""
        self._load_thread.shutdown()
        self._save_thread.shutdown()
        self._cache.close()

    def _start(self, geometry: Geometry | None, transfer: Transfer, load: bool) -> Operation | None:
        assert geometry is not None
        try:
            if self._opened is None:
                self._opened = (
                    self._cache.namespace(geometry.identity, geometry.slot_bytes),
                    Layout(self._pieces, geometry.slots.index(self._rank)),
                )
            namespace, layout = self._opened
            start = namespace.start_restore if load else namespace.start_save
            return start(transfer.hashes, layout, transfer.block_ids)
        except Error as error:
            self._log.warn("cannot start a transfer: %s", error)
            return None

    def _wait(self, operation: Operation | None) -> int:
        """The number of leading blocks that were copied."""
        if operation is None:
            return 0
        try:
            with operation:
                return operation.wait() or 0
        except Error as error:
            self._log.warn("a transfer failed: %s", error)
            return 0


def _describe(vllm_config: Any, tensors: dict[str, Any], layers: dict[str, Any]) -> dict[str, Any]:
    from vllm import _cpu_ops  # Only now is the device known to be a CPU.

    return {
        # Loading the model changes this, which the scheduler sees only if it shares the process.
        "config": digest(portable_config(vllm_config.model_config.hf_config.to_dict())),
        "layers": [
            [name, tensor.shape[1:], str(tensor.dtype), type(layers[name].impl).__qualname__]
            for name, tensor in tensors.items()
        ],
        # Kernels order the bytes within a block differently, although the shape is the same.
        "kernel": _cpu_ops.cpu_attn_reshape_and_cache.__module__,
        "device": [
            platform.machine(),
            torch.backends.cpu.get_cpu_capability(),
            torch.cpu._is_amx_tile_supported(),
        ],
    }
