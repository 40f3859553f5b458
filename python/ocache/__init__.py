"""Client of the OCache object cache: `Client` blocks, `AsyncClient` is for asyncio.

with ocache.Client("localhost:9000") as cache:
    cache.put("greeting", b"hello", ttl=60)
    cache.get("greeting")  # b"hello"; None for a miss
"""

from ._arguments import NEVER, Tls
from ._blocking import Client
from ._client import AsyncClient, Stat, Versioned
from ._errors import (
    BatchError,
    ConditionFailed,
    Error,
    InvalidArgument,
    PermissionDenied,
    ResourceExhausted,
    Timeout,
    Unauthenticated,
    Unavailable,
)

__all__ = [
    "NEVER",
    "AsyncClient",
    "BatchError",
    "Client",
    "ConditionFailed",
    "Error",
    "InvalidArgument",
    "PermissionDenied",
    "ResourceExhausted",
    "Stat",
    "Timeout",
    "Tls",
    "Unauthenticated",
    "Unavailable",
    "Versioned",
]
