"""Maps vLLM's hooks to basic mode, and turns the cache off on anything that it does not expect."""

from __future__ import annotations

import contextlib
import importlib.metadata
from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING

from vllm.distributed.kv_transfer import get_kv_transfer_group
from vllm.distributed.kv_transfer.kv_connector.v1.base import KVConnectorBase_V1

from ..._adapter.modes import Mode
from ..._client.errors import Error
from ..._identity.engine_code import identity_of_engine
from ..._identity.model import digest, portable, portable_config
from .._common.options import ConnectorOptions
from .._start.changed_settings import changed_settings
from .._start.packages import packages_of
from .._start.weight_sources import weight_sources
from . import off
from .checks import check_settings, layer_specs
from .messages import EndedSaves, Plan, Rank
from .scheduler import Scheduler
from .worker import Worker

if TYPE_CHECKING:
    import torch
    from vllm.distributed.kv_transfer.kv_connector.v1.base import KVConnectorMetadata
    from vllm.v1.core.block_pool import BlockPool
    from vllm.v1.core.kv_cache_manager import KVCacheBlocks
    from vllm.v1.core.sched.output import SchedulerOutput
    from vllm.v1.outputs import KVConnectorOutput
    from vllm.v1.request import Request

# vLLM would no longer call one of these if its base class lacked it.
_HOOKS = """
    bind_connector_metadata bind_gpu_block_pool build_connector_worker_meta get_finished
    get_block_ids_with_load_errors get_handshake_metadata handle_preemptions has_pending_push_work
    on_new_request register_kv_caches reset_cache set_xfer_handshake_metadata_pp_aware take_events
    update_connector_output
"""
_MODEL_SETTINGS = """
    architecture dtype max_model_len model_class_overrides model_impl quantization
    quantization_config
"""


