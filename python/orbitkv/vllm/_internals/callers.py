"""vLLM's objects that its hooks do not pass. They are taken from the frames of their callers."""

from __future__ import annotations

from typing import Any, NamedTuple

from ..._adapter.frames import from_caller, of_callers


class LayoutChoice(NamedTuple):
    candidates: list[str]  # the layouts that the kernels support, vLLM's preference first
    specs: list[Any]  # of each layer
    has_other_connectors: bool


def layout_choice() -> LayoutChoice:
    """What vLLM is choosing from, because the best layout depends on the size of the pages.

    Missing hook: get_required_kvcache_layout() with the candidates, the specs and the outermost
    configuration as arguments.
    """
    candidates = next(iter(of_callers("candidates")), ())
    specs = next(iter(of_callers("kv_cache_specs")), ())
    has_others = any(each.get_from_extra_config("connectors", None) for each in transfer_configs())
    return LayoutChoice([layout.name for layout in candidates], list(specs), has_others)


def transfer_configs() -> list[Any]:
    """The connector's KVTransferConfig, and that of each MultiConnector around it.

    Missing hook: a reference from a child's configuration to its parent's.
    """
    found = (getattr(config, "kv_transfer_config", None) for config in of_callers("vllm_config"))
    return [config for config in found if config]


def config_being_made() -> Any:
    """The VllmConfig that is checking itself, with the outermost connector.

    None at any later time. Missing hook: a class method that gets the finished VllmConfig.
    """
    from vllm.config import VllmConfig

    for owner in of_callers("self"):
        if isinstance(owner, VllmConfig) and owner.model_config is not None:
            return owner
    return None


def model_of_worker() -> Any:
    """Portable blocks need each layer's total number of heads. None outside a worker.

    Missing hook: that number in the layer's spec.
    """
    worker = from_caller("WorkerBase")
    return worker.get_model() if worker else None


def configs_of_tier() -> tuple[Any, Any]:
    """The VllmConfig and the KVCacheConfig, or None for either. A tier's identity needs both.

    Missing hook: these as fields of OffloadingSpec, which has little more than the model's name.
    """
    return from_caller("VllmConfig"), from_caller("KVCacheConfig")
