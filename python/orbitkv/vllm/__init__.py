"""The connector for vLLM. Pass this to --kv-transfer-config:

{"kv_connector": "OrbitKVConnector", "kv_connector_module_path": "orbitkv.vllm",
 "kv_role": "kv_both", "kv_connector_extra_config": {"orbitkv.bootstrap_socket": "/path"}}
"""

from .._client.errors import Error as _Error
from ._internals import release as _release
from ._modes import choose_connector as _choose_connector

_release.join_vllms_log()

_refusal: _Error | None = None
try:
    OrbitKVConnector = _choose_connector()
except _Error as _error:
    # The tier is part of this package, and works without the connector.
    _refusal = _error


def __getattr__(name: str) -> object:
    if name == "OrbitKVConnector" and _refusal:
        raise _refusal
    # vLLM 0.33 calls no hook before that flag replaces the class's name, and keeps our module.
    if name in ("OffloadingConnector", "SimpleCPUOffloadConnector", "LMCacheMPConnector"):
        from ._common.options import refuse
        from ._start.config import OFFLOADING_FLAG

        refuse(OFFLOADING_FLAG)
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")


__all__ = ["OrbitKVConnector"]
