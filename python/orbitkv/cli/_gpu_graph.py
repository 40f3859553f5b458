"""Replays a kernel graph like a decode step, and measures what copies beside it cost.

A GPU runs the kernels of one process at a time. If the driver makes the manager's copies with
kernels, they take time slices from the engine, which copies in the engine's own process do not.
"""

from __future__ import annotations

import contextlib
import ctypes
import math
import statistics
import threading
import time
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from ctypes import byref, c_float, c_uint64, c_void_p
from typing import Any, NamedTuple

from ._cuda import Gpu, GpuBuffer, has_call

# Each thread rewrites 16 bytes. The work is fixed, so a lost time slice makes the kernel longer.
_PTX = b"""
.version 6.0
.target sm_50
.address_size 64
.visible .entry touch(.param .u64 memory)
{
    .reg .u32 block, width, thread;
    .reg .u64 address, low, high;
    ld.param.u64 address, [memory];
    cvta.to.global.u64 address, address;
    mov.u32 block, %ctaid.x;
    mov.u32 width, %ntid.x;
    mov.u32 thread, %tid.x;
    mad.lo.u32 thread, block, width, thread;
    mad.wide.u32 address, thread, 16, address;
    ld.global.v2.u64 {low, high}, [address];
    add.u64 low, low, 1;
    add.u64 high, high, low;
    st.global.v2.u64 [address], {low, high};
    ret;
}
"""
_THREADS = 256
_THREAD_BLOCK_BYTES = 16 * _THREADS
_KERNELS = 256
_STEP_MS = 6.0
_MEMORY_BYTES = 512 << 20  # several times the largest L2 cache
_QUEUED_REPLAYS = 8
_CAPTURE_THREAD_LOCAL = 1
# The manager's copies are clearly worse if they add this much more of the graph's own time.
_CLEAR = {"median": 0.05, "p99": 0.15}


class Replays(NamedTuple):
    median_ms: float
    p99_ms: float


class Copier(NamedTuple):
    """Each call copies `nbytes` and waits for the end. A restore follows a save."""

    nbytes: int
    save: Callable[[], None]
    restore: Callable[[], None]


