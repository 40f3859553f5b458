#!/usr/bin/env python3
"""Offers the C API of the Mooncake Transfer Engine on top of its Python wheel, which lacks it.

It is installed as `orbitkv-mooncake-adapter`. The manager runs it to check the wheel and to learn
how to embed this Python. It then calls `export` in the embedded interpreter. Only the public class
`mooncake.engine.TransferEngine` is used.
"""

from __future__ import annotations

import collections
import ctypes
import importlib.machinery
import importlib.util
import itertools
import json
import os
import sys
import sysconfig
import traceback
from collections.abc import Callable
from ctypes import POINTER, c_char_p, c_int, c_int32, c_size_t, c_uint64, c_void_p
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

# Buffer safety rests on when the wheel frees a batch, which is not documented. Test a release
# before adding it.
RELEASES = ("0.3.13", "0.3.14", "0.3.15")
INSTALL = f'pip install "mooncake-transfer-engine-non-cuda=={RELEASES[0]}.*"'
WAITING, COMPLETED, FAILED = 0, 4, 6
BUSY = 4
# The pool is interleaved across NUMA nodes. For "cpu:0", or without a location, the wheel prefers
# the devices of one node. For a location that its topology lacks, it uses all devices.
LOCATION = "cpu:all"


class Request(ctypes.Structure):
    _fields_ = (
        ("opcode", c_int),
        ("local", c_void_p),
        ("segment", c_int32),
        ("remote", c_uint64),
        ("length", c_uint64),
    )


class Status(ctypes.Structure):
    _fields_ = (("status", c_int), ("transferred_bytes", c_uint64))


def _import_engine() -> Any:
    """Imports mooncake.engine without its package, which would also load the Mooncake Store."""
    package = importlib.util.find_spec("mooncake")
    folders = package.submodule_search_locations if package else None
    spec = importlib.machinery.PathFinder.find_spec("mooncake.engine", folders or [])
    if spec is None or spec.loader is None:
        raise ImportError("there is no module mooncake.engine")
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


@dataclass
class Task:
    """One READ. It is a batch of its own in the wheel, which reports on a batch's first task only.

    The wheel frees that batch when it reports its end, so it must not be asked again.
    """

    native: int
    length: int
    status: int = WAITING


@dataclass
class Adapter:
    """The functions of the C API, for the one engine of a process."""

    engine: Any = None
    host: str = ""
    metadata: str = ""
    segments: dict[int, str] = field(default_factory=dict)
    openings: collections.Counter[str] = field(default_factory=collections.Counter)
    batches: dict[int, list[Task]] = field(default_factory=dict)
    ids: itertools.count[int] = field(default_factory=lambda: itertools.count(1))
    segment_ids: itertools.count[int] = field(default_factory=lambda: itertools.count(1))

    def create(self, metadata: bytes, name: bytes, *_: object) -> int:
        self.engine = _import_engine().TransferEngine()
        self.metadata, self.host = metadata.decode(), name.decode()
        return 1

    def install(self, protocol: bytes, args: Any) -> int:
        nics: list[str] = []
        if protocol == b"tcp":
            os.environ.setdefault("MC_FORCE_TCP", "1")  # The manager sets it before it has threads.
        else:
            (nics, _), *_ = json.loads(args[0]).values()
            # The wheel would skip a device that it cannot use, and use TCP if none is left.
            topology = self.engine.get_local_topology(",".join(nics))
            if unusable := [nic for nic in nics if json.dumps(nic) not in topology]:
                raise ValueError(f"Mooncake cannot use {', '.join(unusable)}")
        failed = self.engine.initialize(self.host, self.metadata, protocol.decode(), ",".join(nics))
        return 0 if failed else 1

    def own_name(self, out: int, size: int) -> int:
        host = f"[{self.host}]" if ":" in self.host else self.host
        name = f"{host}:{self.engine.get_rpc_port()}".encode()[: size - 1] + b"\0"
        ctypes.memmove(out, name, len(name))
        return 0

    def register(self, base: int, size: int, *_: object) -> int:
        return int(self.engine.register_memory(base, size, LOCATION))

    def open_segment(self, name: bytes) -> int:
        # The wheel remembers what it has learned under a name, also about a process that has ended.
        # Zeros before the port make a new name for the same address.
        address = name.decode()
        host, _, port = address.rpartition(":")
        fresh = f"{host}:{'0' * self.openings[address]}{port}"
        # Opening holds the interpreter's lock while it waits for the peer. Probing does not.
        if self.engine.send_probe(address) or not self.engine.get_first_buffer_address(fresh):
            return -1
        self.openings[address] += 1
        segment = next(self.segment_ids)  # Several threads open segments.
        self.segments[segment] = fresh
        return segment

    def allocate(self, _: int) -> int:
        batch = next(self.ids)
        self.batches[batch] = []
        return batch

    def submit(self, batch: int, requests: Any, count: int) -> int:
        read = self.engine.batch_transfer_async_read
        for request in requests[:count]:
            name = self.segments[request.segment]
            native = read(name, [request.local], [request.remote], [request.length])
            if not native:
                return -1
            self.batches[batch].append(Task(native, request.length))
        return 0

    def status(self, batch: int, index: int, out: Any) -> int:
        if index >= len(self.batches[batch]):
            return -1
        task = self.batches[batch][index]
        if task.status == WAITING:
            # After its timeout (-2) the wheel has freed nothing, and the READ may go on.
            result = self.engine.transfer_check_status(task.native)
            task.status = COMPLETED if result == 1 else FAILED if result == -1 else WAITING
        out[0] = Status(task.status, task.length if task.status == COMPLETED else 0)
        return 0

    def free(self, batch: int) -> int:
        if any(task.status == WAITING for task in self.batches[batch]):
            return BUSY
        del self.batches[batch]
        return 0

    def destroy(self) -> None:
        self.engine = None


