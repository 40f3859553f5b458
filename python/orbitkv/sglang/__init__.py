"""The HiCache storage backend for SGLang. Pass --hicache-storage-backend dynamic, and this to
--hicache-storage-backend-extra-config:

{"backend_name": "orbitkv", "module_path": "orbitkv.sglang", "class_name": "OrbitKVStorage"}
"""

from ._internals.release import checked_release

with checked_release():
    from ._internals.hooks import install
    from ._storage import OrbitKVStorage

__all__ = ["OrbitKVStorage", "install"]