class Graph:
    """A chain of short memory-bound kernels on a stream of its own. `stack` frees it."""

    def __init__(self, ordinal: int, replays: int, stack: contextlib.ExitStack) -> None:
        self._gpu = gpu = Gpu(ordinal)
        self._replays, self._stack = replays, stack
        self._memory = stack.enter_context(contextlib.closing(GpuBuffer(gpu, _MEMORY_BYTES)))
        module, self._kernel = c_void_p(), c_void_p()
        gpu.call("cuModuleLoadData", byref(module), _PTX)
        stack.callback(gpu.call, "cuModuleUnload", module)
        gpu.call("cuModuleGetFunction", byref(self._kernel), module, b"touch")
        blocks = 2048
        for _ in range(3):  # A kernel's time is not quite proportional to its size.
            self._capture(blocks)
            blocks = math.ceil(blocks * _STEP_MS / self._replay(5).median_ms)
            blocks = min(blocks, _MEMORY_BYTES // _THREAD_BLOCK_BYTES)
        self._capture(blocks)
        self.alone = self._replay(replays)

    def describe(self) -> dict[str, Any]:
        times = {name: round(ms, 3) for name, ms in self.alone._asdict().items()}
        return {"gpu": self._gpu.ordinal, "kernels": _KERNELS, "replays": self._replays, **times}

    def _capture(self, blocks: int) -> None:
        gpu, graph, self._executable = self._gpu, c_void_p(), c_void_p()
        nbytes, address = blocks * _THREAD_BLOCK_BYTES, c_uint64()
        parameters = (c_void_p * 1)(ctypes.addressof(address))
        sizes = (blocks, 1, 1, _THREADS, 1, 1, 0)  # the grid, a thread block, shared memory
        gpu.call("cuStreamBeginCapture_v2", gpu.stream, _CAPTURE_THREAD_LOCAL)
        try:
            for index in range(_KERNELS):
                address.value = self._memory.address + index % (_MEMORY_BYTES // nbytes) * nbytes
                gpu.call("cuLaunchKernel", self._kernel, *sizes, gpu.stream, parameters, None)
        finally:
            gpu.call("cuStreamEndCapture", gpu.stream, byref(graph))
            self._stack.callback(gpu.call, "cuGraphDestroy", graph)
        gpu.call("cuGraphInstantiateWithFlags", byref(self._executable), graph, c_uint64(0))
        self._stack.callback(gpu.call, "cuGraphExecDestroy", self._executable)

    def _replay(self, count: int) -> Replays:
        """The GPU times replays that are queued back to back, so Python's pauses do not count."""
        gpu = self._gpu
        with contextlib.ExitStack() as stack:
            ends = [stack.enter_context(gpu.event()) for _ in range(count + 1)]
            for index, end in enumerate(ends):
                if index >= _QUEUED_REPLAYS:
                    gpu.await_event(ends[index - _QUEUED_REPLAYS], pause_s=0.002)
                gpu.call("cuGraphLaunch", self._executable, gpu.stream)
                gpu.call("cuEventRecord", end, gpu.stream)
            gpu.await_event(ends[-1], pause_s=0.002)
            times_ms = sorted(map(self._elapsed_ms, ends, ends[1:]))
        return Replays(statistics.median(times_ms), times_ms[math.ceil(0.99 * count) - 1])

    def _elapsed_ms(self, start: c_void_p, end: c_void_p) -> float:
        name = (
            "cuEventElapsedTime_v2" if has_call("cuEventElapsedTime_v2") else "cuEventElapsedTime"
        )
        elapsed = c_float()
        self._gpu.call(name, byref(elapsed), start, end)
        return elapsed.value

    def _beside(self, copy: Callable[[], None]) -> tuple[Replays, float]:
        """Also returns the seconds of a copy."""
        stop = threading.Event()

        def repeat() -> float:
            start_s, copies = time.perf_counter(), 0
            while copies == 0 or not stop.is_set():
                copy()
                copies += 1
            return (time.perf_counter() - start_s) / copies

        with ThreadPoolExecutor(1) as thread:
            copying = thread.submit(repeat)
            try:
                replays = self._replay(self._replays)
            finally:
                stop.set()
            return replays, copying.result()

    def measure(self, copier: Copier, rounds: int) -> dict[str, dict[str, float]]:
        """For each direction: its speed without and with the graph, and the graph's slowdown."""
        found = {}
        for direction, copy in (("save", copier.save), ("restore", copier.restore)):
            idle_s = statistics.median(seconds(copy) for _ in range(rounds))
            replays, busy_s = self._beside(copy)
            figures = {
                "gb_s": copier.nbytes / 1e9 / idle_s,
                "gb_s_beside_graph": copier.nbytes / 1e9 / busy_s,
                "median_ratio": replays.median_ms / self.alone.median_ms,
                "p99_ratio": replays.p99_ms / self.alone.p99_ms,
            }
            found[direction] = {name: round(value, 3) for name, value in figures.items()}
        return found


def seconds(action: Callable[[], object]) -> float:
    start_s = time.perf_counter()
    action()
    return time.perf_counter() - start_s


def format_cost(cost: Mapping[str, Mapping[str, float]]) -> str:
    return "  ".join(
        f"{direction} {each['gb_s']:6.2f} GB/s, "
        f"graph {each['median_ratio']:.2f} (p99 {each['p99_ratio']:.2f})"
        for direction, each in cost.items()
    )


def slowdown_warnings(row: Mapping[str, Any]) -> list[str]:
    """Without a batch call to compare with, the graph alone is the reference."""
    warnings = []
    for direction, ours in row["manager"].items():
        for figure, margin in _CLEAR.items():
            ratio, reference = ours[f"{figure}_ratio"], ""
            limit = 1 + margin
            if row["in_process"]:
                own = row["in_process"][direction][f"{figure}_ratio"]
                limit = max(own, 1) + margin
                reference = f", and {own:.2f} times beside the engine's own"
            if ratio > limit:
                warnings.append(
                    f"with pieces of {row['test']}, a decode step's {figure} time is {ratio:.2f} "
                    f"times as long beside the manager's {direction}s{reference}"
                )
                break
    return warnings
