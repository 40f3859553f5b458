"""Save and restore the KV blocks of an inference engine through its host's cache manager.

cache = orbitkv.connect()
blocks = cache.namespace("my model, float16", block_bytes)
blocks.save(hashes, data)
n = blocks.restore(hashes, out)
"""

from ._chains import Chain
from ._client import (
    DEFAULT_SOCKET,
    Cache,
    Feed,
    HandoffStep,
    Keys,
    Namespace,
    Operation,
    Registration,
    SetOperation,
    Source,
    connect,
)
from ._errors import ClosedError, Error, InvalidArgumentError, UnavailableError
from ._groups import Group, longest_hit
from ._layout import Layout, Piece

__all__ = [
    "DEFAULT_SOCKET",
    "Cache",
    "Chain",
    "ClosedError",
    "Error",
    "Feed",
    "Group",
    "HandoffStep",
    "InvalidArgumentError",
    "Keys",
    "Layout",
    "Namespace",
    "Operation",
    "Piece",
    "Registration",
    "SetOperation",
    "Source",
    "UnavailableError",
    "connect",
    "longest_hit",
]
