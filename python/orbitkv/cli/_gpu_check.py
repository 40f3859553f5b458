"""Verify copies between each GPU and a running manager, and measure their speed and cost."""

from __future__ import annotations

import argparse
import contextlib
import itertools
import json
import os
import random
import statistics
import sys
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, NamedTuple

from .._client.cache import Cache, Operation, connect
from .._client.errors import Error
from .._client.layout import Layout, Piece
from ._cuda import Batch, Gpu, GpuBuffer, HostMemory, VirtualBuffer, gpu_count, why_no_descriptors
from ._gpu_graph import Copier, Graph, format_cost, seconds, slowdown_warnings
from ._gpu_report import copies_of_manager, describe_gpu, describe_host, describe_manager
from ._gpu_sizing import Restore, size, socket_warnings

_MIB = 1 << 20
# The limits of a copy beside the graph. It lies within one pinned part of host memory, and drivers
# have crashed on batches of 50,000 pieces.
_GRAPH_COPY_BYTES, _GRAPH_COPY_PIECES = 1024 * _MIB, 32768
_TRUE = ("1", "t", "true", "y", "yes", "on")  # as liborbitkv reads a variable
_REPORT = "orbitkv-gpu-check.json"
_IPC_ADVICE = 'CUDA IPC works, so give vLLM\'s connector the option "orbitkv.force_cuda_ipc": true'
_BATCH_ADVICE = (
    "Copies without the driver's batch call were correct, so try the manager with "
    "--disable-gpu-batch, and engines and this check with ORBITKV_DISABLE_GPU_BATCH=true"
)