def _guarded(function: Callable[..., int | None], failure: int, skip: int) -> Callable[..., object]:
    """An exception in a ctypes callback would return an arbitrary value to C."""

    def call(*args: object) -> int | None:
        try:
            return function(*args[skip:])
        except Exception:
            traceback.print_exc()
            return failure

    return call


def export(table: int) -> list[object]:
    """Fills the struct oc_te_api at this address. The caller must keep the result alive."""
    a, engine = Adapter(), c_void_p
    functions: list[tuple[Any, ...]] = [
        (a.create, c_void_p, c_char_p, c_char_p, c_char_p, c_uint64, c_int),
        (a.install, c_void_p, engine, c_char_p, POINTER(c_char_p)),
        (a.own_name, c_int, engine, c_void_p, c_size_t),
        (a.register, c_int, engine, c_void_p, c_size_t, c_char_p, c_int),
        (a.open_segment, c_int32, engine, c_char_p),
        (a.allocate, c_uint64, engine, c_size_t),
        (a.submit, c_int, engine, c_uint64, POINTER(Request), c_size_t),
        (a.status, c_int, engine, c_uint64, c_size_t, POINTER(Status)),
        (a.free, c_int, engine, c_uint64),
        (a.destroy, None, engine),
    ]
    slots, callbacks = (c_void_p * len(functions)).from_address(table), list[object]()
    for index, (function, result, *parameters) in enumerate(functions):
        guarded = _guarded(function, 0 if result is c_void_p else -1, skip=min(index, 1))
        callback = ctypes.CFUNCTYPE(result, *parameters)(guarded)
        slots[index] = ctypes.cast(callback, c_void_p)
        callbacks.append(callback)
    return callbacks


def _check_wheel() -> None:
    metadata = importlib.import_module("importlib.metadata")  # Slow, and needed only here.
    names = ("", "-non-cuda", "-cuda13")
    found = [
        wheel
        for name in names
        for wheel in metadata.distributions(name=f"mooncake-transfer-engine{name}")
    ]
    if not found and sys.version_info >= (3, 14):
        raise LookupError("it has no wheel for this Python; run the manager with 3.10 to 3.13")
    if not found:
        raise LookupError(f"its wheel is not installed for {sys.executable}; run {INSTALL}")
    for wheel in found:
        if ".".join(wheel.version.split(".")[:3]) not in RELEASES:
            raise LookupError(f"its wheel has version {wheel.version}; run {INSTALL}")
    try:
        _import_engine()
    except ImportError as error:
        raise LookupError(f"{error}; `tools/deps mooncake` installs its libraries") from error


def _find_library() -> Path:
    version = sysconfig.get_config_var("LDVERSION")
    name = f"libpython{version}.so.1.0"
    for folder in (Path(sys.base_prefix, "lib"), Path(sysconfig.get_config_var("LIBDIR"))):
        for path in (folder / name, folder / (sysconfig.get_config_var("MULTIARCH") or "") / name):
            if path.exists():
                return path
    raise LookupError(f"{sys.executable} has no {name}; install the package libpython{version}")


def main() -> int:
    try:
        _check_wheel()
        library = _find_library()
    except LookupError as problem:
        print(problem)
        return 1
    print(library)
    print(f"{sys.base_prefix}:{sys.base_exec_prefix}")
    print(
        f"import sys; sys.path[:] = {sys.path!a}; import runpy; "
        f"adapter = runpy.run_path({__file__!a}); callbacks = adapter['export'](table)",
        flush=True,
    )
    return 0


if __name__ == "__main__":
    sys.exit(main())
