"""An executor for vLLM whose ranks have a model's cache tensors, but compute no attention.

Scheduler, cache plan, tensors, slot mapping and the calls of the connector are vLLM's own. Each
entry of a cache gets bytes that follow from its layer, its shard and all tokens up to it. Every
step of a prefill compares all entries that the model would read. It needs Triton's interpreter.
"""

import contextlib
import copy
import functools
import pickle
from concurrent.futures import Future
from types import SimpleNamespace

import numpy as np
import tensor_models
import torch
import vllm
from vllm.distributed import parallel_state
from vllm.distributed.kv_transfer import kv_transfer_state
from vllm.distributed.kv_transfer.kv_connector.factory import KVConnectorFactory
from vllm.distributed.kv_transfer.kv_connector.v1.base import KVConnectorRole
from vllm.v1.attention.backend import AttentionBackend
from vllm.v1.attention.backends.mla.compressor_utils import get_compressed_slot_mapping
from vllm.v1.executor.abstract import Executor
from vllm.v1.outputs import ModelRunnerOutput
from vllm.v1.serial_utils import run_method
from vllm.v1.worker.gpu.block_table import _compute_slot_mappings_kernel
from vllm.v1.worker.gpu.kv_connector import ActiveKVConnector
from vllm.v1.worker.utils import AttentionGroup, allocate_kv_cache, copy_kv_cache_blocks_inplace
from vllm.v1.worker.worker_base import WorkerBase

POSITIONS = 1024
# A ring holds the tokens since the last multiple of this.
RING_RATIO = 4


@functools.cache
def slots_of(block, ratio, ranks, rank, interleave):
    """Each position's slot, or -1, if the block table is 0, 1, 2 and so on."""
    table = torch.arange(POSITIONS, dtype=torch.int32)[None]
    slots, bounds = torch.zeros(POSITIONS, dtype=torch.int64), torch.tensor([0, POSITIONS])
    batch = POSITIONS, torch.tensor([0]), bounds, torch.arange(POSITIONS)
    group = map(torch.tensor, ([table.data_ptr()], [POSITIONS], [block], [True], [True]))
    _compute_slot_mappings_kernel[1, 2](
        *batch, *group, slots, POSITIONS, rank, ranks, interleave, -1, POSITIONS
    )
    if ratio > 1:
        layout = table, block // ratio, ratio, None, ranks, interleave
        slots = get_compressed_slot_mapping(POSITIONS, slots, bounds, bounds[1:], *layout)
    return slots.numpy()


class Sequence:
    def __init__(self, request):
        self.tables = [list(ids) for ids in request.block_ids]
        self.computed, self.replay_start = request.num_computed_tokens, request.replay_start
        self.prefill, self.hashes = len(request.prefill_token_ids), []
        for token in request.prefill_token_ids:
            self.append(token)

    def append(self, token):
        self.hashes.append(hash((*self.hashes[-1:], token)))


class UnprovenBackend(AttentionBackend):
    @classmethod
    def supports_kv_connector(cls):
        return False


