"""Follows the loads that a forward pass may have to wait for; see _scheduler/step_loads.py.

Such a load is copied in *stages* of consecutive layers. The model's thread waits for a layer's
stage before it queues that layer's attention, so no kernel ever waits and the GPU cannot hang.
A pass that calls no hooks of layers waits for the whole load before it begins.

A late load counts as failed. Its copy goes on, and the scheduler keeps its blocks from other use.
"""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from ..._client.errors import RateLimitedLog
from .._common.messages import EndedSaves, Overlap, Plan, Transfer
from .copies import Copy, begin
from .slots import Slots

# A GPU copies this in about a millisecond. Each stage costs both processes an operation.
_MIN_STAGE_BYTES = 64 << 20
# Of slots. The last one's share of the pass follows the copy. A very long load has twice as many.
_RUNS = 8
# The client sends a longer restore in parts, one at a time, which later stages would overtake.
_REQUEST_BLOCKS = 1024
# Of the connection's 256, for one load. All loads of a step may take twice as many.
_MAX_REQUESTS = 32
# A request runs one to two steps after a worker has reported its load.
_LEAD_STEPS = 1.5


class Stage(NamedTuple):
    slots: range
    copy: Copy


@dataclass(eq=False)
class PassLoad:
    number: int
    overlap: Overlap | None
    waiting_request: str | None  # until vLLM has been told that it may run
    stages: list[Stage] = field(default_factory=list)  # none if it cannot start
    # The rest changes only with PassLoads._progress.
    ended_stages: int = 0
    has_failed: bool = False
    is_late: bool = False
    busy_s: float = 0  # for which the link has served the ended stages
    progress_s: float = 0  # when the latest one ended

    @property
    def has_ended(self) -> bool:
        return self.ended_stages == len(self.stages)

    def lacks(self, slot: int) -> bool:
        """Whether a pass has to wait before it reads that slot."""
        if self.has_failed or self.has_ended:
            return False
        return self.stages[self.ended_stages].slots.start <= slot

    def fits_under_its_pass(self, now_s: float) -> bool:
        """Whether its request could run from the next step on without delaying the batch."""
        if self.overlap is None or self.has_failed or self.ended_stages == 0:
            return False
        count, (copy_s, prefill_s, step_s) = len(self.stages), self.overlap
        stage_s = max(self.busy_s / self.ended_stages, copy_s / count)
        quiet_s = now_s - self.progress_s
        if quiet_s > 2 * stage_s:  # The manager has stalled, or serves another load.
            return False
        left_s = (count - self.ended_stages) * stage_s - min(quiet_s, stage_s)
        return left_s <= (prefill_s + step_s) * (count - 1) / count + _LEAD_STEPS * step_s


