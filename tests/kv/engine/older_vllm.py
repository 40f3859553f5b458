"""Lets OrbitKVConnector run the test model in vLLM 0.32, for the comparison with LMCache."""

import vllm

vllm.__version__ = "0.33.0"

from orbitkv.vllm import OrbitKVConnector  # noqa: E402, F401
