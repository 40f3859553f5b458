"""SGLang's cache controller, with which a test page is copied from the device to the host.

Sharing with other engines needs the order of the bytes in a page, and only a copy can show it. The
controller does not pass itself to the backend that it makes, so it is found in the callers' frames.
Its public write() would leave an acknowledgement that the radix tree does not expect, so this uses
the private steps. A documented order of bytes, or a public blocking copy, would replace both.
"""

from __future__ import annotations

from typing import Any

import torch

from ..._adapter.frames import from_caller
from ..._portable.format import ENGINES, refuse
from .release import SUPPORTED

_NAMES = (
    "mem_pool_device_allocator",
    "l2_transfer_engine",
    "_move_write_operation",
    "_l2_transfers",
)


class CallingController:
    """The controller that is making the backend. Without it, sharing with engines is refused."""

    def __init__(self) -> None:
        self._controller = from_caller("HiCacheController")
        for name in _NAMES:
            if not hasattr(self._controller, name):
                remedy = f"use SGLang {SUPPORTED}"
                refuse(ENGINES, f"an SGLang without HiCacheController.{name}", remedy)
        self.device_allocator = self._controller.mem_pool_device_allocator

    def copy_to_host(self, host_slots: Any, device_slots: Any) -> None:
        """Returns when the copy has ended."""
        from sglang.srt.managers.cache_controller import CacheOperation

        controller = self._controller
        indices = controller._move_write_operation(CacheOperation(host_slots, device_slots, -1))
        controller.l2_transfer_engine.submit_device_to_host(controller._l2_transfers(*indices))
        torch.get_device_module(device_slots.device).synchronize()
