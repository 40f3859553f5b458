"""Refuses models whose keys and values depend on more than the tokens up to their position."""

from __future__ import annotations

import re
from typing import Any

from .._client.errors import Error
from .._identity.model import rope_depends_on_length

_MEDIA_CONFIG = re.compile("(audio|image|speech|video|vision|visual).*_config")
# Such a layer runs only with encoder_hidden_states, and then nothing is cached.
_CROSS_ATTENTION = (".crossattention", ".encoder_attn")


def check_supported(model: Any) -> None:
    config = model.config.to_dict()
    if rope_depends_on_length(config):
        raise Error("models whose rotary embedding depends on the length are not supported")
    has_media = any(_MEDIA_CONFIG.fullmatch(str(name)) and each for name, each in config.items())
    if has_media or config.get("is_encoder_decoder"):
        raise Error(
            "models with an encoder for images, audio or other input are not supported, because "
            "the cache keys cover only input_ids"
        )
    layers = [each for name, each in model.named_modules() if not name.endswith(_CROSS_ATTENTION)]
    flags = [config.get("is_causal"), *(vars(each).get("is_causal") for each in layers)]
    if any(each is False for each in flags) or config.get("use_bidirectional_attention"):
        raise Error("models with bidirectional attention are not supported")
