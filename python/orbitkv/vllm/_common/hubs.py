"""Where vLLM keeps the models and LoRA adapters that it downloads."""

from __future__ import annotations

import os
from pathlib import Path

from ..._identity.model import model_folder


def is_hub_adapter(path: str) -> bool:
    path = os.path.expanduser(path)
    return not os.path.isabs(path) and not os.path.exists(path)


def adapter_folder(path: str) -> Path:
    """Where vLLM finds a LoRA adapter, or has downloaded it to. This downloads nothing."""
    if not is_hub_adapter(path):
        return Path(os.path.expanduser(path))
    return model_folder(from_modelscope(path, None) or path, None, None)


def from_modelscope(name: str, revision: str | None) -> str | None:
    """The folder of a model that vLLM takes from there. vLLM passes it no --download-dir."""
    from vllm.envs import environment_variables

    if os.path.exists(name) or not environment_variables["VLLM_USE_MODELSCOPE"]():
        return None
    from modelscope.hub.snapshot_download import snapshot_download

    try:
        return str(snapshot_download(model_id=name, revision=revision, local_files_only=True))
    except Exception as error:  # Its errors have no other base class in all releases.
        raise FileNotFoundError(f"ModelScope's cache lacks it: {error}") from None
