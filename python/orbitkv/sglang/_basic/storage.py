"""Maps SGLang's storage interface to basic mode. Unless that is on, every lookup misses."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from ..._adapter.store import or_else
from ..._client.errors import RateLimitedLog
from .._internals.inputs import INPUTS
from .._mode import check_may_leave_full, report_off
from .._options import options_of
from .engine import BasicEngine, cause_of

_FIRST_POOL = "kv"


class BasicStorage:
    """SGLang makes one for each rank, and calls the batch methods from threads of its own."""

    why_not_full = ""  # The package sets it if it cannot import the real classes.

    def __init__(self, config: Any, *_args: object, **_kwargs: object) -> None:
        self.begin(config, self.why_not_full, {})

    def begin(self, config: Any, why_not_full: str, pools: dict[str, Any]) -> None:
        """`pools` has the host pools that SGLang has registered so far."""
        self._config, self._options = config, options_of(config.extra_config)
        check_may_leave_full(self._options, why_not_full)
        # SGLang reads this after it has made the backend.
        config.extra_config["interface_v1"] = 1
        self.why_not_full, self._host_pools = why_not_full, pools
        self._engine: BasicEngine | None = None
        self._log = RateLimitedLog()
        try:
            INPUTS.call_at_start(self._start)
        except Exception as error:
            self._stay_off(error)

    def _start(self, began_ns: int) -> BasicEngine | None:
        pools = list(self._host_pools.values())
        try:
            self._engine = BasicEngine(
                self._config, self._options, pools, began_ns, self.why_not_full
            )
        except Exception as error:  # In an unknown release, anything may have changed.
            self._stay_off(error)
        return self._engine

    def _stay_off(self, error: Exception) -> None:
        report_off(self._options, f"{self.why_not_full}, and {cause_of(error)}")

    def _running(self) -> BasicEngine | None:
        if self._engine is not None and self._engine.is_on:
            return self._engine
        return None

    def register_mem_pool_host(self, pool: Any) -> None:
        self._host_pools[_FIRST_POOL] = pool

    def register_mem_host_pool_v2(self, host_pool: Any, host_pool_name: Any) -> None:
        self._host_pools.setdefault(str(host_pool_name), host_pool)
        if self._engine is not None and len(self._host_pools) > 1:
            self._engine.turn_off(f"basic mode does not support the host pool '{host_pool_name}'")

    def batch_exists(self, keys: Sequence[str], *_args: object, **_kwargs: object) -> int:
        if (engine := self._running()) is None:
            return 0
        if pages := engine.pages.allowed([key.encode() for key in keys]):
            return or_else(lambda: engine.pages.look_up(pages), 0)
        if not engine.unusual_fields:
            self._log.warn("basic mode skips a lookup, because it has seen no prompt with its keys")
        return 0

    def batch_get_v1(
        self, keys: Sequence[str], host_indices: Any, *_args: object, **_kwargs: object
    ) -> list[bool]:
        done = 0
        if engine := self._running():
            pages = [key.encode() for key in keys]
            done = or_else(lambda: engine.pages.load(pages, host_indices), 0)
        return [index < done for index in range(len(keys))]

    def batch_set_v1(
        self, keys: Sequence[str], host_indices: Any, extra_info: object = None, **_kwargs: object
    ) -> list[bool]:
        done = len(keys)  # SGLang would log each failed save, and offer its pages again.
        if engine := self._running():
            pages = [key.encode() for key in keys]
            before = getattr(extra_info, "prefix_keys", None) or [""]
            done = or_else(lambda: engine.pages.save(pages, host_indices, before[-1].encode()), 0)
        return [index < done for index in range(len(keys))]

    def close(self) -> None:
        if self._engine is not None:
            self._engine.close()

    # SGLang calls these only for further pools, with which basic mode is off.

    def batch_exists_v2(self, *_args: object, **_kwargs: object) -> object:
        from sglang.srt.mem_cache.hicache_storage import PoolTransferResult

        return PoolTransferResult(0, {})

    def batch_set_v2(
        self, transfers: Sequence[Any], *_args: object, **_kwargs: object
    ) -> dict[str, list[bool]]:
        return {each.name: [True] * len(each.keys or ()) for each in transfers}
