"""Lets an engine on the CPU load layer by layer, and lets a test decide when each stage is copied.

Its kernels run when they are launched. So a layer that did not wait reads what the block held.
"""

import functools

from vllm.distributed.kv_transfer import get_kv_transfer_group

from orbitkv.vllm._worker import loads, slots
from orbitkv.vllm._worker.copies import Copy


def copies_take(side, part):
    """`part` returns the share of a step's budget that the next copy takes."""
    costs = side._costs
    costs._copy_s = lambda load: part() * costs._budget_s


def divide_layers():
    """Call it before the engine starts. Every load then has a stage for each layer."""
    slots.Slots._gains_from_layers = lambda _: True
    slots.SMALL_COPY_BYTES, loads._MIN_STAGE_BYTES = 0, 1


class _Deferred:
    """An operation that the manager gets only after `before`. If that returns False, it fails."""

    def __init__(self, before, start):
        self._before, self._start = before, start

    def wait(self):
        if not self._before():
            return 0
        (operation,) = self._start().operations
        with operation:
            return operation.wait()

    def poll(self):
        return None

    await_stream = close = poll


def defer_stages(before, chooses=lambda: True):
    """`before` takes the slots of each chosen stage, on the thread that waits for it."""
    copier = get_kv_transfer_group()._worker._copier
    start = functools.partial(type(copier).load, copier)

    def defer(group, hashes, ids, slots, at_once):
        copy = functools.partial(start, group, hashes, ids, slots, at_once)
        if len(slots) == copier.slots.count or not chooses():
            return copy()
        deferred = _Deferred(functools.partial(before, slots), copy)
        return Copy([deferred], len(ids), 1)

    copier.load = defer
