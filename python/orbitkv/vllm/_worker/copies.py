"""One rank's operations for some blocks of one group of layers."""

from __future__ import annotations

import contextlib
import functools
import time
from collections.abc import Callable, Iterable
from typing import NamedTuple

from ..._client.cache import Namespace, Operation
from ..._client.chains import Chain
from ..._client.errors import Error, RateLimitedLog
from ..._client.layout import Layout
from .._common.adapters import LoadedAdapters
from .._common.hosts import Host
from .._common.messages import MARKS, Geometry, Transfer
from .checks import Check
from .slots import Slots

_Start = Callable[[Namespace, Chain, Layout, list[int]], Operation]


class Copy(NamedTuple):
    operations: list[Operation]  # none if it could not start
    blocks: int
    block_bytes: int  # 0 if the copy is left to other ranks
    parts: int = 1  # see Geometry
    check: Check | None = None  # of a load that the manager does not verify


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


class Copier:
    """Starts copies on the model's thread. Any thread may wait for them.

    Until the worker has set `host`, every copy fails.
    """

    def __init__(self, slots: Slots, adapters: LoadedAdapters | None) -> None:
        self.slots = slots
        self.host: Host | None = None
        self.geometries: dict[int, Geometry] = {}  # by group
        self._rank, self._adapters = slots.rank, adapters
        self._log = RateLimitedLog()

    def has_adapter_of(self, transfer: Transfer) -> bool:
        if transfer.adapter is None:
            return True
        return self._adapters is not None and self._adapters.agree_with(transfer.adapter)

    def load(self, group: int, hashes: Chain, ids: list[int], slots: range, at_once: bool) -> Copy:
        """With `at_once`, it does not wait for the work that is queued on the model's stream."""
        geometry = self._geometry_of(group, slots)
        if geometry is None:
            return Copy([], len(hashes), 0)
        check = None
        if group != MARKS:
            repeat = functools.partial(self._repeat, geometry, hashes, ids, slots)
            check = self.slots.checks.plan(slots, ids, geometry.bytes_of(self._rank, slots), repeat)
        sums = check.checksums if check else None
        restore = functools.partial(Namespace.start_restore, at_once=at_once, checksums=sums)
        return self._start(restore, geometry, hashes, ids, slots)._replace(check=check)

    def _repeat(
        self, geometry: Geometry, hashes: Chain, ids: list[int], slots: range, positions: list[int]
    ) -> int:
        """Repeats part of a load that has ended and still holds its destination."""
        hashes, ids = Chain.unlinked([hashes[n] for n in positions]), [ids[n] for n in positions]
        restore = functools.partial(Namespace.start_restore, at_once=True)
        return self.wait(self._start(restore, geometry, hashes, ids, slots))

    def save(
        self, group: int, hashes: Chain, ids: list[int], slots: range, drop_mark: int | None
    ) -> Copy:
        geometry = self._geometry_of(group, slots)
        if geometry is None or not geometry.is_saved_by(self._rank):
            return Copy([], len(hashes), 0)
        save = functools.partial(Namespace.start_save, drop_mark=drop_mark)
        return self._start(save, geometry, hashes, ids, slots)

    def _geometry_of(self, group: int, slots: range) -> Geometry | None:
        """None if this rank has nothing in these slots."""
        geometry = self.geometries.get(group)
        if geometry is None or self._rank not in geometry.first_slots:
            return None
        if slots.start >= len(geometry.slot_bytes):  # MARKS has only one slot.
            return None
        return geometry

    def _start(
        self, start: _Start, geometry: Geometry, hashes: Chain, ids: list[int], slots: range
    ) -> Copy:
        copy = Copy([], len(hashes), geometry.bytes_of(self._rank, slots), geometry.parts)
        if self.host is None:
            return copy
        blocks = self.host.namespaces[geometry.group]
        keys, stored_ids = geometry.stored_keys(hashes), self.slots.stored_ids(ids)
        try:
            for layout in self.slots.layouts(geometry, slots):
                copy.operations.append(start(blocks, keys, layout, stored_ids))
        except Error as error:
            self._log.warn("cannot start a transfer: %s", error)
            while copy.operations:
                copy.operations.pop().close()
        return copy

    def wait(self, copy: Copy) -> int:
        """The number of leading blocks that need no more from this rank."""
        if not copy.block_bytes:
            return copy.blocks
        try:
            if len(copy.operations) > 1:  # Otherwise a sliding lease would be read for each.
                for operation in copy.operations:
                    operation.send()
            blocks = min((each.wait() or 0 for each in copy.operations), default=0) // copy.parts
            return self.slots.checks.count_correct(copy.check, blocks) if copy.check else blocks
        except Error as error:
            self._log.warn("a transfer failed: %s", error)
            return 0
        finally:
            for operation in copy.operations:
                operation.close()
