"""Reports the calls of SGLang's scheduler to Weights, and gives its keys to the stores.

A rank's pages depend on the weights of all ranks, so the ranks exchange their checksums. They do so
only after control requests, which all ranks of a tensor-parallel group handle in the same step, and
only on conditions that are equal on all of them. Pipeline stages handle a request one after
another, so they have no checksums.
"""

from __future__ import annotations

import contextlib
import logging
import os
import weakref

from sglang.srt import runtime_context

from .._adapter.store import Store, or_else
from .._client.errors import Error
from .._identity.file_changes import hold_folder
from .._identity.model import digest
from .._identity.unknown import REPORTED, Unknown
from .._identity.weight_signs import Signs
from .._identity.weights import Checksums, Weights
from ._internals import release
from ._internals.inputs import from_all_ranks
from ._internals.registry import check_hooks
from ._internals.scheduler import SchedulerView, from_control_group
from ._memory import current_checksum, current_signs, has_second_source, is_plain, loaded_checksum
from ._metrics import set_unshared
from ._mode import report_off
from ._options import SGLangOptions

_NO_CHECKSUMS = Checksums((), complete=False)
_ORIGIN_BYTES = 16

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
        return self.loaded_since_flush or self.scheduler.forward_passes() != self.passes_at_flush


class WeightWatcher:
    """One for each process. Storage threads may only read from it, and call note_load()."""

    def __init__(self) -> None:
        self.scheduler: SchedulerView | None = None  # From the beginning of its start.
        self.off_reason: str | None = None  # Why nothing may be loaded or saved now.
        self.has_private_keys = False  # If so, even the other ranks have other keys.
        self.has_started = False
        self.is_trained = False  # Whether it has released, written or named weights or adapters.
        self.controls_all_ranks = False  # Whether all handle a control request in the same step.
        self._engine = _Engine()
        self._weights = Weights(self._engine, renames_original=False)
        self._stores: weakref.WeakSet[Store] = weakref.WeakSet()
        self._missing_safeguard: str | None = None
        self._options: SGLangOptions | None = None  # Those of the latest backend or linker.
        self._loaded_files: object = None  # None until a backend is attached.
        self._can_compare = False  # Whether all ranks can exchange their checksums.
        # If the identity does not name all weights, every key has the ranks' first checksums.
        self._needs_origin = False
        self._origin = b""
        # A stage may lack the encoder's layers. If so, every key has the libraries of all ranks.
        self._libraries: object = None
        self._all_libraries = b""
        self._own_state: bytes | Signs | None = None  # this rank's checksum, or else its signs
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

    def has_plain_weights(self) -> bool:
        return self.scheduler is not None and is_plain(self.scheduler.target_models())

    def identify_by_memory(self) -> str:
        """Returns an entry for the identity. The checksums follow when all ranks have started."""
        if not self._origin and not self._can_still_gather():
            raise Error(
                "the ranks compare checksums only at start-up, and not with elastic expert "
                "parallelism"
            )
        self._needs_origin = True
        return "in memory"

    def _can_still_gather(self) -> bool:
        if self.scheduler is None or self.has_started:
            return False
        return not runtime_context.get_exec().moe.elastic_ep_backend

    def attach(self, loaded_files: object, libraries: object, options: SGLangOptions) -> None:
        """Both are parts of the identity. `loaded_files` must be equal on all ranks."""
        is_first = self._loaded_files is None
        self._loaded_files, self._libraries, self._options = loaded_files, libraries, options
        if is_first:
            self.after_request()  # A running engine may have changed its weights already.
        if (
            self.scheduler
            and not self._origin
            and has_second_source(self.scheduler.target_models())
        ):
            if self._can_still_gather():
                self._needs_origin = True
            else:
                self.distrust("the model has loaded weights from a second folder or repository")
        self._publish()

    def detach(self) -> None:
        """The backend has left full mode, which is as if the engine had another one."""
        self._loaded_files, self._options, self._needs_origin = None, None, False

    def distrust(self, reason: str) -> None:
        """The identity may not name what was loaded."""
        if self._weights.is_original:
            _logger.warning("%s, so this engine keeps its pages to itself", reason)
            REPORTED.add(Unknown.WEIGHTS)
            self._weights.make_private()

    def add(self, store: Store) -> None:
        self._stores.add(store)
        store.use_suffix(self._suffix())

    def note_load(self) -> None:
        """Call it before reading off_reason, so that a load during an update counts as older KV."""
        self._engine.loaded_since_flush = True

    def clear(self) -> None:
        self._pending_clear = True
        if self._engine.scheduler is None:
            self._verify()  # No control request is running, so no hook follows.
            self._publish()

    # For the hooks.

    def before_loading(self) -> None:
        """On a release that lacks these names, the backend turns itself off."""
        assert self.scheduler is not None
        with contextlib.suppress(AttributeError, ValueError):
            hold_folder(runtime_context.get_model().model_path, self.scheduler.began_ns)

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

        own = self._weights.is_named, self._loaded_files, self._needs_origin
        ranks, loaded = zip(*from_all_ranks((own, self._loaded_checksum())), strict=True)
        # Only the stage that has a vision tower knows of its source.
        if any(rank[:2] != own[:2] for rank in ranks):
            self.distrust("the ranks may have loaded different files")
        if any(needs_origin for *_, needs_origin in ranks):
            self._note_origin([each for rank, each in zip(ranks, loaded, strict=True) if rank[2]])
        if len(set(libraries := from_all_ranks(self._libraries))) > 1:
            self._all_libraries = bytes.fromhex(digest(libraries))[:_ORIGIN_BYTES]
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

    def _loaded_checksum(self) -> bytes | None:
        assert self.scheduler is not None
        return loaded_checksum(self.scheduler.models()) if self._needs_origin else None

    def _note_origin(self, checksums: list[bytes | None]) -> None:
        if None in checksums:
            self.distrust("neither their files nor a checksum in memory cover all weights")
            self._origin = os.urandom(_ORIGIN_BYTES)  # A version must not share either.
        else:
            self._origin = bytes.fromhex(digest(checksums))[:_ORIGIN_BYTES]
            _logger.info("the weights in memory have the checksum %s", self._origin.hex())

    def before_write(self) -> None:
        self.is_trained = True
        if not self._weights.is_updating:
            self._weights.begin_update()
            # An update can write buffers that no checksum covers, so it always needs a version.
            self._weights.make_private()
        self._publish()

    def set_version(self, version: str | None) -> None:
        self._pending_version, self.is_trained = version, True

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
        self.is_trained = True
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
        if self._has_unreported_write(scheduler):
            self.before_write()
        self._publish()

    # Helpers.

    def _suffix(self) -> bytes:
        return self._origin + self._all_libraries + self._weights.suffix

    def _has_unreported_write(self, scheduler: SchedulerView) -> bool:
        """Each rank looks on its own, because they need not flush in the same step."""
        if self._own_state is None or self._weights.is_updating or not self._weights.is_verified:
            return False
        if runtime_context.get_exec().moe.enable_eplb:
            return False  # It moves experts between the ranks, which changes no page.
        if isinstance(self._own_state, Signs):
            return current_signs(scheduler.models()) != self._own_state
        return or_else(lambda: current_checksum(scheduler.models()), None) != self._own_state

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
        epoch = weights.epoch
        weights.verify()
        if checksums.complete and weights.epoch != epoch:
            self.is_trained = True
        if is_final:
            self._final_epoch = weights.epoch
        self._pending_version, self._pending_clear = None, False

    def _exchange(self) -> tuple[Checksums, str | None]:
        """The checksums of all ranks, and the pending version unless they disagree on it."""
        scheduler = self._engine.scheduler
        if scheduler is None:
            return _NO_CHECKSUMS, self._pending_version
        own = None
        if self._can_compare:
            own = or_else(lambda: current_checksum(scheduler.models()), None)
        self._own_state = own or or_else(lambda: current_signs(scheduler.models()), None)
        if not self._can_compare:
            return _NO_CHECKSUMS, self._pending_version
        checksums, versions = zip(*from_control_group((own, self._pending_version)), strict=True)
        version = self._pending_version
        if len(set(versions)) > 1:
            version = None  # The update has failed on some ranks.
        if None in checksums:
            return _NO_CHECKSUMS, version
        return Checksums(checksums, complete=True), version

    def _why_off(self) -> str | None:
        weights = self._weights
        if self._missing_safeguard is not None:
            return self._missing_safeguard
        if self._needs_origin and not self._origin:
            return "the engine has not started"
        if weights.is_updating:
            return "a weight update has begun (end it, and give it a weight version)"
        if not weights.is_verified:
            return "the memory of the weights is released"
        if weights.holds_older_kv:
            return "the engine may hold KV of older weights (flush its cache)"
        if not weights.is_named and weights.epoch != self._final_epoch:
            return "the weights may have changed (give them a weight version)"
        return None

    def _publish(self) -> None:
        """The stores have the new suffix before a storage thread may use them."""
        reason = self._why_off()
        if reason is None:
            for store in self._stores:
                store.use_suffix(self._suffix())
            self.has_private_keys = not self._weights.is_named
        self.off_reason = reason
        set_unshared()


WEIGHTS = WeightWatcher()
