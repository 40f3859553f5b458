"""Lets an engine on the CPU load layer by layer, and lets a test decide when each stage is copied.

Its kernels run when they are launched. So a layer that did not wait reads what the block held.
"""

import functools

from vllm.distributed.kv_transfer import get_kv_transfer_group

from orbitkv.vllm._worker import pass_loads, slots

OPTION = {"orbitkv.layerwise_loads": True}


def divide_layers():
    """Call it before the engine starts. Every load then has a stage for each layer."""
    slots.Slots._gains_from_layers = lambda _: True
    slots.SMALL_COPY_BYTES, pass_loads._MIN_STAGE_BYTES = 0, 1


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
    worker = get_kv_transfer_group()._worker
    start = functools.partial(type(worker)._copy, worker)

    def defer(kind, host, group, hashes, ids, slots):
        copy = functools.partial(start, kind, host, group, hashes, ids, slots)
        if kind != "load" or len(slots) == worker._slots.count or not chooses():
            return copy()
        deferred = _Deferred(functools.partial(before, slots), copy)
        return pass_loads.Copy([deferred], len(ids), 1)

    worker._copy = defer
