"""What basic mode recognizes. It must be safe on a release that nobody has seen, so it refuses any
setting, field or layout that it does not know to be harmless. Each check raises with the cause.
"""

from __future__ import annotations

import inspect
import os
from collections.abc import Iterator
from typing import TYPE_CHECKING

import torch
from vllm.sampling_params import SamplingParams
from vllm.v1.request import Request

from ..._adapter.modes import is_unset
from ..._client.errors import Error
from ..._identity.model import fields_of, portable
from .._common.options import ConnectorOptions
from .._start.changed_settings import unknown_settings
from .._start.weight_sources import Loader, weight_sources

if TYPE_CHECKING:
    from vllm.config import VllmConfig
    from vllm.v1.kv_cache_interface import KVCacheConfig, KVCacheSpec

# With these, a block holds more than its tokens decide, or the weights can change unseen. One that
# a release has renamed is refused as an unknown setting.
_MUST_BE_OFF = """
    speculative_config diffusion_config engram_config model_share_config weight_transfer_config
    aux_output_config.enabled attention_config.use_non_causal attention_config.hisparse_config
    cache_config.kv_sharing_fast_prefill cache_config.kv_offloading_size
    model_config.enable_sleep_mode model_config.multimodal_config model_config.is_encoder_decoder
    model_config.is_hybrid model_config.is_attention_free model_config.has_inner_state
    parallel_config.worker_extension_cls parallel_config.enable_fault_tolerance
    parallel_config.enable_elastic_ep scheduler_config.scheduler_cls
"""
_MUST_BE_ONE = "pipeline_parallel_size decode_context_parallel_size prefill_context_parallel_size"
_SPECS = ("AttentionSpec", "FullAttentionSpec", "MLAAttentionSpec")
# These fields of a spec may have any value. The tensors show what they do.
_SHAPE_FIELDS = """
    block_size block_stride_alignment cache_dtype_str dcp_sharded dtype head_size head_size_v
    indexes_kv_by_block_stride kv_quant_mode max_tp_shards non_causal_multi_token_decode
    num_head_slots num_kv_heads state_content_bytes
"""
# These arguments of a request, and fields of its parameters, do not change its keys and values.
_HARMLESS_ARGUMENTS = """
    abort_immediately arrival_time block_hasher block_hashes cache_salt client_index kv_hints
    pooling_params priority prompt_token_ids reasoning_ended reasoning_parser_kwargs request_id
    sampling_params session_id trace_headers
"""
_HARMLESS_PARAMETERS = """
    allowed_token_ids bad_words detokenize extra_args flat_logprobs frequency_penalty ignore_eos
    include_stop_str_in_output logit_bias logprob_token_ids logprobs max_tokens min_p min_tokens n
    output_kind output_text_buffer_length presence_penalty repetition_detection repetition_penalty
    seed skip_clone skip_reading_prefix_cache skip_special_tokens spaces_between_special_tokens stop
    stop_token_ids stream_interval structured_outputs temperature thinking_token_budget top_k top_p
    watermarking
"""


def _obstacles(config: VllmConfig, options: ConnectorOptions) -> Iterator[str]:
    model, parallel = config.model_config, config.parallel_config
    for path in _MUST_BE_OFF.split():
        value: object = config
        for name in path.split("."):
            value = getattr(value, name, None)
        if value:
            yield path
    yield from (name for name in _MUST_BE_ONE.split() if getattr(parallel, name, 1) > 1)
    yield from (f"the unknown setting {name}" for name in unknown_settings(config))
    loader = weight_sources(config)[0].loader
    others = {
        "a pooling model": model.runner_type != "generate",
        "a sliding window": model.get_sliding_window() is not None,
        "priority scheduling": config.scheduler_config.policy != "fcfs",
        "--no-enable-prefix-caching": not config.cache_config.enable_prefix_caching,
        "experts with data parallelism": model.is_moe and parallel.data_parallel_size > 1,
        "torchrun": parallel.distributed_executor_backend == "external_launcher",
        "--worker-cls": not str(parallel.worker_cls).startswith("vllm."),
        f"the load format '{config.load_config.load_format}'": loader is Loader.OTHER,
        "VLLM_SERVER_DEV_MODE": os.environ.get("VLLM_SERVER_DEV_MODE", "0") != "0",
        "orbitkv.drop_on_reset": options.drop_on_reset,
        "AMD GPUs": torch.version.hip is not None,
    }
    yield from (name for name, is_present in others.items() if is_present)


