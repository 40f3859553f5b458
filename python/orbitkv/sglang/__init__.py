"""SGLang's two ways to the KV cache.

For the HiCache storage backend, pass --hicache-storage-backend dynamic, and this to
--hicache-storage-backend-extra-config:

{"backend_name": "orbitkv", "module_path": "orbitkv.sglang", "class_name": "OrbitKVStorage"}

For the linker, pass --enable-unified-cache-external-linker, --unified-cache-external-linker-backend
dynamic, and this to --unified-cache-external-linker-config:

{"linker": "OrbitKVLinker", "linker_module_path": "orbitkv.sglang"}
"""

from ._internals.release import checked_release

with checked_release():
    from ._internals.hooks import install
    from ._linker import OrbitKVLinker
    from ._storage import OrbitKVStorage

__all__ = ["OrbitKVLinker", "OrbitKVStorage", "install"]
