"""Follows each load from its start to its report.

A load is copied in *stages*: one for each group of layers or, if a pass may begin meanwhile, for
each run of consecutive layers. The model's thread waits for a layer's stage before it queues that
layer's attention, so no kernel ever waits and the GPU cannot hang. A pass that calls no hooks of
layers waits for the whole load before it begins. _scheduler/step_loads.py has the other half.

A late load counts as failed. Its copy goes on, and the scheduler keeps its blocks from other use.
"""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import FIRST_COMPLETED, Future, ThreadPoolExecutor, wait
from dataclasses import dataclass, field
from typing import NamedTuple

from ..._client.errors import RateLimitedLog
from .._common.messages import Plan, Report, Transfer
from .._common.overlap import Progress, Start, rest_fits
from .copies import Copier, Copy, begin

# A load may read a long prompt from a disk or a peer, which must not hold up the others.
_THREADS = 8
# An engine with nothing else to do waits this long in a step for a load. Its empty steps would
# otherwise keep Python's lock from the thread that runs the load.
_IDLE_WAIT_S = 0.002
# A GPU copies this in about a millisecond. Each stage costs both processes an operation.
_MIN_STAGE_BYTES = 64 << 20
# Of slots. The last one's share of the pass follows the copy. A very long load has twice as many.
_RUNS = 8
# The client sends a longer restore in parts, one at a time, which later stages would overtake.
_REQUEST_BLOCKS = 1024
# Of the connection's 256, for one load. All loads of a step may take twice as many.
_MAX_REQUESTS = 32

_logger = logging.getLogger("orbitkv")


class Stage(NamedTuple):
    slots: range
    first_block: int  # its place in the transfer
    copy: Copy


@dataclass(eq=False)
class Load:
    request_id: str
    transfer: Transfer
    is_awaited: bool  # by its request, until vLLM has been told that it may run
    stages: list[Stage] = field(default_factory=list)  # none if it cannot start
    is_reported: bool = False
    # The rest changes only with Loads._progress.
    good_blocks: int = 0  # the leading ones that nothing has failed for
    ended_stages: int = 0
    is_late: bool = False
    busy_s: float = 0  # for which the link has served the ended stages
    progress_s: float = 0  # when the latest one ended

    @property
    def has_ended(self) -> bool:
        return self.ended_stages == len(self.stages)

    @property
    def has_failed(self) -> bool:
        return self.good_blocks < len(self.transfer.block_ids)

    def lacks(self, slot: int) -> bool:
        """Whether a pass has to wait before it reads that slot."""
        if self.has_failed or self.has_ended:
            return False
        return self.stages[self.ended_stages].slots.start <= slot

    def fits_under_its_pass(self, now_s: float) -> bool:
        assert self.transfer.costs is not None
        quiet_s = now_s - self.progress_s
        progress = Progress(len(self.stages), self.ended_stages, self.busy_s, quiet_s)
        return rest_fits(self.transfer.costs, progress)

    def may_run(self, now_s: float) -> bool:
        if self.has_ended:
            return True
        is_early = self.transfer.start is Start.IN_MID_COPY and not self.has_failed
        return is_early and self.fits_under_its_pass(now_s)


