"""The connector, with vLLM's KV cache moved into the memory of the fake NVIDIA driver.

vLLM's CPU kernels work on that memory, so the driver must allow host access. To the connector it
looks like CUDA tensors.
"""

import ctypes
import itertools
import time
from types import SimpleNamespace

import layer_loads
import torch
from vllm.distributed.parallel_state import get_tp_group

from orbitkv.cli._cuda import Gpu, GpuBuffer, VirtualBuffer
from orbitkv.vllm import OrbitKVConnector
from orbitkv.vllm._worker import loads
from orbitkv.vllm._worker import side as _worker

_worker._MIN_SAVE_BYTES, loads._MIN_STAGE_BYTES = 0, 1  # The model is tiny.


def wait_for(condition, what):
    deadline_s = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < deadline_s, f"timed out waiting for {what}"
        time.sleep(0.001)


class CudaTensor(torch.Tensor):
    @property
    def device(self):
        return torch.device("cuda", 0)


class FakeGpuConnector(OrbitKVConnector):
    memory_class = GpuBuffer
    checks_saves = True

    def register_kv_caches(self, kv_caches):
        gpu = Gpu(get_tp_group().rank_in_group)
        torch.cuda.current_stream = lambda device: SimpleNamespace(cuda_stream=gpu.stream.value)
        torch.cuda.get_device_capability = lambda device: (9, 0)
        layers = self._vllm_config.compilation_config.static_forward_context
        tensors = list(kv_caches.values())
        for name in kv_caches:
            views = layers[name].kv_cache  # A recurrent state has several.
            tensors += [views] if isinstance(views, torch.Tensor) else views
        memory = self.memory_class(gpu, tensors[0].untyped_storage().nbytes())
        array = (ctypes.c_ubyte * memory.nbytes).from_address(memory.address)
        storage = torch.frombuffer(array, dtype=torch.uint8).untyped_storage()
        with torch.inference_mode():
            for tensor in tensors:
                tensor.set_(storage, tensor.storage_offset(), tensor.shape, tensor.stride())
        super().register_kv_caches({n: t.as_subclass(CudaTensor) for n, t in kv_caches.items()})

    def wait_for_save(self):
        is_layerwise = self._plan.fresh and not self._plan.awaited
        if self.checks_saves and is_layerwise and len(self._cache_config.kv_cache_groups) == 1:
            step = self._worker._step
            assert step.next_slot + 1 == len(step.written) > 1
            print("saved layer by layer", flush=True)
        super().wait_for_save()


class FaultyLayersConnector(FakeGpuConnector):
    """Every hit runs after its first layer.

    On the last rank, the last layer of the first such load is slow, that of the second is lost, and
    that of the third is late.
    """

    def set_xfer_handshake_metadata_pp_aware(self, metadata):
        super().set_xfer_handshake_metadata_pp_aware(metadata)
        layer_loads.copies_take(self._scheduler, lambda: 2)
        self._scheduler._costs.pause = lambda: None
        self._scheduler._costs.first_prefill_s = lambda tokens: 0
        self._scheduler._costs.end_step = lambda: None
        self._scheduler._options.timeout_s = 60  # A pass waits for 3 s.

    def register_kv_caches(self, kv_caches):
        super().register_kv_caches(kv_caches)
        loads.Load.fits_under_its_pass = lambda load, now_s: load.ended_stages > 0
        own, numbers = self._worker.loads, itertools.count()

        def disturb(slots):
            if slots.stop < self._worker.slots.count:
                return True
            wait_for(lambda: own.is_in_doubt, "the pass")
            fault = next(numbers)
            if fault == 2:
                wait_for(lambda: own.has_late_copy, "the end of the pass's patience")
            time.sleep(0.1)
            return fault != 1

        if get_tp_group().is_last_rank:
            layer_loads.defer_stages(disturb)


class VirtualGpuConnector(FakeGpuConnector):
    memory_class = VirtualBuffer

    def register_kv_caches(self, kv_caches):
        """vLLM's extensible cache has unsigned raw bytes."""
        raw = {n: t.view(torch.uint8) for n, t in kv_caches.items() if t.dtype is torch.int8}
        super().register_kv_caches(kv_caches | raw)
