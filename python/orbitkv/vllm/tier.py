"""A secondary tier for vLLM's OffloadingConnector. Put this in its `secondary_tiers`:

{"type": "OrbitKVTier", "module_path": "orbitkv.vllm.tier"}
"""

from ._internals import name_checks as _name_checks
from ._internals import names as _names
from ._internals import release as _release

_name_checks.check_names(_names.TIER)

with _release.naming_the_releases():
    from ._tier.secondary import OrbitKVTier

__all__ = ["OrbitKVTier"]
