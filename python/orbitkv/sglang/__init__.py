"""SGLang's two ways to the KV cache.

For the HiCache storage backend, pass --hicache-storage-backend dynamic, and this to
--hicache-storage-backend-extra-config:

{"backend_name": "orbitkv", "module_path": "orbitkv.sglang", "class_name": "OrbitKVStorage"}

For the linker, pass --enable-unified-cache-external-linker, --unified-cache-external-linker-backend
dynamic, and this to --unified-cache-external-linker-config:

{"linker": "OrbitKVLinker", "linker_module_path": "orbitkv.sglang"}
"""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from ._internals.hooks import install
    from ._linker import OrbitKVLinker
    from ._storage import OrbitKVStorage
else:
    from ._start import exports

    globals().update(exports())

__all__ = ["OrbitKVLinker", "OrbitKVStorage", "install"]
