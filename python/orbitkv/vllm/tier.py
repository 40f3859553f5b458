"""A secondary tier for vLLM's OffloadingConnector. Put this in its `secondary_tiers`:

{"type": "OrbitKVTier", "module_path": "orbitkv.vllm.tier"}
"""

import logging as _logging

from ._internals import name_checks as _name_checks
from ._internals import names as _names
from ._internals import release as _release

_release.check_version()
if not _release.is_supported():
    _logging.getLogger("orbitkv").warning("%s", _release.supported_releases())
_name_checks.check_names(_names.ANY, _names.TIER)

with _release.naming_the_releases():
    from ._tier.secondary import OrbitKVTier

__all__ = ["OrbitKVTier"]
