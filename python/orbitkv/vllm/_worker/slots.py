"""Divides a worker's layers into slots, and describes them to the scheduler and the manager."""

from __future__ import annotations

import math
import platform
from typing import TYPE_CHECKING

from ..._client.cache import Cache
from ..._client.layout import Layout, Piece
from ..._identity.model import digest, portable_config
from ..._portable.format import EXACT
from .._common.messages import MARKS, Geometry, Rank, RankId
from .._internals.kernels import cpu_kernel
from .._internals.release import cache_groups, context_ranks, layer_specs, max_shards
from .._start.config import Options
from .._start.identity import cache_identity
from .._start.kv_layout import SMALL_COPY_BYTES
from .._start.settings import has_draft_layers
from .checks import Checks
from .memory import Memory, host_of

if TYPE_CHECKING:
    import torch
    from vllm.config import VllmConfig
    from vllm.v1.kv_cache_interface import KVCacheConfig

# On a GPU each layer is a slot, which is saved while the later layers are computed. Each save
# costs the model's thread some time, so in a deeper model neighbouring layers share a slot.
_MAX_GPU_SLOTS = 32


class Slots:
    """Every group has `count` slots in this rank. That is 1 unless the model has only one group."""

    def __init__(
        self,
        cache: Cache,
        vllm_config: VllmConfig,
        options: Options,
        kv_caches: dict[str, torch.Tensor],
        kv_cache_config: KVCacheConfig,
        rank: RankId,
    ) -> None:
        self._cache, self._config, self._cache_config = cache, vllm_config, kv_cache_config
        self._options, self.rank = options, rank
        self._groups = {n: g for n, g in cache_groups(kv_cache_config).items() if g.layers}
        single = len(kv_cache_config.kv_cache_groups) == 1
        self._tensors: dict[str, torch.Tensor] = {}
        self._group_layers: dict[int, range] = {}
        for number, group in self._groups.items():
            # Within a group, layers that share a cache have the same tensor. Different groups
            # overlay the same memory, and a block belongs to one of them at a time.
            names = {t.data_ptr(): n for n, t in kv_caches.items() if single or n in group.layers}
            first = len(self._tensors)
            self._tensors.update({name: kv_caches[name] for name in names.values()})
            self._group_layers[number] = range(first, len(self._tensors))
        self.memory = self._register()
        self._layouts: dict[tuple[int, range], list[Layout]] = {}

        divided = options.share == EXACT and single and self._gains_from_layers()
        self.count = min(len(self._tensors), _MAX_GPU_SLOTS) if divided else 1
        self.layers = [
            set(list(self._tensors)[self._span(0, range(slot, slot + 1))])
            for slot in range(self.count if divided else 0)
        ]
        # A cache that several layers share is described under the name of the last.
        slot_at = {
            kv_caches[name].data_ptr(): slot
            for slot, names in enumerate(self.layers)
            for name in names
        }
        self.slot_of = {name: slot_at[t.data_ptr()] for name, t in kv_caches.items() if divided}
        if divided and self._merge_into_large_copies():
            self.layers = []  # One save follows the forward pass.
        modules = vllm_config.compilation_config.static_forward_context
        # Whether a layer's hooks surround all use of its cache in a step. Micro-batches and draft
        # models run a layer several times, and index caches and Mamba layers have no hooks.
        has_hooks = (
            self.count > 1
            and not vllm_config.parallel_config.use_ubatching
            and not has_draft_layers(vllm_config)
            and all(hasattr(modules.get(name), "impl") for name in self._tensors)
        )
        self.saves_layers = has_hooks and vllm_config.speculative_config is None
        # Whether a load may arrive layer by layer during a pass. Small pieces arrive together.
        self.waits_for_layers = has_hooks and bool(self.layers)
        self.checks = Checks()
        self.reregister()

    def _gains_from_layers(self) -> bool:
        """On a CPU, a copy would only take cores from the pass beside it."""
        return self.memory.on_gpu

    def _merge_into_large_copies(self) -> bool:
        """Whether a slot is a small copy, and a block's slots are neighbours."""
        pieces = self.memory.pieces
        nbytes = sum(piece.nbytes for piece in pieces)
        small = nbytes < self.count * SMALL_COPY_BYTES
        return small and all(piece.stride == nbytes for piece in pieces)

    def _register(self) -> Memory:
        modules = self._config.compilation_config.static_forward_context
        views: list[object] = [getattr(modules.get(n), "kv_cache", None) for n in self._tensors]
        return Memory(self._cache, [*self._tensors.values()], self._cache_config.num_blocks, views)

    def unregister(self) -> None:
        if self.memory.on_gpu:
            self.checks.close()
            self.memory.close()
            self._layouts.clear()

    def reregister(self) -> None:
        if not self.memory.pieces:
            self.memory = self._register()
        if self._options.gpu_checksums and self.memory.on_gpu and self.slot_of:
            spans = [self._span(0, range(slot, slot + 1)) for slot in range(self.count)]
            self.checks.open([self.memory.pieces[span] for span in spans], self.memory.device)

    def _span(self, group: int, slots: range) -> slice:
        """The layers of these slots."""
        layers = self._group_layers[group]
        first, end = (slot * len(layers) // self.count for slot in (slots.start, slots.stop))
        return slice(layers.start + first, layers.start + end)

    def layouts(self, geometry: Geometry, slots: range) -> list[Layout]:
        """One for each operation of a transfer. There are none while memory is unregistered."""
        key = geometry.group, slots
        if self.memory.pieces and key not in self._layouts:
            if geometry.group == MARKS:
                self._layouts[key] = [Layout([Piece(self._cache.allocate(1), 1)])]
            else:
                self._layouts[key] = self._arrange(geometry, slots)
        return self._layouts.get(key, [])

    def _arrange(self, geometry: Geometry, slots: range) -> list[Layout]:
        first_slot = geometry.first_slots[self.rank] + slots.start
        return [Layout(self.memory.pieces[self._span(geometry.group, slots)], first_slot)]

    def stored_ids(self, block_ids: list[int]) -> list[int]:
        """The ids that go with Geometry.stored_keys."""
        return block_ids

    def describe(self) -> Rank:
        sizes = [piece.nbytes for piece in self.memory.pieces]
        slots = [(group, slot) for group in self._groups for slot in range(self.count)]
        cache = cache_identity(self._cache_config)
        description = {
            # Loading the model changes this, which the scheduler sees only in the same process.
            "config": digest(portable_config(self._config.model_config.hf_config.to_dict())),
            "layers": self._describe_layers(),
            "device": self._describe_device(),
            **cache,
        }
        parallel = self._config.parallel_config
        if parallel.decode_context_parallel_size > 1:  # These decide which tokens this rank has.
            from vllm.distributed.parallel_state import get_dcp_group

            description["context"] = [
                get_dcp_group().rank_in_group,
                parallel.decode_context_parallel_size,
                parallel.cp_kv_cache_interleave_size,
            ]
        return Rank(
            host_of(self._options),
            [sum(sizes[self._span(group, range(slot, slot + 1))]) for group, slot in slots],
            description,
            [group for group, _ in slots],
            # Stored blocks of plain full attention have slots for every rank.
            {group: self._replicas(group) for group in self._groups if cache},
            capacity=self._cache.capacity(),
            waits_for_layers=self.waits_for_layers,
        )

    def _describe_device(self) -> list[object]:
        if self.memory.on_gpu:
            return self.memory.describe_gpu()
        kernel = cpu_kernel()
        return [kernel.module, platform.machine(), kernel.instruction_set, kernel.has_amx]

    def _describe_layers(self) -> list[list[object]]:
        """Nothing here may depend on how vLLM has allocated the cache."""
        modules = self._config.compilation_config.static_forward_context
        untyped = {
            name
            for group in self._cache_config.kv_cache_groups
            for name, spec in layer_specs(group).items()
            if getattr(spec, "dtype", None) is None
        }
        layers: list[list[object]] = []
        for name, tensor in self._tensors.items():
            module, dtype = modules.get(name), str(tensor.dtype)
            # A recurrent state is raw bytes, which are unsigned only in the extensible cache.
            if name in untyped and dtype == "torch.uint8":
                dtype = "torch.int8"
            kernel = type(getattr(module, "impl", module)).__qualname__
            layers.append([name, tensor.shape[1:], tensor.stride()[1:], dtype, kernel])
        return layers

    def _replicas(self, group: int) -> int:
        """How many consecutive tensor ranks hold the same bytes, as in vLLM's kv_tp_replicas."""
        if context_ranks(self._config, self._cache_config.kv_cache_groups[group]) > 1:
            return 1
        ranks = self._config.parallel_config.tensor_parallel_size
        shards = (max_shards(spec) or ranks for spec in self._groups[group].specs)
        return math.gcd(ranks, *(max(ranks // count, 1) for count in shards))