def _split(total: int, count: int) -> list[range]:
    return [range(n * total // count, (n + 1) * total // count) for n in range(count)]


def _count_requests(blocks: int) -> int:
    return -(-blocks // _REQUEST_BLOCKS)


def in_order(loads: Sequence[PassLoad]) -> list[tuple[PassLoad, Stage]]:
    """As a pass needs them."""
    pairs = [(load, stage) for load in loads for stage in load.stages]
    return sorted(pairs, key=lambda pair: pair[1].slots.start)


class PassLoads:
    """run() is for a helper thread, and everything else for the model's.

    `wait` returns the leading blocks of a copy that have arrived. `record` is as for the Worker.
    """

    def __init__(
        self,
        slots: Slots,
        block_bytes: int,
        wait: Callable[[Copy], int],
        record: Callable[[str, int, float, bool], None],
    ) -> None:
        self._slots, self._wait, self._record = slots, wait, record
        self._block_bytes = block_bytes
        self._progress = threading.Condition()
        self._link_used_s = 0.0  # when the latest stage of any load ended
        self._copy_times: list[tuple[int, float]] = []
        self._loads: dict[int, PassLoad] = {}  # by number, until their end is reported
        self._failed: set[int] = set()  # while the scheduler may still name them
        self._failures_to_report: list[int] = []
        self._invalid_block_ids: set[int] = set()
        self._trusts_hooks = slots.waits_for_layers
        self._has_logged = False
        self._log = RateLimitedLog()
        # Of the current pass.
        self._awaited: Mapping[int, list[int]] = {}
        self._open: list[PassLoad] = []
        self._unhooked_layers: set[str] = set()
        self._overlapped_bytes = 0
        self._patience_s = self._waited_s = 0.0

    def __len__(self) -> int:
        return len(self._loads)

    @property
    def has_late_copy(self) -> bool:
        return any(load.is_late and not load.has_ended for load in self._loads.values())

    @property
    def is_in_doubt(self) -> bool:
        """Whether the current pass reads a load that may still fail."""
        return bool(self._awaited)

    def has_failed(self, numbers: Sequence[int]) -> bool:
        return not self._failed.isdisjoint(numbers)

    def divide(self, loads: Mapping[PassLoad, Transfer]) -> list[tuple[PassLoad, range, slice]]:
        """The slots and blocks of the stages, in the order in which one pass will need them."""
        slots, stages = self._slots.count, []
        sizes = {load: len(transfer.hashes) for load, transfer in loads.items()}
        count = self._count_runs_of_slots(list(sizes.values()))
        for load, blocks in sizes.items():
            if load.overlap is None or count == 1:
                stages.append((load, range(slots), slice(0, blocks)))
                continue
            for run in _split(slots, count):
                parts = _split(blocks, _count_requests(blocks))
                stages += [(load, run, slice(part.start, part.stop)) for part in parts]
        return sorted(stages, key=lambda stage: stage[1].start)

    def _count_runs_of_slots(self, sizes: list[int]) -> int:
        if not sizes or not self._trusts_hooks or self._slots.staging_reason():
            return 1
        most = sum(sizes) * self._block_bytes // _MIN_STAGE_BYTES
        count = min(most, 2 * _RUNS if most >= 8 * _RUNS else _RUNS, self._slots.count)
        requests = [_count_requests(blocks) for blocks in sizes]
        return max(
            min(count, _MAX_REQUESTS // max(requests), 2 * _MAX_REQUESTS // sum(requests)), 1
        )

    def add(self, load: PassLoad) -> None:
        if not load.stages:
            load.has_failed = True
        self._loads[load.number] = load

    def run(
        self, loads: Sequence[PassLoad], started_s: float, is_sent: bool, is_timed: bool
    ) -> None:
        """Waits for the copies of loads that have started together."""
        stages, copied = in_order(loads), dict.fromkeys(loads, 0)
        try:
            began_s = started_s if is_sent else begin(stage.copy for _, stage in stages)
            for load, (_, copy) in stages:
                done = self._wait(copy) if copy.block_bytes else copy.blocks
                copied[load] += done * copy.block_bytes
                if load.ended_stages + 1 == len(load.stages) and copy.block_bytes:
                    has_failed = load.has_failed or done < copy.blocks
                    self._record("load", copied[load], time.monotonic() - started_s, has_failed)
                with self._progress:
                    self._end_stage(load, began_s, is_whole=done == copy.blocks)
                    if is_timed and all(each.has_ended and not each.has_failed for each in loads):
                        blocks = sum(
                            each.copy.blocks for _, each in stages if each.slots.start == 0
                        )
                        self._copy_times.append((blocks, load.progress_s - began_s))
        finally:
            for load in loads:
                self._abandon(load)

    def _end_stage(self, load: PassLoad, began_s: float, is_whole: bool) -> None:
        now_s = time.monotonic()
        load.busy_s += now_s - max(began_s, self._link_used_s)
        load.progress_s = self._link_used_s = now_s
        if not is_whole:
            load.has_failed = True
        load.ended_stages += 1
        self._progress.notify_all()

    def _abandon(self, load: PassLoad) -> None:
        """After an exception in run(). Closing an operation waits for its writes."""
        for stage in load.stages[load.ended_stages :]:
            for operation in stage.copy.operations:
                operation.close()
            with self._progress:
                self._end_stage(load, 0, is_whole=False)

    # A forward pass.

    def begin_pass(self, plan: Plan, calls_hooks: bool) -> None:
        self.end_pass()  # vLLM calls no more hooks in a step that has raised.
        if self._failed:
            self._failed = {number for number in self._failed if number >= plan.oldest_load}
        if not plan.awaited:
            return
        self._awaited = plan.awaited
        self._open = [self._loads[number] for number in plan.awaited if number in self._loads]
        prefill_s = sum(load.overlap.prefill_s for load in self._open if load.overlap)
        self._patience_s, self._waited_s = plan.patience_s + 2 * prefill_s, 0
        if self.has_late_copy:  # The batch must not wait for that manager again.
            self._patience_s = 0
        self._await(0 if calls_hooks and self._trusts_hooks else self._slots.count - 1)
        with self._progress:
            pending = [load for load in self._open if not load.has_failed]
            copies = [s.copy for load in pending for s in load.stages[load.ended_stages :]]
        if not copies:
            self.end_pass()
            return
        self._overlapped_bytes = sum(copy.blocks * copy.block_bytes for copy in copies)
        self._unhooked_layers = set(self._slots.slot_of)
        if not self._has_logged:
            self._has_logged = True
            logging.getLogger("orbitkv").info("OrbitKV overlaps loads with their forward pass")

    def wait_for_layer(self, name: str) -> None:
        """The model is about to queue the kernels that read this layer."""
        if name in self._unhooked_layers:
            self._await(self._slots.slot_of[name])
            self._unhooked_layers.remove(name)

    def _await(self, slot: int) -> None:
        started_s = time.monotonic()
        with self._progress:
            left_s = max(self._patience_s - self._waited_s, 0)
            self._progress.wait_for(lambda: not any(n.lacks(slot) for n in self._open), left_s)
            for load in self._open:
                if load.lacks(slot):
                    load.has_failed = load.is_late = True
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
            for load in self._open:
                if self._unhooked_layers:
                    load.has_failed = True
                if load.has_failed:
                    self._failed.add(load.number)
        failed = [number for number in self._awaited if number in self._failed]
        for number in failed:
            self._invalid_block_ids.update(self._awaited[number])
        self._failures_to_report += failed
        if self._overlapped_bytes:
            self._record("overlap", self._overlapped_bytes, self._waited_s, bool(failed))
        self._awaited, self._open, self._unhooked_layers, self._overlapped_bytes = {}, [], set(), 0

    # Reports.

    def take_runnable_requests(self) -> set[str]:
        """Also after a failure: vLLM learns of that with the request's step, from every rank."""
        now_s, runnable = time.monotonic(), set()
        with self._progress:
            for load in self._loads.values():
                if load.waiting_request and (load.has_ended or load.fits_under_its_pass(now_s)):
                    runnable.add(load.waiting_request)
                    load.waiting_request = None
        return runnable

    def take_invalid_block_ids(self) -> set[int]:
        invalid, self._invalid_block_ids = self._invalid_block_ids, set()
        return invalid

    def report(self, report: EndedSaves) -> None:
        report.failed_loads, self._failures_to_report = self._failures_to_report, []
        with self._progress:
            report.copies += self._copy_times
            self._copy_times.clear()
            for number, load in list(self._loads.items()):
                if not load.has_ended or load.waiting_request or number in self._awaited:
                    continue
                del self._loads[number]
                report.ended_loads.append(number)
                if load.has_failed:
                    self._failed.add(number)
                    report.failed_loads.append(number)
