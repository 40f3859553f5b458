"""`vllm serve` with each of the caches that `serving` and `resume` compare."""

import contextlib
import ctypes
import json
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterable, Iterator
from typing import Any

import engines
import kinds
import kvharness
import numpy

SPIN_S = 1.1  # vLLM's worker keeps a core busy for a second after its last step.
CLONE_NEWNS = 0x20000


@contextlib.contextmanager
def deployment() -> Iterator[Any]:
    """It has its own network, and its own /dev/shm, where stopped engines leave gigabytes."""
    if ctypes.CDLL(None).unshare(CLONE_NEWNS) != 0:
        sys.exit("cannot make a mount namespace; this benchmark needs root")
    subprocess.run(["mount", "--make-rprivate", "/"], check=True)
    subprocess.run(["mount", "-t", "tmpfs", "tmpfs", "/dev/shm"], check=True)
    with (
        engines.private_network(),
        tempfile.TemporaryDirectory() as folder,
        kvharness.Deployment(folder, logs=False) as kv,
    ):
        yield kv


class Engine:
    """It starts in the background. `counts` has its passes, computed tokens and most blocks."""

    def __init__(
        self, kv: Any, name: str, connector: object, environment: str, options: dict[str, object]
    ) -> None:
        self.name = name
        self.answered_at_s = 0.0
        path = kv.directory / f"{name}.counts"
        self.counts = numpy.memmap(path, numpy.int64, "w+", shape=3)
        env = {"OC_COUNTS": str(path), "VLLM_SERVER_DEV_MODE": "1"}
        if environment == "vllm":  # As on a GPU. The build that LMCache needs cannot.
            env["CPU_ASYNC_SCHEDULING"] = "1"
        else:
            env |= {"LMCACHE_MP_TRANSFER_MODE": "lmcache_driven", "PYTHONPATH": ""}
        options = {
            **options,
            "scheduler_cls": "counting_scheduler.CountingScheduler",
            "disable_uvicorn_access_log": True,
        }
        self.server = engines.Server(kv, name, connector, environment, env, **options)

    def wait_for_others(self, everyone: Iterable["Engine"]) -> None:
        """Returns when they leave the cores to this one."""
        for other in everyone:
            if other is not self:
                time.sleep(max(other.answered_at_s + SPIN_S - time.monotonic(), 0))

    def empty_own_cache(self) -> None:
        def reset() -> bool:
            _, text = kvharness.request(
                "127.0.0.1", self.server.port, "POST", "/reset_prefix_cache"
            )
            return bool(json.loads(text)["success"])

        kvharness.wait_for(reset, f"the transfers of {self.name} to end")


def ours(manager: Any) -> dict[str, Any]:
    """With the default options."""
    options = {"orbitkv.bootstrap_socket": manager.socket}
    return {**engines.connector_config(manager.socket), "kv_connector_extra_config": options}


def offloading(memory_mib: int, *tiers: dict[str, str]) -> dict[str, Any]:
    connector: dict[str, Any] = kinds.OFFLOADING
    options = {
        **connector["kv_connector_extra_config"],
        "cpu_bytes_to_use": memory_mib << 20,
        "secondary_tiers": tiers,
    }
    return {**connector, "kv_connector_extra_config": options}