class Layer:
    def __init__(self, rank, name, number, tensor):
        self.rank, self.name, self.number = rank, name, number
        self.group = rank.plan.kv_cache_groups[number]
        self.spec = spec = self.group.kv_cache_specs[name]
        self.manager = self.group.manager_cls.__name__
        self.kv_cache, self.kernel_stride = tensor, 1
        if spec.block_stride_alignment and spec.block_stride_alignment.base < spec.block_size:
            kernel = AttentionGroup(None, [name], spec, number, spec.block_stride_alignment.base)
            self.kv_cache = kernel.map_kv_cache_to_kernel_blocks(tensor)
            self.kernel_stride = kernel.kernel_block_stride
        page = self.kv_cache.view(torch.uint8)
        views = spec.split(page).values() if hasattr(spec, "split") else [page]
        shard = 0 if getattr(spec, "max_tp_shards", None) == 1 else rank.local_rank
        rng = np.random.default_rng([shard, *name.encode()])
        self.parts = [(v.numpy(), rng.integers(1 << 62, size=v[0, :, 0].shape)) for v in views]

    def get_attn_backend(self):
        return UnprovenBackend if self.rank.settings.get("unproven") else AttentionBackend

    def forward(self, sequence, end):
        first, reach = sequence.computed, self.group.sliding_window_reach
        read, written = range(first), range(first, end)
        if self.manager == "MambaManager":
            read, written = read[-1:], written[-1:]
        elif self.manager == "CircularBufferManager":
            read, written = read[first - first % RING_RATIO :], written[-RING_RATIO:]
        elif self.manager == "SlidingWindowManager":
            read = read[max(first - reach, sequence.replay_start) :]
        elif self.manager == "DFlashSlidingWindowManager":
            # Other requests can hit any block that it has.
            table, size = sequence.tables[self.number], self.spec.block_size
            needed = sequence.prefill - reach
            read = [p for p in read[-reach:] if p >= needed or table[p // size]]
            written = [p for p in written if table[p // size]]
        elif sequence.replay_start:
            hit = max(first, sequence.replay_start + self.rank.replay_tokens)
            read, written = range(hit), range(hit, end)
        if first < sequence.prefill and self.rank.checks:
            for view, place, right in self.entries(sequence, read):
                assert (view[place] == right).all(), f"wrong bytes in {self.name} before {first}"
        for view, place, right in self.entries(sequence, written):
            view[place] = right

    def entries(self, sequence, positions):
        positions = np.array(positions, dtype=np.int64)
        slots = self.slots()[positions]
        hashes = np.array(sequence.hashes)[positions[slots >= 0], None, None]
        index, offset = np.divmod(slots[slots >= 0], self.spec.num_states)
        part, row = np.divmod(offset, self.kv_cache.shape[2])
        block = np.array(sequence.tables[self.number])[index] * self.kernel_stride + part
        for view, factors in self.parts:
            yield view, (block, slice(None), row), (hashes * factors >> 56).astype(np.uint8)

    def slots(self):
        size, parallel = self.spec.block_size, self.rank.vllm_config.parallel_config
        if self.manager == "MambaManager":
            return np.arange(POSITIONS) // size
        if self.manager == "CircularBufferManager":
            return np.arange(POSITIONS) % size
        ranks = parallel.decode_context_parallel_size if self.group.dcp_sharded else 1
        context = ranks, self.rank.context_rank % ranks, parallel.cp_kv_cache_interleave_size
        return slots_of(size, self.spec.tokens_per_state, *context)


class Rank:
    """Takes the place of a worker and its model runner."""

    set_kv_cache_layout = WorkerBase.set_kv_cache_layout

    def __init__(self, config, number):
        self.vllm_config = config = copy.deepcopy(config)
        self.local_rank = config.parallel_config.rank = number
        self.model_runner, self.settings, self.sequences = self, config.additional_config, {}
        place = ~number if self.settings.get("reversed_context") else number
        self.context_rank = place % config.parallel_config.decode_context_parallel_size
        transfer = config.kv_transfer_config
        self.connector, self.checks = None, transfer.kv_connector == "OrbitKVConnector"
        if sockets := self.settings.get("sockets"):
            transfer.kv_connector_extra_config["orbitkv.bootstrap_socket"] = sockets[number]

    def call(self, method, args, kwargs):
        for group, rank in {"_PP": 0, "_TP": self.local_rank, "_DCP": self.context_rank}.items():
            setattr(parallel_state, group, SimpleNamespace(rank_in_group=rank, destroy=lambda: 0))
        kv_transfer_state._KV_CONNECTOR_AGENT = self.connector
        return run_method(self, method, args, kwargs)

    def get_kv_cache_layer_configs(self):
        model = getattr(tensor_models, self.settings["model"])
        layers = model(self.vllm_config.cache_config.block_size)
        return {f"model.layers.{n}.attn": layer for n, layer in enumerate(layers)}

    def get_supported_kv_cache_layouts(self):
        return [self.settings["layout"]]

    def determine_available_memory(self):
        return self.vllm_config.cache_config.kv_cache_memory_bytes

    def initialize_from_config(self, plans):
        config, self.plan = self.vllm_config, plans[self.local_rank]
        self.replay_tokens = max(g.prefix_replay_tokens for g in self.plan.kv_cache_groups)
        self.connector = kv_transfer_state._KV_CONNECTOR_AGENT = (
            KVConnectorFactory.create_connector(config, KVConnectorRole.WORKER, self.plan)
        )
        layout = config.cache_config.get_resolved_kv_cache_layout()
        with self.connector.get_mem_pool_context() or contextlib.nullcontext():
            tensors = allocate_kv_cache(self.plan, torch.device("cpu"), layout)
        self.kv_caches = list(tensors.values())
        self.layers = config.compilation_config.static_forward_context
        for number, group in enumerate(self.plan.kv_cache_groups):
            self.layers.update({n: Layer(self, n, number, tensors[n]) for n in group.layer_names})
        if vllm.__version__.startswith("0.35."):
            self.hooks = ActiveKVConnector(config, tensors)
        else:
            self.hooks = ActiveKVConnector(config, self.plan, tensors, None)

    def get_kv_connector_handshake_metadata(self):
        description = self.connector.get_handshake_metadata()
        return description and {(0, self.local_rank): description}

    def execute_model(self, message):
        step = pickle.loads(message)
        self.connector.handle_preemptions(step.kv_connector_metadata)
        self.update(step)
        self.hooks.pre_forward(step)
        sampled = []
        for name, tokens in step.num_scheduled_tokens.items():
            sequence = self.sequences[name]
            end = sequence.computed + tokens
            for layer in self.layers.values():
                layer.forward(sequence, end)
            sampled.append([])
            if end == len(sequence.hashes):
                sampled[-1].append(3 + sequence.hashes[-1] % 1000)
                sequence.append(*sampled[-1])
        self.hooks.finish_forward()
        output = ModelRunnerOutput(list(step.num_scheduled_tokens), sampled_token_ids=sampled)
        output.kv_connector_output = self.hooks.post_forward(step.finished_req_ids)
        if take_results := self.hooks.transfer_results_taker():
            take_results(output)
        return output

    def update(self, step):
        self.sequences.update({new.req_id: Sequence(new) for new in step.scheduled_new_reqs})
        running = step.scheduled_cached_reqs
        for index, name in enumerate(running.req_ids):
            self.sequences[name].computed = running.num_computed_tokens[index]
            for group, block_ids in enumerate(running.new_block_ids[index] or ()):
                self.sequences[name].tables[group] += block_ids
        for tensor in self.kv_caches if step.new_block_ids_to_zero else ():
            tensor[step.new_block_ids_to_zero] = 0
        copies = step.kv_cache_block_copies
        copy_kv_cache_blocks_inplace(self.kv_caches, self.plan.num_blocks, copies)

    def get_model(self):
        return torch.nn.LayerNorm(1)

    def get_supported_tasks(self):
        return ("generate",)

    def nothing(self):
        pass

    get_draft_model = notify_kv_cache_ready = reset_mm_cache = shutdown = nothing


class TensorExecutor(Executor):
    """`additional_config` names the `model` of tensor_models.py and its `layout`."""

    def _init_executor(self):
        self.ranks = [Rank(self.vllm_config, n) for n in range(self.parallel_config.world_size)]

    def collective_rpc(self, method, timeout=None, args=(), kwargs=None):
        return [rank.call(method, args, kwargs or {}) for rank in self.ranks]

    def execute_model(self, scheduler_output, non_block=True):
        outputs = self.collective_rpc("execute_model", args=(pickle.dumps(scheduler_output),))
        self.output = Future()
        self.output.set_result(self.kv_output_aggregator.aggregate(outputs))
        return self.output

    def sample_tokens(self, grammar_output, non_block=True):
        return self.output

    def compile_or_warm_up_model(self):
        return []

    def check_health(self):
        pass
