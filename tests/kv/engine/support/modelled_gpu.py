"""A model runner for bench/kv/first_token, whose steps and copies take time but no CPU.

It calls a connector as vLLM's GPU runner does, and both connectors take their paths for a GPU.
The times are about those of a model of 8 billion parameters on an H100. Blocks and the link are
SCALE times smaller and slower, so that a small machine has the memory and the CPU for them.
"""

import ctypes
import time
from types import SimpleNamespace

import numpy
import torch
from vllm.forward_context import set_forward_context
from vllm.v1.attention.backends.cpu_attn import CPUAttentionBackend
from vllm.v1.kv_offload.cpu.engines.base import CopyBatch
from vllm.v1.kv_offload.cpu.rows import TensorRows
from vllm.v1.kv_offload.cpu.spec import CPUOffloadingSpec
from vllm.v1.kv_offload.cpu.worker import CPUOffloadingWorker
from vllm.v1.outputs import AsyncModelRunnerOutput, ModelRunnerOutput
from vllm.v1.worker.cpu import standalone_model_runner
from vllm.v1.worker.cpu_worker import CPUWorker
from vllm.v1.worker.gpu.kv_connector import get_kv_connector

from orbitkv.cli._cuda import Gpu, GpuBuffer
from orbitkv.vllm._start import kv_layout
from orbitkv.vllm._worker import loads, side, slots

LAYERS, BLOCK_TOKENS, BLOCK_BYTES, SCALE = 32, 64, 16384, 512
# A prefill takes this for each token, and for each pair of a token and an earlier one.
TOKEN_S, PAIR_S = 27e-6, 1e-9
# The runner prepares a step's inputs before it launches the kernels.
PREPARE_S = 0.001
NO_CONNECTOR = SimpleNamespace(wait_for_layer_load=len, save_kv_layer=lambda *_: None)


def sleep_until(end_s):
    time.sleep(max(end_s - time.monotonic(), 0))


class DeviceTensor(torch.Tensor):
    @property
    def device(self):
        return torch.device("cuda", 0)


class OffloadingStream:
    def __init__(self, runner):
        self._runner, self.end_s = runner, 0

    def wait_for_compute(self):
        self.wait_for(self._runner)

    def wait_for(self, other):
        self.end_s = max(self.end_s, other.end_s)

    def make_compute_wait(self):
        self._runner.end_s = max(self._runner.end_s, self.end_s)

    def submit(self, batch, count):
        seconds = int(batch.sizes[:count].sum()) / self._runner.bytes_per_s
        self.end_s = max(self.end_s, time.monotonic()) + seconds

    def done(self):
        return time.monotonic() >= self.end_s

    def synchronize(self):
        sleep_until(self.end_s)

    def elapsed_seconds(self):
        return 1.0  # Only vLLM's metrics read it.


class StepOutput(AsyncModelRunnerOutput):
    def __init__(self, output, end_s, take_transfers):
        self._output, self._end_s, self._take_transfers = output, end_s, take_transfers

    def get_output(self):
        sleep_until(self._end_s)
        if self._take_transfers:
            self._take_transfers(self._output)
        return self._output

    def get_kv_connector_output(self):
        return self._output.kv_connector_output


