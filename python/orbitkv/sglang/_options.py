"""Reads --hicache-storage-backend-extra-config, or the linker's options."""

from __future__ import annotations

import os
from typing import Any

from sglang.srt import runtime_context

from .._adapter.options import Options
from .._portable.format import MODES


def names_this_backend(extra_config: dict[str, Any]) -> bool:
    return extra_config.get("module_path") == __package__


def options_of(extra_config: dict[str, Any]) -> Options:
    """The other entries are SGLang's own."""
    given = {name: value for name, value in extra_config.items() if name.startswith("orbitkv")}
    where = "--hicache-storage-backend-extra-config"
    return Options(f"sglang-{os.getpid()}", given, where, modes=MODES)


def linker_options_of(extra_config: dict[str, Any]) -> Options:
    return Options(f"sglang-{os.getpid()}", extra_config, "linker_extra_config")


def startup_config() -> dict[str, Any]:
    from sglang.srt.mem_cache.hybrid_cache.hybrid_cache_controller import HybridCacheController

    text = runtime_context.get_memory().hicache_storage_backend_extra_config
    return dict(HybridCacheController.parse_storage_backend_extra_config(text)[0])
