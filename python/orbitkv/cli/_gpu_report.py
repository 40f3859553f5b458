"""What a bug report about GPUs needs to say about the host. It has no prompt, key or token."""

from __future__ import annotations

import argparse
import importlib.metadata
import os
import platform
import resource
from pathlib import Path
from typing import Any

from .._client.errors import Error
from ._cuda import Gpu, driver_version

_PACKAGES = ("orbitkv", "torch", "vllm", "sglang", "lmcache")
_VARIABLES = (
    "CUDA_VISIBLE_DEVICES",
    "NVIDIA_VISIBLE_DEVICES",
    "PYTORCH_CUDA_ALLOC_CONF",
    "PYTORCH_ALLOC_CONF",
)
_FILES = (
    "/proc/driver/nvidia/version",
    "/sys/devices/system/node/online",
    "/sys/kernel/mm/transparent_hugepage/shmem_enabled",
    "/sys/fs/cgroup/cpu.max",
    "/sys/fs/cgroup/memory.max",
)
_PCI_FILES = ("numa_node", "current_link_speed", "current_link_width")
_METRICS = (
    "pool_capacity_bytes",
    "gpu_host_registered_bytes",
    "gpu_copy_bytes_total",
    "gpu_copy_failures_total",
    "cache_block_corruptions_total",
)


def _read(path: str) -> str | None:
    try:
        return Path(path).read_text(errors="replace").strip()
    except OSError:
        return None


def _version(package: str) -> str | None:
    try:
        return importlib.metadata.version(package)
    except importlib.metadata.PackageNotFoundError:
        return None


def describe_host() -> dict[str, Any]:
    try:
        cuda = driver_version()
    except Error as error:
        cuda = str(error)
    return {
        "system": platform.platform(),
        "python": platform.python_version(),
        "packages": {name: _version(name) for name in _PACKAGES},
        "cuda": cuda,
        "cpus": len(os.sched_getaffinity(0)),
        "uid": os.geteuid(),
        "locked_memory_limit": resource.getrlimit(resource.RLIMIT_MEMLOCK)[0],
        "namespaces": [Path("/proc/self/ns", kind).resolve().name for kind in ("pid", "ipc")],
        "variables": {name: os.environ.get(name) for name in _VARIABLES},
        "files": {path: _read(path) for path in _FILES},
    }


def describe_gpu(gpu: Gpu) -> dict[str, Any]:
    link = {name: _read(f"/sys/bus/pci/devices/{gpu.bus_id}/{name}") for name in _PCI_FILES}
    return {"name": gpu.name, "uuid": gpu.uuid, "bus_id": gpu.bus_id, **link}


def copies_of_manager(args: argparse.Namespace) -> dict[str, Any] | None:
    """Its CPUs, threads and CPU time. None without --manager, or if it is away."""
    from ._manager import Failure, Manager  # That package imports this module.

    try:
        return Manager.of(args).status().get("copies") if args.manager else None
    except Failure:
        return None  # describe_manager has the error.


def describe_manager(args: argparse.Namespace) -> dict[str, Any]:
    from ._manager import Failure, Manager  # That package imports this module.

    found: dict[str, Any] = {}
    try:
        manager = Manager.of(args)
        status = manager.status()
        found = {
            key: status.get(key) for key in ("version", "problem", "gpus", "staging", "copies")
        }
        metrics = manager.metrics()
    except Failure as failure:
        return {**found, "error": str(failure)}
    return {**found, **{name: metrics.total(name) for name in _METRICS}}
