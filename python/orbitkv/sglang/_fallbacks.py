"""What replaces the backend and the linker outside full mode. Each needs only its base class.

SGLang has no way for either to decline at the start, so when off they answer every lookup with a
miss. The linker has no basic mode.
"""

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import ClassVar

from ._mode import report_off
from ._options import SGLangOptions, linker_options_of


def _returns(result: object) -> Callable[..., object]:
    return lambda *_args, **_kwargs: result


class _IdleLinker:
    why_not_full = ""  # The package sets it if it cannot import the real classes.
    load_mode = "prefetch"
    layer_done_counter = None
    pools: ClassVar[dict[str, object]] = {}

    def __init__(
        self, *_args: object, extra_config: dict[str, object] | None = None, **_kwargs: object
    ) -> None:
        report_off(linker_options_of(extra_config or {}), self.why_not_full)

    lookup = _returns([])
    load = offload = cancel_queued_load = _returns(False)
    num_completed_offloads = _returns(0)
    start_layer_wise_loading = _returns(-1)  # Nothing is loading.
    finish_layer_wise_loading = _returns(True)


@functools.cache
def basic_storage() -> type:
    from sglang.srt.mem_cache.hicache_storage import HiCacheStorage

    from ._basic.storage import BasicStorage

    return _derive("OrbitKVStorage", BasicStorage, HiCacheStorage)


@functools.cache
def idle_linker() -> type:
    from sglang.srt.mem_cache.unified_cache.unified_cache_linker import UnifiedCacheLinker

    return _derive("OrbitKVLinker", _IdleLinker, UnifiedCacheLinker)


def turn_linker_off(linker: object, options: SGLangOptions, reason: str) -> None:
    report_off(options, reason)
    vars(linker).clear()
    linker.__class__ = idle_linker()


def _derive(name: str, own: type, base: type) -> type:
    """The other methods that this release requires do nothing."""
    required = set(getattr(base, "__abstractmethods__", ())).difference(dir(own))
    return type(name, (own, base), dict.fromkeys(required, _returns(None)))
