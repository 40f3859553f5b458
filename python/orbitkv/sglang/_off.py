"""A backend and a linker that cache nothing. Each needs only its base class.

SGLang has no way for either to decline at the start, so they answer every lookup with a miss.
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Sequence
from types import SimpleNamespace
from typing import ClassVar

from ._mode import report_off
from ._options import linker_options_of, options_of


def _returns(result: object) -> Callable[..., object]:
    return lambda *_args, **_kwargs: result


class _Idle:
    why = ""  # The package sets it if it cannot import the real classes.


class _IdleStorage(_Idle):
    def __init__(self, config: SimpleNamespace, *_args: object, **_kwargs: object) -> None:
        report_off(options_of(config.extra_config), self.why)
        config.extra_config["interface_v1"] = 1

    register_mem_pool_host = register_mem_host_pool_v2 = _returns(None)
    batch_exists = _returns(0)

    def batch_exists_v2(self, *_args: object, **_kwargs: object) -> object:
        from sglang.srt.mem_cache.hicache_storage import PoolTransferResult

        return PoolTransferResult(0, {})

    # SGLang would log each failed save, and offer its pages again.

    def batch_set_v1(self, keys: Sequence[str], *_args: object, **_kwargs: object) -> list[bool]:
        return [True] * len(keys)

    def batch_set_v2(
        self, transfers: Sequence[SimpleNamespace], *_args: object, **_kwargs: object
    ) -> dict[str, list[bool]]:
        return {each.name: [True] * len(each.keys or ()) for each in transfers}


class _IdleLinker(_Idle):
    load_mode = "prefetch"
    layer_done_counter = None
    pools: ClassVar[dict[str, object]] = {}

    def __init__(
        self, *_args: object, extra_config: dict[str, object] | None = None, **_kwargs: object
    ) -> None:
        report_off(linker_options_of(extra_config or {}), self.why)

    lookup = _returns([])
    load = offload = cancel_queued_load = _returns(False)
    num_completed_offloads = _returns(0)
    start_layer_wise_loading = _returns(-1)  # Nothing is loading.
    finish_layer_wise_loading = _returns(True)


def set_reason(reason: str) -> None:
    _Idle.why = reason


@functools.cache
def idle_storage() -> type:
    from sglang.srt.mem_cache.hicache_storage import HiCacheStorage

    return _derive("OrbitKVStorage", _IdleStorage, HiCacheStorage)


@functools.cache
def idle_linker() -> type:
    from sglang.srt.mem_cache.unified_cache.unified_cache_linker import UnifiedCacheLinker

    return _derive("OrbitKVLinker", _IdleLinker, UnifiedCacheLinker)


def _derive(name: str, idle: type, base: type) -> type:
    """The other methods that this release requires do nothing."""
    required = set(getattr(base, "__abstractmethods__", ())).difference(dir(idle))
    return type(name, (idle, base), dict.fromkeys(required, _returns(None)))
