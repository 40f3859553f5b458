"""Which release of SGLang the backend supports. Importing this module does not import SGLang."""

from __future__ import annotations

import contextlib
import importlib.metadata
import logging
import re
from collections.abc import Iterator

from ..._client.errors import Error

SUPPORTED = "1.0.1"


class UnsupportedRelease(Error, ImportError):
    """It is an ImportError too, for programs that import the backend only if they can."""


@contextlib.contextmanager
def checked_release() -> Iterator[None]:
    """Encloses the imports of SGLang. It refuses an older release, and warns about a newer one."""
    try:
        installed = importlib.metadata.version("sglang")
    except importlib.metadata.PackageNotFoundError:
        raise UnsupportedRelease(f"orbitkv.sglang needs SGLang {SUPPORTED}; install it") from None
    mismatch = f"orbitkv supports SGLang {SUPPORTED}, but this is SGLang {installed}"
    # A checkout without tags calls itself 0.0.0.
    if (0, 0, 0) < _numbers(installed) < _numbers(SUPPORTED):
        raise UnsupportedRelease(mismatch)
    if _numbers(installed) == _numbers(SUPPORTED):
        yield
        return
    logging.getLogger("orbitkv").warning("%s", mismatch)
    try:
        yield
    except (ImportError, AttributeError) as error:
        raise UnsupportedRelease(f"{error} ({mismatch})") from error


def _numbers(version: str) -> tuple[int, ...]:
    return tuple(map(int, re.findall(r"\d+", version)[:3]))
