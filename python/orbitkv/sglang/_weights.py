"""Follows the weights of an SGLang scheduler, through hooks on every call that can change them.

A rank's pages depend on the weights of all ranks, so the ranks exchange their checksums. They do so
only after control requests, which all ranks of a tensor-parallel group handle in the same step, and
only on conditions that are equal on all of them. Pipeline stages handle a request one after
another, so they have no checksums.
"""

from __future__ import annotations

import logging
import time
import weakref
from collections.abc import Callable, Sequence
from typing import Any

from sglang.srt import runtime_context
from sglang.srt.plugins.hook_registry import HookRegistry, HookType

from .._adapter.store import Store, or_else
from .._client.errors import Error
from .._identity.weight_checksum import checksum, covers_all_weights
from ._keys import WeightKeys

_SCHEDULER = "sglang.srt.managers.scheduler.Scheduler"
_UPDATER = "sglang.srt.managers.scheduler_components.weight_updater.SchedulerWeightUpdaterManager"
_UPDATES = (
    "begin_weight_update",
    "plugin_weight_update",
    "update_weights_from_disk",
    "update_weights_from_distributed",
    "update_weights_from_ipc",
    "update_weights_from_tensor",
)
_SCHEDULER_NAMES = ("forward_ct", "decode_offload_manager", "weight_updater")
_UPDATER_NAMES = ("_session", "_select_runners", "offload_tags")

_logger = logging.getLogger("orbitkv")


def _unsupported(names: Sequence[str]) -> Error:
    return Error(
        f"OrbitKVStorage could store wrong pages, because this SGLang lacks {', '.join(names)}"
        " (it supports SGLang 1.0.1)"
    )


