"""Reports the calls of SGLang's scheduler to Weights, and gives its keys to the stores.

A rank's pages depend on the weights of all ranks, so the ranks exchange their checksums. They do so
only after control requests, which all ranks of a tensor-parallel group handle in the same step, and
only on conditions that are equal on all of them. Pipeline stages handle a request one after
another, so they have no checksums.
"""

from __future__ import annotations

import logging
import weakref
from typing import Any

from sglang.srt import runtime_context

from .._adapter.store import Store, or_else
from .._identity.weight_checksum import checksum, covers_all_weights
from .._identity.weights import Checksums, Weights
from ._internals import release
from ._internals.registry import check_hooks
from ._internals.scheduler import SchedulerView, from_all_ranks, from_control_group
from ._mode import report_off
from ._options import SGLangOptions

_NO_CHECKSUMS = Checksums((), complete=False)

_logger = logging.getLogger("orbitkv")


class _Engine:
    """Answers the questions of Weights without waiting for other ranks."""

    def __init__(self) -> None:
        self.scheduler: SchedulerView | None = None  # Once it has started and passed its check.
        self.last_checksums: Checksums | None = _NO_CHECKSUMS
        self.passes_at_flush = 0
        self.loaded_since_flush = False

    def checksums(self) -> Checksums | None:
        return self.last_checksums

    def holds_kv(self) -> bool:
        if self.scheduler is None:
            return False
        if self.scheduler.offloads_decoded_pages():
            return True  # That has a queue of saves of its own, which a flush does not empty.
        return self.loaded_since_flush or self.scheduler.forward_passes() != self.passes_at_flush


