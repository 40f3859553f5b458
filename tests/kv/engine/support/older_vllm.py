"""Lets OrbitKVConnector run the test model in vLLM 0.32, for the comparison with LMCache."""

import vllm
from vllm.config import VllmConfig
from vllm.distributed.kv_transfer.kv_connector.v1.base import KVConnectorBase_V1

vllm.__version__ = "0.33.0"
# vLLM 0.32 lacks these, and the benchmarks neither speculate nor put an engine to sleep.
VllmConfig.num_hash_lookahead_tokens = 0
KVConnectorBase_V1.restore_kv_caches = KVConnectorBase_V1.unregister_kv_caches = None

from orbitkv.vllm import OrbitKVConnector  # noqa: E402, F401
