"""What differing engines may share, and the identity that they have in common.

tests/kv/engine/test_portable_engines.py runs each entry of these lists, except that it compares
engines only with stored blocks of 64 tokens.
"""

from __future__ import annotations

import importlib.metadata
import json
from collections.abc import Mapping
from pathlib import Path
from typing import Any, NoReturn

from .._identity.model import digest, model_folder, portable, portable_config
from .format import ENGINES, EXACT, RANKS, SHARE, refuse

RELEASES = {"vllm": ("0.36",), "sglang": ("1.0",), "transformers": ("5.19", "5.27")}
ARCHITECTURES = ("LlamaForCausalLM", "Qwen3ForCausalLM")
ROPE_TYPES = ("default", "llama3")
DTYPES = ("torch.float32", "torch.bfloat16", "torch.float16")
BLOCK_SIZES = (16, 32, 64)

# Entries of config.json that only some engines obey, each with the value that changes nothing.
_NEUTRAL = {
    "attention_bias": False,
    "auto_map": None,
    "bias": False,
    "dual_chunk_attention_config": None,
    "is_causal": True,
    "mlp_bias": False,
    "mrope_section": None,
    "partial_rotary_factor": 1,
    "qk_norm": None,
    "qkv_bias": False,
    "quantization_config": None,
    "rope_is_neox_style": True,
    "sliding_window": None,
    "target_hidden_size": None,
    "target_layer_count": None,
}


def _narrower_mode(engine: str) -> str:
    return f"pass share='{EXACT}'" if engine == "transformers" else f"set {SHARE} to '{RANKS}'"


def refuse_for(engine: str, feature: str) -> NoReturn:
    refuse(ENGINES, feature, _narrower_mode(engine))


def check_listed(engine: str, what: str, value: object, listed: tuple[object, ...]) -> None:
    if value not in listed:
        choices = " or ".join(map(str, listed))
        refuse(ENGINES, f"{what} {value}", f"use {choices}, or {_narrower_mode(engine)}")


def check_release(engine: str, package: str) -> None:
    release = ".".join(importlib.metadata.version(package).split(".")[:2])
    if release not in RELEASES[package]:
        remedy = f"install {package} {RELEASES[package][-1]}, or {_narrower_mode(engine)}"
        refuse(ENGINES, f"{package} {release}", remedy)


def check_model(engine: str, architecture: str, config: Mapping[str, Any], dtype: object) -> None:
    """`config` is the model's configuration as the engine has loaded it."""
    check_release(engine, engine)
    check_listed(engine, "the architecture", architecture, ARCHITECTURES)
    check_listed(engine, "the data type", str(dtype), DTYPES)
    rope = _rope(config)
    check_listed(engine, "the rotary embedding", rope.get("rope_type"), ROPE_TYPES)
    for name, value in [*config.items(), *rope.items()]:
        if name in _NEUTRAL and value not in (None, _NEUTRAL[name]):
            refuse_for(engine, f"a model whose configuration sets {name}")
    # SGLang lets this entry replace the rotary embedding's own.
    length = "original_max_position_embeddings"
    if config.get(length) not in (None, rope.get(length)):
        refuse_for(engine, f"a model whose configuration sets {length}")


def stored_config(model: str, revision: str | None, download_dir: str | None) -> Any:
    """The model's config.json. Engines keep it in the default cache even with a `download_dir`."""
    for cache in dict.fromkeys([None, download_dir]):
        try:
            path = Path(model_folder(model, revision, cache), "config.json")
            return json.loads(path.read_bytes())
        except (OSError, ValueError) as error:
            cause = error
    refuse(ENGINES, f"a model whose config.json cannot be read: {cause}", "load it from a folder")


def common_identity(
    *,
    weights: str,
    stored: Any,
    overrides: object,
    config: Mapping[str, Any],
    dtype: object,
    block_tokens: int,
    settings: Mapping[str, object],
) -> dict[str, Any]:
    """`settings` has whatever else changes this engine's blocks. Most engines have none."""
    return {
        "engine": "any",
        "weights": weights,
        "config": digest(portable_config(stored)),
        "overrides": digest(portable(overrides)) if overrides else None,
        # Engines differ in how they apply an override, and in their defaults for these.
        "rope": _rope(config),
        "norm_epsilon": config["rms_norm_eps"],
        "dtype": str(dtype),
        "block_tokens": block_tokens,
        "settings": dict(sorted(settings.items())),
    }


def _rope(config: Mapping[str, Any]) -> dict[str, Any]:
    entries = dict(config.get("rope_parameters") or {})
    entries.pop("type", None)  # the older name of rope_type
    return {name: float(v) if isinstance(v, int) else v for name, v in sorted(entries.items())}
