"""Maps the hooks of KVConnectorBase_V1 to the scheduler's and the workers' sides."""

from __future__ import annotations

import contextlib
import copy
import functools
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import TYPE_CHECKING, Any

from vllm.distributed.kv_transfer import get_kv_transfer_group
from vllm.distributed.kv_transfer.kv_connector.v1.base import (
    KVConnectorTransferResults,
)
from vllm.logger import init_logger
from vllm.v1.metrics.cache_hit_source import CacheHitSource

from .. import Cache, Source
from .._adapter.modes import LOSSES, Mode
from .._adapter.reasons import Reason
from .._client.errors import RateLimitedLog
from .._identity.model import digest
from .._identity.weights import UnseenEngine, Weights
from .._portable.format import ENGINES, EXACT, SHARE
from ._basic import off
from ._common.adapters import LoadedAdapters
from ._common.client_inputs import is_transfer_of_another_connector
from ._common.messages import Geometry, Plan, Rank, RankId, Report
from ._common.options import refuse
from ._common.recorder import DECLINED, LOSS, MODE
from ._common.rules import Rules
from ._internals import features, frontend, names, release
from ._internals.allocator import HostAllocator
from ._internals.callers import config_being_made
from ._internals.engine import find_engine
from ._internals.failed_steps import StepWatch
from ._internals.load_failures import recompute_failed_loads
from ._internals.lora import wrap_adapter_loads
from ._internals.media import named_tokens
from ._internals.name_checks import check_names, is_available, warn_if_lost
from ._internals.racing import PrefillControl
from ._internals.scheduling import end_stale_reservations, end_walks_early, find_scheduler
from ._modes import register
from ._scheduler.announcement import announcement_in, asks_for_handoff
from ._scheduler.batching import batching_of
from ._scheduler.encoders import Encoders, why_not_rename
from ._scheduler.side import Scheduler
from ._start.capacity import pool_warnings, repeated_heads_warning
from ._start.config import Options, check_flags, check_supported, may_race, rules_of
from ._start.geometry import geometries, portable_geometries
from ._start.gpu_access import choose_access, uses_descriptors
from ._start.identity import entries_of_hosts, model_identity
from ._start.kv_layout import preferred_layout
from ._start.portability import (
    check_shared_layers,
    check_sharing,
    identity_among_engines,
    stored_parts,
)
from ._start.weight_sources import hold_folders
from ._worker.checks import compile_kernel
from ._worker.side import Worker, connect

if TYPE_CHECKING:
    import torch
    from vllm.config import KVTransferConfig, VllmConfig
    from vllm.config.kv_transfer import KVCacheAccess
    from vllm.distributed.kv_transfer.kv_connector.v1.base import (
        KVConnectorHandshakeMetadata,
        KVConnectorMetadata,
    )
    from vllm.forward_context import ForwardContext
    from vllm.v1.attention.backend import AttentionMetadata
    from vllm.v1.core.kv_cache_manager import KVCacheBlocks, KVCacheManager
    from vllm.v1.core.sched.output import SchedulerOutput
    from vllm.v1.outputs import KVConnectorOutput
    from vllm.v1.request import Request

    from ._common.metrics import Stats

# vLLM's handlers print only the loggers below its own.
_logger = init_logger("vllm.orbitkv")

_SOURCES: dict[int, CacheHitSource] = {
    Source.DRAM: CacheHitSource.HOST,
    Source.SSD: CacheHitSource.DISK,
    Source.PEER: CacheHitSource.P2P,
}
# vLLM's connectors that never set do_remote_prefill in a reply.
_NO_TRANSFERS = {
    "ExampleConnector",
    "MooncakeStoreConnector",
    "OffloadingConnector",
    "SimpleCPUOffloadConnector",
}


def _children(connector: Any) -> list[Any]:
    """The connectors in a MultiConnector, or this one."""
    if not hasattr(connector, "sub_connectors"):
        return [connector]
    return [child for each in connector.sub_connectors for child in _children(each)]


def _checked_options(vllm_config: VllmConfig) -> Options:
    """Raises the refusals that follow from the flags alone."""
    check_names(*features.of_connector(vllm_config))
    check_flags(vllm_config)
    options = Options(vllm_config)
    check_names(*features.of_options(options.share))
    check_sharing(vllm_config, options)
    options.label.model = vllm_config.model_config.served_model_name
    return options


