"""The choice between CUDA IPC and descriptors, through vLLM's own configuration code.

vLLM takes the fake driver for its GPU while it resolves the KV cache. Argument: a model's folder.
"""

import contextlib
import copy
import ctypes
import os
import pickle
import sys
from pathlib import Path
from types import SimpleNamespace
from unittest import mock

from vllm.config import KVTransferConfig, VllmConfig, kv_transfer
from vllm.distributed.kv_transfer.kv_connector.v1.base import KVConnectorBase_V1
from vllm.engine.arg_utils import EngineArgs
from vllm.platforms import current_platform
from vllm.v1.worker.utils import request_memory

import orbitkv

ACCESS = getattr(kv_transfer, "KVCacheAccess", None)  # from vLLM 0.34 on
RESOLVE = getattr(VllmConfig, "_resolve_extensible_kv_cache", None)
PLATFORM, SWITCHES = type(current_platform), Path(os.environ["FAKE_CUDA_DIR"])


class Silent(KVConnectorBase_V1):
    pass


class Declaring(KVConnectorBase_V1):
    @classmethod
    def kv_cache_access(cls, config):
        return ACCESS[config.get_from_extra_config("access", "IN_PROCESS")]


class WithPool(Declaring):
    def get_mem_pool_context(self):
        return contextlib.nullcontext()


def connector(name="OrbitKVConnector", module="orbitkv.vllm", **extra):
    fields = {"kv_connector": name, "kv_connector_module_path": module, "kv_role": "kv_both"}
    return {**fields, "kv_connector_extra_config": extra} if extra else fields


def beside(name, module=None, **extra):
    children = [connector(), connector(name, module, **extra)]
    return {"transfer": connector("MultiConnector", None, connectors=children)}


def make_config(transfer, **flags):
    if isinstance(transfer, dict):
        transfer = KVTransferConfig(**copy.deepcopy(transfer))
    flags |= {"skip_tokenizer_init": True, "enforce_eager": True, "kv_transfer_config": transfer}
    return EngineArgs(sys.argv[1], **flags).create_engine_config()


def on_gpu(transfer=None, gib=(80, 1, 1), switch=None, env=(), fields=(), kernel="6.8", **flags):
    """`gib` is a GPU's size and the use of each. A CPU has no flag for the `fields`."""

    def resolve(config):
        with contextlib.ExitStack() as stack:
            for path, value in {"device_config.device_type": "cuda", **dict(fields)}.items():
                owner, name = path.split(".")
                stack.enter_context(mock.patch.object(getattr(config, owner), name, value))
            stack.enter_context(mock.patch.object(PLATFORM, "is_cuda_alike", lambda self: True))
            stack.enter_context(mock.patch("platform.release", lambda: kernel))
            stack.enter_context(mock.patch.dict(os.environ, env, CUDA_VISIBLE_DEVICES="0,1"))
            RESOLVE(config)

    for path in SWITCHES.iterdir():
        path.unlink()
    (SWITCHES / "memory").write_text(" ".join(str(int(each * 1024)) for each in gib))
    if switch:
        (SWITCHES / switch).write_text("34")
    with mock.patch.object(VllmConfig, "_resolve_extensible_kv_cache", resolve):
        return make_config(transfer or connector(), **flags)


def has_descriptors(config):
    """As a worker sees it."""
    access = pickle.loads(pickle.dumps(config.kv_transfer_config)).kv_cache_access()
    extensible = config.cache_config.enable_extensible_kv_cache
    assert (ACCESS.EXPORTS_FD in access) == extensible == (ACCESS.LEGACY_IPC not in access)
    return extensible


def parallel(**fields):
    return {"fields": {f"parallel_config.{name}": value for name, value in fields.items()}}