class Weights:
    """One for each process. Storage threads may call may_use() and note_load()."""

    def __init__(self) -> None:
        self.loaded_after_ns: int | None = None
        self._keys = WeightKeys()
        self._stores: weakref.WeakSet[Store] = weakref.WeakSet()
        self._suffix = self._keys.suffix
        self._targets: set[str] = set()
        self._scheduler: Any = None
        self._comparable = False  # Whether all ranks can exchange their checksums.
        self._identity: object = None  # Of the weights, once a backend has been made.
        self._version: str | None = None  # Named since the weights last settled.
        self._were_released = False
        self._forwards_at_flush = 0
        self._loaded_since_flush = False

    # For the backend.

    def attach(self, identity: object, has_fingerprint: bool) -> None:
        """`identity` names the weights."""
        if missing := sorted(self._targets - HookRegistry._patched):
            raise _unsupported(missing)
        self._identity = identity
        if not self._targets:
            _logger.warning(
                "OrbitKV cannot see weight updates without its plug-in, so nothing is loaded or "
                "saved (install orbitkv with pip, and allow it in SGLANG_PLUGINS)"
            )
            self._keys.begin_update()
        elif self._scheduler is not None:
            self._check_names(self._scheduler)
        if runtime_context.get_model().weight_cache_mode != "off" and not has_fingerprint:
            self._distrust("a weight cache daemon has read the model's files at an unknown time")
        self._publish()

    def add(self, store: Store) -> None:
        self._stores.add(store)
        store.use_suffix(self._suffix or b"")

    def may_use(self) -> bool:
        return self._suffix is not None

    def note_load(self) -> None:
        """Call it before may_use(), so that a load that overlaps an update counts as older KV."""
        self._loaded_since_flush = True

    def clear(self) -> None:
        self._keys.clear()
        if self._scheduler is None and self._targets:
            self._keys.settle(None, None, has_kv=False)
            self._publish()

    # The hooks.

    def install(self) -> None:
        hooks: list[tuple[str, Callable[..., None], Any]] = [
            (f"{_SCHEDULER}.__init__", self._before_loading, HookType.BEFORE),
            (f"{_SCHEDULER}.__init__", self._after_start, HookType.AFTER),
            (f"{_SCHEDULER}.flush_cache", self._after_flush, HookType.AFTER),
            (f"{_SCHEDULER}.record_weight_version_change", self._on_version, HookType.BEFORE),
            (f"{_SCHEDULER}.handle_update_weight_version", self._settle, HookType.AFTER),
            (f"{_SCHEDULER}.clear_hicache_storage_wrapped", self._settle, HookType.AFTER),
            (f"{_SCHEDULER}.handle_pd_role_switch", self._settle, HookType.AFTER),
            (f"{_UPDATER}._observe_weight_load", self._before_write, HookType.BEFORE),
            (f"{_UPDATER}.end_weight_update", self._after_session, HookType.AFTER),
            (f"{_UPDATER}.check_weights", self._after_check, HookType.AFTER),
            (f"{_UPDATER}.release_memory_occupation", self._after_memory_call, HookType.AFTER),
            (f"{_UPDATER}.resume_memory_occupation", self._after_memory_call, HookType.AFTER),
        ]
        hooks += [(f"{_UPDATER}.{name}", self._settle, HookType.AFTER) for name in _UPDATES]
        for target, hook, when in hooks:
            self.add_safeguard(target, hook, when)

    def add_safeguard(self, target: str, hook: Callable[..., object], when: Any) -> None:
        """Registers a hook without which attach() refuses the backend."""
        HookRegistry.register(target, hook, when)
        self._targets.add(target)

    def _before_loading(self, *_args: object, **_kwargs: object) -> None:
        self.loaded_after_ns = time.time_ns()

    def _after_start(self, _result: object, scheduler: Any, *_args: object, **_kw: object) -> None:
        self._scheduler = scheduler
        if self._identity is None:
            return  # The engine has another backend, or gets this one later.
        self._check_names(scheduler)
        if runtime_context.get_exec().moe.elastic_ep_backend:
            return  # A rank can start while the others are serving.
        from sglang.srt.distributed.parallel_state import get_world_group

        ranks = get_world_group().all_gather_object((self._keys.is_original, self._identity))
        if any(rank != ranks[0] for rank in ranks):
            self._distrust("the ranks may have loaded different files")
        # A checksum does not cover LoRA adapters.
        if not runtime_context.get_lora().enable_lora:
            self._comparable = len(_from_each_rank(None)) == len(ranks)
        self._keys.start(self._agree()[0])
        self._publish()

    def _after_flush(self, flushed: bool, *_args: object, **_kwargs: object) -> None:
        if flushed and self._is_following() and not self._offloads_decoded_pages():
            self._forwards_at_flush, self._loaded_since_flush = self._scheduler.forward_ct, False
            self._keys.flush()
            self._publish()

    def _on_version(self, _scheduler: object, new_version: str | None) -> None:
        if new_version is not None:
            self._version = new_version

    def _before_write(self, *_args: object, **_kwargs: object) -> None:
        self._keys.begin_update()
        self._publish()

    def _after_session(self, result: Any, *_args: object, **_kwargs: object) -> None:
        if not result.success:
            self._version = None
        self._settle()

    def _after_check(self, _result: object, _updater: object, request: Any) -> None:
        if request.action == "reset_tensors":
            self._before_write()
            self._settle()

    def _after_memory_call(
        self, _result: object, updater: object, *_args: object, **_kwargs: object
    ) -> None:
        """Nothing needs checking if only other memory than the weights' was released."""
        if not self._is_following():
            # A backend that is attached later must not assume that the weights have returned.
            if "weights" in getattr(updater, "offload_tags", ["weights"]):
                self._keys.distrust_identity()
        elif self._were_released or self._are_released():
            self._were_released = self._are_released()
            self._settle()

    def _settle(self, *_args: object, **_kwargs: object) -> None:
        if not self._is_following():
            return
        if self._scheduler.weight_updater._session is not None:
            self._keys.begin_update()
        elif self._are_released():
            self._keys.release()
        else:
            checksums, version = self._agree()
            self._version = None
            self._keys.settle(checksums, version, self._has_kv())
        self._publish()

    # Helpers.

    def _check_names(self, scheduler: Any) -> None:
        missing = [f"Scheduler.{n}" for n in _SCHEDULER_NAMES if not hasattr(scheduler, n)]
        updater = getattr(scheduler, "weight_updater", None)
        missing += [f"weight_updater.{n}" for n in _UPDATER_NAMES if not hasattr(updater, n)]
        if missing:
            raise _unsupported(missing)

    def _is_following(self) -> bool:
        return self._scheduler is not None and self._identity is not None

    def _are_released(self) -> bool:
        return "weights" in self._scheduler.weight_updater.offload_tags

    def _offloads_decoded_pages(self) -> bool:
        """That manager has a queue of saves of its own, which a flush does not empty."""
        return self._scheduler.decode_offload_manager is not None

    def _has_kv(self) -> bool:
        has_computed: bool = self._scheduler.forward_ct != self._forwards_at_flush
        return has_computed or self._loaded_since_flush or self._offloads_decoded_pages()

    def _agree(self) -> tuple[list[bytes] | None, str | None]:
        """The checksums of all ranks, and the version if all of them have recorded the same."""
        if not self._comparable:
            return None, None
        models = [runner.model for _, runner in self._scheduler.weight_updater._select_runners()]
        ranks = _from_each_rank((or_else(lambda: _full_checksum(models), b""), self._version))
        checksums = [own for own, _ in ranks]
        if not all(checksums):
            return None, None
        if any(version != self._version for _, version in ranks):
            return checksums, None
        return checksums, self._version

    def _distrust(self, reason: str) -> None:
        if self._keys.is_original:
            _logger.warning(
                "%s, so this engine shares no pages (orbitkv.model_fingerprint can name the "
                "weights instead)",
                reason,
            )
        self._keys.distrust_identity()

    def _publish(self) -> None:
        """The stores have the new suffix before a storage thread may use them."""
        suffix = self._keys.suffix
        if suffix is not None:
            for store in self._stores:
                store.use_suffix(suffix)
            if suffix != self._suffix:
                _logger.info("OrbitKV keys now have the suffix '%s'", suffix.hex())
        self._suffix = suffix


def _full_checksum(models: list[Any]) -> bytes:
    """Empty if it would miss some weights."""
    if not covers_all_weights(models):
        return b""
    return checksum(models)


def _from_each_rank(value: object) -> list[Any]:
    from sglang.srt.distributed.communication_op import control_request_all_gather_object

    return list(control_request_all_gather_object(value))


WEIGHTS = Weights()
