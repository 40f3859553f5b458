"""The connector's options, the engines that it refuses, and the identity of an engine's blocks."""

from __future__ import annotations

import importlib.metadata
import json
import os
from pathlib import Path
from typing import Any, NoReturn

from huggingface_hub import snapshot_download

from .._buffers import integer
from .._client import Cache, connect
from .._errors import Error, InvalidArgumentError
from .._identity import digest, rope_depends_on_length, weights_digest
from ._messages import Geometry, Rank

# Formats that read nothing but the weight files of the model's folder.
_FILE_FORMATS = ("auto", "hf", "safetensors", "mistral", "pt")


class Options:
    """The entries of kv_connector_extra_config."""

    def __init__(self, vllm_config: Any) -> None:
        self._engine_id = vllm_config.kv_transfer_config.engine_id
        given = vllm_config.kv_transfer_config.kv_connector_extra_config
        values: dict[str, Any] = {
            "orbitkv.bootstrap_socket": None,
            "orbitkv.timeout_ms": 2000,
            "orbitkv.query_timeout_ms": 10000,
            "orbitkv.model_fingerprint": os.environ.get("ORBITKV_MODEL_FINGERPRINT"),
            "orbitkv.cache_scope": os.environ.get("ORBITKV_CACHE_SCOPE", ""),
        }
        if unknown := sorted(given.keys() - values.keys()):
            raise InvalidArgumentError(
                f"unknown option {unknown[0]!r} in kv_connector_extra_config; "
                f"the options are {', '.join(values)}"
            )
        values.update(given)
        self._socket = values["orbitkv.bootstrap_socket"]
        self._timeout_s, self.query_timeout_s = (
            integer(values[name], name, 1, 86_400_000) / 1000
            for name in ("orbitkv.timeout_ms", "orbitkv.query_timeout_ms")
        )
        self.model_fingerprint = values["orbitkv.model_fingerprint"]
        self.cache_scope = values["orbitkv.cache_scope"]

    def connect(self, role: str) -> Cache:
        instance = f"vllm-{self._engine_id:.64}-{role}"
        return connect(self._socket, instance=instance, timeout=self._timeout_s, lazy=True)


def refuse(feature: str) -> NoReturn:
    raise Error(f"OrbitKVConnector does not support {feature}")


def check_supported(vllm_config: Any, kv_cache_config: Any) -> None:
    """Refuses engines whose state is not whole blocks of causal attention in host memory."""
    model, parallel = vllm_config.model_config, vllm_config.parallel_config
    device = vllm_config.device_config.device_type
    groups = kv_cache_config.kv_cache_groups
    context_ranks = parallel.decode_context_parallel_size * parallel.prefill_context_parallel_size
    unsupported = {
        f"KV caches on the device '{device}', only in host memory": device != "cpu",
        "hybrid or attention-free models": len(groups) != 1,
        "pooling models": model.runner_type != "generate",
        "diffusion models": vllm_config.diffusion_config is not None,
        "non-causal attention": vllm_config.attention_config.use_non_causal,
        "speculative decoding": vllm_config.speculative_config is not None,
        "context parallelism": context_ranks > 1,
        "weight transfer": vllm_config.weight_transfer_config is not None,
        "sleep mode": model.enable_sleep_mode,
        "kv_sharing_fast_prefill": vllm_config.cache_config.kv_sharing_fast_prefill,
    }
    for feature, present in unsupported.items():
        if present:
            refuse(feature)
    kinds = {groups[0].manager_cls.__name__, *(type(s).__name__ for s in groups[0].distinct_specs)}
    if others := sorted(kinds - {"FullAttentionManager", "AttentionSpec"}):
        refuse(f"layers other than full attention ({', '.join(others)})")
    if kv_cache_config.has_mixed_precision_kv_cache:
        refuse("KV caches of mixed precision")
    if kv_cache_config.hash_block_size not in (None, groups[0].block_size):
        refuse("a prefix_match_unit that differs from the block size")


def _weights(vllm_config: Any) -> str:
    model, load = vllm_config.model_config, vllm_config.load_config
    try:
        if load.load_format not in _FILE_FORMATS or model.model_weights:
            raise Error(f"they are loaded from elsewhere (load format '{load.load_format}')")
        folder = model.model
        if not os.path.isdir(folder):
            folder = snapshot_download(
                folder,
                revision=model.revision,
                cache_dir=load.download_dir,
                local_files_only=True,
                ignore_patterns="*",
            )
        return weights_digest(Path(folder))
    except (Error, OSError, ValueError) as error:
        raise Error(
            f"cannot identify the weights of {model.model}: {error} "
            "(set orbitkv.model_fingerprint to a name that changes whenever they do)"
        ) from None


def geometry(vllm_config: Any, options: Options, ranks: dict[tuple[int, int], Rank]) -> Geometry:
    """vLLM's block hashes add the tokens, the cache salt and the name of the LoRA adapter."""
    if not all(isinstance(rank, Rank) for rank in ranks.values()):
        refuse("running beside another connector that has a handshake")
    if len({rank.host for rank in ranks.values()}) > 1:
        refuse("an engine whose ranks are on several hosts")
    model, cache, lora = vllm_config.model_config, vllm_config.cache_config, vllm_config.lora_config
    config = model.hf_config.to_dict()
    slots = sorted(ranks)
    identity = {
        "engine": f"vllm {importlib.metadata.version('vllm')}",
        "weights": options.model_fingerprint or _weights(vllm_config),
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
            lora.enable_embedding_modules,
        ],
        "ranks": digest([[slot, ranks[slot].description] for slot in slots]),
        "scope": options.cache_scope,
    }
    return Geometry(json.dumps(identity), slots, [ranks[slot].slot_bytes for slot in slots])
