"""A worker's side: the manager copies this rank's slots directly to and from the live KV tensors.

Every transfer starts on the model's thread, so on a GPU it follows the work that is already queued
on the model's stream: the kernels that fill a saved block, or that still use a block to be loaded.
A load skips that wait if the scheduler knows that no such work uses its blocks.
"""

from __future__ import annotations

import collections
import functools
import logging
import threading
import time
from collections.abc import Callable
from concurrent.futures import FIRST_COMPLETED, Future, ThreadPoolExecutor, wait
from typing import TYPE_CHECKING, Any

from vllm.distributed.parallel_state import get_pp_group, get_tp_group

from ..._adapter.drops import Drops
from ..._client.cache import Cache, Operation
from ..._client.chains import Chain
from ..._client.errors import Error, RateLimitedLog
from ..._portable.format import EXACT
from .._common.adapters import LoadedAdapters
from .._common.hosts import Host, Relay
from .._common.messages import MARKS, EndedSaves, Geometry, Plan, RankId, Transfer
from .._start.config import Options, fails_by_block
from .cell_slots import CellSlots
from .copies import Copy, begin, restore_some
from .pass_loads import PassLoad, PassLoads, Stage, in_order
from .slots import Slots

if TYPE_CHECKING:
    import torch
    from vllm.config import VllmConfig
    from vllm.v1.kv_cache_interface import KVCacheConfig

