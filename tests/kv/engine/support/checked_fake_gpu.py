"""The connector on the fake driver, which verifies every load with its kernel.

Triton's interpreter runs the kernel, on one thread at a time. vLLM has been imported without it.
"""

import os
import sys
import threading
from types import SimpleNamespace

import torch
from fake_gpu_connector import FakeGpuConnector

from orbitkv.vllm._worker import checks

checks._MIN_BYTES = 0


class TorchOnTheHost:
    """The fake driver's memory is the host's, and each kernel ends before its launch returns."""

    _lock = threading.Lock()
    cuda = SimpleNamespace(
        Stream=lambda device, **_: SimpleNamespace(device=device),
        set_device=lambda _: None,
        stream=lambda _: TorchOnTheHost._lock,
        Event=lambda **_: SimpleNamespace(record=lambda: None, synchronize=lambda: None),
    )

    def __getattr__(self, name):
        return getattr(torch, name)

    def from_numpy(self, array):
        return SimpleNamespace(to=lambda _: torch.from_numpy(array))

    def tensor(self, *args, pin_memory, **options):
        return torch.tensor(*args, **options)

    def empty(self, *args, pin_memory, **options):
        return torch.empty(*args, **options)


class CheckedConnector(FakeGpuConnector):
    def register_kv_caches(self, kv_caches):
        os.environ["TRITON_INTERPRET"] = "1"
        sys.path.append(os.environ["OC_TRITON"])
        from orbitkv.vllm._worker import crc, slots

        crc.torch = TorchOnTheHost()
        slots._MAX_GPU_SLOTS = 3  # One slot has two layers.
        self.checks_saves = False
        super().register_kv_caches(kv_caches)
