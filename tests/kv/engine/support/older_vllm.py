"""Lets OrbitKVConnector run the test model in vLLM 0.32, for the comparison with LMCache."""

import vllm

vllm.__version__ = "0.33.0"

from vllm.config import VllmConfig  # noqa: E402

from orbitkv.vllm import OrbitKVConnector  # noqa: E402, F401

# vLLM 0.32 lacks this, and the benchmark does not speculate.
VllmConfig.num_hash_lookahead_tokens = 0