class OrbitKVConnector(off.AnyMode):
    has_unordered_loads = False
    _scheduler: Scheduler | None = None
    _worker: Worker | None = None
    _pool: BlockPool
    _had_hashes = False  # whether vLLM's prefix cache had any block when we last looked

    def _start(self) -> None:
        off.check_fallback(self._transfer_config, self.why_not_full)
        with self._off_on_failure():
            if missing := [n for n in _HOOKS.split() if not hasattr(KVConnectorBase_V1, n)]:
                raise Error(f"basic mode needs the hooks {', '.join(missing)}")
            transfer = self._transfer_config
            assert transfer.kv_load_failure_policy in ("fail", "recompute")
            transfer.kv_load_failure_policy = "recompute"
            self._options = ConnectorOptions(transfer)
            self._options.report_connection = self.recorder.note_connection
            self._options.label.model = self._config.model_config.served_model_name
            check_settings(self._config, self._options)
            layer_specs(self._config, self._cache_config)
        self.failure = ""  # The scheduler finds the same, and the handshake may be another's.

    @contextlib.contextmanager
    def _off_on_failure(self) -> Iterator[None]:
        """In an unknown release, anything may have changed."""
        try:
            yield
        except Exception as error:
            cause = str(error) if isinstance(error, Error) else f"basic mode failed with {error!r}"
            reason = f"{self.why_not_full}, and {cause}"
            if self._scheduler is None:
                self.turn_off(reason)
            elif self.mode is Mode.BASIC:  # Its transfers must still end.
                self._scheduler.stop()
                self.enter_mode(Mode.OFF, reason)

    def shutdown(self) -> None:
        if side := self._scheduler or self._worker:
            side.close()

    # The scheduler's hooks.

    def bind_gpu_block_pool(self, gpu_block_pool: BlockPool) -> None:
        with self._off_on_failure():
            self._pool, self._hashes = gpu_block_pool, gpu_block_pool.cached_block_hash_to_block

    def set_xfer_handshake_metadata_pp_aware(
        self, metadata: Mapping[tuple[int, int], object]
    ) -> None:
        with self._off_on_failure():
            if self._scheduler:
                raise Error("vLLM has started its workers again")
            ranks = [metadata[key] for key in sorted(metadata)]
            for rank in ranks:
                if isinstance(rank, off.NoRank):
                    raise Error(rank.reason.removeprefix(f"{self.why_not_full}, and "))
            own = [rank for rank in ranks if isinstance(rank, Rank)]
            if len(own) != self._config.parallel_config.tensor_parallel_size:
                raise Error("basic mode needs the handshake of every rank, so no MultiConnector")
            if len({(rank.host, rank.block_bytes) for rank in own}) > 1:
                raise Error(
                    "basic mode does not support ranks on several hosts or of several sizes"
                )
            identity, size = self._identity(own), self._config.cache_config.block_size
            self._note_hashes()
            slots = [rank.block_bytes for rank in own]
            self._scheduler = Scheduler(self._options, identity, slots, size, self._pool)
            self.enter_mode(Mode.BASIC, f"{self.why_not_full}. Its identity is {identity}")

    def _identity(self, ranks: list[Rank]) -> str:
        config, options = self._config, self._options
        entries = [
            importlib.metadata.version("vllm"),
            options.cache_scope,
            weight_sources(config)[0].identify(options, None, options.label),
            [portable(getattr(config.model_config, n, None)) for n in _MODEL_SETTINGS.split()],
            portable_config(config.model_config.hf_config.to_dict()),
            [config.cache_config.cache_dtype, config.cache_config.block_size],
            changed_settings(config, ["remote_code", "unseen"]),
            [rank.description for rank in ranks],
        ]
        entries += identity_of_engine([packages_of(config)], options.label).values()
        return f"vllm-basic:{digest(entries)}"

    def _check_for_reset(self) -> None:
        """No hook reports new weights, but whoever loads them must empty vLLM's prefix cache."""
        hashes = self._pool.cached_block_hash_to_block
        if hashes is not self._hashes or (self._had_hashes and len(hashes) == 0):
            raise Error("vLLM's prefix cache was reset, so its weights may have changed")

    def _note_hashes(self) -> None:
        """Call it after allocations, which can evict every block too."""
        self._had_hashes = len(self._pool.cached_block_hash_to_block) > 0

    def reset_cache(self) -> bool:
        with self._off_on_failure():
            raise Error("the connector was reset, so vLLM's weights may have changed")
        return True

    def _active(self) -> Scheduler | None:
        return self._scheduler if self.mode is Mode.BASIC else None

    def on_new_request(self, request: Request, *args: object, **kwargs: object) -> None:
        super().on_new_request(request)
        with self._off_on_failure():
            if self._scheduler is None:
                raise Error("vLLM has made no handshake")
            if scheduler := self._active():
                self._check_for_reset()
                scheduler.follow_drops()
                self._note_hashes()
                scheduler.add(request)

    def may_load_async(self, request: Request) -> bool:
        return self.mode is Mode.BASIC and self._options.is_consumer

    def get_num_new_matched_tokens(
        self, request: Request, num_computed_tokens: int
    ) -> tuple[int | None, bool]:
        with self._off_on_failure():
            if scheduler := self._active():
                self._check_for_reset()
                tokens = scheduler.match(request, num_computed_tokens)
                return tokens, bool(tokens)
        return 0, False

    def update_state_after_alloc(
        self, request: Request, blocks: KVCacheBlocks, num_external_tokens: int
    ) -> None:
        """An error must stop the engine if vLLM waits for a load."""
        with contextlib.nullcontext() if num_external_tokens else self._off_on_failure():
            if scheduler := self._active():
                scheduler.admit(request, blocks.blocks[0], num_external_tokens)
                self._note_hashes()

    def build_connector_meta(self, scheduler_output: SchedulerOutput) -> Plan | off.NoPlan:
        if self._scheduler is None:
            return off.NoPlan()
        with self._off_on_failure():
            self._check_for_reset()
            self._note_hashes()
            self._scheduler.requeue(scheduler_output.preempted_req_ids or ())
        return self._scheduler.take_plan()

    def update_connector_output(self, connector_output: KVConnectorOutput) -> None:
        if self._scheduler is None:
            return
        with self._off_on_failure():
            names = connector_output.finished_recving or set()
            self._scheduler.end_loads(names, bool(connector_output.invalid_block_ids))
            if isinstance(ended := connector_output.kv_connector_worker_meta, EndedSaves):
                self._scheduler.end_saves(ended.numbers)
                if ended.has_new_weights:
                    raise Error("vLLM's weights have changed")

    def take_events(self) -> tuple[()]:
        """vLLM calls it after each step."""
        with self._off_on_failure():
            if scheduler := self._active():
                scheduler.save_prompts()
        return ()

    def request_finished(self, request: Request, block_ids: list[int]) -> tuple[bool, None]:
        with self._off_on_failure():
            if scheduler := self._active():
                self._check_for_reset()
                scheduler.remove(request, [self._pool.blocks[each] for each in block_ids])
                self._note_hashes()
        return False, None

    def request_finished_all_groups(
        self, request: Request, block_ids: tuple[list[int], ...]
    ) -> tuple[bool, None]:
        return self.request_finished(request, block_ids[0] if block_ids else [])

    def has_pending_push_work(self) -> bool:
        return (scheduler := self._active()) is not None and bool(scheduler.saves)

    # The workers' hooks.

    def register_kv_caches(self, kv_caches: dict[str, torch.Tensor]) -> None:
        with self._off_on_failure():
            if get_kv_transfer_group() is self:  # Otherwise the handshake is another connector's.
                configs = self._config, self._cache_config
                self._worker = Worker(*configs, self._options, kv_caches, self.recorder)

    def get_handshake_metadata(self) -> Rank | None:
        return self._worker.description if self._worker else None

    def handle_preemptions(self, kv_connector_metadata: object) -> None:
        if self._worker and isinstance(kv_connector_metadata, Plan):
            self._worker.before_step(kv_connector_metadata)

    def bind_connector_metadata(self, connector_metadata: KVConnectorMetadata) -> None:
        super().bind_connector_metadata(connector_metadata)
        if self._worker and isinstance(connector_metadata, Plan):
            self._worker.start_loads(connector_metadata)

    def get_finished(self, finished_req_ids: set[str]) -> tuple[None, set[str] | None]:
        if self._worker is None:
            return None, None
        self._worker.after_step()
        return None, self._worker.take_ended_loads()

    def get_block_ids_with_load_errors(self) -> set[int]:
        return self._worker.take_failed_block_ids() if self._worker else set()

    def build_connector_worker_meta(self) -> EndedSaves | None:
        return self._worker.take_ended_saves() if self._worker else None

    def start_load_kv(self, *args: object, **kwargs: object) -> None:
        pass

    wait_for_layer_load = save_kv_layer = wait_for_save = start_load_kv
