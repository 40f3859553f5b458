"""A worker's side: the manager copies this rank's slots directly to and from the live KV tensors.

Every transfer starts on the model's thread, so on a GPU it follows the work that is already queued
on the model's stream: the kernels that fill a saved block, or that still use a block to be loaded.
A load skips that wait if the scheduler knows that no such work uses its blocks.
"""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable, Collection
from concurrent.futures import Future, ThreadPoolExecutor, wait
from typing import TYPE_CHECKING

from vllm.distributed.parallel_state import get_pp_group, get_tp_group

from ..._adapter.drops import Drops
from ..._client.cache import Cache
from ..._client.chains import Chain
from ..._client.errors import Error, RateLimitedLog
from ..._portable.format import EXACT
from .._common.adapters import LoadedAdapters
from .._common.hosts import Host, Relay
from .._common.messages import Plan, RankId, Report, Transfer
from .._start.config import Options, fails_by_block
from .cell_slots import CellSlots
from .copies import Copier, Copy
from .loads import Loads
from .slots import Slots

if TYPE_CHECKING:
    import torch
    from vllm.config import VllmConfig
    from vllm.v1.kv_cache_interface import KVCacheConfig

# Transfers whose saves the manager has at once. Each takes one of the connection's 256 requests for
# each group of layers, and loads need some too.
_OVERLAPPING_SAVES = 8
# Layers are saved together until they have this size. A GPU copies it in under a millisecond, and
# each save costs the model's thread and the manager's control thread some time.
_MIN_SAVE_BYTES = 16 << 20

_logger = logging.getLogger("orbitkv")


def _own_rank() -> RankId:
    return get_pp_group().rank_in_group, get_tp_group().rank_in_group


def connect(options: Options) -> Cache:
    return options.connect("worker-{}-{}".format(*_own_rank()))


class _StepSaves:
    """The saves of one step, as one transfer for each group of layers."""

    def __init__(self, plan: Plan, saves: list[Transfer]) -> None:
        self.plan = plan
        self.written: set[str] = set()
        self.next_slot = self.written_slots = 0
        self.blocks = sum(len(save.hashes) for save in saves)
        self.groups: dict[int, tuple[Chain, list[int]]] = {}
        for save in saves:
            for group, hashes, block_ids in save.parts():
                all_hashes, all_ids = self.groups.setdefault(group, (Chain(), []))
                all_hashes.add(hashes)
                all_ids += block_ids