# An engine with nothing else to do waits this long in a step for a load. Its empty steps would
# otherwise keep Python's lock from the thread that runs the load.
_IDLE_WAIT_S = 0.002
# A load may read a long prompt from a disk or a peer, which must not hold up the others.
_LOAD_THREADS = 8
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
    """The saves of one step, as one transfer."""

    def __init__(self, plan: Plan, saves: list[Transfer]) -> None:
        self.plan = plan
        self.written: set[str] = set()
        self.next_slot = self.written_slots = 0
        groups: dict[int, tuple[Chain, list[int]]] = {}
        for save in saves:
            for group, hashes, block_ids in save.parts():
                all_hashes, all_ids = groups.setdefault(group, (Chain(), []))
                all_hashes.add(hashes)
                all_ids += block_ids
        self.transfer = Transfer()
        for group, blocks in groups.items():
            self.transfer.add(group, *blocks)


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
        self._rank, self._cache, self._label = _own_rank(), cache, options.label
        if options.share == EXACT:
            self._slots = Slots(cache, vllm_config, kv_caches, kv_cache_config)
        else:
            self._slots = CellSlots(
                cache, vllm_config, kv_caches, kv_cache_config, options.share, self._rank
            )
        self.description = self._slots.describe(options)
        self.description.capacity = cache.capacity()
        self._record, self._adapters = record, adapters
        self._geometries: dict[int, Geometry] = {}
        self._host: Host | None = None
        self._relay = Relay()
        self._reported_drops: Drops | None = None  # None unless this rank reports its host's
        self._drop_mark: int | None = None  # of the saves that are being started
        self._load_threads = ThreadPoolExecutor(_LOAD_THREADS, "orbitkv-load")
        self._step_load_thread = ThreadPoolExecutor(1, "orbitkv-step-load")
        # A copy to a GPU begins on its thread. Hits in the pool must not queue behind these.
        self._slow_load_threads = ThreadPoolExecutor(_LOAD_THREADS, "orbitkv-slow-load")
        # Saves are sent in their order, because a block without its parent may be refused.
        self._send_thread = ThreadPoolExecutor(1, "orbitkv-send")
        self._save_permits = threading.Semaphore(_OVERLAPPING_SAVES)
        self._save_thread = ThreadPoolExecutor(1, "orbitkv-save")
        self._loads: dict[str, tuple[Future[int], list[int]]] = {}
        self._saves: dict[int, Future[int]] = {}
        self._step: _StepSaves | None = None
        self._good_passes = 0  # the forward passes before the first that failed
        self._verdicts: list[tuple[int, bool]] = []
        # The scheduler no longer holds the blocks of saves up to this one.
        self._last_released = -1
        block_bytes = sum(self.description.slot_bytes)
        self._pass_loads = PassLoads(self._slots, block_bytes, self._wait_for_stage, record)
        self._pass_copies: list[Future[None]] = []
        self._started_plan: Plan | None = None
        # vLLM clears new memory on the model's stream, so loads follow that until one has ended.
        self._is_memory_ready = self._skips_stream = False
        self._copy_times: collections.deque[tuple[int, float]] = collections.deque()
        self._fails_by_block = fails_by_block(kv_cache_config)
        self._failed_block_ids: set[int] = set()
        self._log = RateLimitedLog()
        self._staging_reason: str | None = None
        self._verifies_loads = options.gpu_checksums
        self.reregister()

    def unregister(self) -> None:
        """Lets vLLM free or remap GPU memory. Transfers miss until reregister()."""
        wait([*self._saves.values(), *(done for done, _ in self._loads.values())])
        wait(self._pass_copies)
        self._slots.unregister()
        self._is_memory_ready = False

    def reregister(self) -> None:
        self._slots.reregister()
        if self._verifies_loads:
            self._slots.open_checks()

    # Loads.

    def start_loads(self, plan: Plan) -> None:
        """Further calls for the same plan do nothing."""
        if plan is self._started_plan:
            return
        self._started_plan = plan
        if plan.questions or plan.finishes or plan.releases:
            self._serve_scheduler(plan)
        if not plan.loads:
            return
        self._skips_stream = plan.starts_at_once and self._is_memory_ready
        for ended in [each for each in self._pass_copies if each.done()]:
            self._pass_copies.remove(ended)
            ended.result()  # This raises what its thread has raised.
        if in_step := [each for each in plan.loads.values() if each.is_in_step]:
            self._start_pass_loads(plan, in_step, None)
        for request_id, transfer in plan.loads.items():
            if transfer.load_number is None:
                self._loads[request_id] = self._load(plan, transfer)
            elif not transfer.is_in_step:
                self._start_pass_loads(plan, [transfer], request_id)

    def _start_pass_loads(
        self, plan: Plan, transfers: list[Transfer], waiting_request: str | None
    ) -> None:
        """The manager serves operations in the order of their creation."""
        started_s, host, is_in_step = time.monotonic(), self._open(plan), waiting_request is None
        is_stalled = is_in_step and self._pass_loads.has_late_copy
        loads, startable = [], {}
        for transfer in transfers:
            assert transfer.load_number is not None
            loads.append(PassLoad(transfer.load_number, transfer.overlap, waiting_request))
            if not is_stalled and self._has_adapter_of(transfer, may_come_later=True):
                startable[loads[-1]] = transfer
        # Another thread would first have to get Python's lock. A queued load must send nothing.
        sends = self._skips_stream and (is_in_step or self._count_loads() < _LOAD_THREADS)
        for load, slots, blocks in self._pass_loads.divide(startable):
            transfer = startable[load]
            ((group, _),) = transfer.runs
            hashes = transfer.hashes.cut(blocks.start, blocks.stop)
            copy = self._copy("load", host, group, hashes, transfer.block_ids[blocks], slots)
            load.stages.append(Stage(slots, copy))
            if sends:
                begin([copy])
        if is_in_step and not sends:  # The pass's patience begins after the GPU's earlier work.
            begin(stage.copy for _, stage in in_order(loads))
        for load in loads:
            self._pass_loads.add(load)
        threads = self._step_load_thread if is_in_step else self._load_threads
        is_timed = is_in_step or self._count_loads() == 0
        run = threads.submit(self._pass_loads.run, loads, started_s, sends, is_timed)
        self._pass_copies.append(run)

    def _count_loads(self) -> int:
        """Those under way. One that queues behind others does not show the link's speed."""
        return len(self._loads) + len(self._pass_copies)

    def _wait_for_stage(self, copy: Copy) -> int:
        blocks = self._wait(copy)
        if blocks:
            self._is_memory_ready = True
        return blocks

    def begin_pass(self, plan: Plan, calls_hooks: bool = False) -> None:
        """Call it in every step. With `calls_hooks`, wait_for_layer() follows for each layer."""
        self.start_loads(plan)
        self._pass_loads.begin_pass(plan, calls_hooks)
        if plan.idle and (self._loads or self._pass_loads):
            loads: list[Future[Any]] = [done for done, _ in self._loads.values()]
            loads += [each for each in self._pass_copies if not each.done()]
            wait(loads, _IDLE_WAIT_S, FIRST_COMPLETED)

    def wait_for_layer(self, name: str) -> None:
        self._pass_loads.wait_for_layer(name)

    def end_pass(self) -> None:
        self._pass_loads.end_pass()

    def _serve_scheduler(self, plan: Plan) -> None:
        host = self._open(plan)
        if self._is_first_on_host():
            self._relay.start(host, plan)

    def _is_first_on_host(self) -> bool:
        ranks = [rank for geometry in self._geometries.values() for rank in geometry.first_slots]
        return self._rank == min(ranks, default=None)

    def drop(self, plan: Plan) -> str | None:
        """Drops the namespaces of this host, if no other rank does. Returns why it has failed."""
        host = self._open(plan)
        if not self._is_first_on_host():
            return None
        if host is None:
            return "a namespace cannot be opened"
        try:
            host.drop()
        except Error as error:
            return str(error)
        return None

    def _load(self, plan: Plan, transfer: Transfer) -> tuple[Future[int], list[int]]:
        if not self._has_adapter_of(transfer, may_come_later=True):
            return self._load_threads.submit(lambda: 0), transfer.block_ids
        return self._start("load", plan, transfer, range(self._slots.count)), transfer.block_ids

    def _has_adapter_of(self, transfer: Transfer, may_come_later: bool = False) -> bool:
        if transfer.adapter is None:
            return True
        return self._adapters is not None and self._adapters.agree_with(
            transfer.adapter, may_come_later
        )

    def take_ended_loads(self) -> tuple[set[str], set[str]]:
        """The requests that may run now, and those among them that must start again."""
        ended = {request_id for request_id, (done, _) in self._loads.items() if done.done()}
        failed = set()
        for request_id in ended:
            done, block_ids = self._loads.pop(request_id)
            if self._fails_by_block:
                self._failed_block_ids.update(block_ids[done.result() :])
            elif done.result() < len(block_ids):
                _logger.warning("a load failed, so request %r starts again", request_id)
                failed.add(request_id)
        if ended:
            self._report_staging()
        return ended | self._pass_loads.take_runnable_requests(), failed

    def take_failed_block_ids(self) -> set[int]:
        failed, self._failed_block_ids = self._failed_block_ids, set()
        return failed | self._pass_loads.take_invalid_block_ids()

    # Saves.

    def save_layer(self, plan: Plan, name: str) -> None:
        """The kernels that write this layer have been queued. The last slot is left for the end."""
        if not (plan.saves and plan.fresh and self._slots.has_hooks and self.is_sound(plan)):
            return
        if self._pass_loads.is_in_doubt:  # The load of a later layer may still fail.
            return
        step, layers = self._saves_of(plan), self._slots.layers
        step.written.add(name)
        while step.written_slots < len(layers) - 1 and layers[step.written_slots] <= step.written:
            step.written_slots += 1
        slots = range(step.next_slot, step.written_slots)
        block_bytes = sum(self.description.slot_bytes[slots.start : slots.stop])
        if slots and block_bytes * len(step.transfer.hashes) >= _MIN_SAVE_BYTES:
            self._start("save", plan, step.transfer, slots)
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
                step.transfer = Transfer()
            # The thread works in order, so this ends last.
            done = self._start(
                "save", plan, step.transfer, range(step.next_slot, self._slots.count)
            )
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
                and not self._pass_loads.has_failed(save.depends_on)
                and self._has_adapter_of(save)
            ]
            self._step = _StepSaves(plan, saves)
            self._drop_mark = plan.drop_marks.get(self.description.host)
        return self._step

    def finish_saves(self, plan: Plan, last: int) -> None:
        """Waits for these saves and those that have started. Skips others up to that number."""
        if plan.saves:
            self.start_saves(plan)
        self._last_released, self._step = last, None
        self._save_thread.submit(lambda: None).result()

    def take_ended_saves(self) -> EndedSaves | None:
        ended = [number for number, done in self._saves.items() if done.done()]
        stored = [self._saves.pop(number).result() for number in ended]
        answers, verdicts, self._verdicts = self._relay.take_answers(), self._verdicts, []
        report = EndedSaves(ended, bool(stored) and stored[-1] == 0, answers, verdicts)
        report.copies = [self._copy_times.popleft() for _ in range(len(self._copy_times))]
        self._pass_loads.report(report)
        if ended or report.ended_loads:
            self._report_staging()
        has_loads = report.failed_loads or report.ended_loads or report.copies
        report.drops = self._take_drops()
        return report if ended or answers or verdicts or has_loads or report.drops else None

    def _take_drops(self) -> dict[str, Drops]:
        if self._host is None or self._reported_drops is None:
            return {}
        self._host.drops.follow()
        if self._host.drops.known == self._reported_drops:
            return {}
        self._reported_drops = self._host.drops.known
        return {self.description.host: self._reported_drops}

    def close(self) -> None:
        """Finishes the transfers that have started."""
        self._load_threads.shutdown()
        self._step_load_thread.shutdown()
        self._slow_load_threads.shutdown()
        self._send_thread.shutdown()
        self._save_thread.shutdown()
        self.unregister()
        self._cache.close()

    def _report_staging(self) -> None:
        reason = self._slots.staging_reason()
        if reason and reason != self._staging_reason:
            self._staging_reason = reason
            _logger.warning("OrbitKV copies through host memory, which is slower: %s", reason)

    # Copies.

    def _open(self, plan: Plan) -> Host | None:
        if self._host is None and plan.geometries:
            own = [g for g in plan.geometries if g.host == self.description.host]
            self._geometries = {geometry.group: geometry for geometry in own}
            if self.description.host != plan.geometries[0].host and self._is_first_on_host():
                self._reported_drops = Drops()
            try:
                self._host = Host(self._cache, own, self._label)
            except Error as error:
                self._log.warn("cannot open a namespace: %s", error)
        return self._host

    def _start(self, kind: str, plan: Plan, transfer: Transfer, slots: range) -> Future[int]:
        """The result is the number of leading blocks that need no more from this rank."""
        started_s, host = time.monotonic(), self._open(plan)
        copies = [self._copy(kind, host, *part, slots) for part in transfer.parts()]
        if kind == "load" and transfer.awaits_reads:
            return self._slow_load_threads.submit(self._finish, kind, copies, started_s)
        if kind == "load" and self._fails_by_block and self._count_loads() == 0:
            return self._load_threads.submit(self._finish_and_time, copies, started_s)
        if kind == "load":
            return self._load_threads.submit(self._finish, kind, copies, started_s)
        sent = self._send_thread.submit(self._send, copies)
        return self._save_thread.submit(self._finish_save, sent, copies, started_s)

    def _finish_and_time(self, copies: list[Copy], started_s: float) -> int:
        """The scheduler learns from it which hits are short enough for their step."""
        began_s = begin(copies)
        blocks = self._finish("load", copies, started_s)
        if blocks and (seconds := time.monotonic() - began_s) > 0:
            self._copy_times.append((blocks, seconds))
            self._is_memory_ready = True
        return blocks

    def _send(self, copies: list[Copy]) -> None:
        self._save_permits.acquire()
        for copy in copies:
            for operation in copy.operations:
                operation.send()

    def _finish_save(self, sent: Future[None], copies: list[Copy], started_s: float) -> int:
        try:
            wait([sent])  # If that has failed, so does the wait for the operation.
            return self._finish("save", copies, started_s)
        finally:
            self._save_permits.release()

    def _copy(
        self,
        kind: str,
        host: Host | None,
        group: int,
        hashes: Chain,
        block_ids: list[int],
        slots: range,
    ) -> Copy:
        geometry = self._geometries.get(group)
        if (
            geometry is None
            or self._rank not in geometry.first_slots
            or (kind == "save" and not geometry.is_saved_by(self._rank))
            or slots.start >= len(geometry.slot_bytes)  # MARKS has only one slot.
        ):
            return Copy([], len(hashes), 0)
        operations: list[Operation] = []
        block_bytes, check = geometry.bytes_of(self._rank, slots), None
        try:
            if host:
                blocks = host.namespaces[group]
                keys, ids = geometry.stored_keys(hashes), self._slots.stored_ids(block_ids)
                layouts = self._slots.layouts(geometry, self._rank, slots)
                if kind == "load" and group != MARKS:
                    repeat = functools.partial(restore_some, blocks, keys, layouts, ids)
                    check = self._slots.checks.plan(slots, block_ids, block_bytes, repeat)
                restore = functools.partial(
                    blocks.start_restore,
                    at_once=self._skips_stream,
                    checksums=check.checksums if check else None,
                )
                save = functools.partial(blocks.start_save, drop_mark=self._drop_mark)
                start = restore if kind == "load" else save
                for layout in layouts:
                    operations.append(start(keys, layout, ids))
        except Error as error:
            self._log.warn("cannot start a transfer: %s", error)
            while operations:
                operations.pop().close()
        return Copy(operations, len(hashes), block_bytes, geometry.parts, check)

    def _finish(self, kind: str, copies: list[Copy], started_s: float) -> int:
        leading, nbytes, whole = 0, 0, True
        for copy in copies:
            done = self._wait(copy) if copy.block_bytes else copy.blocks
            if whole:
                leading += done
            if done < copy.blocks:
                whole = False
            nbytes += done * copy.block_bytes
        if any(copy.block_bytes for copy in copies):
            self._record(kind, nbytes, time.monotonic() - started_s, not whole)
        return leading

    def _wait(self, copy: Copy) -> int:
        """The number of leading blocks that were copied."""
        try:
            if len(copy.operations) > 1:  # Otherwise a sliding lease would be read for each.
                for operation in copy.operations:
                    operation.send()
            blocks = min((each.wait() or 0 for each in copy.operations), default=0) // copy.parts
            return self._slots.checks.count_correct(copy.check, blocks) if copy.check else blocks
        except Error as error:
            self._log.warn("a transfer failed: %s", error)
            return 0
        finally:
            for operation in copy.operations:
                operation.close()
