"""Decides under which keys an SGLang engine may store pages while its weights can change.

It calls nothing of SGLang. _sglang_weights.py supplies the events.
"""

from __future__ import annotations

import enum
import os
from collections.abc import Sequence

from .._identity.weights import version_suffix

# The suffix of the weights that the identity names.
_ORIGINAL = b""


class _Phase(enum.Enum):
    STABLE = enum.auto()
    RELEASED = enum.auto()  # Their memory was released, and may return with other contents.
    UPDATING = enum.auto()


class WeightKeys:
    """The scheduler's thread reports events, and calls settle() once the weights are complete."""

    def __init__(self) -> None:
        self._phase = _Phase.STABLE
        self._checksums: Sequence[bytes] | None = None
        self._suffix: bytes | None = _ORIGINAL  # None: the weights have no name.
        self._has_older_kv = False
        self._clear_pending = False

    @property
    def suffix(self) -> bytes | None:
        """What to append to each key, or None if nothing may be loaded or saved."""
        if self._phase is not _Phase.STABLE or self._has_older_kv:
            return None
        return self._suffix

    @property
    def is_original(self) -> bool:
        return self._suffix == _ORIGINAL

    def start(self, checksums: Sequence[bytes] | None) -> None:
        self._checksums = checksums

    def distrust_identity(self) -> None:
        """The identity may name other files than those that were loaded."""
        if self.is_original:
            self._suffix = os.urandom(16)

    def begin_update(self) -> None:
        self._phase = _Phase.UPDATING

    def release(self) -> None:
        if self._phase is _Phase.STABLE:
            self._phase = _Phase.RELEASED

    def clear(self) -> None:
        """Unless the weights then prove to be known, they get private keys."""
        self._clear_pending = True

    def flush(self) -> None:
        """The engine has emptied its caches, with no request running and no storage job left."""
        self._has_older_kv = False

    def settle(self, checksums: Sequence[bytes] | None, version: str | None, has_kv: bool) -> None:
        """`checksums` has those of all ranks, if they are known. `version` has just been named."""
        if self._may_have_changed(checksums):
            self._suffix, self._has_older_kv = None, has_kv
        elif checksums is None and self._clear_pending:
            self._suffix = None

        # A new name for the original weights changes no key.
        if version is not None and checksums is not None and not self.is_original:
            self._suffix = version_suffix(version, checksums)
        elif self._suffix is None and self._clear_pending:
            self._suffix = os.urandom(16)
        self._checksums, self._phase, self._clear_pending = checksums, _Phase.STABLE, False

    def _may_have_changed(self, checksums: Sequence[bytes] | None) -> bool:
        if self._phase is _Phase.UPDATING:
            return True
        if self._phase is _Phase.RELEASED and checksums is None:
            return True
        return checksums != self._checksums
