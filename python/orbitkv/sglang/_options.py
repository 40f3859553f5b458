"""Reads --hicache-storage-backend-extra-config, or the linker's options."""

from __future__ import annotations

import os
from collections.abc import Sequence
from typing import Any

from .._adapter import break_even, modes
from .._adapter.options import Options
from .._portable.format import EXACT, MODES


class SGLangOptions(Options):
    def __init__(self, given: dict[str, Any], where: str, shares: Sequence[str] = (EXACT,)) -> None:
        switches = {modes.OPTION: False, break_even.OPTION: True}
        super().__init__(f"sglang-{os.getpid()}", given, where, switches, shares)
        self.recompute_slow_hits: bool = self._switches[break_even.OPTION]
        self.require_full_mode: bool = self._switches[modes.OPTION]


def names_this_backend(extra_config: dict[str, Any]) -> bool:
    return extra_config.get("module_path") == __package__


def options_of(extra_config: dict[str, Any]) -> SGLangOptions:
    """The other entries are SGLang's own."""
    given = {name: value for name, value in extra_config.items() if name.startswith("orbitkv")}
    where = "--hicache-storage-backend-extra-config"
    return SGLangOptions(given, where, MODES)


def linker_options_of(extra_config: dict[str, Any]) -> SGLangOptions:
    return SGLangOptions(extra_config, "linker_extra_config")


def startup_config() -> dict[str, Any]:
    from sglang.srt import runtime_context
    from sglang.srt.mem_cache.hybrid_cache.hybrid_cache_controller import HybridCacheController

    text = runtime_context.get_memory().hicache_storage_backend_extra_config
    return dict(HybridCacheController.parse_storage_backend_extra_config(text)[0])
