"""What the bytes of a vLLM engine's blocks depend on.

An entry that most engines do not need is left out for them, so that their stored blocks stay valid.
"""

from __future__ import annotations

import importlib.metadata
from typing import TYPE_CHECKING, Any

from ..._adapter.options import Options
from ..._identity.engine_code import identity_of_engine
from ..._identity.label import Package
from ..._identity.model import (
    digest,
    fields_of,
    portable_config,
    rope_depends_on_length,
)
from .._internals.release import has_lora_embeddings, is_full_attention, layer_specs, manager_config
from .changed_settings import changed_settings, named_files
from .packages import packages_of
from .settings import SPECS, has_draft_layers, spec_fields
from .weight_sources import has_separate_draft, is_built_in, weight_sources

if TYPE_CHECKING:
    from .._internals.engine import Engine, Repository

_LOCAL = ("uni", "mp", "external_launcher")


def model_identity(
    vllm_config: Any,
    options: Options,
    engine: Engine | None = None,
    *,
    media: bool = True,
    sees_workers: bool = True,
) -> dict[str, Any]:
    """What the scheduler's process knows about the contents of a block.

    `media` is whether blocks with images, audio or video are shared. `sees_workers` is whether the
    caller adds each worker's description of its tensors and kernels. Weights without local files
    need the `engine`.
    """
    model, parallel = vllm_config.model_config, vllm_config.parallel_config
    context_ranks = parallel.decode_context_parallel_size * parallel.prefill_context_parallel_size
    conditions = {
        "context": context_ranks > 1,
        "draft": has_draft_layers(vllm_config),
        "media": media and model.multimodal_config is not None,
        "remote_code": model.using_transformers_backend(),
        "state": has_recurrent_state(model),
        "unseen": not sees_workers,
    }
    identity = _common_entries(vllm_config, options, engine)
    if conditions["draft"]:
        identity.update(_draft_entries(vllm_config, options, engine))
    if conditions["state"]:
        identity["conv_layout"] = _conv_layout()
    if settings := changed_settings(vllm_config, [kind for kind, on in conditions.items() if on]):
        identity["settings"] = settings
    if engine:
        identity.update(engine.code(is_built_in(vllm_config), options.label))
    processes = [packages_of(vllm_config)]
    # Other workers are children of this process, and have its files.
    if engine and (parallel.nnodes > 1 or parallel.distributed_executor_backend not in _LOCAL):
        processes += engine.ask_workers(_packages_in_worker)
    return identity | identity_of_engine(processes, options.label)


def _packages_in_worker(worker: Any) -> frozenset[Package]:
    return packages_of(worker.vllm_config)


def has_recurrent_state(model: Any) -> bool:
    return bool(model.is_hybrid or model.is_attention_free or model.has_inner_state)


def encoder_identity(vllm_config: Any) -> str:
    """What else decides the result for a media item's tensors. The GPU may normalize them."""
    from vllm.transformers_utils.processor import get_processor_config

    model, normalization = vllm_config.model_config, []
    if model.multimodal_config.mm_device_do_normalize:
        configs = get_processor_config(model.model, model.revision), model.hf_image_processor_config
        normalization = [portable_config(each) for each in configs]
    return digest([changed_settings(vllm_config, ["media"]), normalization])


def cache_identity(kv_cache_config: Any) -> dict[str, Any]:
    """vLLM's own description of each group and layer. Empty for one group of plain attention."""
    groups = kv_cache_config.kv_cache_groups
    if len(groups) == 1 and _is_plain(groups[0]):
        return {}
    described = [
        {
            "manager": _describe_manager(group),
            "layers": [[name, _describe(spec)] for name, spec in layer_specs(group).items()],
        }
        for group in groups
    ]
    # The shapes do not show the order of a square state.
    return {
        "groups": described,
        "conv_layout": _conv_layout() if kv_cache_config.has_mamba_layers else None,
    }


def has_only_attention(kv_cache_config: Any) -> bool:
    """Whether each layer keeps keys and values, and has a spec whose fields are all classified."""
    from vllm.v1.kv_cache_interface import AttentionSpec

    return all(
        isinstance(spec, AttentionSpec) and not SPECS.changed(fields_of(spec))
        for group in kv_cache_config.kv_cache_groups
        for spec in layer_specs(group).values()
    )


def stored_config(model: Any) -> Any:
    """Reads it again: loading the model changes vLLM's copy if the engine has only one process."""
    from vllm.transformers_utils.config import get_config

    config = get_config(
        model.hf_config_path or model.model,
        model.trust_remote_code,
        model.revision,
        model.code_revision,
        model.config_format,
        token=model.hf_token,
    )
    return portable_config(config.to_dict())