def _split(blocks: range, count: int) -> list[range]:
    return [blocks[n * len(blocks) // count : (n + 1) * len(blocks) // count] for n in range(count)]


def _count_requests(blocks: int) -> int:
    return -(-blocks // _REQUEST_BLOCKS)


def _in_order(loads: Sequence[Load]) -> list[tuple[Load, Stage]]:
    """As a pass needs them."""
    pairs = [(load, stage) for load in loads for stage in load.stages]
    return sorted(pairs, key=lambda pair: pair[1].slots.start)


class Loads:
    """Its public methods are for the model's thread.

    `record` is as for the Worker. With `fails_by_block`, vLLM keeps the blocks before a failed one.
    """

    def __init__(
        self,
        copier: Copier,
        block_bytes: int,
        fails_by_block: bool,
        record: Callable[[str, int, float, bool], None],
    ) -> None:
        self._copier, self._slots, self._record = copier, copier.slots, record
        self._block_bytes, self._fails_by_block = block_bytes, fails_by_block
        self._step_thread = ThreadPoolExecutor(1, "orbitkv-step-load")
        self._pool_threads = ThreadPoolExecutor(_THREADS, "orbitkv-load")
        # A copy to a GPU begins on its thread. Hits in the pool must not queue behind these.
        self._slow_threads = ThreadPoolExecutor(_THREADS, "orbitkv-slow-load")
        self._runs: list[Future[None]] = []
        self._progress = threading.Condition()
        # Until they are reported. One that has failed stays while the scheduler may name it.
        self._loads: list[Load] = []
        # vLLM clears new memory on the model's stream, so loads follow that until one has ended.
        self._is_memory_ready = False
        self._link_used_s = 0.0  # when the latest stage of any load ended
        self._report = Report()
        self._invalid_block_ids: set[int] = set()
        self._trusts_hooks = self._slots.waits_for_layers
        self._has_logged = False
        self._log = RateLimitedLog()
        # Of the current pass.
        self._awaited: Mapping[int, list[int]] = {}
        self._open: dict[int, Load] = {}
        self._unhooked_layers: set[str] = set()
        self._overlapped_bytes = 0
        self._patience_s = self._waited_s = 0.0

    @property
    def has_late_copy(self) -> bool:
        return any(load.is_late and not load.has_ended for load in self._loads)

    @property
    def is_in_doubt(self) -> bool:
        """Whether the current pass reads a load that may still fail."""
        return bool(self._awaited)

    def has_failed(self, numbers: Sequence[int]) -> bool:
        return any(each.has_failed for each in self._loads if each.transfer.load_number in numbers)

    def forget_memory(self) -> None:
        """Returns once no load writes to it."""
        wait(self._runs)
        self._is_memory_ready = False

    def close(self) -> None:
        for threads in self._step_thread, self._pool_threads, self._slow_threads:
            threads.shutdown()

    # The copies.

    def start(self, plan: Plan) -> None:
        """The manager serves operations in the order of their creation."""
        self._reap_runs()
        skips_stream = plan.starts_at_once and self._is_memory_ready
        loads = [
            Load(request_id, transfer, is_awaited=transfer.start is not Start.AT_ONCE)
            for request_id, transfer in plan.loads.items()
        ]
        self._loads += loads
        in_step = [load for load in loads if not load.is_awaited]
        if in_step and not self.has_late_copy:  # The batch must not wait for that manager again.
            self._start_together(in_step, skips_stream)
        for load in loads:
            if load.is_awaited:
                self._start_together([load], skips_stream)

    def _reap_runs(self) -> None:
        for ended in [each for each in self._runs if each.done()]:
            self._runs.remove(ended)
            ended.result()  # This raises what its thread has raised.

    def _start_together(self, loads: list[Load], skips_stream: bool) -> None:
        started_s, is_in_step = time.monotonic(), not loads[0].is_awaited
        if is_in_step:
            threads, is_queued, is_timed = self._step_thread, False, True
        elif loads[0].transfer.awaits_reads:
            threads, is_queued, is_timed = self._slow_threads, True, False
        else:  # One that queues behind others does not show the link's speed.
            threads, is_queued = self._pool_threads, len(self._runs) >= _THREADS
            is_timed = self._fails_by_block and not self._runs
        # Another thread would first have to get Python's lock. A queued load must send nothing.
        sends = skips_stream and not is_queued
        loads = [load for load in loads if self._copier.has_adapter_of(load.transfer)]
        for load, group, slots, blocks in self._divide(loads):
            hashes = load.transfer.hashes.cut(blocks.start, blocks.stop)
            ids = load.transfer.block_ids[blocks.start : blocks.stop]
            copy = self._copier.load(group, hashes, ids, slots, skips_stream)
            load.stages.append(Stage(slots, blocks.start, copy))
            load.good_blocks = len(load.transfer.block_ids)
            if sends:
                begin([copy])
        if is_in_step and not sends:  # The pass's patience begins after the GPU's earlier work.
            begin(stage.copy for _, stage in _in_order(loads))
        if loads:
            self._runs.append(threads.submit(self._run, loads, started_s, sends, is_timed))

    def _divide(self, loads: list[Load]) -> list[tuple[Load, int, range, range]]:
        """The group, slots and blocks of the stages, in the order in which a pass needs them."""
        all_slots, stages = range(self._slots.count), []
        count = self._count_runs_of_slots([len(load.transfer.block_ids) for load in loads])
        for load in loads:
            blocks = range(0)
            for group, size in load.transfer.runs:
                blocks = range(blocks.stop, blocks.stop + size)
                if load.transfer.costs is None or count == 1:
                    stages.append((load, group, all_slots, blocks))
                    continue
                parts = _split(blocks, _count_requests(size))
                for slots in _split(all_slots, count):
                    stages += [(load, group, slots, part) for part in parts]
        return sorted(stages, key=lambda stage: stage[2].start)

    def _count_runs_of_slots(self, sizes: list[int]) -> int:
        if not any(sizes) or not self._trusts_hooks or self._slots.memory.staging_reason():
            return 1
        most = sum(sizes) * self._block_bytes // _MIN_STAGE_BYTES
        count = min(most, 2 * _RUNS if most >= 8 * _RUNS else _RUNS, self._slots.count)
        requests = [_count_requests(blocks) for blocks in sizes]
        return max(
            min(count, _MAX_REQUESTS // max(requests), 2 * _MAX_REQUESTS // sum(requests)), 1
        )

    def _run(self, loads: list[Load], started_s: float, is_sent: bool, is_timed: bool) -> None:
        """On another thread. Waits for the copies of loads that have started together."""
        stages, copied, began_s = _in_order(loads), dict.fromkeys(loads, 0), started_s
        try:
            if self._fails_by_block and not is_sent:  # Several groups would take many requests.
                began_s = begin(stage.copy for _, stage in stages)
            for load, stage in stages:
                done = self._copier.wait(stage.copy)
                copied[load] += done * stage.copy.block_bytes
                with self._progress:
                    self._end_stage(load, done, began_s)
                    if load.has_ended and any(each.copy.block_bytes for each in load.stages):
                        seconds = load.progress_s - started_s
                        self._record("load", copied[load], seconds, load.has_failed)
                    if is_timed and all(each.has_ended and not each.has_failed for each in loads):
                        blocks = sum(len(each.transfer.block_ids) for each in loads)
                        self._report.copies.append((blocks, load.progress_s - began_s))
        finally:
            for load in loads:
                self._abandon(load)

    def _end_stage(self, load: Load, done: int, began_s: float) -> None:
        stage, now_s = load.stages[load.ended_stages], time.monotonic()
        load.busy_s += now_s - max(began_s, self._link_used_s)
        load.progress_s = self._link_used_s = now_s
        if done < stage.copy.blocks:
            load.good_blocks = min(load.good_blocks, stage.first_block + done)
        if done and stage.copy.operations:
            self._is_memory_ready = True
        load.ended_stages += 1
        self._progress.notify_all()

    def _abandon(self, load: Load) -> None:
        """After an exception in _run(). Closing an operation waits for its writes."""
        for stage in load.stages[load.ended_stages :]:
            for operation in stage.copy.operations:
                operation.close()
            with self._progress:
                self._end_stage(load, 0, 0)

    # A forward pass.

    def begin_pass(self, plan: Plan, calls_hooks: bool) -> None:
        self.end_pass()  # vLLM calls no more hooks in a step that has raised.
        if plan.idle and self._runs:
            wait(self._runs, _IDLE_WAIT_S, FIRST_COMPLETED)
        self._reap_runs()
        for load in list(self._loads):
            number = load.transfer.load_number
            if number is not None and number in plan.awaited:
                self._open[number] = load
            elif number is not None and number < plan.oldest_load and load.is_reported:
                self._loads.remove(load)
        if not plan.awaited:
            return
        self._awaited = plan.awaited
        costs = [load.transfer.costs for load in self._open.values()]
        prefill_s = sum(each.prefill_s or 0 for each in costs if each)
        self._patience_s, self._waited_s = plan.patience_s + 2 * prefill_s, 0
        if self.has_late_copy:  # The batch must not wait for that manager again.
            self._patience_s = 0
        self._await(0 if calls_hooks and self._trusts_hooks else self._slots.count - 1)
        with self._progress:
            pending = [load for load in self._open.values() if not load.has_failed]
            copies = [s.copy for load in pending for s in load.stages[load.ended_stages :]]
        if not copies:
            self.end_pass()
            return
        self._overlapped_bytes = sum(copy.blocks * copy.block_bytes for copy in copies)
        self._unhooked_layers = set(self._slots.slot_of)
        if not self._has_logged:
            self._has_logged = True
            _logger.info("OrbitKV overlaps loads with their forward pass")

    def wait_for_layer(self, name: str) -> None:
        """The model is about to queue the kernels that read this layer."""
        if name in self._unhooked_layers:
            self._await(self._slots.slot_of[name])
            self._unhooked_layers.remove(name)

    def _await(self, slot: int) -> None:
        started_s, loads = time.monotonic(), self._open.values()
        with self._progress:
            left_s = max(self._patience_s - self._waited_s, 0)
            self._progress.wait_for(lambda: not any(each.lacks(slot) for each in loads), left_s)
            for load in loads:
                if load.lacks(slot):
                    load.good_blocks, load.is_late = 0, True
                    self._log.warn(
                        "a load is repeated: %s", "the manager has not copied it in time"
                    )
        self._waited_s += time.monotonic() - started_s

    def end_pass(self) -> None:
        """Has vLLM discard the step of each request that may have read a block too early."""
        if not self._awaited:
            return
        if self._unhooked_layers:
            self._log.warn("loads no longer overlap: %s", "the model skips the hooks of layers")
            self._trusts_hooks = False
        with self._progress:
            if self._unhooked_layers:
                for load in self._open.values():
                    load.good_blocks = 0
            failed = [number for number, load in self._open.items() if load.has_failed]
            self._report.failed_loads += failed
        for number in failed:
            self._invalid_block_ids.update(self._awaited[number])
        if self._overlapped_bytes:
            self._record("overlap", self._overlapped_bytes, self._waited_s, bool(failed))
        self._awaited, self._open, self._unhooked_layers, self._overlapped_bytes = {}, {}, set(), 0

    # Reports. vLLM takes them through three hooks.

    def take_runnable_requests(self) -> tuple[set[str], set[str]]:
        """And those among them that must start again.

        vLLM learns that a numbered load has failed with the request's step, from every rank.
        """
        now_s, restarted = time.monotonic(), set()
        with self._progress:
            runnable = [load for load in self._loads if load.is_awaited and load.may_run(now_s)]
        for load in runnable:
            load.is_awaited = False
            if load.transfer.load_number is not None:
                continue
            self._loads.remove(load)
            if self._fails_by_block:
                self._invalid_block_ids.update(load.transfer.block_ids[load.good_blocks :])
            elif load.has_failed:
                _logger.warning("a load failed, so request %r starts again", load.request_id)
                restarted.add(load.request_id)
        return {load.request_id for load in runnable}, restarted

    def take_invalid_block_ids(self) -> set[int]:
        invalid, self._invalid_block_ids = self._invalid_block_ids, set()
        return invalid

    def take_report(self) -> Report:
        with self._progress:
            report, self._report = self._report, Report()
            for load in list(self._loads):
                number = load.transfer.load_number
                if load.is_reported or load.is_awaited or not load.has_ended:
                    continue
                assert number is not None
                if number in self._awaited:
                    continue
                load.is_reported = True
                report.ended_loads.append(number)
                if load.has_failed:
                    report.failed_loads.append(number)
                else:
                    self._loads.remove(load)
        return report
