"""The connector for vLLM. Pass this to --kv-transfer-config:

{"kv_connector": "OrbitKVConnector", "kv_connector_module_path": "orbitkv.vllm",
 "kv_role": "kv_both", "kv_connector_extra_config": {"orbitkv.bootstrap_socket": "/path"}}
"""

from ._release import adapting_to_vllm

with adapting_to_vllm():
    from ._connector import OrbitKVConnector

__all__ = ["OrbitKVConnector"]
