"""A worker's side: the manager copies this rank's slots directly to and from the live KV tensors.

Every transfer starts on the model's thread, so on a GPU it follows the work that is already queued
on the model's stream: the kernels that fill a saved block, or that still use a block to be loaded.
"""

from __future__ import annotations

import socket
from concurrent.futures import Future, ThreadPoolExecutor, wait
from typing import Any

from vllm.distributed.parallel_state import get_pp_group, get_tp_group
from vllm.logger import init_logger

from .._client import Namespace, Operation
from .._errors import Error, RateLimitedLog
from .._identity import digest, portable_config
from .._layout import Layout
from ._config import Options, refuse
from ._memory import GpuMemory, HostMemory
from ._messages import EndedSaves, Geometry, Plan, Rank, Transfer

# On a GPU each layer is a slot, which is saved while the later layers are computed. Each save
# costs the model's thread some time, so in a deeper model neighbouring layers share a slot.
_MAX_GPU_SLOTS = 32

_logger = init_logger("vllm.orbitkv")


class Worker:
    """Threads wait for the transfers, so that these advance during a forward pass and when idle."""

    def __init__(
        self, vllm_config: Any, options: Options, kv_caches: dict[str, Any], block_count: int
    ) -> None:
        self._rank = (get_pp_group().rank_in_group, get_tp_group().rank_in_group)
        self._cache = options.connect(f"worker-{self._rank[0]}-{self._rank[1]}")
        self._namespace: Namespace | None = None
        self._layouts: dict[range, Layout] = {}
        self._load_thread = ThreadPoolExecutor(1, "orbitkv-load")
        self._save_thread = ThreadPoolExecutor(1, "orbitkv-save")
        self._loads: dict[str, tuple[Future[int], list[int]]] = {}
        self._saves: dict[int, Future[int]] = {}
        self._loads_layers = options.layerwise_loads
        # The loads of this step that the model has not waited for, by slot.
        self._layer_loads: dict[int, list[tuple[Future[int], list[int]]]] = {}
        self._failed_block_ids: set[int] = set()
        self._log = RateLimitedLog()
        self._staging_reason: str | None = None

        # Layers that share a cache have the same tensor.
        tensors = {tensor.data_ptr(): (name, tensor) for name, tensor in kv_caches.items()}
        owners = dict(tensors.values())
        layers = vllm_config.compilation_config.static_forward_context
        self._tensors, self._block_count = list(owners.values()), block_count
        memory = self._register([layers[name].kv_cache for name in kv_caches])
        self._memory: HostMemory | GpuMemory | None = memory

        count = min(len(owners), _MAX_GPU_SLOTS if isinstance(memory, GpuMemory) else 1)
        self._bounds = [slot * len(owners) // count for slot in range(count + 1)]
        self._slot_layers = [set(list(owners)[self._span(range(i, i + 1))]) for i in range(count)]
        self._slot_of = {name: i for i, names in enumerate(self._slot_layers) for name in names}
        # With micro-batches, a layer's hook runs before all of the step's tokens are written.
        self._layerwise = count > 1 and not vllm_config.parallel_config.use_ubatching
        self._step: _StepSaves | None = None
        sizes = [piece.nbytes for piece in memory.pieces]
        self.description = Rank(
            socket.gethostname(),
            [sum(sizes[self._span(range(i, i + 1))]) for i in range(count)],
            {**_describe(vllm_config, owners, layers), "device": memory.describe()},
        )

    def _register(self, views: list[Any]) -> HostMemory | GpuMemory:
        devices = sorted({tensor.device.type for tensor in self._tensors})
        if devices == ["cuda"]:
            return GpuMemory(self._cache, self._tensors, self._block_count)
        if devices != ["cpu"]:
            refuse(f"KV caches on the device '{', '.join(devices)}'")
        return HostMemory(self._cache, self._tensors, views, self._block_count)

    def _span(self, slots: range) -> slice:
        """The layers of these slots."""
        return slice(self._bounds[slots.start], self._bounds[slots.stop])

    def unregister(self) -> None:
        """Lets vLLM free or remap GPU memory. Transfers miss until reregister()."""
        if isinstance(self._memory, GpuMemory):
            wait([*self._saves.values(), *(done for done, _ in self._loads.values())])
            self._memory.close()
            self._memory = None
            self._layouts.clear()

    def reregister(self) -> None:
        if self._memory is None:
            self._memory = self._register([])

    def start_loads(self, plan: Plan) -> None:
        every_slot = range(len(self._slot_layers))
        if not self._loads_layers:
            for request_id, transfer in plan.loads.items():
                self._loads[request_id] = self._load(plan, transfer, every_slot)
        elif plan.loads:
            for slot in every_slot:
                slots = range(slot, slot + 1)
                self._layer_loads[slot] = [self._load(plan, t, slots) for t in plan.loads.values()]
            if not self._layerwise:
                for slot in every_slot:
                    self._await_slot(slot)

    def _load(self, plan: Plan, transfer: Transfer, slots: range) -> tuple[Future[int], list[int]]:
        operation = self._start(plan.geometry, transfer, slots, load=True)
        return self._load_thread.submit(self._wait, operation), transfer.block_ids

    def wait_for_layer(self, name: str) -> None:
        """The model is about to queue the kernels that read this layer."""
        if self._layer_loads and name in self._slot_of:
            self._await_slot(self._slot_of[name])

    def finish_layer_loads(self) -> None:
        """A layer that ran without its hook may have read its blocks too early."""
        for slot, loads in list(self._layer_loads.items()):
            self._log.warn("a load is computed again: %s", "the model skips the hooks of layers")
            self._failed_block_ids.update(block_id for _, ids in loads for block_id in ids)
            self._await_slot(slot)

    def _await_slot(self, slot: int) -> None:
        for done, block_ids in self._layer_loads.pop(slot, ()):
            self._failed_block_ids.update(block_ids[done.result() :])

    def save_layer(self, plan: Plan, name: str) -> None:
        """The kernels that write this layer have been queued."""
        if not plan.saves or not self._layerwise:
            return
        step = self._saves_of(plan)
        step.written.add(name)
        while step.next_slot < len(self._slot_layers) and (
            self._slot_layers[step.next_slot] <= step.written
        ):
            self._save_next_slot(step)

    def start_saves(self, plan: Plan) -> None:
        """Saves the remaining layers. That is all of them if a CUDA graph skipped their hooks."""
        if not plan.saves:
            return
        step = self._saves_of(plan)
        while step.next_slot < len(self._slot_layers):
            self._save_next_slot(step)
        # The thread works in order, so the last slot ends last.
        self._saves.update(dict.fromkeys(plan.saves, step.last))
        self._step = None

    def _saves_of(self, plan: Plan) -> _StepSaves:
        if self._step is None or self._step.plan is not plan:
            self._step = _StepSaves(plan)
        return self._step

    def _save_next_slot(self, step: _StepSaves) -> None:
        slots = range(step.next_slot, step.next_slot + 1)
        operation = self._start(step.plan.geometry, step.transfer, slots, load=False)
        step.last = self._save_thread.submit(self._wait, operation)
        step.next_slot += 1

    def take_ended_loads(self) -> set[str]:
        ended = {request_id for request_id, (done, _) in self._loads.items() if done.done()}
        for request_id in ended:
            done, block_ids = self._loads.pop(request_id)
            self._failed_block_ids.update(block_ids[done.result() :])
        if ended:
            self._report_staging()
        return ended

    def take_failed_block_ids(self) -> set[int]:
        failed, self._failed_block_ids = self._failed_block_ids, set()
        return failed

    def take_ended_saves(self) -> EndedSaves | None:
        ended = [number for number, done in self._saves.items() if done.done()]
        for number in ended:
            del self._saves[number]
        if ended:
            self._report_staging()
        return EndedSaves(ended) if ended else None

    def close(self) -> None:
        """Finishes the transfers that have started."""
        self._load_thread.shutdown()
        self._save_thread.shutdown()
        self.unregister()
        self._cache.close()

    def _report_staging(self) -> None:
        reason = self._memory.staging_reason() if isinstance(self._memory, GpuMemory) else None
        if reason and reason != self._staging_reason:
            self._staging_reason = reason
            _logger.warning("OrbitKV copies through host memory, which is slower: %s", reason)

    def _start(
        self, geometry: Geometry | None, transfer: Transfer, slots: range, load: bool
    ) -> Operation | None:
        assert geometry is not None
        if self._memory is None:
            return None
        try:
            if self._namespace is None:
                self._namespace = self._cache.namespace(geometry.identity, geometry.slot_bytes)
            if slots not in self._layouts:
                first_slot = geometry.first_slots[self._rank] + slots.start
                self._layouts[slots] = Layout(self._memory.pieces[self._span(slots)], first_slot)
            start = self._namespace.start_restore if load else self._namespace.start_save
            return start(transfer.hashes, self._layouts[slots], transfer.block_ids)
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


class _StepSaves:
    """The saves of one step, as one transfer for each slot."""

    last: Future[int]

    def __init__(self, plan: Plan) -> None:
        self.plan = plan
        self.transfer = Transfer(
            [key for save in plan.saves.values() for key in save.hashes],
            [block_id for save in plan.saves.values() for block_id in save.block_ids],
        )
        self.written: set[str] = set()
        self.next_slot = 0


def _describe(vllm_config: Any, tensors: dict[str, Any], layers: dict[str, Any]) -> dict[str, Any]:
    def describe(name: str, tensor: Any) -> list[object]:
        kernel = type(layers[name].impl).__qualname__
        return [name, tensor.shape[1:], tensor.stride()[1:], str(tensor.dtype), kernel]

    return {
        # Loading the model changes this, which the scheduler sees only if it shares the process.
        "config": digest(portable_config(vllm_config.model_config.hf_config.to_dict())),
        "layers": [describe(name, tensor) for name, tensor in tensors.items()],
    }
