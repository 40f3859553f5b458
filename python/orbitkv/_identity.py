"""Parts of a namespace's identity that mean the same on every host."""

from __future__ import annotations

import hashlib
import json
import os
import re
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from ._errors import Error

_WEIGHT_SUFFIXES = (".safetensors", ".bin", ".pt", ".pth", ".gguf")
_IRRELEVANT_CONFIG_KEYS = ("_name_or_path", "_commit_hash", "transformers_version")


def digest(value: object) -> str:
    """SHA-256 of a value that JSON can describe."""
    return hashlib.sha256(json.dumps(value, sort_keys=True, default=str).encode()).hexdigest()


def portable_config(config: Any) -> Any:
    """A model's configuration without the entries that say where it was loaded from."""
    if not isinstance(config, dict):
        return config
    return {
        str(key): portable_config(value)
        for key, value in config.items()
        if key not in _IRRELEVANT_CONFIG_KEYS
    }


def rope_depends_on_length(config: object) -> bool:
    """Whether the model's rotary embedding, and so its keys, change with the sequence length."""
    return bool(re.search(r'type": "(dynamic|longrope|su)"', json.dumps(config, default=str)))


def weight_files(folder: Path) -> list[Path]:
    """The weights below a folder, and the files that say how to apply them."""
    files = sorted(path for path in folder.rglob("*") if path.is_file())
    if not any(path.suffix in _WEIGHT_SUFFIXES for path in files):
        raise Error(f"there are no weight files in {folder}")
    endings = (*_WEIGHT_SUFFIXES, ".index.json", "adapter_config.json")
    return [path for path in files if path.name.endswith(endings)]


def weights_digest(folder: Path) -> str:
    """A digest of the weights' contents. It does not depend on where the folder is."""
    files = weight_files(folder)
    with ThreadPoolExecutor(min(os.cpu_count() or 1, 8)) as pool:
        contents = list(pool.map(_file_digest, files))
    return digest([[str(path.relative_to(folder)) for path in files], contents])


def model_digest(
    model: str, revision: str | None, download_dir: str | None, other_format: str | None
) -> str:
    """The digest of a folder or of a downloaded Hugging Face model.

    `other_format` names the engine's load format if that does not read the model's weight files.
    """
    try:
        if other_format:
            raise Error(f"they are loaded from elsewhere (load format '{other_format}')")
        if os.path.isdir(model):
            return weights_digest(Path(model))
        from huggingface_hub import snapshot_download

        folder = snapshot_download(
            model,
            revision=revision,
            cache_dir=download_dir,
            local_files_only=True,
            ignore_patterns="*",
        )
        return weights_digest(Path(folder))
    except (Error, OSError, ValueError) as error:
        raise Error(
            f"cannot identify the weights of {model}: {error} "
            "(set orbitkv.model_fingerprint to a name that changes whenever they do)"
        ) from None


def _file_digest(path: Path) -> str:
    # The Hugging Face cache names each large file after its SHA-256.
    target = path.resolve()
    if target.parent.name == "blobs" and re.fullmatch("[0-9a-f]{64}", target.name):
        return target.name
    sha256 = hashlib.sha256()
    with target.open("rb") as file:
        while chunk := file.read(1 << 20):
            sha256.update(chunk)
    return sha256.hexdigest()
