"""What the bytes of a vLLM engine's blocks depend on."""

from __future__ import annotations

import importlib.metadata
from typing import Any

from .. import _options
from .._identity import digest, model_digest, rope_depends_on_length

# Formats that read nothing but the weight files of the model's folder.
_FILE_FORMATS = ("auto", "hf", "safetensors", "mistral", "pt")


def model_identity(vllm_config: Any, options: _options.Options) -> dict[str, Any]:
    """What the scheduler's process knows about the contents of a block."""
    model, cache, lora = vllm_config.model_config, vllm_config.cache_config, vllm_config.lora_config
    load = vllm_config.load_config
    config = model.hf_config.to_dict()
    other_format = load.load_format not in _FILE_FORMATS or model.model_weights
    weights = options.model_fingerprint or model_digest(
        model.model, model.revision, load.download_dir, load.load_format if other_format else None
    )
    return {
        "engine": f"vllm {importlib.metadata.version('vllm')}",
        "weights": weights,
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
    }
