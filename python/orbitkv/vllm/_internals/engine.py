"""What no hook of vLLM reports: its calls that can change the weights, and its workers' weights.

Every such call passes through a method of EngineCore, in the scheduler's process and between two
steps. Those methods are wrapped on the one instance, which is found in the callers' frames.
Missing hooks: a call of the connector after each weight update and before each reset, and a way
for its scheduler side to call the workers between two steps.
"""

from __future__ import annotations

import functools
import inspect
import logging
from collections.abc import Callable
from typing import Any, NamedTuple

from ..._adapter.frames import from_caller, outermost_call
from ..._adapter.store import KEEPS_BLOCKS
from ..._identity.code_identity import identity_of_ranks
from ..._identity.label import Label
from ..._identity.model_edits import Writer
from ..._identity.weight_checksum import loaded_checksum
from ..._identity.weights import Checksums, Weights
from . import edits, features, media
from .edits import models_of
from .expert_ranks import ExpertRanks, from_expert_ranks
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
    "release_late_interaction_query_cache",
    "set_kv_cache_reclaimable",
    "shutdown_weight_transfer_engine",
    "synchronize_device",
)
# These run only vLLM's own code, which gives no other process the model's memory.
_UNSHARED = (
    *_BEGIN_UPDATE,
    *_END_UPDATE,
    *_WHOLE_UPDATE,
    "checkpoint_prepare",
    "checkpoint_restore",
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
    _weights: Weights  # from watch() on
    _experts: ExpertRanks | None = None  # if the checksums lack other data-parallel ranks' experts

    def __init__(self, core: Any, shares_media: bool) -> None:
        has_media = core.vllm_config.model_config.multimodal_config is not None
        self._core, self._shares_media = core, shares_media and has_media
        self._loaded_weights: dict[tuple[bool, bool], list[LoadedWeights]] = {}
        self.ask_workers(_check_worker)
        self._is_server = any(each.__name__ == "EngineCoreProc" for each in type(core).__mro__)
        # A program that has the engine in its own process can write to the model at any time. So
        # can one whose code has run in a server's workers, which may have shared their memory.
        self._is_exposed = not self._is_server
        self._may_share_memory = self._is_exposed  # also where it does not look for writes
        self._looks: list[edits.Look] = []  # at the latest checksum
        self._has_new_requests = False  # since then
        self._is_in_call = False  # Whether the workers know that the engine goes on stepping.
        self._is_in_loop = False  # Whether the program has run between two steps of a request.
        self._program_call: object = None  # The program has waited in it since the last comparison.
        self._is_trained = False  # Whether it has received a call that only a trainer makes.

    @property
    def scheduler(self) -> Any:
        """It exists once the engine has started."""
        return self._core.scheduler

    @property
    def _owner(self) -> Writer:
        """Who has the model between the calls that are wrapped here."""
        if self._is_server and (not self._is_exposed or self._program_call is not None):
            return Writer.ENGINE
        return Writer.PROGRAM

    def rename_media(self, encoder_of: Callable[[Any], str | None]) -> None:
        media.rename_media(self._core, encoder_of)

    def is_paused(self) -> bool:
        """Also during a sleep. It still queues requests."""
        return bool(self._core.is_scheduler_paused())

    def ask_workers(
        self, function: Callable[..., Any], *args: Any, timeout: float | None = None
    ) -> list[Any]:
        """Each worker calls the function with itself and `args`, after the steps that it has."""
        return list(self._core.model_executor.collective_rpc(function, timeout, args))

    def checksums(self) -> Checksums | None:
        if self._is_asleep():
            return None
        self._hand_over(self._owner, self._owner)
        if self._is_exposed:
            self._looks, self._has_new_requests = self.ask_workers(edits.look), False
        sums, complete, code = zip(*self.ask_workers(edits.checksum_with_edits), strict=True)
        return Checksums(sums, all(complete), any(code))

    def loaded_weights(self, quantized: bool, all_experts: bool) -> list[LoadedWeights]:
        """Of each rank, at the start. With `all_experts`, every data-parallel rank must call it."""
        if (quantized, all_experts) not in self._loaded_weights:
            answers = self.ask_workers(_loaded_in_worker, quantized, all_experts)
            found = [each for answer in answers for each in answer]
            self._loaded_weights[quantized, all_experts] = found
        return self._loaded_weights[quantized, all_experts]

    def code(self, is_built_in: bool, label: Label) -> dict[str, str]:
        """The entries of the identity for the code of the models, at the start."""
        tensor_ranks = self._core.vllm_config.parallel_config.tensor_parallel_size
        return identity_of_ranks(self.ask_workers(edits.code, is_built_in), tensor_ranks, label)

    @functools.cached_property
    def repositories(self) -> list[Repository]:
        """Those that any rank has loaded. Missing hook: a list in the model's configuration."""
        answers = self.ask_workers(_repositories_in_worker)
        return list(dict.fromkeys(each for answer in answers for each in answer))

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

    def watch(
        self,
        weights: Weights,
        drop: Callable[[], bool] | None,
        before_reset: Callable[[], None] = lambda: None,
    ) -> None:
        """Reports the engine's calls to `weights`. `drop` serves a client's external reset."""
        self._weights, parallel = weights, self._core.vllm_config.parallel_config
        if parallel.is_moe_model and parallel.data_parallel_size > 1:
            self._experts = ExpertRanks(self._core, weights)

        def begin_reset(*_args: object, **_kwargs: object) -> None:
            """A trainer in the engine's process writes to the model directly, and then resets."""
            before_reset()
            weights.touched()

        self._wrap("collective_rpc", self._before_rpc, self._after_rpc)
        self._wrap("set_weight_version", after=self._after_naming)
        self._wrap("reset_prefix_cache", begin_reset, lambda *_args, **_kwargs: weights.verify())
        if self._shares_media:
            self._wrap("reset_encoder_cache", after=lambda _failed: weights.verify())
        self._wrap("sleep", self._before_sleep_or_wake_up)
        self._wrap("wake_up", self._before_sleep_or_wake_up, self._after_wake_up)
        if self._is_server:
            self._wrap("pause_scheduler", after=self._after_step)  # No step need follow it.
            if hasattr(self._core, "_probe_forward"):
                self._wrap("_probe_forward", self._look_for_writes, self._after_step)
        else:
            self._wrap("add_request", after=self._note_request)
            self._wrap("abort_requests", after=self._after_abort)
            self._wrap("shutdown", self._end_loop)
        if drop:
            self._drop_when_asked(drop)
        self._wrap("step", self._before_step, self._after_step)
        self._wrap("step_with_batch_queue", self._before_step, self._after_step)

    # Calls that can change the weights.

    def _before_rpc(self, method: object, *_args: object, **_kwargs: object) -> None:
        if method in _HARMLESS:
            return
        if not self._weights.is_updating:
            self._hand_over(self._owner, _writer_of(method))
            # A rank with experts is never idle for certain: it runs steps for the others.
            if method not in _UNSHARED and not self._experts:
                self._is_exposed = True
        if method not in _UNSHARED:
            self._may_share_memory = True

    def _after_rpc(self, failed: bool, method: object, *_args: object, **_kwargs: object) -> None:
        if method in _HARMLESS:
            return
        weights = self._weights
        writer = Writer.UPDATE if weights.is_updating else _writer_of(method)
        if method in _BEGIN_UPDATE and failed:  # No update is open, unless an earlier one.
            weights.replaced()
        elif method in _BEGIN_UPDATE:
            weights.begin_update()
        elif method in _END_UPDATE:
            self._end_update()
        elif method in _WHOLE_UPDATE or (self._experts and not weights.is_updating):
            weights.begin_update()
            self._end_update()
        else:
            weights.touched()
        if not weights.is_updating:
            self._hand_over(writer, self._owner)
            if self._is_server:  # Its last request may have ended during an update.
                self._after_step()

    def _end_update(self) -> None:
        self._weights.end_update()
        if self._experts:
            self._weights.make_private()

    def _after_naming(self, failed: bool, weight_version: str) -> None:
        if failed or weight_version == _NO_VERSION:
            return
        if self._experts:
            self._experts.name(weight_version)
        else:
            self._weights.name(weight_version)
            self._weights.verify()

    def _before_sleep_or_wake_up(self, *_args: object, **_kwargs: object) -> None:
        owner = Writer.UPDATE if self._weights.is_updating else self._owner
        self._hand_over(owner, owner)

    def _after_wake_up(self, *_args: object, **_kwargs: object) -> None:
        """A deep sleep discards the weights."""
        self._hand_over(Writer.UPDATE, self._owner)
        self._weights.touched()

    def _drop_when_asked(self, drop: Callable[[], bool]) -> None:
        """A trainer makes the same call after each wake-up, when other engines use the blocks."""
        reset = self._core.reset_prefix_cache

        @functools.wraps(reset)
        def reset_and_drop(*args: object, **kwargs: object) -> bool:
            has_succeeded = bool(reset(*args, **kwargs))
            given = inspect.signature(reset).bind(*args, **kwargs).arguments
            if not has_succeeded or not given.get("reset_connector") or self.is_paused():
                return has_succeeded
            if self._is_trained or not self._weights.is_original:
                _logger.info("%s", KEEPS_BLOCKS)
                return True
            return drop()

        for name in "sleep", "wake_up", "remove_lora":
            self._wrap(name, after=self._note_training)
        self._wrap("add_lora", after=self._note_adapter)
        self._core.reset_prefix_cache = reset_and_drop

    def _note_training(self, *_args: object, **_kwargs: object) -> None:
        self._is_trained = True

    def _note_adapter(self, *_args: object, **_kwargs: object) -> None:
        """A server loads the adapters of --lora-modules before its first step."""
        if self.scheduler.current_step > 0:
            self._is_trained = True

    # Steps, between which a program can write to the model.

    def _note_request(self, *_args: object, **_kwargs: object) -> None:
        self._has_new_requests = True

    def _before_step(self) -> None:
        if not self._is_server or self.scheduler.get_num_unfinished_requests():
            self._look_for_writes()
        if self._experts:
            self._experts.poll()

    def _after_step(self, *_args: object, **_kwargs: object) -> None:
        if self._program_call is None or self._weights.is_updating:
            return
        is_idle = not self.scheduler.get_num_unfinished_requests()
        # The program's call may end with its first step, or else with its last request.
        if is_idle or not self._is_in_call:
            self._hand_over(Writer.ENGINE, Writer.PROGRAM, is_idle)
        if is_idle:
            self._program_call = None  # It keeps the program's variables alive.
            self._is_in_loop = False

    def _after_abort(self, *_args: object, **_kwargs: object) -> None:
        """A stop string ends a request after its step."""
        if self._program_call is outermost_call("vllm", "orbitkv") and self._is_in_call:
            self._after_step()
        if not self.scheduler.get_num_unfinished_requests():
            self._end_loop()

    def _look_for_writes(self) -> None:
        """Once for each call of the program, such as generate(), and not in each of its steps.

        In a server, a call lasts until the engine is idle or paused.
        """
        weights = self._weights
        if not self._is_exposed or weights.is_updating:
            return
        call = self._core if self._is_server else outermost_call("vllm", "orbitkv")
        if call is self._program_call:
            if not self._is_in_call:
                self._hand_over(Writer.ENGINE, Writer.ENGINE, is_idle=False)
            self._is_in_call = True
            return
        if self._is_asleep():
            return
        self._is_in_loop = self._program_call is not None
        self._program_call, self._is_in_call = call, self._is_server
        self._hand_over(Writer.PROGRAM, Writer.ENGINE, is_idle=False)
        if weights.is_verified:
            if self.ask_workers(edits.look) != self._looks:
                weights.replaced()
            elif self._has_new_requests and any(each.lacks_counters for each in self._looks):
                weights.touched()
        if not weights.is_verified:
            weights.verify()

    def _hand_over(self, past: Writer, upcoming: Writer, is_idle: bool = True) -> None:
        """Tells the workers who has had the model. A stuck one fails it, as it does a step."""
        from vllm.envs import environment_variables

        if not self._is_asleep():
            timeout = environment_variables["VLLM_EXECUTE_MODEL_TIMEOUT_SECONDS"]()
            arguments = past, upcoming, is_idle, self._may_share_memory, self._is_in_loop
            self.ask_workers(edits.hand_over, *arguments, timeout=timeout)

    def _end_loop(self, *_args: object, **_kwargs: object) -> None:
        """The workers' walk of the model would keep its memory."""
        if self._is_in_loop:
            self._is_in_loop = False
            self.ask_workers(edits.forget_walk)

    def _is_asleep(self) -> bool:
        return "weights" in self._core.model_executor.sleeping_tags

    def _wrap(
        self,
        name: str,
        before: Callable[..., None] = lambda *_args, **_kwargs: None,
        after: Callable[..., None] = lambda *_args, **_kwargs: None,
    ) -> None:
        """Both get the call's arguments. `after` first gets whether it has raised."""
        method = getattr(self._core, name)

        @functools.wraps(method)
        def wrapped(*args: Any, **kwargs: Any) -> Any:
            before(*args, **kwargs)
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


def _writer_of(method: object) -> Writer:
    if method in (*_BEGIN_UPDATE, *_END_UPDATE, *_WHOLE_UPDATE):
        return Writer.UPDATE
    return Writer.PROGRAM


def _loaded_in_worker(worker: Any, quantized: bool, all_experts: bool) -> list[LoadedWeights]:
    models = models_of(worker)
    found, hidden = loaded_checksum(models, quantized)
    own = LoadedWeights(found.hex(), hidden, len(models) > 1)
    return from_expert_ranks(own) if all_experts else [own]


def _repositories_in_worker(worker: Any) -> list[Repository]:
    return [
        Repository(source.model_or_path, source.revision, source.subfolder or "", source.prefix)
        for model in models_of(worker)
        for source in getattr(model, "secondary_weights", ())
    ]


def _continues_without_peers(worker: Any) -> bool:
    """vLLM notices such a loss only after the step. The runner for CPUs lacks the attribute."""
    return bool(getattr(worker.model_runner, "check_ep_fault", False))
