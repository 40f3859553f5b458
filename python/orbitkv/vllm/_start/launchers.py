"""The way of starting ranks that both the connector and the tier refuse."""

from __future__ import annotations

from typing import Any

TORCHRUN = "several ranks under torchrun (use another executor than external_launcher)"


def has_scheduler_in_each_rank(vllm_config: Any) -> bool:
    """They must decide alike, but the manager's answers would reach them in different steps."""
    parallel = vllm_config.parallel_config
    ranks = parallel.tensor_parallel_size * parallel.pipeline_parallel_size
    ranks *= parallel.prefill_context_parallel_size
    return bool(parallel.distributed_executor_backend == "external_launcher" and ranks > 1)
