"""One rank of the vLLM connector's worker, with its KV cache in the fake driver's memory.

The few names that the worker takes from torch and vLLM are replaced here, so that this runs without
them. Each line of the input calls a method of Rank. Arguments: socket, rank, number of layers,
and the connector's options as JSON, which may also have `min_save_bytes`.
"""

import concurrent.futures
import itertools
import json
import logging
import os
import sys
import threading
import types
from pathlib import Path
from types import SimpleNamespace

from kvharness import ROOT, payload, wait_for

from orbitkv import Chain
from orbitkv.cli._cuda import Gpu, GpuBuffer, gpu_count

BLOCKS, PAGE = 64, 512
SOCKET, RANK, LAYERS = sys.argv[1], int(sys.argv[2]), int(sys.argv[3])
EXTRA = json.loads(sys.argv[4])
GPU = Gpu(RANK % gpu_count())


class Tensor:
    """A view of a GpuBuffer with elements of two bytes."""

    device, layout, dtype = SimpleNamespace(type="cuda"), "strided", "float16"

    def __init__(self, memory, shape, strides, offset):
        self.memory, self.shape, self.strides, self.offset = memory, shape, strides, offset

    def __len__(self):
        return self.shape[0]

    def stride(self, axis=None):
        return self.strides if axis is None else self.strides[axis]

    def as_strided(self, shape, strides, offset):
        return Tensor(self.memory, shape, strides, offset)

    def is_contiguous(self):
        return self.strides == (1,)

    def numel(self):
        return self.shape[0]

    def element_size(self):
        return 2

    def storage_offset(self):
        return self.offset

    def data_ptr(self):
        return self.memory.address + 2 * self.offset

    def untyped_storage(self):
        memory = self.memory
        return SimpleNamespace(data_ptr=lambda: memory.address, nbytes=lambda: memory.nbytes)


def module(name, **members):
    sys.modules[name] = types.ModuleType(name)
    vars(sys.modules[name]).update(members)


cuda = SimpleNamespace(
    current_stream=lambda device: SimpleNamespace(cuda_stream=GPU.stream.value),
    get_device_capability=lambda device: (9, 0),
)
module("torch", Tensor=Tensor, strided="strided", cuda=cuda, version=SimpleNamespace(hip=None))
module("vllm.logger", init_logger=logging.getLogger)
module(
    "vllm.distributed.parallel_state",
    get_pp_group=lambda: SimpleNamespace(rank_in_group=0),
    get_tp_group=lambda: SimpleNamespace(rank_in_group=RANK),
)
bases = (f"KVConnector{kind}Metadata" for kind in ("", "Handshake", "Worker"))
module("vllm.distributed.kv_transfer.kv_connector.v1.base", **dict.fromkeys(bases, object))
module("orbitkv.vllm", __path__=[str(ROOT / "python/orbitkv/vllm")])

module("orbitkv.vllm._start.identity", cache_identity=lambda config: {})

from orbitkv.vllm._common.messages import Geometry, Plan, Transfer  # noqa: E402
from orbitkv.vllm._common.overlap import Costs, Start  # noqa: E402
from orbitkv.vllm._start.config import Options  # noqa: E402
from orbitkv.vllm._worker import loads  # noqa: E402
from orbitkv.vllm._worker import side as _worker  # noqa: E402
from orbitkv.vllm._worker.side import Worker, connect  # noqa: E402

_worker._MIN_SAVE_BYTES = EXTRA.pop("min_save_bytes", 0)  # These pages are tiny.
loads._MIN_STAGE_BYTES = 1


def page(key, layer):
    return payload(PAGE, f"{key} {layer} {RANK}")


def transfer(keys, ids):
    return Transfer(Chain.unlinked([key.encode() for key in keys]), ids, [(0, len(ids))])


