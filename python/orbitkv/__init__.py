"""Save and restore the KV blocks of an inference engine through its host's cache manager.

cache = orbitkv.connect()
blocks = cache.namespace("my model, float16", block_bytes)
blocks.save(hashes, data)
n = blocks.restore(hashes, out)
"""

from ._client.cache import (
    DEFAULT_SOCKET,
    Cache,
    Capacity,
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
from ._client.chains import Chain
from ._client.errors import ClosedError, Error, InvalidArgumentError, UnavailableError
from ._client.groups import Group, longest_hit
from ._client.layout import Layout, Piece

__all__ = [
    "DEFAULT_SOCKET",
    "Cache",
    "Capacity",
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