@contextlib.contextmanager
def _tolerating_the_release(
    transfer: KVTransferConfig, fall_back: Callable[[str], None]
) -> Iterator[None]:
    """For the start. A failure that the release of vLLM may explain does not stop the engine."""
    try:
        with release.naming_the_releases():
            yield
    except Exception as error:
        if not release.explains(error):
            raise
        reason = str(error)
        if not isinstance(error, release.ReleaseError):
            reason += f" ({release.supported_releases()})"
        off.check_fallback(transfer, reason)
        fall_back(reason)


def _watch_adapters() -> LoadedAdapters | None:
    adapters = LoadedAdapters()
    if load := wrap_adapter_loads(adapters.load, adapters.distrust):
        adapters.vllms_load = load
        return adapters
    _logger.warning("LoRA adapters bypass OrbitKV, which cannot find vLLM's model runner")
    return None


def _warn_of_unproven_backends(config: VllmConfig, layers: Iterable[str]) -> None:
    """vLLM refuses such a backend, unless the model has chosen it."""
    modules = config.compilation_config.static_forward_context
    backends = {modules[name].get_attn_backend() for name in layers if name in modules}
    for name in sorted(each.__name__ for each in backends if not each.supports_kv_connector()):
        _logger.warning(
            "vLLM's %s declares no support for KV connectors, and OrbitKV is untested with it; "
            "compare the model's answers with and without the connector",
            name,
        )


def _calls_hooks_of_layers() -> bool:
    """For the forward pass that begins. A full CUDA graph calls none, and may have no context."""
    from vllm.forward_context import get_forward_context, is_forward_context_available

    if not is_forward_context_available():
        return False
    context = get_forward_context()
    return context.attn_metadata is not None and context.cudagraph_runtime_mode.name != "FULL"


def _call_in_worker(_worker: object, place: int, method: Callable[..., Any], *args: object) -> Any:
    return method(_children(get_kv_transfer_group())[place]._worker, *args)


