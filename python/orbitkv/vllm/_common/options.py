"""The entries of kv_connector_extra_config, which every mode of the connector checks alike."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, NoReturn

from ..._adapter import break_even, modes
from ..._adapter.options import Options as CommonOptions
from ..._client.errors import Error
from ..._portable.format import MODES

if TYPE_CHECKING:
    from vllm.config import KVTransferConfig

LAYERWISE_LOADS = "orbitkv.layerwise_loads"
_GPU_CHECKSUMS = "orbitkv.gpu_checksums"
FORCE_CUDA_IPC = "orbitkv.force_cuda_ipc"
CHOSE_DESCRIPTORS = "orbitkv.chose_descriptors"  # not an option: gpu_access.py writes it
_REPORT_PREFILL_HITS = "orbitkv.report_prefill_hits"
DROP_ON_RESET = "orbitkv.drop_on_reset"
_SHARE_MULTIMODAL = "orbitkv.share_multimodal"
_HANDOFF_TIMEOUT = "orbitkv.handoff_timeout_ms"
_HANDOFF_TTL = "orbitkv.handoff_ttl_ms"
_MIN_LOAD_TOKENS = "orbitkv.min_load_tokens"
_SCHEDULER_WAIT = "orbitkv.scheduler_wait_ms"


def refuse(feature: str) -> NoReturn:
    raise Error(f"OrbitKVConnector does not support {feature}")


class ConnectorOptions(CommonOptions):
    def __init__(self, config: KVTransferConfig) -> None:
        engine = f"vllm-{config.engine_id:.64}"
        switches = {
            LAYERWISE_LOADS: True,
            _GPU_CHECKSUMS: False,
            FORCE_CUDA_IPC: False,
            DROP_ON_RESET: False,
            _SHARE_MULTIMODAL: False,
            _HANDOFF_TIMEOUT: 5000,
            _HANDOFF_TTL: 60000,
            _MIN_LOAD_TOKENS: 0,
            _SCHEDULER_WAIT: 2,
            break_even.OPTION: True,
            _REPORT_PREFILL_HITS: True,
            modes.OPTION: False,
        }
        given = dict(config.kv_connector_extra_config)
        given.pop(CHOSE_DESCRIPTORS, None)
        super().__init__(engine, given, "kv_connector_extra_config", switches, MODES)
        self.report_connection: Callable[[bool], None] = lambda is_connected: None
        self.is_consumer: bool = config.is_kv_consumer
        self.is_producer: bool = config.is_kv_producer
        self.layerwise_loads: bool = self._switches[LAYERWISE_LOADS]
        self.gpu_checksums: bool = self._switches[_GPU_CHECKSUMS]
        self.drop_on_reset: bool = self._switches[DROP_ON_RESET]
        self.drops_when_asked = given.get(DROP_ON_RESET) is None
        self.share_multimodal: bool = self._switches[_SHARE_MULTIMODAL]
        self.renames_media = _SHARE_MULTIMODAL not in given  # where the engine allows it
        self.handoff_timeout_s: float = self._switches[_HANDOFF_TIMEOUT] / 1000
        self.handoff_ttl_s: float = self._switches[_HANDOFF_TTL] / 1000
        self.min_load_tokens: int = self._switches[_MIN_LOAD_TOKENS]
        self.scheduler_wait_s: float = self._switches[_SCHEDULER_WAIT] / 1000
        self.recompute_slow_hits: bool = self._switches[break_even.OPTION]
        self.report_prefill_hits: bool = self._switches[_REPORT_PREFILL_HITS]
        self.require_full_mode: bool = self._switches[modes.OPTION]
