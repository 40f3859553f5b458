"""What the vLLM connector's scheduler side needs to run without vLLM, in tests and benchmarks."""

import types
from collections.abc import Mapping
from types import SimpleNamespace

from kvharness import Manager

import orbitkv


def stand_in_modules() -> dict[str, types.ModuleType]:
    """For sys.modules. The package is bare, because its __init__ would import vLLM."""
    base = types.ModuleType("vllm.distributed.kv_transfer.kv_connector.v1.base")
    for kind in ("", "Handshake", "Worker"):
        setattr(base, f"KVConnector{kind}Metadata", object)
    package = types.ModuleType("orbitkv.vllm")
    package.__path__ = [f"{orbitkv.__path__[0]}/vllm"]
    return {module.__name__: module for module in (base, package)}


def vllm_config(
    manager: Manager,
    block_tokens: int,
    options: Mapping[str, object] | None = None,
    writes: bool = True,
    engine_id: str = "bench",
) -> SimpleNamespace:
    """What the scheduler's side reads of a VllmConfig."""
    transfer = SimpleNamespace(is_kv_consumer=True, is_kv_producer=writes, engine_id=engine_id)
    transfer.kv_connector_extra_config = {"orbitkv.bootstrap_socket": manager.socket}
    transfer.kv_connector_extra_config.update(options or {})
    return SimpleNamespace(
        kv_transfer_config=transfer,
        cache_config=SimpleNamespace(block_size=block_tokens),
        model_config=SimpleNamespace(enable_sleep_mode=False),
        scheduler_config=SimpleNamespace(async_scheduling=False),
        parallel_config=SimpleNamespace(pipeline_parallel_size=1),
    )