class _Shape(NamedTuple):
    """How an engine lays out its blocks. A piece is one layer of one block in one rank."""

    piece_kib: int
    example: str = ""
    blocks_outermost: bool = False

    @property
    def layers(self) -> int:
        """A block has at most 1 MiB."""
        return max(min(1024 // self.piece_kib, 80), 1)

    @property
    def contiguous_kib(self) -> int:
        return self.piece_kib * (self.layers if self.blocks_outermost else 1)


_USUAL = _Shape(64)
_MODELS = [
    _Shape(8, "1 KV head of 128, BF16, 16 tokens"),
    _Shape(16, "1 KV head of 128, FP8, 64 tokens"),
    _Shape(16, "the same, with blocks outermost", blocks_outermost=True),
    _Shape(32, "1 KV head of 128, BF16, 64 tokens"),
    _Shape(72, "MLA, BF16, 64 tokens"),
    _Shape(256, "8 KV heads of 128, BF16, 64 tokens"),
]


class _Pattern:
    """Random bytes that all GPUs share. Each write starts at another byte, so its pieces differ."""

    _STARTS = 1024  # the smallest piece
    _PERIOD = 10_000_019  # A prime, so that pieces begin at different places in it.

    def __init__(self, nbytes: int) -> None:
        self._memory = HostMemory(nbytes + self._STARTS)
        self.data = self._memory.data
        period = os.urandom(min(len(self.data), self._PERIOD))
        while left := len(self.data) - self.data.tell():
            self.data.write(period[:left])
        self.read_back = bytearray(nbytes)  # Fresh memory for each comparison would be slow.
        self._writes = itertools.count()

    def pinned(self, gpu: Gpu) -> contextlib.AbstractContextManager[None]:
        """For all GPUs. A write from pageable memory may end at once, and then tests no order."""
        return self._memory.pinned(gpu)

    def start_write(self, buffer: GpuBuffer, nbytes: int) -> int:
        """Returns where in `data` the bytes begin."""
        start = next(self._writes) % self._STARTS
        self._memory.start_upload(buffer, nbytes, start)
        return start


def _bus_rates(buffer: GpuBuffer, host: HostMemory, rounds: int) -> list[float]:
    """A plain copy of the whole buffer from and to the GPU, with pinned host memory."""

    def rate(start_copy: Callable[[GpuBuffer, int], None]) -> float:
        def run() -> None:
            start_copy(buffer, buffer.nbytes)
            buffer.gpu.synchronize()

        return buffer.nbytes / 1e9 / statistics.median(seconds(run) for _ in range(rounds))

    with host.pinned(buffer.gpu):
        return [rate(host.start_download), rate(host.start_upload)]


def _links_gb_s(buffers: Sequence[GpuBuffer], host: HostMemory, rounds: int) -> float:
    """Plain copies to all GPUs at once, because several can share a PCIe switch."""

    def run() -> None:
        for buffer in buffers:
            host.start_upload(buffer, buffer.nbytes)
        for buffer in buffers:
            buffer.gpu.synchronize()

    with host.pinned(buffers[0].gpu):
        median_s = statistics.median(seconds(run) for _ in range(rounds))
    return sum(buffer.nbytes for buffer in buffers) / 1e9 / median_s


class _Trip:
    """Scattered blocks in the first `nbytes` of a buffer, which are restored to other places."""

    def __init__(
        self, cache: Cache, buffer: GpuBuffer, pattern: _Pattern, shape: _Shape, nbytes: int
    ) -> None:
        piece = shape.piece_kib << 10
        block = shape.layers * piece
        count = nbytes // block
        stride, step = (block, piece) if shape.blocks_outermost else (piece, count * piece)
        self.nbytes, self._buffer, self._shape = count * block, buffer, shape
        self._pieces = [Piece(buffer, piece, stride, i * step) for i in range(shape.layers)]
        self._layout, self._stride = Layout(self._pieces), stride
        self._sources, self._targets = (random.sample(range(count), count) for _ in range(2))
        self.blocks = cache.namespace("orbitkv gpu-check", block)
        self._pattern, self._start = pattern, 0
        self._keys: list[bytes] = []

    def _finish(self, operation: Operation, what: str) -> None:
        with operation:
            if (done := operation.wait()) != len(self._keys):
                cause = (
                    "the manager does not answer"
                    if operation.unavailable
                    else "has the pool room for --mib? If so, see the manager's log"
                )
                raise Error(f"only {done} of {len(self._keys)} blocks were {what} ({cause})")

    def new_keys(self) -> None:
        self._keys = [random.randbytes(16) for _ in self._sources]

    def save(self) -> None:
        self._finish(self.blocks.start_save(self._keys, self._layout, self._sources), "saved")

    def restore(self) -> None:
        self._finish(self.blocks.start_restore(self._keys, self._layout, self._targets), "restored")

    def by_manager(self) -> Copier:
        def save() -> None:
            self.new_keys()
            self.save()

        return Copier(self.nbytes, save, self.restore)

    def by_batch_call(self, host_address: int) -> Copier:
        """The same pieces, with whole blocks in pinned memory, as an engine's offloading has."""
        gpu, base, nbytes = self._buffer.gpu, self._buffer.address, self._shape.contiguous_kib << 10
        pieces = self._pieces[:1] if self._shape.blocks_outermost else self._pieces
        sources, targets = (
            [base + piece.offset + i * self._stride for i in ids for piece in pieces]
            for ids in (self._sources, self._targets)
        )
        host = range(host_address, host_address + self.nbytes, nbytes)
        save, restore = Batch(gpu, host, sources, nbytes), Batch(gpu, targets, host, nbytes)
        return Copier(self.nbytes, save.run, restore.run)

    # The writes are not waited for: the copies must follow them by themselves.

    def write_and_save(self) -> None:
        self._start = self._pattern.start_write(self._buffer, self.nbytes)
        self.save()

    def overwrite_and_restore(self) -> None:
        self._pattern.start_write(self._buffer, self.nbytes)
        self.restore()

    def compare(self) -> None:
        restored, saved = self._pattern.read_back, memoryview(self._pattern.data)[self._start :]
        self._buffer.read_into(restored)
        for source, target in zip(self._sources, self._targets, strict=True):
            for layer, piece in enumerate(self._pieces):
                was, now = (
                    piece.offset + source * self._stride,
                    piece.offset + target * self._stride,
                )
                if not restored.startswith(saved[was : was + piece.nbytes], now):
                    name = self._buffer.gpu.uuid
                    raise Error(f"WRONG BYTES in layer {layer} of block {target} on {name}")


class _Rates(NamedTuple):
    gb_s: list[float]  # of saves and of restores
    core_gb_s: float | None  # of restores, for each second of the manager's CPU time


def _rates(
    trips: Sequence[_Trip], rounds: int, status: Callable[[], dict[str, Any] | None]
) -> _Rates:
    """Verifies the bytes, and measures all trips together."""
    times, cpu_times_us = [], []
    with ThreadPoolExecutor(len(trips)) as threads:

        def at_once(step: Callable[[_Trip], None]) -> float:
            return seconds(lambda: list(threads.map(step, trips)))

        for _ in range(rounds):
            for step in (_Trip.new_keys, _Trip.write_and_save, _Trip.overwrite_and_restore):
                at_once(step)
            for trip in trips:  # One at a time, because they share the host memory.
                trip.compare()
            at_once(_Trip.new_keys)
            save_s, before = at_once(_Trip.save), status()
            times.append([save_s, at_once(_Trip.restore)])
            if before and (after := status()) and after["cpu_us"] > before["cpu_us"]:
                cpu_times_us.append(after["cpu_us"] - before["cpu_us"])
    gb = sum(trip.nbytes for trip in trips) / 1e9
    core_gb_s = gb * 1e6 / statistics.median(cpu_times_us) if cpu_times_us else None
    return _Rates([gb / statistics.median(each[i] for each in times) for i in (0, 1)], core_gb_s)


def _room_mib(cache: Cache, limit_mib: int) -> int:
    """How much the pool holds at once, up to the limit. No GPU takes part."""
    keys, layout = [os.urandom(16) for _ in range(limit_mib)], Layout([Piece(bytes(_MIB), _MIB)])
    with (
        cache.namespace("orbitkv gpu-check", _MIB) as blocks,
        blocks.start_save(keys, layout, [0] * limit_mib) as save,
    ):
        saved = save.wait() or 0
        if save.unavailable:
            raise Error("the manager does not answer")
        return min(saved, blocks.lookup(keys))


class _Check:
    """Each GPU has a connection of its own, as each rank of an engine has."""

    def __init__(self, args: argparse.Namespace, stack: contextlib.ExitStack) -> None:
        self._args, self._stack, self._nbytes = args, stack, args.mib * _MIB
        self._engines: dict[int, tuple[Cache, GpuBuffer]] = {}
        self._pattern, self._host = _Pattern(self._nbytes), HostMemory(self._nbytes)
        self._shapes = [_Shape(kib) for kib in args.piece_kib or ()] or _MODELS
        self._bus: dict[int, list[float]] = {}
        self._restores: list[Restore] = []
        self._copies = copies_of_manager(args)
        self.report: dict[str, Any] = {"gpus": [], "results": [], "warnings": [], "errors": []}

    def _status(self) -> dict[str, Any] | None:
        return self._copies and copies_of_manager(self._args)

    def fail(self, error: object) -> None:
        print(f"orbitkv gpu-check: {error}", file=sys.stderr, flush=True)
        self.report["errors"].append(str(error))

    def _show(
        self, test: str, ordinals: list[int], mib: int, rates: list[float], note: str = ""
    ) -> None:
        save, restore = (
            f"{rates[i]:6.2f} GB/s ({rates[i] / sum(self._bus[n][i] for n in ordinals):.2f})"
            for i in (0, 1)
        )
        print(f"  {test:<11}  save {save}  restore {restore}  {note}".rstrip(), flush=True)
        figures = {"save_gb_s": round(rates[0], 3), "restore_gb_s": round(rates[1], 3)}
        self.report["results"].append(
            {"test": test, "note": note, "gpus": ordinals, "mib": mib, **figures}
        )

    def _connect(self, ordinal: int) -> Cache:
        return connect(self._args.socket, instance=f"gpu-check-{ordinal}", timeout=30)

    def _measure(
        self, engines: Sequence[tuple[Cache, GpuBuffer]], shape: _Shape, mib: int
    ) -> _Rates:
        with contextlib.ExitStack() as stack:
            trips = [_Trip(*engine, self._pattern, shape, mib * _MIB) for engine in engines]
            for trip in trips:
                stack.enter_context(trip.blocks)
            stack.enter_context(self._pattern.pinned(engines[0][1].gpu))
            for _, buffer in engines:  # After a failure, a write may still be queued.
                stack.callback(buffer.gpu.synchronize)
            return _rates(trips, self._args.rounds, self._status)

    def _require_ipc(self, buffer: GpuBuffer, cache: Cache) -> None:
        with cache.register(buffer) as registration:
            if reason := registration.staging_reason:
                raise Error(f"CUDA IPC does not work, so copies are staged: {reason}")

    def check_gpu(self, ordinal: int) -> None:
        gpu, mib = Gpu(ordinal), self._args.mib
        print(f"GPU {ordinal}: {gpu.name}", flush=True)
        self.report["gpus"].append({"number": ordinal, **describe_gpu(gpu)})
        with contextlib.ExitStack() as stack:
            buffer = stack.enter_context(contextlib.closing(GpuBuffer(gpu, self._nbytes)))
            self._bus[ordinal] = _bus_rates(buffer, self._host, self._args.rounds)
            self._show("plain copy", [ordinal], mib, self._bus[ordinal])
            works_without_batches = self._check_single_calls(ordinal, buffer)
            try:
                self._check_usual_calls(ordinal, buffer, stack)
            except Error as error:
                if not works_without_batches:
                    raise
                raise Error(f"{error}. {_BATCH_ADVICE}") from None
            self._stack.push(stack.pop_all())
        self._check_descriptors(gpu)

    def _check_descriptors(self, gpu: Gpu) -> None:
        """A GPU without them is no failure, because the connector then chooses CUDA IPC."""
        if reason := why_no_descriptors(gpu):
            print("  descriptors  not supported", flush=True)
            self.report["warnings"].append(
                f"GPU {gpu.ordinal} has no descriptors, so engines use CUDA IPC: {reason}"
            )
            return
        with (
            contextlib.closing(VirtualBuffer(gpu, self._nbytes)) as buffer,
            self._connect(gpu.ordinal) as cache,
            cache.register(buffer) as registration,
        ):
            try:
                rates = self._measure([(cache, buffer)], _USUAL, self._args.mib)
                if reason := registration.staging_reason:
                    raise Error(f"copies are staged: {reason}")
            except Error as error:
                raise Error(f"descriptors do not work: {error}. {_IPC_ADVICE}") from None
        self._show("descriptors", [gpu.ordinal], self._args.mib, rates.gb_s, "bytes correct")

    def _check_single_calls(self, ordinal: int, buffer: GpuBuffer) -> bool:
        """It comes first, because a driver's batch call may crash. False if copies are staged."""
        with self._connect(ordinal) as cache, cache.register(buffer, batch=False) as registration:
            rates = self._measure([(cache, buffer)], _USUAL, self._args.mib)
            if registration.staging_reason:
                return False
        self._show("no batches", [ordinal], self._args.mib, rates.gb_s, "bytes correct")
        return True

    def _check_usual_calls(
        self, ordinal: int, buffer: GpuBuffer, stack: contextlib.ExitStack
    ) -> None:
        mib = self._args.mib
        with self._connect(ordinal) as cache:  # Closing it frees its staging buffers.
            rates = self._measure([(cache, buffer)], _USUAL, mib)
        self._show("staged", [ordinal], mib, rates.gb_s, "bytes correct")
        cache = stack.enter_context(self._connect(ordinal))
        stack.enter_context(cache.register(buffer))
        rates = self._measure([(cache, buffer)], _USUAL, mib)
        self._require_ipc(buffer, cache)
        self._show("CUDA IPC", [ordinal], mib, rates.gb_s, "bytes correct")
        self._engines[ordinal] = cache, buffer

    def check_shapes(self) -> None:
        """On the GPUs that have passed alone."""
        passed = list(self._engines)
        for ordinals in [passed[:1], passed][: len(passed)]:
            which = f"GPU {passed[0]}" if len(ordinals) == 1 else f"{len(passed)} GPUs at once"
            engines = [self._engines[ordinal] for ordinal in ordinals]
            mib = self._mib_that_fit(engines)
            which += f", {mib} MiB a copy"
            print(f"By the size of a layer's piece, {which}:", flush=True)
            for shape in self._shapes:
                test = f"{shape.piece_kib} KiB"
                try:
                    rates = self._measure(engines, shape, mib)
                    for cache, buffer in engines:
                        self._require_ipc(buffer, cache)
                except Error as error:
                    raise Error(f"{which}, pieces of {test}: {error}") from None
                self._show(test, ordinals, mib, rates.gb_s, shape.example)
                if ordinals == passed:
                    kib = shape.contiguous_kib
                    self._restores.append(Restore(kib, rates.gb_s[1], rates.core_gb_s))

    def advise(self) -> None:
        if not self._restores:
            return
        buffers, copies = [buffer for _, buffer in self._engines.values()], self._copies
        links_gb_s = _links_gb_s(buffers, self._host, self._args.rounds)
        sizing = size(self._restores, links_gb_s, len(buffers), copies)
        warnings = self.report["warnings"]
        warnings += socket_warnings(self.report["gpus"], copies["pool_nodes"] if copies else [])
        if copies and not copies["gpu_batch"]:
            warnings.append("the manager has --disable-gpu-batch, so it has made no batch call")
        if self._args.manager and not copies:
            cause = describe_manager(self._args).get("error", "it did not answer")
            warnings.append(f"the manager's status has no figures for copies: {cause}")
        self.report.update(sizing=sizing._asdict())
        print(*sizing.text, *(f"WARNING: {warning}" for warning in warnings), sep="\n")

    def check_graph(self) -> None:
        """On the first GPU that has passed."""
        if not self._engines:
            return
        ordinal, (cache, buffer) = next(iter(self._engines.items()))
        with contextlib.ExitStack() as stack:
            graph = Graph(ordinal, self._args.replays, stack)
            self.report["graph"] = found = {**graph.describe(), "results": []}
            print(
                f"Beside a kernel graph of {graph.alone.median_ms:.2f} ms "
                f"(p99 {graph.alone.p99_ms:.2f} ms) on GPU {ordinal}:",
                flush=True,
            )
            stack.enter_context(self._host.pinned(buffer.gpu))
            for shape in self._shapes:
                most = _GRAPH_COPY_PIECES * (shape.contiguous_kib << 10)
                nbytes = min(self._nbytes, _GRAPH_COPY_BYTES, most)
                trip = _Trip(cache, buffer, self._pattern, shape, nbytes)
                row: dict[str, Any] = {"test": f"{shape.piece_kib} KiB", "note": shape.example}
                row.update(mib=round(trip.nbytes / _MIB), manager=None, in_process=None)
                found["results"].append(row)
                copiers = {"manager": trip.by_manager()}
                if self._allows_batches(buffer.gpu):
                    copiers["in_process"] = trip.by_batch_call(self._host.address)
                with trip.blocks:
                    self._measure_row(graph, row, copiers)
                self._require_ipc(buffer, cache)

    def _allows_batches(self, gpu: Gpu) -> bool:
        if os.environ.get("ORBITKV_DISABLE_GPU_BATCH", "").lower() in _TRUE:
            return False
        return gpu.takes_batches() and (not self._copies or self._copies["gpu_batch"])

    def _measure_row(self, graph: Graph, row: dict[str, Any], copiers: dict[str, Copier]) -> None:
        print(f"  {row['test']}, {row['mib']} MiB a copy  {row['note']}".rstrip(), flush=True)
        for name, copier in copiers.items():
            row[name] = graph.measure(copier, self._args.rounds)
            print(f"    {name.replace('_', ' '):<10}  {format_cost(row[name])}", flush=True)
        for warning in slowdown_warnings(row):
            print(f"WARNING: {warning}", flush=True)
            self.report["warnings"].append(warning)

    def _mib_that_fit(self, engines: Sequence[tuple[Cache, GpuBuffer]]) -> int:
        """For each GPU. The size is chosen beforehand, so that any missing block is a failure.

        The pool has held --mib. More is used only up to half of what the pool holds.
        """
        mib: int = self._args.mib
        if len(engines) == 1:
            return mib
        total = max(_room_mib(engines[0][0], 2 * mib * len(engines)) // 2, mib)
        return max(total // len(engines), 1)


def _positive(text: str) -> int:
    if not text.isdecimal() or int(text) == 0:
        raise argparse.ArgumentTypeError(f"{text!r} is not a positive number")
    return int(text)


def _count(text: str) -> int:
    return 0 if text == "0" else _positive(text)


def _parse(argv: Sequence[str] | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="orbitkv gpu-check",
        description=__doc__,
        epilog="The test blocks evict others from the pool. The figure in parentheses is the speed "
        "relative to the plain copy. The figures after 'graph' are its median and p99 time "
        "relative to the graph alone. The exit status is 1 on any failure.",
    )
    add = parser.add_argument
    add("--socket", help="connect to this socket (default: the one that engines use)")
    add(
        "--device",
        type=int,
        action="append",
        help="check the GPU with this number; repeat it for several (default: all)",
    )
    add("--mib", type=_positive, default=256, help="copy this many MiB at a time (default: 256)")
    add("--rounds", type=_positive, default=3, help="repetitions of each copy (default: 3)")
    add(
        "--piece-kib",
        type=_positive,
        action="append",
        help="KiB per layer of a block, up to 1024; repeat the flag for several sizes "
        "(default: those of common models)",
    )
    add(
        "--replays",
        type=_count,
        default=100,
        help="replay a kernel graph of about 6 ms this often beside each kind of copy; 0 skips "
        "that (default: 100)",
    )
    add(
        "--report",
        metavar="FILE",
        help=f"write the report to this file, or with - to standard output (default: {_REPORT})",
    )
    add(
        "--manager",
        metavar="HOST:PORT",
        help="also check the CPUs and the pool's NUMA nodes of the manager with this --http-addr",
    )
    for flag, variable, action in (
        ("--token-file", "ORBITKV_HTTP_TOKEN_FILE", "send the first token of this file"),
        ("--ca", "ORBITKV_HTTP_CA", "use HTTPS and trust these CA certificates"),
    ):
        about = f"with --manager, {action} (default: ${variable})"
        add(flag, metavar="FILE", default=os.environ.get(variable), help=about)
    args = parser.parse_args(argv)
    if max(args.piece_kib or [0]) > 1024:
        parser.error("--piece-kib is at most 1024")
    return args


def _write(report: dict[str, Any], name: str | None) -> bool:
    """A folder that cannot be written, as in a container, is a failure only if it was named."""
    text = json.dumps(report, indent=2)
    if name == "-":
        print(text)
        return True
    try:
        Path(name or _REPORT).write_text(text + "\n")
    except OSError as error:
        print(f"orbitkv gpu-check: no report was written (see --report): {error}", file=sys.stderr)
        return name is None
    print(f"The report is in {name or _REPORT}.")
    return True


def _report(check: _Check, args: argparse.Namespace) -> dict[str, Any]:
    manager = args.manager and describe_manager(args)
    return {"arguments": vars(args), "host": describe_host(), "manager": manager, **check.report}


def _check_graph(check: _Check, args: argparse.Namespace) -> None:
    """The report is written first, because the driver's batch call may crash this process."""
    if args.report != "-":
        errors = [*check.report["errors"], "the kernel graph's check did not end"]
        unfinished = {**_report(check, args), "errors": errors}
        with contextlib.suppress(OSError):  # The final write reports it.
            Path(args.report or _REPORT).write_text(json.dumps(unfinished, indent=2) + "\n")
    try:
        check.check_graph()
    except Error as error:
        check.fail(f"beside a kernel graph: {error}")


def main(argv: Sequence[str] | None = None) -> int:
    args = _parse(argv)
    progress = contextlib.redirect_stdout(sys.stderr if args.report == "-" else sys.stdout)
    with progress, contextlib.ExitStack() as stack:
        check = _Check(args, stack)
        try:
            ordinals = dict.fromkeys(args.device or range(gpu_count()))
            connect(args.socket, instance="gpu-check", timeout=30).close()
            for ordinal in ordinals:
                try:
                    check.check_gpu(ordinal)
                except Error as error:
                    check.fail(f"GPU {ordinal}: {error}")
            check.check_shapes()
            check.advise()
        except Error as error:
            check.fail(error)
        if args.replays:
            _check_graph(check, args)
        report = _report(check, args)
    return int(not _write(report, args.report) or bool(check.report["errors"]))
