"""What a process of SGLang was started with, apart from its arguments. Both modes count it."""

from __future__ import annotations

import importlib.metadata
import os
from collections.abc import Iterator
from typing import Any

from .._identity.engine_code import describe_engine, identity_of_engine, plugins_in
from .._identity.label import Label

# Formats that read nothing but the weight files of the model's folder.
FILE_FORMATS = ("auto", "safetensors", "fastsafetensors", "mistral", "pt")


def identity_of_packages(label: Label, loaded_after_ns: int | None) -> dict[str, str]:
    version = importlib.metadata.version("sglang")
    packages = describe_engine("sglang", version, _plugins(), loaded_after_ns)
    return identity_of_engine([packages], label)


def _plugins() -> list[str]:
    """SGLANG_PLATFORM selects a platform whether or not SGLANG_PLUGINS allows it."""
    allowed = None
    if names := os.environ.get("SGLANG_PLUGINS"):
        allowed = [name.strip() for name in names.split(",")]
    platforms = allowed
    if selected := os.environ.get("SGLANG_PLATFORM"):
        platforms = [selected]
    return plugins_in("sglang.srt.plugins", allowed) + plugins_in("sglang.srt.platforms", platforms)


def environment() -> Iterator[tuple[str, Any, Any]]:
    """The name, value and default of each variable that is set."""
    from sglang.srt.environ import EnvField, envs

    for name, field in vars(type(envs)).items():
        if isinstance(field, EnvField) and field.is_set():
            yield name.removeprefix("SGLANG_"), field.get(), field.default
