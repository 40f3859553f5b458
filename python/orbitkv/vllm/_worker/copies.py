"""One rank's operations for some blocks of one group of layers."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Iterable
from typing import NamedTuple

from ..._client.cache import Namespace, Operation
from ..._client.errors import Error
from ..._client.layout import Layout
from .checks import Check


class Copy(NamedTuple):
    operations: list[Operation]  # none if it could not start
    blocks: int
    block_bytes: int  # 0 if the copy is left to other ranks
    parts: int = 1  # see Geometry
    check: Check | None = None  # of a load that the manager does not verify


def restore_some(
    blocks: Namespace,
    keys: list[bytes],
    layouts: list[Layout],
    ids: list[int],
    positions: list[int],
) -> int:
    """Repeats part of a load that has ended and still holds its destination."""
    (layout,) = layouts
    keys, ids = [keys[n] for n in positions], [ids[n] for n in positions]
    with blocks.start_restore(keys, layout, ids, at_once=True) as operation:
        return operation.wait() or 0


def begin(copies: Iterable[Copy]) -> float:
    """Waits for the GPU's earlier work. Returns the time at which the manager could begin."""
    operations = [operation for copy in copies for operation in copy.operations]
    for operation in operations:
        with contextlib.suppress(Error):  # The next wait for it raises that again.
            operation.await_stream()
    began_s = time.monotonic()
    for operation in operations:
        with contextlib.suppress(Error):
            operation.poll()  # This sends it.
    return began_s