def check_settings(config: VllmConfig, options: ConnectorOptions) -> None:
    if obstacles := ", ".join(_obstacles(config, options)):
        raise Error(f"basic mode does not support {obstacles}")


def layer_specs(config: VllmConfig, cache: KVCacheConfig) -> dict[str, KVCacheSpec]:
    """Of a cache with one group of causal attention over all tokens, in blocks that have a hash."""
    size = config.cache_config.block_size
    if len(cache.kv_cache_groups) != 1 or getattr(cache, "needs_kv_cache_zeroing", False):
        raise Error("basic mode does not support layers of different kinds")
    if getattr(cache, "hash_block_size", None) not in (None, size):
        raise Error("basic mode does not support --prefix-match-unit")
    group = cache.kv_cache_groups[0]
    if manager := getattr(group, "manager_config", None):
        if manager.manager_cls.__name__ != "FullAttentionManager":
            raise Error(f"basic mode does not support {manager.manager_cls.__name__}")
        _check_fields(manager.params)
    holder = getattr(group, "kv_cache_spec", group)  # Until 0.34, a group has one spec.
    specs = getattr(holder, "kv_cache_specs", None) or dict.fromkeys(group.layer_names, holder)
    for spec in specs.values():
        if type(spec).__name__ not in _SPECS or spec.block_size != size:
            raise Error(f"basic mode does not support layers of the kind {type(spec).__name__}")
        if portable(spec.kv_quant_mode) not in ("NONE", "FP8_PER_TENSOR"):
            raise Error(f"basic mode does not support a cache in {portable(spec.kv_quant_mode)}")
        _check_fields(spec)
    return dict(specs)


def _check_fields(spec: object) -> None:
    for name, value, default in fields_of(spec):
        if name not in _SHAPE_FIELDS.split() and portable(value) != portable(default):
            raise Error(f"basic mode does not support layers with {name}={portable(value)}")


def block_views(tensor: torch.Tensor, spec: KVCacheSpec, blocks: int) -> list[torch.Tensor]:
    """Tensors with a row for each block, which together have all of its bytes."""
    views = [tensor]
    if tensor.dim() > 3 and tensor.shape[:2] == (2, blocks) and blocks > 2:  # keys, then values
        views = list(tensor.unbind())
    is_whole = sum(view[0].nbytes for view in views) == spec.page_size_bytes
    if not is_whole or len(views[0]) != blocks or spec.block_size not in views[0].shape[1:]:
        raise Error(f"basic mode does not know a KV cache of the shape {tuple(tensor.shape)}")
    return views


class PlainRequests:
    """A field that a later release adds must have its default."""

    def __init__(self) -> None:
        arguments = inspect.signature(Request).parameters.values()
        harmless = _HARMLESS_ARGUMENTS.split()
        self._arguments = {a.name: a.default for a in arguments if a.name not in harmless}
        plain, harmless = SamplingParams(), _HARMLESS_PARAMETERS.split()
        names = (name for name in plain.__struct_fields__ if not name.startswith("_"))
        self._parameters = {name: getattr(plain, name) for name in names if name not in harmless}

    def __contains__(self, request: Request) -> bool:
        """An argument that the request does not keep under its name is unknown."""
        params = request.sampling_params
        return (
            params is not None
            and request.prompt_token_ids is not None
            and all(is_unset(getattr(request, n, ...), d) for n, d in self._arguments.items())
            and all(is_unset(getattr(params, n), d) for n, d in self._parameters.items())
        )
