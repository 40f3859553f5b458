"""The connector for vLLM. Pass this to --kv-transfer-config:

{"kv_connector": "OrbitKVConnector", "kv_connector_module_path": "orbitkv.vllm",
 "kv_role": "kv_both", "kv_connector_extra_config": {"orbitkv.bootstrap_socket": "/path"}}
"""

from ._internals import release as _release

_release.join_vllms_log()
_release.check_version()
_release.check_names(*_release.engine_names())

with _release.naming_the_releases():
    from ._connector import OrbitKVConnector

__all__ = ["OrbitKVConnector"]
