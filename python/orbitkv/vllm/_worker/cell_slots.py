"""A worker's slots for portable blocks. The manager copies each cell to and from the tensors."""

from __future__ import annotations

import dataclasses
from typing import TYPE_CHECKING, Any

import torch

from ..._client.cache import Cache
from ..._client.layout import Layout, Piece
from ..._portable.engines import refuse_for
from ..._portable.format import (
    ENGINES,
    Cell,
    heads_of_rank,
    layer_number,
    layouts_of,
    refuse,
    total_kv_heads,
)
from ..._portable.tensors import hold, sample_states
from .._common.messages import Geometry, Layer, Rank, RankId
from .._internals.callers import model_of_worker
from .._internals.kernels import kv_scales
from .._internals.release import layer_specs
from .._start.config import Options
from .._start.portability import stored_parts
from .._start.settings import spec_fields
from .slots import Slots

if TYPE_CHECKING:
    from vllm.config import VllmConfig
    from vllm.v1.kv_cache_interface import KVCacheConfig

# These keep all bytes of a head where the tensor's shape says. Others view it in their own way.
KERNELS = ("FlashAttentionImpl", "FlashInferImpl", "TritonAttentionImpl", "CPUAttentionBackendImpl")
# The fields of a spec that follow the number of tensor ranks.
_DIVISION = ("num_kv_heads", "page_size_padded")


class CellSlots(Slots):
    """All layers of a group are transferred together."""

    def __init__(
        self,
        cache: Cache,
        vllm_config: VllmConfig,
        options: Options,
        kv_caches: dict[str, torch.Tensor],
        kv_cache_config: KVCacheConfig,
        rank: RankId,
    ) -> None:
        super().__init__(cache, vllm_config, options, kv_caches, kv_cache_config, rank)
        self._mode = options.share
        self._parts = stored_parts(self._mode, vllm_config.cache_config.block_size)
        self._model = model_of_worker()
        self._layers = [
            self._describe_layer(group, index)
            for group, indexes in self._group_layers.items()
            for index in indexes
        ]
        if len({layer.number for layer in self._layers}) < len(self._layers):
            refuse(self._mode, "several caches in one layer, such as an index cache")
        self._ids_in_block = self._count_ids_in_block()

    def describe(self) -> Rank:
        return dataclasses.replace(super().describe(), layers=self._layers)

    def _arrange(self, geometry: Geometry, slots: range) -> list[Layout]:
        cells: dict[Cell, Piece] = {}
        for index in self._group_layers[geometry.group]:
            cells.update(self._cells_of(self._layers[index], self.memory.pieces[index]))
        return layouts_of(cells, geometry.runs[self.rank])

    def stored_ids(self, block_ids: list[int]) -> list[int]:
        return [i * self._ids_in_block + part for i in block_ids for part in range(self._parts)]

    def _count_ids_in_block(self) -> int:
        """If a block has several parts, the ids count cells, so that each part has one."""
        if self._parts == 1:
            return 1
        pairs = zip(self.memory.pieces, self._layers, strict=True)
        strides_in_cells = {divmod(piece.stride or 0, layer.cell_bytes) for piece, layer in pairs}
        count, remainder = min(strides_in_cells)
        if len(strides_in_cells) > 1 or remainder != 0:
            refuse(self._mode, "padded blocks of this size", "pass --block-size 64")
        return count

    def _cells_of(self, layer: Layer, piece: Piece) -> dict[Cell, Piece]:
        size = layer.cell_bytes
        stride = piece.stride if self._parts == 1 else size
        offsets = range(piece.offset, piece.offset + piece.nbytes, size * self._parts)
        return {
            Cell(head, layer.number): Piece(piece.buffer, size, stride, offset)
            for head, offset in zip(layer.heads, offsets, strict=True)
        }

    def _describe_layer(self, group: int, index: int) -> Layer:
        name, tensor = list(self._tensors.items())[index]
        module = self._config.compilation_config.static_forward_context.get(name)
        spec = layer_specs(self._cache_config.kv_cache_groups[group]).get(name)
        number = layer_number(name)
        if module is None or spec is None or number is None or not hasattr(module, "impl"):
            refuse(self._mode, f"the cache of '{name}'")
        kernel = type(module.impl).__name__
        model_heads: int | None = 1
        if "MLA" not in type(spec).__name__:
            self._check_heads_are_apart(kernel, spec, tensor)
            model_heads = total_kv_heads(self._model, name)
        if self._mode == ENGINES:
            prove_order(module, tensor)
        ranks = self._config.parallel_config.tensor_parallel_size
        heads, total = heads_of_rank(
            self._mode, spec.num_kv_heads, model_heads, self.rank[1], ranks
        )
        contents = {
            "kernel": kernel,
            "device": self._describe_device(),
            "heads": total,
            "spec": {n: value for n, value in spec_fields(spec).items() if n not in _DIVISION},
            "shape": tuple(tensor.shape[-2:]),
            "scales": self._scales(module) if tensor.element_size() == 1 else None,
        }
        cell_bytes = self.memory.pieces[index].nbytes // len(heads) // self._parts
        return Layer(group, number, heads, cell_bytes, contents)

    def _check_heads_are_apart(self, kernel: str, spec: Any, tensor: torch.Tensor) -> None:
        if kernel not in KERNELS:
            refuse(self._mode, f"the kernel {kernel}, only {', '.join(KERNELS)}")
        if len(tensor) != self._cache_config.num_blocks:
            refuse(self._mode, "blocks that the kernel divides", "pass a smaller --block-size")
        plain = (spec.num_kv_heads, spec.block_size, spec.head_size + spec.head_size_v)
        if tensor.shape[1:] != plain:
            refuse(self._mode, "packed data types")
        if not tensor[0].is_contiguous():
            refuse(self._mode, "heads inside tokens", "set VLLM_KV_CACHE_LAYOUT=LBHNC")

    def _scales(self, module: Any) -> list[float]:
        """They lie outside the blocks."""
        scales = kv_scales(module)
        if scales is None:
            refuse(self._mode, "a scale for each head")
        return scales


def prove_order(module: Any, tensor: torch.Tensor) -> None:
    """The layer's own kernel stores known states in a spare tensor, which is read as cells."""
    heads, tokens, width = tensor.shape[1:]
    keys, values = sample_states((tokens, heads, width // 2), tensor.dtype, tensor.device)
    spare = tensor.new_zeros((2, heads, tokens, width))
    slots = torch.arange(tokens, 2 * tokens, device=tensor.device)
    module.impl.do_kv_cache_update(module, keys, values, spare, slots)
    if not hold(spare[1], keys, values):
        kernel = type(module.impl).__name__
        refuse_for("vllm", f"the kernel {kernel}, which stored a test block in another order")
