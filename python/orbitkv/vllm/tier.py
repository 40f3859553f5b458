"""A secondary tier for vLLM's OffloadingConnector. Put this in its `secondary_tiers`:

{"type": "OrbitKVTier", "module_path": "orbitkv.vllm.tier"}
"""

from ._internals import release as _release
from ._internals.names import TIER as _TIER

_release.check_names(_TIER)

with _release.naming_the_releases():
    from ._tier.secondary import OrbitKVTier

__all__ = ["OrbitKVTier"]
