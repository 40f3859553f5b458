"""The identity under which a transformers model shares blocks with other engines.

Those name the weights by their files, so the model in memory must prove to be what the files say.
"""

from __future__ import annotations

import copy
from typing import Any

import torch

from .._adapter.options import Options
from .._client.errors import Error
from .._identity.model import model_digest, model_folder, portable_config, with_fingerprint
from .._portable.engines import (
    BLOCK_SIZES,
    check_listed,
    check_model,
    common_identity,
    stored_config,
)
from .._portable.format import ENGINES, refuse

_ENGINE = "transformers"
_KERNELS = ("eager", "sdpa")
# Loading a model or preparing it for generation sets these, and they change no block.
_NO_OVERRIDES = ("dtype", "use_cache", "bos_token_id", "eos_token_id", "pad_token_id")


def identity_of(model: Any, options: Options, block_tokens: int) -> dict[str, Any]:
    config = portable_config(model.config.to_dict())
    check_model(_ENGINE, type(model).__name__, config, model.dtype)
    check_listed(_ENGINE, "the attention", model.config._attn_implementation, _KERNELS)
    if block_tokens not in BLOCK_SIZES:
        refuse(ENGINES, f"blocks of {block_tokens} tokens", "leave block_tokens out")
    _check_rotary_embedding(model)
    # The model does not keep its revision. Another one than the default fails the comparison.
    name = model.name_or_path
    stored = stored_config(name, None, None)
    try:
        contents = model_digest(name, None, None, originals=False)
    except (Error, OSError, ValueError) as error:
        refuse(ENGINES, f"a model whose files cannot be read: {error}", "load it from a folder")
    _check_weights(model)
    unchanged = portable_config(type(model.config).from_dict(copy.deepcopy(stored)).to_dict())
    overrides = {
        entry: value
        for entry, value in config.items()
        if entry not in _NO_OVERRIDES and value != unchanged.get(entry)
    }
    return common_identity(
        weights=with_fingerprint(contents, options.model_fingerprint),
        stored=stored,
        overrides=overrides,
        config=config,
        dtype=model.dtype,
        block_tokens=block_tokens,
        settings={},
    )


def _check_rotary_embedding(model: Any) -> None:
    """Casting a model rounds the frequencies, which turns the keys of late tokens too far."""
    rotary = model.model.rotary_emb
    found, right = rotary.inv_freq.cpu().float(), type(rotary)(model.config).inv_freq.cpu()
    if not torch.allclose(found, right, rtol=1e-6, atol=0):
        feature = "a rotary embedding that was changed after loading"
        refuse(ENGINES, feature, "pass the data type and the settings to from_pretrained")


def _check_weights(model: Any) -> None:
    from safetensors import safe_open

    unproven = dict(model.model.state_dict(prefix="model."))
    for path in model_folder(model.name_or_path, None, None).glob("*.safetensors"):
        with safe_open(path, "pt") as file:
            for name in unproven.keys() & file.keys():
                if torch.equal(file.get_tensor(name).to(model.dtype), unproven[name].cpu()):
                    del unproven[name]
    if unproven:
        feature = f"weights that are not those of the model's files: {min(unproven)}"
        refuse(ENGINES, feature, "load it unchanged from a folder of safetensors files")
