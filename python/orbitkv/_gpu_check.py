"""Verifies the bytes and measures the speed of copies between each GPU and a running manager."""

from __future__ import annotations

import argparse
import contextlib
import os
import random
import statistics
import sys
import time
from collections.abc import Callable, Sequence

from ._buffers import region_of
from ._client import DEFAULT_SOCKET, Cache, Operation, connect
from ._cuda import Gpu, GpuBuffer, gpu_count
from ._errors import Error
from ._layout import Layout, Piece

_LAYERS = 16
_PIECE_BYTES = 64 << 10
_BLOCK_BYTES = _LAYERS * _PIECE_BYTES


def _seconds(action: Callable[[], object]) -> float:
    start_s = time.perf_counter()
    action()
    return time.perf_counter() - start_s


def _bus_seconds(buffer: GpuBuffer, rounds: int) -> tuple[float, float]:
    """One plain copy of the whole buffer from and to the GPU, with pinned host memory."""
    gpu, host = buffer.gpu, region_of(bytearray(buffer.nbytes), "host")

    def copy(to: int, source: int) -> float:
        def run() -> None:
            gpu.start_copy(to, source, buffer.nbytes)
            gpu.synchronize()

        return statistics.median(_seconds(run) for _ in range(rounds))

    with gpu.pinned(host.address, host.nbytes):
        return copy(host.address, buffer.address), copy(buffer.address, host.address)


def _finish(operation: Operation, blocks: int, what: str) -> None:
    with operation:
        if (done := operation.wait()) != blocks:
            raise Error(
                f"only {done} of {blocks} blocks were {what} "
                "(is the manager running, with room for --mib?)"
            )


def _round(cache: Cache, buffer: GpuBuffer) -> tuple[float, float]:
    """Saves scattered blocks, restores them elsewhere and compares. Returns both times."""
    count = buffer.nbytes // _BLOCK_BYTES
    layer_bytes = count * _PIECE_BYTES
    layout = Layout([Piece(buffer, _PIECE_BYTES, offset=i * layer_bytes) for i in range(_LAYERS)])
    keys = [os.urandom(16) for _ in range(count)]
    sources, targets = (random.sample(range(count), count) for _ in range(2))
    data = os.urandom(buffer.nbytes)

    with cache.namespace("orbitkv gpu-check", _BLOCK_BYTES) as blocks:
        # The writes are not waited for: the copies must follow them by themselves.
        buffer.start_write(data)
        _finish(blocks.start_save(keys, layout, sources), count, "saved")
        buffer.start_write(bytes(buffer.nbytes))
        _finish(blocks.start_restore(keys, layout, targets), count, "restored")
        restored = buffer.read()
        for index, target in enumerate(targets):
            source = sources[index]
            for layer in range(_LAYERS):
                was, now = (layer * layer_bytes + i * _PIECE_BYTES for i in (source, target))
                if restored[now : now + _PIECE_BYTES] != data[was : was + _PIECE_BYTES]:
                    raise Error(f"WRONG BYTES in layer {layer} of block {target}")

        keys = [os.urandom(16) for _ in range(count)]
        return (
            _seconds(lambda: _finish(blocks.start_save(keys, layout, sources), count, "saved")),
            _seconds(
                lambda: _finish(blocks.start_restore(keys, layout, targets), count, "restored")
            ),
        )


def _check_gpu(cache: Cache, ordinal: int, nbytes: int, rounds: int) -> None:
    gpu = Gpu(ordinal)
    print(f"GPU {ordinal}: {gpu.name}", flush=True)

    def show(path: str, times: Sequence[float], note: str = "") -> None:
        save, restore = (
            f"{nbytes / times[i] / 1e9:6.2f} GB/s ({bus[i] / times[i]:.2f})" for i in (0, 1)
        )
        print(f"  {path:<10}  save {save}  restore {restore}{note}", flush=True)

    def measure() -> list[float]:
        results = [_round(cache, buffer) for _ in range(rounds)]
        return [statistics.median(times[i] for times in results) for i in (0, 1)]

    with contextlib.closing(GpuBuffer(gpu, nbytes)) as buffer:
        bus = _bus_seconds(buffer, rounds)
        show("plain copy", bus)
        show("staged", measure(), "  bytes correct")
        with cache.register(buffer) as registration:
            times = measure()
            if reason := registration.staging_reason:
                raise Error(f"CUDA IPC does not work, so copies are staged: {reason}")
        show("CUDA IPC", times, "  bytes correct")


def _positive(text: str) -> int:
    if not text.isdecimal() or int(text) == 0:
        raise argparse.ArgumentTypeError(f"{text!r} is not a positive number")
    return int(text)


def main(argv: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(
        prog="orbitkv gpu-check",
        description=__doc__,
        epilog="The test blocks take room in the pool until they are evicted. The figure in "
        "parentheses is the speed relative to the plain copy. The exit status is 1 on any failure.",
    )
    parser.add_argument("--socket", default=DEFAULT_SOCKET, help="default: %(default)s")
    parser.add_argument("--device", type=int, action="append", help="a GPU's number; default: all")
    parser.add_argument("--mib", type=_positive, default=256, help="of each copy; default: 256")
    parser.add_argument("--rounds", type=_positive, default=3, help="default: 3")
    args = parser.parse_args(argv)
    failed = False
    try:
        ordinals = args.device or range(gpu_count())
        cache = connect(args.socket, instance="gpu-check", timeout=30)
    except Error as error:
        print(f"orbitkv gpu-check: {error}", file=sys.stderr)
        return 1
    with cache:
        for ordinal in ordinals:
            try:
                _check_gpu(cache, ordinal, args.mib * _BLOCK_BYTES, args.rounds)
            except Error as error:
                print(f"orbitkv gpu-check: GPU {ordinal}: {error}", file=sys.stderr)
                failed = True
    return int(failed)
