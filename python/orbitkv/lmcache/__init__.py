"""The second-level store for LMCache's server. Pass this to --l2-adapter:

{"type": "native_plugin", "module_path": "orbitkv.lmcache", "class_name": "OrbitKVPlugin",
 "adapter_params": {"orbitkv.model_fingerprint": "weights, data type and engine"}}
"""

from ._plugin import OrbitKVPlugin

__all__ = ["OrbitKVPlugin"]
