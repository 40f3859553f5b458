"""A fingerprint is the user's promise about the weights. This helps to notice a broken one."""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Any

from ..._adapter.options import Options
from ..._identity.label import HeldWeights
from ..._identity.model import digest
from ..._identity.weights import Weights
from .weight_sources import weight_sources

if TYPE_CHECKING:
    from .._internals.engine import Engine


def follow_fingerprint(
    vllm_config: Any,
    options: Options,
    engine: Engine | None,
    weights: Weights,
    names_adapters: bool = False,
) -> None:
    """Call it before the label is sent. With `names_adapters`, it stands for LoRA adapters too."""
    if not options.model_fingerprint:
        return
    if engine and weights.checksums:
        form = digest([_ranks(vllm_config), engine.tensor_digests()])
        checksum = digest([each.hex() for each in weights.checksums.ranks])
        options.label.held = HeldWeights(form[:16], checksum[:16])
    sources = weight_sources(vllm_config, engine.repositories if engine else ())
    if not names_adapters and not any(each.needs_fingerprint(options, engine) for each in sources):
        logging.getLogger("orbitkv").warning(
            "OrbitKV does not need orbitkv.model_fingerprint to identify these weights. If they "
            "change while it stays %r, engines load wrong blocks (leave it out, or change it "
            "whenever they change)",
            options.model_fingerprint,
        )


def _ranks(vllm_config: Any) -> list[object]:
    parallel = vllm_config.parallel_config
    ranks = [parallel.tensor_parallel_size, parallel.pipeline_parallel_size]
    if vllm_config.model_config.is_moe:  # Each data-parallel rank has other experts.
        ranks += [parallel.data_parallel_size, parallel.data_parallel_rank]
        ranks += [parallel.enable_expert_parallel, parallel.expert_placement_strategy]
    return ranks
