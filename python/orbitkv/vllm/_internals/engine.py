"""What no hook of vLLM reports: its calls that can change the weights, and its workers' weights.

Every such call passes through a method of EngineCore, in the scheduler's process and between two
steps. Those methods are wrapped on the one instance, which is found in the callers' frames.
Missing hooks: a call of the connector after each weight update and before each reset, and a way
for its scheduler side to call the workers between two steps.
"""

from __future__ import annotations

import functools
import logging
from collections.abc import Callable
from typing import Any, NamedTuple

from ..._adapter.frames import from_caller
from ..._identity.weight_checksum import (
    checksum,
    covers_all_weights,
    hidden_weight,
    state_checksum,
    tensors_digest,
)
from ..._identity.weights import Checksums, Weights
from . import features, media
from .name_checks import check_names

# A worker's methods by what they do to the weights. Any other method or function may change them.
_BEGIN_UPDATE = ("start_weight_update", "start_draft_weight_update")
_END_UPDATE = ("finish_weight_update",)
_WHOLE_UPDATE = ("reload_weights", "reset_weights")
_HARMLESS = (
    "compute_weight_checksums",
    "flush_aux_output",
    "get_model_inspection",
    "has_incomplete_weight_update",
    "init_weight_transfer_engine",
    "set_kv_cache_reclaimable",
    "shutdown_weight_transfer_engine",
    "synchronize_device",
)
# The version of weights that nobody has named.
_NO_VERSION = "default"

_logger = logging.getLogger("orbitkv")


class LoadedWeights(NamedTuple):
    checksum: str
    hidden: str | None  # the name of a weight that the checksum may miss
    has_draft: bool


class Repository(NamedTuple):
    """Weights that a model's class asks for, such as the language model of Ultravox."""

    name: str
    revision: str | None
    subfolder: str
    prefix: str  # of its tensors' names


def find_engine(shares_media: bool) -> Engine | None:
    """The engine that is starting on this thread."""
    if core := from_caller("EngineCore"):
        return Engine(core, shares_media)
    _logger.warning(
        "OrbitKV was not started by vLLM's EngineCore, so it cannot see weight updates and "
        "saves no blocks; reset the connector after each update"
    )
    return None


