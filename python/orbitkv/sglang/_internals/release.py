"""Which releases of SGLang the backend supports. Importing this module does not import SGLang."""

from __future__ import annotations

import importlib.metadata
import logging
import re

from ..._client.errors import Error, InvalidArgumentError

_RELEASES = ("1.0.1", "1.0.2")
SUPPORTED = " or ".join(_RELEASES)


class UnsupportedRelease(Error, ImportError):
    """It is an ImportError too, for programs that import the backend only if they can."""


class UnsupportedFeature(Error):
    """On another release, it may be a supported one under a new name."""


def check_release() -> None:
    """Refuses an older release, and warns about a newer one."""
    installed = _numbers(_installed())
    # A checkout without tags calls itself 0.0.0.
    if (0, 0, 0) < installed < _numbers(_RELEASES[0]):
        raise UnsupportedRelease(_mismatch())
    if not _is_supported():
        logging.getLogger("orbitkv").warning("%s", _mismatch())


def explains(error: Exception) -> bool:
    """Whether a failure at the start may be due to the release, and not to the user or the host.

    All ranks fail alike then. They would wait for each other forever if only some were off.
    """
    if isinstance(error, UnsupportedRelease):
        return True
    if isinstance(error, InvalidArgumentError) or _is_supported():
        return False
    changes = ImportError, AttributeError, LookupError, TypeError, ValueError, UnsupportedFeature
    return isinstance(error, changes)


def describe(error: Exception) -> str:
    if isinstance(error, UnsupportedRelease):
        return str(error)
    return f"{error} ({_mismatch()})"


def _is_supported() -> bool:
    return _numbers(_installed()) in map(_numbers, _RELEASES)


def _installed() -> str:
    try:
        return importlib.metadata.version("sglang")
    except importlib.metadata.PackageNotFoundError:
        raise UnsupportedRelease(f"orbitkv.sglang needs SGLang {SUPPORTED}; install it") from None


def _mismatch() -> str:
    return f"orbitkv supports SGLang {SUPPORTED}, but this is SGLang {_installed()}"


def _numbers(version: str) -> tuple[int, ...]:
    return tuple(map(int, re.findall(r"\d+", version)[:3]))