SMALL, SECOND_BUSY = {"gib": (24, 1, 1)}, {"gib": (24, 1, 3)}
SLEEP = {"fields": {"model_config.enable_cumem_allocator": True}}
NIXL = {"kv_connector": "NixlConnector", "kv_role": "kv_producer", "kv_buffer_device": "cuda"}
DESCRIPTORS = {
    "a large GPU": {},
    "a desktop's GPU": {"gib": (24, 2)},
    "a share that is not free": {**SMALL, "gpu_memory_utilization": 0.98},
    "a busy second rank": {**SECOND_BUSY, **parallel(world_size=2)},
    "a busy named GPU": {**SECOND_BUSY, **parallel(assigned_physical_gpu_ids=[1])},
    "sleep mode": {**SMALL, **SLEEP},
    "expandable segments": {**SMALL, "env": {"PYTORCH_ALLOC_CONF": "expandable_segments:True"}},
    "vLLM's flag": {**SMALL, "enable_extensible_kv_cache": True},
    "offloading": beside("OffloadingConnector"),
    "a sibling in the process": beside("Declaring", __name__),
    "a sibling with descriptors": {**SMALL, **beside("Declaring", __name__, access="EXPORTS_FD")},
}
CUDA_IPC = {
    "a small GPU": SECOND_BUSY,
    "a GPU of 48 GiB": {"gib": (48, 1)},
    "a large GPU with little to spare": {"gib": (80, 5)},
    "a given share": {"gpu_memory_utilization": 0.5},
    "our option": {"transfer": connector(**{"orbitkv.force_cuda_ipc": True}), **SLEEP},
    "a given size": {"kv_cache_memory_bytes": 1 << 30, **SLEEP},
    "a given number of blocks": {"num_gpu_blocks_override": 100},
    "vLLM's flag": {"enable_extensible_kv_cache": False},
    "elastic experts": parallel(enable_elastic_ep=True),
    "a layout that divides blocks": {"env": {"VLLM_KV_CACHE_LAYOUT": "LHBNC"}},
    "a custom pool": beside("Declaring", __name__, custom_mem_pool="NVLINK"),
    "a sibling's own pool": beside("WithPool", __name__),
    "a sibling with CUDA IPC": beside("Declaring", __name__, access="LEGACY_IPC"),
    "a sibling with RDMA": beside("Declaring", __name__, access="REGISTERS"),
    "an unknown sibling": beside("Silent", __name__),
    "NIXL": {"transfer": connector("MultiConnector", None, connectors=[NIXL, connector()])},
    "a custom worker": parallel(worker_cls="mine.Worker"),
    "two hosts": parallel(nnodes=2),
    "replicas elsewhere": parallel(data_parallel_size=2),
    "Ray": parallel(distributed_executor_backend="ray"),
    "a further API server": parallel(_api_process_count=2, _api_process_rank=1),
    "WSL2": {"kernel": "6.6.87.2-microsoft-standard-WSL2", "gib": (24, 2)},
    "a GPU without descriptors": {"switch": "no-descriptors", **SLEEP},
    "a driver that cannot start": {"switch": "init-error"},
}


def check_choices():
    for case in (*DESCRIPTORS.values(), *CUDA_IPC.values()):  # Imports must see the true platform.
        KVTransferConfig(**case.get("transfer", connector())).kv_cache_access()
    assert not has_descriptors(make_config(connector())), "a CPU"
    for name, case in DESCRIPTORS.items():
        assert has_descriptors(on_gpu(**case)), name
    for name, case in CUDA_IPC.items():
        assert not has_descriptors(on_gpu(**case)), name

    reused = KVTransferConfig(**connector())
    desktop = SimpleNamespace(total_memory=24 << 30, free_memory=22 << 30, device_="cuda:0")
    assert request_memory(desktop, on_gpu(reused, gib=(24, 2)).cache_config) == 24 << 30
    assert not has_descriptors(on_gpu(reused, num_gpu_blocks_override=100))
    result = ctypes.CDLL("libcuda.so.1").cuDeviceGetCount(ctypes.byref(ctypes.c_int()))
    assert result == 3, "CUDA is not initialized, so this process can still fork its workers"


def check_identities():
    from orbitkv.vllm._start.config import Options
    from orbitkv.vllm._start.identity import model_identity

    first, second = (model_identity(c, Options(c), None) for c in (on_gpu(), on_gpu(**SMALL)))
    assert first == second


def check_rocm():
    del sys.modules["orbitkv.vllm"]
    with mock.patch.object(PLATFORM, "is_rocm", lambda self: True):
        __import__("orbitkv.vllm")
    try:
        make_config(connector())
    except orbitkv.Error as error:
        assert "ROCm" in str(error) and "OrbitKVTier" in str(error)
    else:
        raise AssertionError("ROCm was not refused")
    __import__("orbitkv.vllm.tier")


if __name__ == "__main__":
    make_config(connector(**{"orbitkv.force_cuda_ipc": True}))
    if ACCESS:
        check_choices()
        check_identities()
    else:
        assert RESOLVE is None, "this release has only CUDA IPC"
    check_rocm()
    print("passed")
