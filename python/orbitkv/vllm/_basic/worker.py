"""A worker's side of basic mode. Its transfers start on the model's thread, after its kernels."""

from __future__ import annotations

import platform
import time
from concurrent.futures import Future, ThreadPoolExecutor, wait
from pathlib import Path
from typing import TYPE_CHECKING

import torch
from vllm.distributed.parallel_state import get_tp_group

from ..._client.cache import Namespace, Operation
from ..._client.errors import Error, RateLimitedLog
from ..._client.layout import Layout
from ..._identity.model import portable, portable_config
from .._common.options import ConnectorOptions
from .._common.recorder import Recorder
from .._start.weight_sources import is_built_in
from .._worker.memory import Memory, host_of
from .checks import block_views, layer_specs
from .messages import EndedSaves, Plan, Rank, Transfer
from .weights import Weights

if TYPE_CHECKING:
    from vllm.config import VllmConfig
    from vllm.v1.kv_cache_interface import KVCacheConfig

_LOAD_THREADS = 8


class Worker:
    def __init__(
        self,
        config: VllmConfig,
        cache_config: KVCacheConfig,
        options: ConnectorOptions,
        tensors: dict[str, torch.Tensor],
        recorder: Recorder,
    ) -> None:
        specs, blocks = layer_specs(config, cache_config), cache_config.num_blocks
        if specs.keys() != tensors.keys():
            raise Error("basic mode does not support layers that share a cache")
        modules, views = config.compilation_config.static_forward_context, []
        layers: list[object] = [portable_config(config.model_config.hf_config.to_dict())]
        for name, tensor in tensors.items():
            views += block_views(tensor, specs[name], blocks)
            kernel, view = portable(type(modules[name].impl)), views[-1]
            layers.append([name, kernel, view.shape[1:], view.stride()[1:], str(view.dtype)])
        self._weights = Weights(is_built_in(config))
        layers += self._weights.code.items()
        self._computes = False  # Whether a step has started a prefill.
        self._rank = get_tp_group().rank_in_group
        self._cache, self._label = options.connect(f"worker-0-{self._rank}"), options.label
        self._memory = Memory(self._cache, views, blocks, [None] * len(views))
        self._layout = Layout(self._memory.pieces, self._rank)
        self.description = Rank(
            host_of(options),
            sum(piece.nbytes for piece in self._memory.pieces),
            [*layers, self._memory.describe_gpu() if self._memory.on_gpu else _describe_cpu()],
        )
        self._namespace: Namespace | None = None
        self._load_threads = ThreadPoolExecutor(_LOAD_THREADS, "orbitkv-load")
        self._save_thread = ThreadPoolExecutor(1, "orbitkv-save")  # A block needs its parent.
        self._loads: dict[str, tuple[Future[int], list[int]]] = {}
        self._saves: dict[int, Future[int]] = {}
        self._failed_block_ids: set[int] = set()
        self._recorder, self._log = recorder, RateLimitedLog()

    def before_step(self, plan: Plan) -> None:
        """vLLM has not yet written to the blocks that this step uses again."""
        # A buffer that is edited unseen before the first pass would count as scratch memory.
        if plan.follows_idleness or (plan.starts_prefills and not self._computes):
            self._weights.suspect()
            plan.follows_idleness = False
        # Other weights may compute a prompt, and be gone before its save.
        if plan.saves or plan.starts_requests or self._weights.is_exposed:
            self._weights.check(plan.starts_requests)
            self._computes |= plan.starts_prefills
            plan.starts_requests = False
        while plan.saves:
            number = next(iter(plan.saves))
            self._saves[number] = self._start("save", plan, plan.saves.pop(number))
        wait([self._saves[number] for number in plan.urgent_saves if number in self._saves])
        plan.urgent_saves.clear()

    def start_loads(self, plan: Plan) -> None:
        if plan.saves or plan.urgent_saves:
            raise Error("vLLM has not called handle_preemptions(), so a saved block may be wrong")
        if plan.loads:
            self._weights.check()
        for name, transfer in plan.loads.items():
            self._loads[name] = self._start("load", plan, transfer), transfer.block_ids

    def _start(self, kind: str, plan: Plan, transfer: Transfer) -> Future[int]:
        threads = self._load_threads if kind == "load" else self._save_thread
        try:
            if not self._weights.are_original:
                raise Error("vLLM's weights have changed")
            if self._namespace is None:
                self._namespace = self._label.open(self._cache, plan.identity, plan.slot_bytes)
            blocks = transfer.keys, self._layout, transfer.block_ids
            if kind == "load":
                operation = self._namespace.start_restore(*blocks)
            else:
                operation = self._namespace.start_save(*blocks, drop_mark=plan.drop_mark)
        except Error as error:
            self._log.warn("cannot start a transfer: %s", error)
            return threads.submit(lambda: 0)
        return threads.submit(self._finish, kind, operation, len(transfer.keys), time.monotonic())

    def _finish(self, kind: str, operation: Operation, blocks: int, started_s: float) -> int:
        done = 0
        try:
            with operation:
                done = operation.wait() or 0
        except Error as error:
            self._log.warn("a transfer failed: %s", error)
        nbytes = done * self.description.block_bytes
        self._recorder.record(kind, nbytes, time.monotonic() - started_s, done < blocks)
        return done

    def after_step(self) -> None:
        if self._computes:
            self._weights.after_pass()

    def take_ended_loads(self) -> set[str]:
        ended = {name for name, (load, _) in self._loads.items() if load.done()}
        for name in ended:
            load, block_ids = self._loads.pop(name)
            self._failed_block_ids.update(block_ids[load.result() :])
        return ended

    def take_failed_block_ids(self) -> set[int]:
        failed, self._failed_block_ids = self._failed_block_ids, set()
        return failed

    def take_ended_saves(self) -> EndedSaves | None:
        ended = [number for number, save in self._saves.items() if save.done()]
        for number in ended:
            del self._saves[number]
        return EndedSaves(ended, self._weights.have_changed) if ended else None

    def close(self) -> None:
        self._load_threads.shutdown()
        self._save_thread.shutdown()
        self._memory.close()
        self._cache.close()


def _describe_cpu() -> list[object]:
    """Its kernels order the bytes within a block by its instructions."""
    has_amx = "amx_tile" in Path("/proc/cpuinfo").read_text()
    return [platform.machine(), torch.backends.cpu.get_cpu_capability(), has_amx]