class OrbitKVConnector(off.AnyMode):
    """vLLM makes one for its scheduler and one for each worker."""

    check_engine = staticmethod(frontend.check_engine)
    supports_transfer_polling = True
    _scheduler: Scheduler
    _worker: Worker
    _plan: Plan  # of the step that a worker is in
    _step_watch: StepWatch
    _reports_hits = False  # see Announcement.to_params

    def __init_subclass__(cls) -> None:
        super().__init_subclass__()
        register(cls)
        frontend.close_inputs()

    def _start(self) -> None:
        vllm_config, kv_cache_config = self._config, self._cache_config
        self._side: Scheduler | Worker | None = None
        self._log = RateLimitedLog()
        self._connectors: list[Any] = [self]  # all of the engine, in MultiConnector's order
        self._vllm_scheduler: Any = None
        off.options_of(self._transfer_config)  # A mistake in them fails on every release.
        with self._off_on_failure():
            self._options = _checked_options(vllm_config)
            self._options.report_connection = self.recorder.note_connection
            check_names(*features.of_layers(kv_cache_config))
            check_supported(vllm_config, kv_cache_config)
            check_shared_layers(kv_cache_config, self._options.share)
            recompute_failed_loads(self._transfer_config)
            if self._options.gpu_checksums and not self.is_scheduler:
                compile_kernel()

    def _off_on_failure(self) -> contextlib.AbstractContextManager[None]:
        return _tolerating_the_release(self._transfer_config, self.turn_off)

    def turn_off(self, reason: str) -> None:
        self.shutdown()
        super().turn_off(reason)

    @property
    def has_unordered_loads(self) -> bool:
        """Makes vLLM keep a request's blocks until its steps have ended, in any MultiConnector.

        It then preempts no request whose step has yet to report a failed load. A worker would wait
        for a draft model's kernels too, which a load that follows the model's stream does not need.
        """
        if self._config.speculative_config and not self.is_scheduler:
            return False
        return bool(self._transfer_config.is_kv_consumer)

    @classmethod
    def kv_cache_access(cls, kv_transfer_config: KVTransferConfig) -> KVCacheAccess:
        """Makes vLLM allocate GPU memory that we can export. vLLM 0.33 always has CUDA IPC.

        vLLM calls this before it loads the model, so the flags are checked here too.
        """
        from vllm.config.kv_transfer import KVCacheAccess

        if config := config_being_made():
            own = copy.copy(config)
            own.kv_transfer_config = kv_transfer_config
            off.options_of(kv_transfer_config)
            failures: list[str] = []
            with _tolerating_the_release(kv_transfer_config, failures.append):
                _checked_options(own)
                hold_folders(own)
                if config.device_config.device_type == "cuda" and is_available(names.DESCRIPTORS):
                    choose_access(config, kv_transfer_config, cls)
            if failures:  # The connector will fail in the same way when it is made, and turn off.
                return super().kv_cache_access(kv_transfer_config)
        if uses_descriptors(kv_transfer_config):
            return KVCacheAccess.EXPORTS_FD
        return KVCacheAccess.LEGACY_IPC

    @classmethod
    def get_required_kvcache_layout(cls, vllm_config: VllmConfig) -> str | None:
        transfer = vllm_config.kv_transfer_config
        assert transfer is not None
        with _tolerating_the_release(transfer, lambda reason: None):
            if is_available(names.LAYOUT):
                return preferred_layout(transfer.get_from_extra_config(SHARE, EXACT) != EXACT)
        return None

    def get_kv_connector_stats(self) -> Stats | None:
        if isinstance(self._side, Scheduler):
            self.recorder.add(DECLINED, *self._side.outcomes.take_declined())
        return super().get_kv_connector_stats()

    def shutdown(self) -> None:
        if self._side:
            self._side.close()

    # The scheduler's hooks.

    def bind_kv_cache_manager(self, kv_cache_manager: KVCacheManager) -> None:
        super().bind_kv_cache_manager(kv_cache_manager)
        self._block_manager = kv_cache_manager
        self._vllm_scheduler = find_scheduler()

    def set_xfer_handshake_metadata_pp_aware(
        self, metadata: Mapping[RankId, KVConnectorHandshakeMetadata]
    ) -> None:
        if self._side:  # vLLM repeats the handshake when it wakes up.
            return
        with self._off_on_failure():
            self._start_scheduler(metadata)
            self.mode = Mode.FULL
            self.recorder.add(MODE, self.mode.label)
            self.recorder.add(LOSS, *sorted(LOSSES))
            if not release.is_supported():
                _logger.warning("OrbitKV is in full mode: %s", release.supported_releases())

    def _start_scheduler(self, metadata: Mapping[RankId, KVConnectorHandshakeMetadata]) -> None:
        for entry in metadata.values():
            if isinstance(entry, off.NoRank):
                raise release.ReleaseError(entry.reason)
        ranks = {rank: entry for rank, entry in metadata.items() if isinstance(entry, Rank)}
        if len(ranks) < len(metadata):
            refuse("running beside another connector that has a handshake")
        if not self._is_only_connector():
            check_names(names.MULTI_CONNECTOR)
        warn_if_lost(*names.SPEEDUPS)
        config, options, blocks = self._config, self._options, self._block_manager
        rules = rules_of(config, self._cache_config, options)
        if not self._is_only_connector():  # Another's saves may precede reuse only on the stream.
            rules.overlaps_loads = rules.waits_for_layers = False
        if rules.waits_for_layers:
            rules.waits_for_layers = all(rank.waits_for_layers for rank in ranks.values())
        renames_media = self._choose_media_names()
        self._engine = engine = find_engine(options.share_multimodal or renames_media)
        hosts = len({rank.host for rank in ranks.values()})
        identity = model_identity(config, options, engine, media=options.share_multimodal)
        if engine and hosts > 1:
            identity.update(entries_of_hosts(config, options, engine, identity))
        first, *others = self._geometries(identity, rules, ranks)
        _logger.info("OrbitKV blocks have %d bytes: %s", sum(first.slot_bytes), first.identity)
        if others:
            _logger.info("OrbitKV serves %d host(s) with these groups: %s", hosts, rules.groups)
        for warning in pool_warnings([first, *others], ranks, self._cache_config.num_blocks):
            _logger.warning("%s", warning)
        may_repeat = options.share == EXACT and is_available(names.REPEATED_HEADS)
        if may_repeat and (repeated := repeated_heads_warning(config, ranks)):
            _logger.warning("%s", repeated)
        record = functools.partial(self.recorder.record, "query", 0)
        weights = Weights(engine or UnseenEngine())
        may_save = engine is not None and engine.can_save()
        batching = batching_of(config, blocks, lambda: engine is None or engine.is_paused())
        control = None
        if self._vllm_scheduler and may_race(config, options, rules):
            control = PrefillControl(self._vllm_scheduler, _SOURCES.__getitem__)
        parts = (record, weights, may_save, batching, control)
        self._side = self._scheduler = Scheduler(
            config, options, first, blocks, others, rules, *parts
        )
        end_walks_early(self._vllm_scheduler, self._scheduler.wants_questions)
        if engine:
            drop = self._drop if options.drops_when_asked else None
            engine.watch(weights, drop, self._before_reset)
            self._connectors = _children(engine.scheduler.connector)
        if engine and renames_media:
            encoders = Encoders(config, self._scheduler.adapters, options.query_timeout_s)
            engine.rename_media(encoders.name)
        self._reports_hits = options.report_prefill_hits and self._may_report_hits()

    def _may_report_hits(self) -> bool:
        """MultiConnector stops the engine if two of its children set do_remote_prefill."""
        children = _children(self._vllm_scheduler.connector) if self._vllm_scheduler else [None]
        return {type(each).__name__ for each in children if each is not self} <= _NO_TRANSFERS

    def _is_only_connector(self) -> bool:
        return self._vllm_scheduler is not None and self._vllm_scheduler.connector is self

    def _choose_media_names(self) -> bool:
        """Whether the connector names the items. Notes the reason for those that it does not."""
        if not self._options.renames_media or self._config.model_config.multimodal_config is None:
            return False
        obstacle = why_not_rename(self._config, self._is_only_connector())
        self._options.media_refusal = obstacle or Reason.UNSEEN_MEDIA
        return obstacle is None

    def _geometries(
        self, identity: dict[str, Any], rules: Rules, ranks: dict[RankId, Rank]
    ) -> list[Geometry]:
        mode, scope = self._options.share, self._options.cache_scope
        if mode == EXACT:
            return geometries(identity, scope, rules, ranks)
        if mode == ENGINES:
            rules.parts, rules.own_identity = stored_parts(mode, rules.step), digest(identity)
            identity = identity_among_engines(self._config, identity)
        return portable_geometries(identity, scope, rules, ranks, mode)

    def _ask_workers(self, method: Callable[..., Any], *args: object) -> list[Any]:
        """Calls a method of this connector's Worker in each rank, between two steps."""
        assert self._engine is not None
        place = self._connectors.index(self)
        return self._engine.ask_workers(_call_in_worker, place, method, *args)

    def _before_reset(self) -> None:
        """vLLM keeps its whole prefix cache, even of older weights, while a save holds a block."""
        if saves := self._scheduler.saves:
            plan = self._scheduler.plan_waiting_saves()
            if plan.saves and not all(self._ask_workers(Worker.is_sound, plan)):
                plan.saves = {}
            self._ask_workers(Worker.finish_saves, plan, saves.count)
            saves.end_all()
        self._scheduler.routers.note_reset()

    def on_new_request(self, request: Request, *args: object, **kwargs: object) -> None:
        super().on_new_request(request)
        announcement = announcement_in(request.kv_transfer_params)
        refusal = self._options.media_refusal
        if announcement and refusal and named_tokens(request) < request.num_tokens:
            self._log.warn(
                "a handoff ends before an image, so a request without the image's data "
                "fails. The later tokens are not cached, because %s",
                refusal.value,
            )
        stand_back = announcement is None and self._comes_from_another_connector(request, 0)
        self._scheduler.add(request, announcement, stand_back)

    def may_load_async(self, request: Request) -> bool:
        return bool(self._transfer_config.is_kv_consumer)

    def get_num_new_matched_tokens(
        self, request: Request, num_computed_tokens: int
    ) -> tuple[int | None, bool]:
        stand_back = self._comes_from_another_connector(request, num_computed_tokens)
        tokens = self._scheduler.match(request, num_computed_tokens, stand_back)
        return tokens, bool(tokens) and not self._scheduler.loads_in_step(request.request_id)

    def _comes_from_another_connector(self, request: Request, computed_tokens: int) -> bool:
        """MultiConnector waits for all of its children, and then takes the first with a hit."""
        params = request.kv_transfer_params
        if len(self._connectors) == 1 or not isinstance(params, dict):
            return False
        if is_transfer_of_another_connector(params):
            return True
        if announcement_in(params) is None:
            return False
        earlier = self._connectors[: self._connectors.index(self)]
        return any(c.get_num_new_matched_tokens(request, computed_tokens)[0] for c in earlier)

    def get_external_cache_hit_sources(
        self, request: Request, num_external_tokens: int
    ) -> dict[CacheHitSource, int]:
        sources = self._scheduler.sources(request.request_id, num_external_tokens)
        return {_SOURCES[source]: tokens for source, tokens in sources.items()}

    def update_state_after_alloc(
        self, request: Request, blocks: KVCacheBlocks, num_external_tokens: int
    ) -> None:
        self._scheduler.allocated(request.request_id, blocks, num_external_tokens)

    def build_connector_meta(self, scheduler_output: SchedulerOutput) -> Plan:
        if self._vllm_scheduler is not None:
            end_stale_reservations(self._vllm_scheduler)
        return self._scheduler.plan(scheduler_output)

    def update_connector_output(self, connector_output: KVConnectorOutput) -> None:
        self._scheduler.update(connector_output)

    def request_finished(
        self, request: Request, block_ids: object
    ) -> tuple[bool, dict[str, Any] | None]:
        params = request.kv_transfer_params
        asked = asks_for_handoff(params)
        hands_off = asked or not self._transfer_config.is_kv_consumer
        announcement = self._scheduler.announce(request.request_id) if hands_off else None
        self._scheduler.remove(request.request_id)
        # vLLM may free the blocks now, because saves hold their own references.
        return False, announcement.to_params(self._reports_hits) if announcement else None

    request_finished_all_groups = request_finished

    def take_events(self) -> Iterable[Any]:
        return self._scheduler.take_events()

    def has_pending_block_frees(self) -> bool:
        return self._scheduler.saves.will_free_blocks()

    def has_pending_push_work(self) -> bool:
        return self._scheduler.needs_steps

    def reset_cache(self) -> bool:
        """vLLM raises if a pause fails here, so Engine.watch() drops for a client's reset."""
        self._scheduler.reset()
        if self._options.drop_on_reset:
            return self._drop() or self._engine is None or self._engine.is_paused()
        return True

    def _drop(self) -> bool:
        if self._engine is None:
            return self._scheduler.drop(None)
        return self._scheduler.drop(functools.partial(self._ask_workers, Worker.drop))

    # The workers' hooks.

    @functools.cached_property
    def _cache(self) -> Cache:
        return connect(self._options)

    def get_mem_pool_context(self) -> HostAllocator | None:
        on_cpu = self._config.device_config.device_type == "cpu"
        return HostAllocator(self._cache) if on_cpu else None

    def register_kv_caches(self, kv_caches: dict[str, torch.Tensor]) -> None:
        with self._off_on_failure():
            self._start_worker(kv_caches)

    def _start_worker(self, kv_caches: dict[str, torch.Tensor]) -> None:
        check_names(*features.of_worker(self._config, has_connector=True))
        config, layout, record = self._config, self._cache_config, self.recorder.record
        _warn_of_unproven_backends(config, kv_caches)
        adapters = _watch_adapters() if config.lora_config else None
        self._worker = Worker(
            self._cache, config, self._options, kv_caches, layout, record, adapters
        )
        self._side = self._worker

    def unregister_kv_caches(self) -> None:
        if isinstance(self._side, Worker):
            self._side.unregister()

    def restore_kv_caches(self) -> None:
        if isinstance(self._side, Worker):
            self._side.slots.reregister()

    def get_handshake_metadata(self) -> Rank:
        return self._worker.description

    def handle_preemptions(self, kv_connector_metadata: KVConnectorMetadata) -> None:
        """The first hook of a step. vLLM prepares the inputs, and may zero blocks, after it."""
        if isinstance(kv_connector_metadata, Plan) and kv_connector_metadata.starts_at_once:
            self._worker.start_loads(kv_connector_metadata)

    def bind_connector_metadata(self, connector_metadata: KVConnectorMetadata) -> None:
        super().bind_connector_metadata(connector_metadata)
        if not isinstance(connector_metadata, Plan):
            self.turn_off("the scheduler's connector is off")
            return
        self._plan, self._step_watch = connector_metadata, StepWatch()
        may_overlap = bool(self._plan.awaited) and self._plan.waits_for_layers
        self._worker.begin_pass(self._plan, may_overlap and _calls_hooks_of_layers())

    def start_load_kv(self, forward_context: ForwardContext, **kwargs: Any) -> None:
        """The loads have started. vLLM may call this only after the forward pass."""

    def wait_for_layer_load(self, layer_name: str) -> None:
        self._worker.loads.wait_for_layer(layer_name)

    def save_kv_layer(
        self, layer_name: str, kv_layer: torch.Tensor, attn_metadata: AttentionMetadata, **kw: Any
    ) -> None:
        self._worker.save_layer(self._plan, layer_name)

    def wait_for_save(self) -> None:
        assert self.has_connector_metadata()
        self._worker.loads.end_pass()
        self._worker.start_saves(self._plan, self._step_watch.has_failed())

    def get_transfer_results(self, finished_req_ids: set[str]) -> KVConnectorTransferResults:
        ended, failed = self._worker.take_ended_loads(finished_req_ids)
        return KVConnectorTransferResults(finished_recving=ended, failed_recving=failed)

    def get_block_ids_with_load_errors(self) -> set[int]:
        self._worker.loads.end_pass()  # With speculation, wait_for_save() comes only after this.
        return self._worker.loads.take_invalid_block_ids()

    def build_connector_worker_meta(self) -> Report | None:
        return self._worker.take_report()