class Engine:
    def __init__(self, core: Any, shares_media: bool) -> None:
        has_media = core.vllm_config.model_config.multimodal_config is not None
        self._core, self._shares_media = core, shares_media and has_media
        self.ask_workers(_check_worker)

    @property
    def scheduler(self) -> Any:
        """It exists once the engine has started."""
        return self._core.scheduler

    def rename_media(self, encoder_of: Callable[[Any], str | None]) -> None:
        media.rename_media(self._core, encoder_of)

    def is_paused(self) -> bool:
        """Also during a sleep. It still queues requests."""
        return bool(self._core.is_scheduler_paused())

    def ask_workers(self, function: Callable[..., Any], *args: Any) -> list[Any]:
        """Each worker calls the function with itself and `args`, after the steps that it has."""
        return list(self._core.model_executor.collective_rpc(function, args=args))

    def checksums(self) -> Checksums | None:
        if "weights" in self._core.model_executor.sleeping_tags:
            return None
        sums, complete = zip(*self.ask_workers(_checksum_in_worker), strict=True)
        return Checksums(sums, all(complete))

    @functools.cached_property
    def loaded_weights(self) -> list[LoadedWeights]:
        """Of each rank, at the start."""
        return [LoadedWeights(*answer) for answer in self.ask_workers(_loaded_in_worker)]

    @functools.cached_property
    def repositories(self) -> list[Repository]:
        """Those that any rank has loaded. Missing hook: a list in the model's configuration."""
        answers = self.ask_workers(_repositories_in_worker)
        return list(dict.fromkeys(Repository(*each) for answer in answers for each in answer))

    def tensor_digests(self) -> list[str]:
        """For each rank. Only the checksums of engines with equal ones can be compared."""
        return self.ask_workers(_tensors_in_worker)

    def holds_kv(self) -> bool:
        """The outputs of an image encoder count if blocks that they go into are shared."""
        pool = self.scheduler.kv_cache_manager.block_pool
        # One block is a placeholder that is always in use.
        used = pool.num_gpu_blocks - pool.get_num_free_blocks() - 1
        encoded = self._shares_media and self.scheduler.encoder_cache_manager.cached
        return bool(used or len(pool.cached_block_hash_to_block) or encoded)

    def can_save(self) -> bool:
        """Whether a forward pass that returns has computed the right blocks. Warns if not."""
        tolerant = self._core.vllm_config.parallel_config.enable_fault_tolerance
        if not tolerant and not any(self.ask_workers(_continues_without_peers)):
            return True
        _logger.warning(
            "OrbitKV saves no blocks in this engine: with --enable-fault-tolerance or a "
            "fault-tolerant --all2all-backend, a step that has lost a rank runs to its end"
        )
        return False

    def watch(self, weights: Weights, before_reset: Callable[[], None] = lambda: None) -> None:
        """Reports the engine's calls to `weights`."""

        def after_rpc(failed: bool, method: object, *_args: object, **_kwargs: object) -> None:
            if method in _BEGIN_UPDATE and failed:  # No update is open, unless an earlier one.
                weights.replaced()
            elif method in _BEGIN_UPDATE:
                weights.begin_update()
            elif method in _END_UPDATE:
                self._end_update(weights)
            elif method in _WHOLE_UPDATE:
                weights.begin_update()
                self._end_update(weights)
            elif method in _HARMLESS:
                return
            elif self._has_unseen_experts() and not weights.is_updating:
                weights.begin_update()
                self._end_update(weights)
            else:
                weights.touched()

        def after_naming(failed: bool, weight_version: str) -> None:
            if not failed and weight_version != _NO_VERSION:
                weights.name(weight_version)
                weights.verify()

        def begin_reset() -> None:
            """A trainer in the engine's process writes to the model directly, and then resets."""
            before_reset()
            weights.touched()

        self._wrap("collective_rpc", after_rpc)
        self._wrap("set_weight_version", after_naming)
        self._wrap("reset_prefix_cache", lambda *_args, **_kwargs: weights.verify(), begin_reset)
        if self._shares_media:
            self._wrap("reset_encoder_cache", lambda _failed: weights.verify())
        # A deep sleep discards the weights.
        self._wrap("wake_up", lambda *_args, **_kwargs: weights.touched())

    def _end_update(self, weights: Weights) -> None:
        weights.end_update()
        if self._has_unseen_experts():
            weights.make_private()

    def _has_unseen_experts(self) -> bool:
        """The checksums lack the experts of the other data-parallel ranks."""
        parallel = self._core.vllm_config.parallel_config
        return bool(parallel.is_moe_model and parallel.data_parallel_size > 1)

    def _wrap(
        self, name: str, after: Callable[..., None], before: Callable[[], None] = lambda: None
    ) -> None:
        """`after` gets whether the call has raised, and its arguments."""
        method = getattr(self._core, name)

        @functools.wraps(method)
        def wrapped(*args: Any, **kwargs: Any) -> Any:
            before()
            try:
                result = method(*args, **kwargs)
            except Exception:  # It may have done a part of its work.
                after(True, *args, **kwargs)
                raise
            after(False, *args, **kwargs)
            return result

        setattr(self._core, name, wrapped)


def _check_worker(worker: Any) -> None:
    check_names(*features.of_worker(worker.vllm_config, has_connector=False))


def _models(worker: Any) -> list[Any]:
    return [model for model in (worker.get_model(), worker.get_draft_model()) if model is not None]


def _checksum_in_worker(worker: Any) -> tuple[bytes, bool]:
    models = _models(worker)
    return checksum(models), covers_all_weights(models)


def _tensors_in_worker(worker: Any) -> str:
    return tensors_digest(_models(worker))


def _loaded_in_worker(worker: Any) -> tuple[str, str | None, bool]:
    models = _models(worker)
    return state_checksum(models).hex(), hidden_weight(models), len(models) > 1


def _repositories_in_worker(worker: Any) -> list[tuple[str, str | None, str, str]]:
    return [
        (source.model_or_path, source.revision, source.subfolder or "", source.prefix)
        for model in _models(worker)
        for source in getattr(model, "secondary_weights", ())
    ]


def _continues_without_peers(worker: Any) -> bool:
    """vLLM notices such a loss only after the step. The runner for CPUs lacks the attribute."""
    return bool(getattr(worker.model_runner, "check_ep_fault", False))
