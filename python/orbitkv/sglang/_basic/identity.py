"""What the bytes of a page depend on in basic mode. No engine in full mode has such an identity."""

from __future__ import annotations

import importlib.metadata
from collections.abc import Mapping, Sequence
from typing import Any

from ..._identity.code_identity import describe_code, identity_of_ranks
from ..._identity.model import digest, identify_weights, model_digest, portable_config
from ..._identity.named_files import NamedFiles
from .._internals.inputs import model_config, server_arguments
from .._options import SGLangOptions
from .._process import environment, identity_of_packages
from .._settings import ARGUMENTS, ENVIRONMENT
from .checks import arguments
from .weights import Weights

# Full mode has entries of its own for the first kind, and needs the second only with several pools.
_KINDS = ("covered", "pools")
# The weights count by their contents, and no request with an adapter is cached.
_LEFT_OUT = ("download_dir", "lora_paths", "model_path", "revision")


def describe_rank(
    options: SGLangOptions, pool: Any, weights: Weights, began_ns: int
) -> dict[str, object]:
    resolved, files, label = server_arguments().resolved_dict(), NamedFiles(began_ns), options.label
    path = label.model = resolved["model_path"]

    def in_files() -> str:
        revision, downloads = resolved["revision"], resolved["download_dir"]
        return model_digest(path, revision, downloads, began_ns, label=label)

    fields = [field for field in arguments() if field[0] not in _LEFT_OUT]
    models = weights.models
    is_built_in = not any(type(each).__module__.endswith(".transformers") for each in models)
    return {
        "weights": identify_weights(path, options.model_fingerprint, in_files),
        "checksum": weights.checksum,  # It covers what an unknown loader has made of the files.
        "config": digest(portable_config(model_config().hf_config.to_dict())),
        "layout": [type(pool).__name__, pool.layout, pool.page_size, str(pool.dtype)],
        "settings": ARGUMENTS.changed(fields, _KINDS, files)
        | ENVIRONMENT.changed(environment(), _KINDS, files),
        **identity_of_ranks([describe_code(models, is_built_in)], 1, label),
        **identity_of_packages(label, began_ns),
    }


def engine_identity(config: Any, ranks: Sequence[Mapping[str, object]]) -> dict[str, object]:
    """A rank's pages depend on the weights and the code of all ranks."""
    identity: dict[str, object] = {"engine": f"sglang-basic {importlib.metadata.version('sglang')}"}
    for name in sorted({name for rank in ranks for name in rank}):
        values = [rank.get(name) for rank in ranks]
        identity[name] = values[0]
        if any(each != values[0] for each in values):
            identity[name] = digest(values)
    identity["tensor_rank"] = [config.tp_rank, config.tp_size]
    # Where all ranks hold the same bytes, only the first one saves them.
    if getattr(config, "is_rank_replicated", config.is_mla_model):
        identity["tensor_rank"] = None
    return identity
