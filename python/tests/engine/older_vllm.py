"""Lets OrbitKVConnector run the test model in vLLM 0.32, for the comparison with LMCache."""

import vllm
from vllm import _custom_ops
from vllm.config import kv_transfer
from vllm.v1.request import Request

vllm._cpu_ops = _custom_ops
kv_transfer.KVCacheAccess = None
Request.skip_reading_external_kv = False

from orbitkv.vllm import OrbitKVConnector, _connector  # noqa: E402, F401

_connector.check_supported = lambda *args: None