class Worker:
    """Threads wait for the transfers, so that these advance during a forward pass and when idle.

    `record` takes each transfer's operation, bytes and seconds, and whether it missed a block.
    """

    def __init__(
        self,
        cache: Cache,
        vllm_config: VllmConfig,
        options: Options,
        kv_caches: dict[str, torch.Tensor],
        kv_cache_config: KVCacheConfig,
        record: Callable[[str, int, float, bool], None],
        adapters: LoadedAdapters | None = None,
    ) -> None:
        self._cache, self._label = cache, options.label
        kind = Slots if options.share == EXACT else CellSlots
        self.slots = kind(cache, vllm_config, options, kv_caches, kv_cache_config, _own_rank())
        self.description = self.slots.describe()
        self._record, self._adapters = record, adapters
        self._copier = Copier(self.slots, adapters)
        block_bytes = sum(self.description.slot_bytes)
        self.loads = Loads(self._copier, block_bytes, fails_by_block(kv_cache_config), record)
        self._relay = Relay()
        self._is_first_on_host = False  # That rank relays questions and drops.
        self._reported_drops: Drops | None = None  # None unless this rank reports its host's
        # Saves are sent in their order, because a block without its parent may be refused.
        self._send_thread = ThreadPoolExecutor(1, "orbitkv-send")
        self._save_permits = threading.Semaphore(_OVERLAPPING_SAVES)
        self._save_thread = ThreadPoolExecutor(1, "orbitkv-save")
        self._saves: dict[int, Future[bool]] = {}
        self._step: _StepSaves | None = None
        self._good_passes = 0  # the forward passes before the first that failed
        self._verdicts: list[tuple[int, bool]] = []
        # The scheduler no longer holds the blocks of saves up to this one.
        self._last_released = -1
        self._started_plan: Plan | None = None
        self._log = RateLimitedLog()
        self._staging_reason: str | None = None

    def unregister(self) -> None:
        """Lets vLLM free or remap GPU memory. Transfers miss until Slots.reregister()."""
        wait(self._saves.values())
        self.loads.forget_memory()
        self.slots.unregister()

    # Loads.

    def start_loads(self, plan: Plan) -> None:
        """Further calls for the same plan do nothing."""
        if plan is self._started_plan:
            return
        self._started_plan = plan
        host = self._open(plan)
        if self._is_first_on_host:
            self._relay.start(host, plan)
        for request_id, transfer in plan.loads.items():
            if self._adapters and transfer.adapter:
                self._adapters.read_early(transfer.lora, request_id)
        if plan.loads:
            self.loads.start(plan)

    def begin_pass(self, plan: Plan, calls_hooks: bool = False) -> None:
        """Call it in every step. With `calls_hooks`, Loads.wait_for_layer() follows for each."""
        self.start_loads(plan)
        self.loads.begin_pass(plan, calls_hooks)

    def take_ended_loads(self, finished: Collection[str] = ()) -> tuple[set[str], set[str]]:
        """The requests that may run now, and those among them that must start again."""
        if self._adapters:
            self._adapters.forget_requests(finished)
        runnable, restarted = self.loads.take_runnable_requests()
        if runnable:
            self._report_staging()
        return runnable, restarted

    def drop(self, plan: Plan) -> str | None:
        """Drops the namespaces of this host, if no other rank does. Returns why it has failed."""
        host = self._open(plan)
        if not self._is_first_on_host:
            return None
        if host is None:
            return "a namespace cannot be opened"
        try:
            host.drop()
        except Error as error:
            return str(error)
        return None

    # Saves.

    def save_layer(self, plan: Plan, name: str) -> None:
        """The kernels that write this layer have been queued. The last slot is left for the end."""
        if not (plan.saves and plan.fresh and self.slots.saves_layers and self.is_sound(plan)):
            return
        if self.loads.is_in_doubt:  # The load of a later layer may still fail.
            return
        step, layers = self._saves_of(plan), self.slots.layers
        step.written.add(name)
        while step.written_slots < len(layers) - 1 and layers[step.written_slots] <= step.written:
            step.written_slots += 1
        slots = range(step.next_slot, step.written_slots)
        block_bytes = sum(self.description.slot_bytes[slots.start : slots.stop])
        if slots and block_bytes * step.blocks >= _MIN_SAVE_BYTES:
            self._start_save(step, slots)
            step.next_slot = slots.stop

    def start_saves(self, plan: Plan, failed: bool = False) -> None:
        """Saves the remaining layers. That is all of them if a CUDA graph skipped their hooks.

        The manager shows a block only when it has every slot, so this publishes the step's blocks.
        """
        succeeded = not failed and self.is_sound(plan)
        if succeeded:
            self._good_passes = plan.earlier_passes + (1 if plan.has_pass else 0)
        else:
            self._log.warn("no more blocks are saved: %s", "a forward pass has failed")
        self._verdicts += [(number, succeeded) for number in plan.pending_saves]
        if plan.saves:
            step, self._step = self._saves_of(plan), None
            if not succeeded:
                step.groups.clear()
            # The thread works in order, so this ends last.
            done = self._start_save(step, range(step.next_slot, self.slots.count))
            self._saves.update(dict.fromkeys(plan.saves, done))

    def is_sound(self, plan: Plan) -> bool:
        """Whether every forward pass before this plan has succeeded here.

        A worker goes on to the next step after an error, and computes from unwritten blocks. Most
        model runners call no hook for the step that failed, so it shows only in the count.
        """
        return self._good_passes >= plan.earlier_passes

    def _saves_of(self, plan: Plan) -> _StepSaves:
        if self._step is None or self._step.plan is not plan:
            saves = [
                save
                for number, save in plan.saves.items()
                if number > self._last_released
                and not self.loads.has_failed(save.depends_on)
                and self._copier.has_adapter_of(save)
            ]
            self._step = _StepSaves(plan, saves)
        return self._step

    def finish_saves(self, plan: Plan, last: int) -> None:
        """Waits for these saves and those that have started. Skips others up to that number."""
        if plan.saves:
            self.start_saves(plan)
        self._last_released, self._step = last, None
        self._save_thread.submit(lambda: None).result()

    def take_report(self) -> Report | None:
        report = self.loads.take_report()
        report.saves = [number for number, done in self._saves.items() if done.done()]
        stored = [self._saves.pop(number).result() for number in report.saves]
        report.stored_nothing = bool(stored) and not stored[-1]
        report.answers, report.drops = self._relay.take_answers(), self._take_drops()
        report.verdicts, self._verdicts = self._verdicts, []
        if report.saves or report.ended_loads:
            self._report_staging()
        return report if any(vars(report).values()) else None

    def _take_drops(self) -> dict[str, Drops]:
        if self._copier.host is None or self._reported_drops is None:
            return {}
        self._copier.host.drops.follow()
        if self._copier.host.drops.known == self._reported_drops:
            return {}
        self._reported_drops = self._copier.host.drops.known
        return {self.description.host: self._reported_drops}

    def close(self) -> None:
        """Finishes the transfers that have started."""
        self.loads.close()
        self._send_thread.shutdown()
        self._save_thread.shutdown()
        self.unregister()
        self._cache.close()

    def _report_staging(self) -> None:
        reason = self.slots.memory.staging_reason()
        if reason and reason != self._staging_reason:
            self._staging_reason = reason
            _logger.warning("OrbitKV copies through host memory, which is slower: %s", reason)

    # Copies.

    def _open(self, plan: Plan) -> Host | None:
        if self._copier.host is None and plan.geometries:
            own = [g for g in plan.geometries if g.host == self.description.host]
            self._copier.geometries = {geometry.group: geometry for geometry in own}
            ranks = [rank for geometry in own for rank in geometry.first_slots]
            self._is_first_on_host = self.slots.rank == min(ranks, default=None)
            if self.description.host != plan.geometries[0].host and self._is_first_on_host:
                self._reported_drops = Drops()
            try:
                self._copier.host = Host(self._cache, own, self._label)
            except Error as error:
                self._log.warn("cannot open a namespace: %s", error)
        return self._copier.host

    def _start_save(self, step: _StepSaves, slots: range) -> Future[bool]:
        """The result is whether the first block needs no more from this rank."""
        started_s, mark = time.monotonic(), step.plan.drop_marks.get(self.description.host)
        self._open(step.plan)
        copies = [self._copier.save(n, *blocks, slots, mark) for n, blocks in step.groups.items()]
        sent = self._send_thread.submit(self._send, copies)
        return self._save_thread.submit(self._finish_save, sent, copies, started_s)

    def _send(self, copies: list[Copy]) -> None:
        self._save_permits.acquire()
        for copy in copies:
            for operation in copy.operations:
                operation.send()

    def _finish_save(self, sent: Future[None], copies: list[Copy], started_s: float) -> bool:
        try:
            wait([sent])  # If that has failed, so does the wait for the operation.
            done = [(copy, self._copier.wait(copy)) for copy in copies]
            if any(copy.block_bytes for copy in copies):
                nbytes = sum(blocks * copy.block_bytes for copy, blocks in done)
                has_failed = any(blocks < copy.blocks for copy, blocks in done)
                self._record("save", nbytes, time.monotonic() - started_s, has_failed)
            return bool(done) and done[0][1] > 0
        finally:
            self._save_permits.release()