class Rank:
    def __init__(self):
        self.memory = GpuBuffer(GPU, LAYERS * BLOCKS * PAGE)
        # Two kernel blocks for each block, with the axes of heads and tokens exchanged.
        self.tensors = {
            f"layer{i}": Tensor(self.memory, (2 * BLOCKS, 2, 8, 8), (128, 8, 16, 1), offset)
            for i, offset in enumerate(range(0, self.memory.nbytes // 2, BLOCKS * PAGE // 2))
        }
        # Like Gemma 3n's last layers, this one uses the cache of an earlier one.
        self.tensors["sharing"] = self.tensors["layer1"]
        layers = {name: SimpleNamespace(kv_cache=t, impl=self) for name, t in self.tensors.items()}
        extra = {"orbitkv.bootstrap_socket": SOCKET, "orbitkv.timeout_ms": 60000, **EXTRA}
        config = SimpleNamespace(
            kv_transfer_config=SimpleNamespace(
                engine_id="e",
                is_kv_consumer=True,
                is_kv_producer=True,
                kv_connector_extra_config=extra,
            ),
            compilation_config=SimpleNamespace(static_forward_context=layers),
            parallel_config=SimpleNamespace(
                use_ubatching=False,
                pipeline_parallel_size=1,
                tensor_parallel_size=1,
                decode_context_parallel_size=1,
            ),
            speculative_config=None,
            scheduler_config=SimpleNamespace(async_scheduling=False),
            model_config=SimpleNamespace(
                hf_config=SimpleNamespace(to_dict=dict), enable_sleep_mode=False
            ),
        )
        self.config = config
        spec = type("FullAttentionSpec", (), {"block_size": 16})()
        group = SimpleNamespace(layer_names=list(layers), kv_cache_spec=spec)
        cache = SimpleNamespace(
            num_blocks=BLOCKS, kv_cache_groups=[group], prefix_cacheable_group_ids=[0]
        )
        options, self.transfers = Options(config), []
        self.worker = Worker(connect(options), config, options, self.tensors, cache, self.record)
        self.plan = self.geometry = None
        self.numbers = itertools.count()

    def record(self, operation, nbytes, seconds, failed):
        self.transfers.append([operation, nbytes, failed])

    def take_transfers(self):
        transfers, self.transfers = self.transfers, []
        return transfers

    def join(self, ranks):
        slots = self.worker.description.slot_bytes
        firsts = {(0, rank): rank * len(slots) for rank in range(ranks)}
        self.geometry = Geometry("model", firsts, slots * ranks, 0, self.worker.description.host)
        return self.geometry.slot_bytes

    def begin(self, *saves):
        """Each save is a list of keys and a list of block ids."""
        transfers = [transfer(keys, ids) for keys, ids in saves]
        self.plan = Plan([self.geometry], saves=dict(enumerate(transfers)), fresh=True)

    def compute(self, first, end, hooks=True):
        """Queues these layers' kernels, and does not wait for them."""
        for layer in range(first, end):
            for save in self.plan.saves.values():
                for key, block in zip(save.hashes, save.block_ids, strict=True):
                    self.memory.start_write(page(key, layer), (layer * BLOCKS + block) * PAGE)
            if hooks:
                self.worker.save_layer(self.plan, f"layer{layer}")
                if layer == 1:
                    self.worker.save_layer(self.plan, "sharing")

    def finish(self):
        self.worker.start_saves(self.plan)
        ended = []

        def all_ended():
            ended.extend(getattr(self.worker.take_report(), "saves", ()))
            return sorted(ended) == list(self.plan.saves)

        wait_for(all_ended, "the saves to end")

    def load(self, keys, ids):
        """Returns the ids that were reported as failed, and those that hold the right bytes."""
        hashes = [key.encode() for key in keys]
        self.memory.start_write(bytes(self.memory.nbytes))  # An earlier step is still running.
        self.worker.start_loads(Plan([self.geometry], loads={"r": transfer(keys, ids)}))
        assert wait_for(lambda: self.worker.take_ended_loads()[0], "the load to end") == {"r"}
        data = self.memory.read()
        right = [
            block
            for key, block in zip(hashes, ids, strict=True)
            if all(
                data.startswith(page(key, i), (i * BLOCKS + block) * PAGE) for i in range(LAYERS)
            )
        ]
        return sorted(self.worker.loads.take_invalid_block_ids()), right

    def hold_gpu(self, is_held):
        """Meanwhile the fake driver runs nothing that this process has queued."""
        switch = Path(os.environ["FAKE_CUDA_DIR"], "hold")
        if is_held:
            switch.touch()
        else:
            switch.unlink()

    def begin_load_at_once(self, keys, ids):
        self.memory.start_write(bytes(PAGE))  # An earlier step is still using block 0.
        plan = Plan([self.geometry], loads={"r": transfer(keys, ids)}, starts_at_once=True)
        self.worker.start_loads(plan)

    def has_load_ended(self, timeout_s):
        concurrent.futures.wait(self.worker.loads._runs, timeout_s)
        return (
            bool(self.worker.take_ended_loads()[0])
            and not self.worker.loads.take_invalid_block_ids()
        )

    def halve_blocks(self):
        """From now on a block is two stored ones, as large portable blocks are."""
        self.geometry.parts = 2
        self.worker.slots.stored_ids = lambda ids: [2 * i + part for i in ids for part in (0, 1)]

    def begin_slow_loads(self, count, keys, ids):
        load = transfer(keys, ids)
        load.awaits_reads = True
        self.worker.start_loads(Plan([self.geometry], loads={str(n): load for n in range(count)}))

    def begin_load(self, keys, ids):
        """Its pass begins too. The first stage must not be held."""
        self.loading = load = transfer(keys, ids)
        load.load_number, load.start, load.costs = next(self.numbers), Start.AT_ONCE, Costs(0, 0)
        self.memory.start_write(bytes(self.memory.nbytes))
        plan = Plan([self.geometry], loads={"r": load}, patience_s=60)
        plan.awaited = {load.load_number: ids[:1]}
        self.worker.begin_pass(plan, calls_hooks=True)

    def attend(self, layer):
        """The ids that hold the right bytes when this layer runs."""
        self.worker.loads.wait_for_layer(f"layer{layer}")
        if layer == 1:
            self.worker.loads.wait_for_layer("sharing")
        data = self.memory.read()
        return [
            block
            for key, block in zip(self.loading.hashes, self.loading.block_ids, strict=True)
            if data.startswith(page(key, layer), (layer * BLOCKS + block) * PAGE)
        ]

    def end_load(self):
        self.worker.loads.end_pass()
        assert not any(self.worker.take_ended_loads())
        return sorted(self.worker.loads.take_invalid_block_ids())

    def hold_loads_after(self, count):
        """Only that many more copies end, until this is called with None."""
        if count is None:
            self.gate.set()
            return
        self.gate, calls = threading.Event(), itertools.count()
        copier = self.worker._copier
        wait = types.MethodType(type(copier).wait, copier)
        copier.wait = lambda op: (next(calls) < count or self.gate.wait()) and wait(op)

    def sleep(self):
        self.worker.unregister()
        self.memory.close()

    def wake(self):
        old, self.memory = self.memory, GpuBuffer(GPU, self.memory.nbytes)
        assert old.address != self.memory.address
        for tensor in self.tensors.values():
            tensor.memory = self.memory
        self.worker.slots.reregister()


if __name__ == "__main__":
    rank = Rank()
    for line in sys.stdin:
        method, *arguments = json.loads(line)
        print(json.dumps(getattr(rank, method)(*arguments)), flush=True)
