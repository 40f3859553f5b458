"""Maps the hooks of KVConnectorBase_V1 to the scheduler's and the workers' sides."""

from __future__ import annotations

from typing import Any

from vllm.config.kv_transfer import KVCacheAccess
from vllm.distributed.kv_transfer.kv_connector.v1.base import KVConnectorBase_V1, SupportsHMA
from vllm.logger import init_logger

from ._config import LAYERWISE_LOADS, Options, check_supported, geometry
from ._messages import EndedSaves, Plan, Rank
from ._scheduler import Scheduler
from ._worker import Worker

# vLLM's handlers print only the loggers below its own.
_logger = init_logger("vllm.orbitkv")


class OrbitKVConnector(KVConnectorBase_V1, SupportsHMA):  # type: ignore[misc]
    """vLLM makes one for its scheduler and one for each worker."""

    _scheduler: Scheduler
    _worker: Worker

    def __init__(self, vllm_config: Any, role: Any, kv_cache_config: Any) -> None:
        super().__init__(vllm_config, role, kv_cache_config)
        check_supported(vllm_config, kv_cache_config)
        self._options = Options(vllm_config)
        self._side: Scheduler | Worker | None = None
        # With vLLM's default, "fail", the loss of a manager would fail requests.
        vllm_config.kv_transfer_config.kv_load_failure_policy = "recompute"

    @property
    def requires_kv_delivery(self) -> bool:
        return False

    @classmethod
    def kv_cache_access(cls, kv_transfer_config: Any) -> Any:
        """Makes vLLM allocate GPU memory that CUDA IPC can export."""
        return KVCacheAccess.LEGACY_IPC

    @classmethod
    def requires_piecewise_for_cudagraph(cls, extra_config: dict[str, Any]) -> bool:
        """A full graph skips the hooks of the layers."""
        return bool(extra_config.get(LAYERWISE_LOADS))

    def shutdown(self) -> None:
        if self._side:
            self._side.close()

    # The scheduler's hooks.

    def set_xfer_handshake_metadata_pp_aware(self, metadata: dict[tuple[int, int], Rank]) -> None:
        config = self._vllm_config
        shared = geometry(config, self._options, metadata)
        _logger.info("OrbitKV blocks have %d bytes: %s", sum(shared.slot_bytes), shared.identity)
        self._scheduler = Scheduler(config, self._options, shared, self._kv_cache_manager)
        self._side = self._scheduler

    def on_new_request(self, request: Any) -> None:
        self._scheduler.add(request)

    def may_load_async(self, request: Any) -> bool:
        return self._kv_transfer_config.is_kv_consumer and not self._options.layerwise_loads

    def get_num_new_matched_tokens(
        self, request: Any, num_computed_tokens: int
    ) -> tuple[int | None, bool]:
        tokens = self._scheduler.match(request, num_computed_tokens)
        return tokens, bool(tokens) and not self._options.layerwise_loads

    def update_state_after_alloc(self, request: Any, blocks: Any, num_external_tokens: int) -> None:
        self._scheduler.allocated(request.request_id, blocks, num_external_tokens)

    def build_connector_meta(self, scheduler_output: Any) -> Plan:
        return self._scheduler.plan(scheduler_output)

    def update_connector_output(self, connector_output: Any) -> None:
        self._scheduler.update(connector_output)

    def request_finished(self, request: Any, block_ids: Any) -> tuple[bool, None]:
        self._scheduler.remove(request.request_id)
        return False, None

    request_finished_all_groups = request_finished

    def has_pending_block_frees(self) -> bool:
        return self._scheduler.is_saving

    def has_pending_push_work(self) -> bool:
        return self._scheduler.is_saving

    def reset_cache(self) -> bool:
        _logger.warning("After this reset, the engine shares no blocks with others until a restart")
        self._scheduler.reset()
        return True

    # The workers' hooks.

    def register_kv_caches(self, kv_caches: dict[str, Any]) -> None:
        block_count = self._kv_cache_config.num_blocks
        self._side = self._worker = Worker(self._vllm_config, self._options, kv_caches, block_count)

    def unregister_kv_caches(self) -> None:
        if isinstance(self._side, Worker):
            self._side.unregister()

    def restore_kv_caches(self) -> None:
        if isinstance(self._side, Worker):
            self._side.reregister()

    def get_handshake_metadata(self) -> Rank:
        return self._worker.description

    def start_load_kv(self, forward_context: Any, **kwargs: Any) -> None:
        self._worker.start_loads(self._get_connector_metadata())

    def wait_for_layer_load(self, layer_name: str) -> None:
        self._worker.wait_for_layer(layer_name)

    def save_kv_layer(self, layer_name: str, kv_layer: Any, attn_metadata: Any, **kw: Any) -> None:
        self._worker.save_layer(self._get_connector_metadata(), layer_name)

    def wait_for_save(self) -> None:
        self._worker.finish_layer_loads()
        self._worker.start_saves(self._get_connector_metadata())

    def get_finished(self, finished_req_ids: set[str]) -> tuple[None, set[str]]:
        return None, self._worker.take_ended_loads()

    def get_block_ids_with_load_errors(self) -> set[int]:
        return self._worker.take_failed_block_ids()

    def build_connector_worker_meta(self) -> EndedSaves | None:
        return self._worker.take_ended_saves()