class Runner:
    """It patches vLLM, so make one in a process. With a `library`, the cache is on that driver."""

    def __init__(self, step_s, bytes_per_s, library=None):
        self.step_s, self.bytes_per_s = step_s, bytes_per_s
        self.end_s = 0  # of the kernels that have been launched
        self.takes_time = True
        self.requests = None  # the scheduler's
        self._driver = library and ctypes.PyDLL(str(library))
        CPUAttentionBackend.get_supported_kernel_block_sizes = lambda *_, **__: [BLOCK_TOKENS]
        CPUAttentionBackend.get_supported_head_sizes = lambda: [2]
        CPUOffloadingSpec.get_worker = lambda spec, caches: self._offloading_worker(spec, caches)
        CPUWorker._should_warm_up_model = lambda _: False
        CPUWorker.execute_model, CPUWorker.sample_tokens = self._execute, self._sample
        standalone_model_runner.get_kv_connector = self._connect
        side._MIN_SAVE_BYTES //= SCALE
        loads._MIN_STAGE_BYTES //= SCALE
        slots.SMALL_COPY_BYTES //= SCALE
        kv_layout.SMALL_COPY_BYTES //= SCALE

    def _connect(self, config, caches):
        self._config, self._layers = config, list(caches)
        if self._driver:
            caches = self._move_to_device(caches)
        self._hooks = get_kv_connector(config, None, caches, None)
        return self._hooks

    def _move_to_device(self, caches):
        self._gpu = Gpu(0)
        stream = SimpleNamespace(cuda_stream=self._gpu.stream.value)
        torch.cuda.current_stream = lambda _: stream
        torch.cuda.get_device_capability = lambda _: (9, 0)
        self._memory = GpuBuffer(self._gpu, caches[self._layers[0]].untyped_storage().nbytes())
        view = (ctypes.c_ubyte * self._memory.nbytes).from_address(self._memory.address)
        storage = torch.frombuffer(view, dtype=torch.uint8).untyped_storage()
        with torch.inference_mode():
            for each in caches.values():
                each.set_(storage, each.storage_offset(), each.shape, each.stride())
        return {name: each.as_subclass(DeviceTensor) for name, each in caches.items()}

    def _offloading_worker(self, spec, caches):
        engine = SimpleNamespace(
            new_stream=lambda: OffloadingStream(self),
            new_batch=lambda count: CopyBatch(*numpy.empty((3, count), numpy.uint64)),
        )
        pages = (each.page_size_bytes for each in caches.tensors)
        memory = SimpleNamespace(
            cpu_rows=[TensorRows(0, BLOCK_BYTES, page, spec.num_chunks) for page in pages],
            layer_refs_per_group=caches.group_data_refs,
            blocks_per_chunk=1,
            canonical_layout=False,
            start=lambda: None,
            create_engine=lambda to_cpu: engine,
        )
        return CPUOffloadingWorker(memory)

    def _launch(self, seconds):
        if self.takes_time:
            self.end_s = max(self.end_s, time.monotonic()) + seconds
        if self._driver:
            end_ns = ctypes.c_ulong(int(self.end_s * 1e9))
            self._driver.fake_run_kernels_until(self._gpu.stream, end_ns)

    def _execute(self, step):
        self._hooks.handle_preemptions(step)
        if step.total_num_scheduled_tokens == 0:
            return self._hooks.no_forward(step)
        self._step, self._sampled, prefill_s = step, [], 0
        for name, tokens in step.num_scheduled_tokens.items():
            end = self.requests[name].num_computed_tokens
            self._sampled.append([1] if end >= self.requests[name].num_prompt_tokens else [])
            if tokens > 1:
                prefill_s += tokens * TOKEN_S + tokens * (end - tokens / 2) * PAIR_S
        if self.takes_time:
            time.sleep(PREPARE_S)
        if prefill_s == 0:  # A full CUDA graph has no context, and calls no hooks of layers.
            self._hooks.pre_forward(step)
            self._launch(self.step_s)
        else:
            with set_forward_context({}, self._config):
                self._hooks.pre_forward(step)
                self._run_layers(self.step_s + prefill_s)
        self._hooks.finish_forward()
        return None

    def _run_layers(self, seconds):
        connector = getattr(self._hooks, "kv_connector", NO_CONNECTOR)
        for layer in self._layers:
            connector.wait_for_layer_load(layer)
            self._launch(seconds / LAYERS)
            connector.save_kv_layer(layer, None, None)

    def _sample(self, _grammar):
        output = ModelRunnerOutput(list(self._step.num_scheduled_tokens), self._sampled)
        take_transfers = self._hooks.transfer_results_taker()
        output.kv_connector_output = self._hooks.post_forward(self._step.finished_req_ids)
        return StepOutput(output, self.end_s, take_transfers)
