"""Chooses how the manager reaches the KV cache on a GPU: by CUDA IPC, or by POSIX descriptors.

CUDA IPC turns vLLM's extensible KV cache off. Descriptors need it, and vLLM refuses to start if it
cannot provide them. So CUDA IPC is the answer in every case of doubt.
"""

from __future__ import annotations

import json
import logging
import os
import platform
import subprocess
import sys
from typing import TYPE_CHECKING, NamedTuple

from ..._client.errors import Error
from .._common.options import CHOSE_DESCRIPTORS, FORCE_CUDA_IPC
from .._internals.extensible_cache import (
    Configured,
    connectors_in,
    is_on_without_connectors,
    is_only_a_frontend,
)

if TYPE_CHECKING:
    from vllm.config import KVTransferConfig, VllmConfig

# "Spare" memory is free, and beyond the share that vLLM takes with CUDA IPC. vLLM refuses to start
# without any, and a worker has used a little more than the probe by then.
_LEAST_SPARE_BYTES = 256 << 20
# The extensible cache uses the spare memory but keeps a margin, which is 3 GiB for a large model.
_AMPLE_SPARE_BYTES = 4 << 30
_PROBE_TIMEOUT_S = 120
_LAYOUTS_WITH_DIVIDED_BLOCKS = ("LHBNC", "BHLNC")


class _Choice(NamedTuple):
    descriptors: bool
    reason: str


def uses_descriptors(transfer: KVTransferConfig) -> bool:
    """What choose_access() has decided, in any process of the engine."""
    return bool(transfer.get_from_extra_config(CHOSE_DESCRIPTORS, False))


def choose_access(config: VllmConfig, own: KVTransferConfig, own_class: type) -> None:
    """`config` has the outermost connector. The choice is stored in it, and in `own`."""
    connectors = list(connectors_in(config.kv_transfer_config))
    others = [each for each in connectors if each.connector_class is not own_class]
    choice = _choose(config, own, others)
    entries = [each.fields for each in connectors if each.connector_class is own_class]
    for fields in (vars(own), *entries):
        extra = fields.get("kv_connector_extra_config", {})
        fields["kv_connector_extra_config"] = {**extra, CHOSE_DESCRIPTORS: choice.descriptors}
    if not is_only_a_frontend(config):
        way = "descriptors" if choice.descriptors else "CUDA IPC"
        logging.getLogger("orbitkv").info("OrbitKV shares GPU memory by %s: %s", way, choice.reason)


def _choose(config: VllmConfig, own: KVTransferConfig, others: list[Configured]) -> _Choice:
    if own.get_from_extra_config(FORCE_CUDA_IPC, False):
        return _Choice(False, f"{FORCE_CUDA_IPC} is set")
    # vLLM would refuse CUDA IPC in these two cases.
    if config.cache_config.enable_extensible_kv_cache:
        return _Choice(True, "--enable-extensible-kv-cache is set")
    if any(map(_needs_descriptors, others)):
        return _Choice(True, "another connector needs them")
    if obstacle := _obstacle(config, others):
        return _Choice(False, obstacle)
    if is_only_a_frontend(config):  # A probe would disturb the engine's measurement of memory.
        return _Choice(uses_descriptors(own), "the engine decides")
    try:
        memories = _probe(config)
    except Error as error:
        return _Choice(False, f"the test of descriptors has failed: {error}")
    return _choose_by_gain(config, memories)


def _needs_descriptors(other: Configured) -> bool:
    from vllm.config.kv_transfer import KVCacheAccess

    return KVCacheAccess.EXPORTS_FD in other.transfer_config.kv_cache_access()


def _takes_any_memory(other: Configured) -> bool:
    """A connector from outside vLLM must say so, because it may be older than the question."""
    from vllm.config.kv_transfer import KVCacheAccess
    from vllm.distributed.kv_transfer.kv_connector.v1.base import KVConnectorBase_V1

    classes = set(other.connector_class.__mro__) - set(KVConnectorBase_V1.__mro__)
    hooks = {name for each in classes for name in vars(each)}
    return (
        other.transfer_config.kv_cache_access() == KVCacheAccess.IN_PROCESS
        and ("kv_cache_access" in hooks or other.connector_class.__module__.startswith("vllm."))
        and "get_mem_pool_context" not in hooks
        and not other.transfer_config.uses_custom_mem_pool()
    )


def _obstacle(config: VllmConfig, others: list[Configured]) -> str | None:
    parallel, transfer = config.parallel_config, config.kv_transfer_config
    assert transfer is not None
    if (
        not is_on_without_connectors(config)
        or transfer.uses_custom_mem_pool()
        or os.environ.get("VLLM_KV_CACHE_LAYOUT") in _LAYOUTS_WITH_DIVIDED_BLOCKS
    ):
        return "vLLM has no extensible KV cache with these settings"
    for other in others:
        if not _takes_any_memory(other):
            return f"{other.connector_class.__name__} may need ordinary GPU memory"
    if not str(parallel.worker_cls).startswith("vllm."):
        return "the --worker-cls may have no extensible KV cache"
    # We cannot probe those GPUs, and ranks whose launchers chose differently would hang.
    if (
        parallel.nnodes > 1
        or parallel.data_parallel_size_local < parallel.data_parallel_size
        or parallel.data_parallel_backend != "mp"
        or parallel.distributed_executor_backend not in ("uni", "mp")
    ):
        return "the engine may have GPUs that this process does not see"
    if "microsoft" in platform.release().lower():
        return "this is WSL2"
    return None


def _probe(config: VllmConfig) -> list[tuple[int, int]]:
    """The free and the total bytes of each of the engine's GPUs, if all have descriptors."""
    parallel = config.parallel_config
    count = parallel.world_size * parallel.data_parallel_size
    env = {**os.environ, "PYTHONPATH": os.pathsep.join(map(str, sys.path))}
    if parallel.assigned_physical_gpu_ids:
        env["CUDA_VISIBLE_DEVICES"] = ",".join(map(str, parallel.assigned_physical_gpu_ids))
    command = [sys.executable, "-m", "orbitkv.cli._gpu_probe", str(count)]
    try:
        output = subprocess.check_output(command, env=env, timeout=_PROBE_TIMEOUT_S)
        answer = json.loads(output.strip().rpartition(b"\n")[2])
    except (OSError, ValueError, subprocess.SubprocessError) as error:
        raise Error(str(error)) from None
    if "error" in answer:
        raise Error(answer["error"])
    return [(free, total) for free, total in answer["free_and_total_bytes"]]


def _choose_by_gain(config: VllmConfig, memories: list[tuple[int, int]]) -> _Choice:
    if config.model_config.enable_cumem_allocator or _torch_has_no_ipc():
        return _Choice(True, "CUDA IPC cannot export the memory of this engine's allocator")
    share = config.cache_config.resolved_gpu_memory_utilization
    spare_bytes = min(free - share * total for free, total in memories)
    if spare_bytes < _LEAST_SPARE_BYTES:
        return _Choice(True, f"with CUDA IPC, vLLM needs more than {share:.0%} of each GPU free")
    if spare_bytes >= _AMPLE_SPARE_BYTES and config.cache_config.gpu_memory_utilization is None:
        return _Choice(True, "they give the KV cache more room")
    return _Choice(False, "descriptors would not give the KV cache more room")


def _torch_has_no_ipc() -> bool:
    variables = ("PYTORCH_ALLOC_CONF", "PYTORCH_CUDA_ALLOC_CONF")
    settings = ",".join(os.environ.get(name, "") for name in variables).replace(" ", "")
    return "expandable_segments:True" in settings or "backend:cudaMallocAsync" in settings
