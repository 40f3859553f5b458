"""Which weights an engine has while it runs, and so how its keys end.

The weights that it started with need no suffix, because the namespace names them. A named version
has a suffix that every engine with that name and those weights derives alike. Anything else gets
a suffix that no other engine has.

No call of an engine says whether it changed the weights, so their checksums decide.
"""

from __future__ import annotations

import enum
import logging
import os
import struct
from collections.abc import Sequence
from typing import NamedTuple, Protocol

from .model import digest

_logger = logging.getLogger("orbitkv")


class Checksums(NamedTuple):
    ranks: tuple[bytes, ...]
    complete: bool  # if not, equal checksums do not prove that the weights are equal
    has_foreign_code: bool = False  # such as a hook, which can do something else in each step


class Engine(Protocol):
    def checksums(self) -> Checksums | None:
        """None while the weights are not in memory."""

    def holds_kv(self) -> bool:
        """Whether a request or a cache of the engine has anything that the weights computed."""


class UnseenEngine:
    """An engine that cannot be asked. It goes private at its first reset."""

    def checksums(self) -> Checksums:
        return Checksums((), complete=False)

    def holds_kv(self) -> bool:
        return False


class _State(enum.IntEnum):
    VERIFIED = enum.auto()
    TOUCHED = enum.auto()  # by a call that seldom changes the weights
    REPLACED = enum.auto()  # by a call that is meant for that
    UPDATING = enum.auto()  # between the first and the last call of an update


class Weights:
    """Report each call that may have changed the weights when it has returned or raised.

    Call verify() before the engine loads or computes anything. All calls come from one thread.
    """

    def __init__(self, engine: Engine, renames_original: bool = True) -> None:
        """`renames_original` says whether a version changes the keys of weights that were never
        updated. Either is safe, but stored keys depend on it: vLLM's change, and SGLang's do not.
        """
        self._engine = engine
        self._renames_original = renames_original
        self._state = _State.VERIFIED
        self._checksums = engine.checksums()
        # The latest weights that other engines can have too, and their suffix.
        self._shared_checksums, self._shared_suffix = self._checksums, b""
        self._version: str | None = None  # a name for the weights that the next check finds
        self._with_peers: Sequence[bytes] = ()
        self._secret = os.urandom(16)
        # The reported calls are counted. These are the counts at two events.
        self._calls = 0
        self._last_empty = 0  # when the engine held no KV
        self.epoch = 0  # when the weights changed; KV of two epochs must not be mixed

    @property
    def is_verified(self) -> bool:
        """Whether the properties below describe the weights as they are now."""
        return self._state in (_State.VERIFIED, _State.UPDATING)

    @property
    def has_foreign_code(self) -> bool:
        """If so, no key describes a block, and nothing may be loaded or saved."""
        return self._checksums is not None and self._checksums.has_foreign_code

    @property
    def checksums(self) -> Checksums | None:
        """Those of the latest check."""
        return self._checksums

    @property
    def is_updating(self) -> bool:
        return self._state == _State.UPDATING

    @property
    def is_original(self) -> bool:
        """Whether the weights have never changed, and the namespace alone names them."""
        return self.epoch == 0 and self.is_named and self._shared_suffix == b""

    @property
    def is_named(self) -> bool:
        """Whether other engines can identify them: as the original weights, or by a version."""
        if self._state == _State.UPDATING or self._shared_checksums is None:
            return False
        return self._checksums == self._shared_checksums

    @property
    def holds_older_kv(self) -> bool:
        return self._last_empty < self.epoch

    @property
    def suffix(self) -> bytes:
        if self.is_named and not self.holds_older_kv:
            return self._shared_suffix
        return self._secret + struct.pack("<Q?", self.epoch, self.holds_older_kv)

    def touched(self) -> None:
        """A call that could change the weights, but is not known to."""
        self._report(_State.TOUCHED)

    def replaced(self) -> None:
        """A whole update, or a reset that the engine asks of its caches after one."""
        self._report(_State.REPLACED)

    def begin_update(self) -> None:
        _logger.info("a weight update has begun, so no block is shared")
        self._version = None
        self._report(_State.UPDATING)

    def end_update(self) -> None:
        self.replaced()
        self._state = _State.REPLACED

    def name(self, version: str, with_peers: Sequence[bytes] = ()) -> None:
        """`with_peers` stands for the latest checksums and those of ranks in other processes."""
        self._version, self._with_peers = version, with_peers
        self.touched()

    def make_private(self) -> None:
        """Gives up all earlier keys, whatever the checksums say. A version can share again."""
        self._shared_checksums = None
        self._secret = os.urandom(16)

    def verify(self) -> None:
        """Waits for the workers if a call was reported since the last time."""
        if self.holds_older_kv or not self.is_verified:
            self._note_if_empty()
        if self.is_verified or (found := self._engine.checksums()) is None:
            return
        before = self.suffix
        unproven = self._state == _State.REPLACED and not found.complete
        if found != self._checksums or unproven:
            self.epoch = self._calls
            # Only a complete checksum could show that the shared weights have returned.
            if unproven or (self._shared_checksums and not self._shared_checksums.complete):
                self._shared_checksums = None
        if self._version is not None:
            self._apply_version(self._version, found)
        self._state, self._checksums = _State.VERIFIED, found
        version, self._version = self._version, None
        if self.suffix != before:
            self._log(version, found)

    def _apply_version(self, version: str, found: Checksums) -> None:
        if self.is_original and not self._renames_original:
            return
        if found.complete and (not self._with_peers or found == self._checksums):
            self._shared_checksums = found
            self._shared_suffix = version_suffix(version, self._with_peers or found.ranks)
        else:
            self._shared_checksums = None  # Another engine may use this name for other weights.

    def _report(self, state: _State) -> None:
        self._calls += 1
        self._state = max(self._state, state)
        if self._state == _State.UPDATING:
            self.epoch = self._calls
        self._note_if_empty()

    def _note_if_empty(self) -> None:
        if not self._engine.holds_kv():
            self._last_empty = self._calls

    def _log(self, version: str | None, found: Checksums) -> None:
        if found.has_foreign_code:
            _logger.warning(
                "the model's forward hooks, methods or layers have changed since the start, so no "
                "block is loaded or saved until that is undone"
            )
        elif not found.complete:
            _logger.warning(
                "the weights may have changed, and the workers cannot compare them, so this "
                "engine shares no blocks until it restarts"
            )
        elif not self.is_named:
            _logger.info("the weights have changed; no block is shared until they have a version")
        elif self.holds_older_kv:
            _logger.warning(
                "no block is shared until the engine's caches of older weights are reset"
            )
        else:
            name = repr(version) if version else "as before"
            _logger.info("blocks are shared for the weights %s (%s)", name, self.suffix.hex())


def version_suffix(version: str, checksums: Sequence[bytes]) -> bytes:
    """Ends the keys of a named version. `checksums` has one entry for each rank.

    Two training runs may use the same names, but their checksums differ.
    """
    return bytes.fromhex(digest([version, [each.hex() for each in checksums]]))[:16]