def overrides_of(model: Any) -> object:
    """A function is identified by its result. Another call of it could give another one."""
    if callable(model.hf_overrides):
        return portable_config(model.hf_config.to_dict())
    return model.hf_overrides


def entries_of_hosts(
    vllm_config: Any, options: Options, engine: Engine, identity: dict[str, Any]
) -> dict[str, Any]:
    """More entries for the identity, unless every host has the files that this one has."""
    weights = [identity["weights"], *identity.get("draft_model", [])[:1]]
    # A checksum in memory already covers every host.
    sources = weight_sources(vllm_config)
    are_files = [source.uses_files(options, engine) for source in sources[: len(weights)]]
    own = [*weights, *named_files(vllm_config)]
    answers = engine.ask_workers(_files_on_host, options, weights, are_files, engine.repositories)
    found = [answer for answer in answers if answer]
    return {} if all(answer == own for answer in found) else {"weights_of_hosts": found}


def _files_on_host(
    worker: Any,
    options: Options,
    weights: list[str],
    are_files: list[bool],
    repositories: list[Repository],
) -> list[str] | None:
    """Runs in a worker. Another host may have other files under the same path."""
    if worker.local_rank != 0:
        return None
    sources = weight_sources(worker.vllm_config, repositories)
    found = [
        source.identify(options, None) if is_file else known
        for source, known, is_file in zip(sources, weights, are_files, strict=False)
    ]
    return [*found, *named_files(worker.vllm_config)]


def _common_entries(vllm_config: Any, options: Options, engine: Engine | None) -> dict[str, Any]:
    model, cache, lora = vllm_config.model_config, vllm_config.cache_config, vllm_config.lora_config
    config = model.hf_config.to_dict()
    target = weight_sources(vllm_config, engine.repositories if engine else ())[0]
    return {
        "engine": f"vllm {importlib.metadata.version('vllm')}",
        "weights": target.identify(options, engine, options.label),
        "implementation": [model.architecture, model.model_impl, model.model_class_overrides],
        "max_tokens": model.max_model_len if rope_depends_on_length(config) else None,
        "sliding_window": model.get_sliding_window(),
        "dtype": str(model.dtype),
        "quantization": digest([model.quantization, model.quantization_config]),
        "cache_dtype": cache.cache_dtype,
        "block_tokens": cache.block_size,
        "hash": cache.prefix_caching_hash_algo,
        "lora": lora
        and [
            str(lora.lora_dtype),
            sorted(lora.target_modules or ()),
            has_lora_embeddings(lora),
        ],
    }


def _draft_entries(vllm_config: Any, options: Options, engine: Engine | None) -> dict[str, Any]:
    """The draft's layers are part of each block."""
    target, source = weight_sources(vllm_config)
    draft, speculation = source.model, vllm_config.speculative_config
    entries: dict[str, Any] = {
        "speculation": [speculation.method, vllm_config.num_hash_lookahead_tokens]
    }
    if has_separate_draft(vllm_config):
        config = stored_config(draft)
        settings = [
            config,
            draft.architecture,
            draft.dtype,
            draft.quantization,
            draft.max_model_len if rope_depends_on_length(config) else None,
            speculation.draft_tensor_parallel_size,
        ]
        if callable(target.model.hf_overrides):  # vLLM applies it to the draft too.
            settings.append(portable_config(draft.hf_config.to_dict()))
        entries["draft_model"] = [source.identify(options, engine), digest(settings)]
    elif source.other_checkpoint() != target.other_checkpoint():
        entries["draft_checkpoint"] = source.other_checkpoint()
    return entries


def _conv_layout() -> str:
    from vllm.model_executor.layers.mamba.mamba_utils import get_conv_state_layout

    return str(get_conv_state_layout())


def _describe(spec: Any) -> dict[str, Any]:
    return {"class": type(spec).__name__, **spec_fields(spec)}


def _describe_manager(group: Any) -> list[Any] | None:
    if manager := manager_config(group):
        return [manager.manager_cls.__name__, _describe(manager.params), group.block_size]
    return None


def _is_plain(group: Any) -> bool:
    specs = layer_specs(group).values()
    return (
        is_full_attention(group)
        and not any(SPECS.changed(fields_of(spec)) for spec in specs)
        and len({(spec.dtype, spec.kv_quant_mode) for spec in specs}) <= 1
    )
