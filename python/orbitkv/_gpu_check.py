"""Verifies the bytes and measures the speed of copies between each GPU and a running manager."""

from __future__ import annotations

import argparse
import contextlib
import json
import os
import random
import statistics
import sys
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, NamedTuple

from ._buffers import region_of
from ._client import DEFAULT_SOCKET, Cache, Operation, connect
from ._cuda import Gpu, GpuBuffer, gpu_count
from ._errors import Error
from ._gpu_report import describe_gpu, describe_host, describe_manager
from ._layout import Layout, Piece

_MIB = 1 << 20
_REPORT = "orbitkv-gpu-check.json"


class _Shape(NamedTuple):
    """How an engine lays out its blocks. A piece is one layer of one block in one rank."""

    piece_kib: int
    example: str = ""
    blocks_outermost: bool = False

    @property
    def layers(self) -> int:
        """A block has at most 1 MiB."""
        return max(min(1024 // self.piece_kib, 80), 1)


_USUAL = _Shape(64)
_MODELS = [
    _Shape(8, "1 KV head of 128, BF16, 16 tokens"),
    _Shape(16, "1 KV head of 128, FP8, 64 tokens"),
    _Shape(16, "the same, with blocks outermost", blocks_outermost=True),
    _Shape(32, "1 KV head of 128, BF16, 64 tokens"),
    _Shape(72, "MLA, BF16, 64 tokens"),
    _Shape(256, "8 KV heads of 128, BF16, 64 tokens"),
]


class _NoRoom(Error):
    pass


def _seconds(action: Callable[[], object]) -> float:
    start_s = time.perf_counter()
    action()
    return time.perf_counter() - start_s


def _bus_rates(buffer: GpuBuffer, rounds: int) -> list[float]:
    """One plain copy of the whole buffer from and to the GPU, with pinned host memory."""
    gpu, host = buffer.gpu, region_of(bytearray(buffer.nbytes), "host")

    def copy(to: int, source: int) -> float:
        def run() -> None:
            gpu.start_copy(to, source, buffer.nbytes)
            gpu.synchronize()

        return buffer.nbytes / 1e9 / statistics.median(_seconds(run) for _ in range(rounds))

    with gpu.pinned(host.address, host.nbytes):
        return [copy(host.address, buffer.address), copy(buffer.address, host.address)]


class _Trip:
    """Scattered blocks in the first `nbytes` of a buffer, which are restored to other places."""

    def __init__(self, cache: Cache, buffer: GpuBuffer, shape: _Shape, nbytes: int) -> None:
        piece = shape.piece_kib << 10
        block = shape.layers * piece
        count = nbytes // block
        stride, step = (block, piece) if shape.blocks_outermost else (piece, count * piece)
        self.nbytes, self._buffer = count * block, buffer
        self._pieces = [Piece(buffer, piece, stride, i * step) for i in range(shape.layers)]
        self._layout, self._stride = Layout(self._pieces), stride
        self._sources, self._targets = (random.sample(range(count), count) for _ in range(2))
        self.blocks = cache.namespace("orbitkv gpu-check", block)
        self._data = os.urandom(self.nbytes)
        self._keys: list[bytes] = []

    def _finish(self, operation: Operation, what: str) -> None:
        with operation:
            if (done := operation.wait()) != len(self._keys):
                raise _NoRoom(
                    f"only {done} of {len(self._keys)} blocks were {what} "
                    "(is the manager running, with room for --mib?)"
                )

    def new_keys(self) -> None:
        self._keys = [os.urandom(16) for _ in self._sources]

    def save(self) -> None:
        self._finish(self.blocks.start_save(self._keys, self._layout, self._sources), "saved")

    def restore(self) -> None:
        self._finish(self.blocks.start_restore(self._keys, self._layout, self._targets), "restored")

    # The writes are not waited for: the copies must follow them by themselves.

    def write_and_save(self) -> None:
        self._buffer.start_write(self._data)
        self.save()

    def restore_and_compare(self) -> None:
        self._buffer.start_write(bytes(self.nbytes))
        self.restore()
        restored = self._buffer.read()
        for index, target in enumerate(self._targets):
            for layer, piece in enumerate(self._pieces):
                was, now = (piece.offset + i * self._stride for i in (self._sources[index], target))
                if restored[now : now + piece.nbytes] != self._data[was : was + piece.nbytes]:
                    name = self._buffer.gpu.uuid
                    raise Error(f"WRONG BYTES in layer {layer} of block {target} on {name}")


def _rates(
    engines: Sequence[tuple[Cache, GpuBuffer]], shape: _Shape, nbytes: int, rounds: int
) -> list[float]:
    """Verifies the bytes. Returns the GB/s of saves and of restores, of all engines together."""
    with contextlib.ExitStack() as stack:
        trips = [_Trip(cache, buffer, shape, nbytes) for cache, buffer in engines]
        for trip in trips:
            stack.enter_context(trip.blocks)
        threads = stack.enter_context(ThreadPoolExecutor(len(trips)))

        def at_once(step: Callable[[_Trip], None]) -> float:
            return _seconds(lambda: list(threads.map(step, trips)))

        for step in (_Trip.new_keys, _Trip.write_and_save, _Trip.restore_and_compare):
            at_once(step)
        steps = (_Trip.new_keys, _Trip.save, _Trip.restore)
        times = [[at_once(step) for step in steps] for _ in range(rounds)]
    total = sum(trip.nbytes for trip in trips)
    return [total / 1e9 / statistics.median(each[i] for each in times) for i in (1, 2)]


class _Check:
    """Each GPU has a connection of its own, as each rank of an engine has."""

    def __init__(self, args: argparse.Namespace, stack: contextlib.ExitStack) -> None:
        self._args, self._stack, self._nbytes = args, stack, args.mib * _MIB
        self._engines: dict[int, tuple[Cache, GpuBuffer]] = {}
        self._bus: dict[int, list[float]] = {}
        self.report: dict[str, list[Any]] = {"gpus": [], "results": [], "errors": []}

    def fail(self, error: object) -> None:
        print(f"orbitkv gpu-check: {error}", file=sys.stderr, flush=True)
        self.report["errors"].append(str(error))

    def _show(self, test: str, ordinals: list[int], rates: list[float], note: str = "") -> None:
        save, restore = (
            f"{rates[i]:6.2f} GB/s ({rates[i] / sum(self._bus[n][i] for n in ordinals):.2f})"
            for i in (0, 1)
        )
        print(f"  {test:<10}  save {save}  restore {restore}  {note}".rstrip(), flush=True)
        figures = {"save_gb_s": round(rates[0], 3), "restore_gb_s": round(rates[1], 3)}
        self.report["results"].append({"test": test, "note": note, "gpus": ordinals, **figures})

    def _require_ipc(self, buffer: GpuBuffer, cache: Cache) -> None:
        with cache.register(buffer) as registration:
            if reason := registration.staging_reason:
                raise Error(f"CUDA IPC does not work, so copies are staged: {reason}")

    def check_gpu(self, ordinal: int) -> None:
        gpu, rounds = Gpu(ordinal), self._args.rounds
        print(f"GPU {ordinal}: {gpu.name}", flush=True)
        self.report["gpus"].append({"number": ordinal, **describe_gpu(gpu)})
        with contextlib.ExitStack() as stack:
            buffer = stack.enter_context(contextlib.closing(GpuBuffer(gpu, self._nbytes)))
            cache = connect(self._args.socket, instance=f"gpu-check-{ordinal}", timeout=30)
            engine = stack.enter_context(cache), buffer
            self._bus[ordinal] = _bus_rates(buffer, rounds)
            self._show("plain copy", [ordinal], self._bus[ordinal])
            rates = _rates([engine], _USUAL, self._nbytes, rounds)
            self._show("staged", [ordinal], rates, "bytes correct")
            stack.enter_context(cache.register(buffer))
            rates = _rates([engine], _USUAL, self._nbytes, rounds)
            self._require_ipc(buffer, cache)
            self._show("CUDA IPC", [ordinal], rates, "bytes correct")
            self._engines[ordinal] = engine
            self._stack.push(stack.pop_all())

    def check_shapes(self) -> None:
        """On the GPUs that have passed alone."""
        shapes = [_Shape(kib) for kib in self._args.piece_kib or ()] or _MODELS
        passed = list(self._engines)
        for ordinals in [passed[:1], passed][: len(passed)]:
            which = f"GPU {passed[0]}" if len(ordinals) == 1 else f"{len(passed)} GPUs at once"
            print(f"By the size of a layer's piece, {which}:", flush=True)
            engines = [self._engines[ordinal] for ordinal in ordinals]
            for shape in shapes:
                rates = self._rates_that_fit(engines, shape)
                for cache, buffer in engines:
                    self._require_ipc(buffer, cache)
                self._show(f"{shape.piece_kib} KiB", ordinals, rates, shape.example)

    def _rates_that_fit(self, engines: list[tuple[Cache, GpuBuffer]], shape: _Shape) -> list[float]:
        """The pool is only known to hold the blocks of one GPU."""
        try:
            return _rates(engines, shape, self._nbytes, self._args.rounds)
        except _NoRoom:
            share = max(self._nbytes // len(engines), _MIB)
            return _rates(engines, shape, share, self._args.rounds)


def _positive(text: str) -> int:
    if not text.isdecimal() or int(text) == 0:
        raise argparse.ArgumentTypeError(f"{text!r} is not a positive number")
    return int(text)


def _parse(argv: Sequence[str] | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="orbitkv gpu-check",
        description=__doc__,
        epilog="The test blocks evict others from the pool. The figure in parentheses is the speed "
        "relative to the plain copy. The exit status is 1 on any failure.",
    )
    add = parser.add_argument
    add("--socket", default=DEFAULT_SOCKET, help="default: %(default)s")
    add("--device", type=int, action="append", help="a GPU's number; default: all")
    add("--mib", type=_positive, default=256, help="of each copy; default: 256")
    add("--rounds", type=_positive, default=3, help="default: 3")
    add(
        "--piece-kib",
        type=_positive,
        action="append",
        help="size of one layer of one block, up to 1024; default: those of common models",
    )
    add("--report", metavar="FILE", help=f"default: {_REPORT}; - is the standard output")
    add("--manager", metavar="HOST:PORT", help="add this manager's status to the report")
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
        except Error as error:
            check.fail(error)
        manager = args.manager and describe_manager(args.manager)
    report = {"arguments": vars(args), "host": describe_host(), "manager": manager, **check.report}
    return int(not _write(report, args.report) or bool(check.report["errors"]))