class WeightWatcher:
    """One for each process. Storage threads may only read from it, and call note_load()."""

    def __init__(self) -> None:
        self.scheduler: SchedulerView | None = None  # From the beginning of its start.
        self.off_reason: str | None = None  # Why nothing may be loaded or saved now.
        self.has_private_keys = False  # If so, even the other ranks have other keys.
        self.has_started = False
        self.controls_all_ranks = False  # Whether all handle a control request in the same step.
        self._engine = _Engine()
        self._weights = Weights(self._engine, renames_original=False)
        self._stores: weakref.WeakSet[Store] = weakref.WeakSet()
        self._missing_safeguard: str | None = None
        self._options: SGLangOptions | None = None  # Those of the latest backend or linker.
        self._loaded_files: object = None  # None until a backend is attached.
        self._can_compare = False  # Whether all ranks can exchange their checksums.
        # These two take effect when the weights are next complete.
        self._pending_version: str | None = None
        self._pending_clear = False
        # Changed weights get private keys only once a version or a clear has declared them final.
        self._final_epoch = self._weights.epoch

    # For the backend.

    @property
    def loaded_after_ns(self) -> int | None:
        """A time before the engine read its files."""
        if self.scheduler is None:
            return None
        return self.scheduler.began_ns

    def check_safeguards(self, options: SGLangOptions) -> bool:
        """Whether all are installed. If not, this reports it and turns storage off permanently."""
        self._missing_safeguard = self._missing_safeguard or check_hooks()
        if self._missing_safeguard is None:
            return True
        report_off(options, self._missing_safeguard)
        self._publish()
        return False

    def attach(self, loaded_files: object, options: SGLangOptions) -> None:
        """`loaded_files` is the part of the identity that must be equal on all ranks."""
        is_first = self._loaded_files is None
        self._loaded_files, self._options = loaded_files, options
        if is_first:
            self.after_request()  # A running engine may have changed its weights already.
        if runtime_context.get_model().weight_cache_mode != "off" and not options.model_fingerprint:
            self._distrust("a weight cache daemon has read the model's files at an unknown time")
        self._publish()

    def add(self, store: Store) -> None:
        self._stores.add(store)
        store.use_suffix(self._weights.suffix)

    def note_load(self) -> None:
        """Call it before reading off_reason, so that a load during an update counts as older KV."""
        self._engine.loaded_since_flush = True

    def clear(self) -> None:
        self._pending_clear = True
        if self._engine.scheduler is None:
            self._verify()  # No control request is running, so no hook follows.
            self._publish()

    # For the hooks.

    def after_start(self) -> None:
        assert self.scheduler is not None
        self.has_started = True
        self._missing_safeguard = self._missing_safeguard or self.scheduler.why_unsupported()
        if self._missing_safeguard is None:
            self._engine.scheduler = self.scheduler
        if self._options is None:
            return  # The engine has another backend, or gets this one later.
        if not self.check_safeguards(self._options):
            return
        try:
            self._compare_original_weights()
        except Exception as error:
            if not release.explains(error):
                raise
            self._missing_safeguard = release.describe(error)
            self.check_safeguards(self._options)

    def _compare_original_weights(self) -> None:
        if runtime_context.get_exec().moe.elastic_ep_backend:
            return  # A rank can start while the others are serving, so it must not wait for them.

        ranks = from_all_ranks((self._weights.is_named, self._loaded_files))
        if any(rank != ranks[0] for rank in ranks):
            self._distrust("the ranks may have loaded different files")
        self.controls_all_ranks = len(from_control_group(None)) == len(ranks)
        # The checksums travel in the control group, and do not cover LoRA adapters.
        self._can_compare = self.controls_all_ranks and not runtime_context.get_lora().enable_lora

        # Only now are the checksums of the original weights known.
        is_trusted = self._weights.is_named
        self._engine.last_checksums, _ = self._exchange()
        self._weights = Weights(self._engine, renames_original=False)
        if not is_trusted:
            self._weights.make_private()
        self._publish()

    def before_write(self) -> None:
        if not self._weights.is_updating:
            self._weights.begin_update()
            # An update can write buffers that no checksum covers, so it always needs a version.
            self._weights.make_private()
        self._publish()

    def set_version(self, version: str | None) -> None:
        self._pending_version = version

    def after_request(self) -> None:
        """A control request has ended that may have written, named or released the weights."""
        scheduler = self._engine.scheduler
        if scheduler is None:
            return
        if scheduler.has_update_session():
            self.before_write()
        elif scheduler.has_released_weights():
            # Their memory may return with other contents.
            self._engine.last_checksums = None
            self._weights.replaced()
        elif self._loaded_files is not None:
            self._verify()
        self._publish()

    def after_memory_call(self) -> None:
        """Nothing needs checking if it concerned only other memory than the weights'."""
        scheduler = self._engine.scheduler
        if scheduler is None:
            return
        are_released = scheduler.has_released_weights()
        were_released = self._engine.last_checksums is None
        if are_released and self._loaded_files is None:
            self._pending_clear = True  # A backend that is attached later gets private keys.
        if are_released or were_released:
            self.after_request()

    def after_flush(self) -> None:
        """The engine has emptied its caches, with no request running and no storage job left."""
        scheduler = self._engine.scheduler
        if scheduler is None:
            return
        self._engine.passes_at_flush = scheduler.forward_passes()
        self._engine.loaded_since_flush = False
        self._weights.verify()
        self._publish()

    # Helpers.

    def _verify(self) -> None:
        """The weights are complete, so their checksums decide the keys."""
        if self._missing_safeguard is not None:
            return  # Storage stays off.
        weights = self._weights
        checksums, version = self._exchange()
        self._engine.last_checksums = checksums
        is_final = self._pending_clear or version is not None
        if weights.is_updating:
            weights.end_update()
        elif is_final:
            weights.replaced()  # It may follow a write that no hook has seen.
        else:
            weights.touched()
        if version is not None:
            weights.name(version)
        weights.verify()
        if is_final:
            self._final_epoch = weights.epoch
        self._pending_version, self._pending_clear = None, False

    def _exchange(self) -> tuple[Checksums, str | None]:
        """The checksums of all ranks, and the pending version unless they disagree on it."""
        scheduler = self._engine.scheduler
        if scheduler is None or not self._can_compare:
            return _NO_CHECKSUMS, self._pending_version
        own = or_else(lambda: _full_checksum(scheduler.models()), None)
        checksums, versions = zip(*from_control_group((own, self._pending_version)), strict=True)
        version = self._pending_version
        if len(set(versions)) > 1:
            version = None  # The update has failed on some ranks.
        if None in checksums:
            return _NO_CHECKSUMS, version
        return Checksums(checksums, complete=True), version

    def _distrust(self, reason: str) -> None:
        """The identity may name other files than those that were loaded."""
        if self._weights.is_original:
            _logger.warning(
                "%s, so this engine shares no pages (orbitkv.model_fingerprint can name the "
                "weights instead)",
                reason,
            )
            self._weights.make_private()

    def _why_off(self) -> str | None:
        weights = self._weights
        if self._missing_safeguard is not None:
            return self._missing_safeguard
        if weights.is_updating:
            return "a weight update has begun (end it, and give it a weight version)"
        if not weights.is_verified:
            return "the memory of the weights is released"
        if weights.holds_older_kv:
            return (
                "the engine may hold KV of older weights (flush its cache, or restart it if it "
                "uses decode offloading)"
            )
        if not weights.is_named and weights.epoch != self._final_epoch:
            return "the weights may have changed (give them a weight version)"
        return None

    def _publish(self) -> None:
        """The stores have the new suffix before a storage thread may use them."""
        reason = self._why_off()
        if reason is None:
            for store in self._stores:
                store.use_suffix(self._weights.suffix)
            self.has_private_keys = not self._weights.is_named
        self.off_reason = reason


def _full_checksum(models: list[Any]) -> bytes | None:
    """None if it would miss some weights."""
    if not covers_all_weights(models):
        return None
    return checksum(models)


WEIGHTS = WeightWatcher()
