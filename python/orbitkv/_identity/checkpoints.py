"""Which of the checkpoints in one folder a load format takes."""

from __future__ import annotations

import json
from pathlib import Path

_MISTRAL = "consolidated*.safetensors"


def other_checkpoint(folder: Path, load_format: str, default_format: str) -> list[str]:
    """The files that the load format takes. Empty if the default one takes the same."""
    if load_format == default_format:
        return []
    files = _checkpoint(folder, load_format)
    return [] if files == _checkpoint(folder, default_format) else files


def _checkpoint(folder: Path, load_format: str) -> list[str]:
    if load_format == "pt":
        return _named(folder, "*.pt")
    if load_format == "mistral" or (load_format == "auto" and _named(folder, _MISTRAL)):
        return _indexed(folder, "consolidated") or _named(folder, _MISTRAL)
    safetensors = _indexed(folder, "model") or _named(folder, "*.safetensors")
    return safetensors or _named(folder, "*.bin") or _named(folder, "*.pt")


def _named(folder: Path, pattern: str) -> list[str]:
    return sorted(path.name for path in folder.glob(pattern))


def _indexed(folder: Path, stem: str) -> list[str]:
    try:
        index = json.loads((folder / f"{stem}.safetensors.index.json").read_bytes())
        return sorted(
            name for name in set(index["weight_map"].values()) if (folder / name).exists()
        )
    except (OSError, ValueError, LookupError, TypeError, AttributeError):
        return []  # An engine that needs this index does not start.
