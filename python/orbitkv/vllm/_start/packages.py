"""The code of vLLM, of its plug-ins and of its worker class, as this process finds it."""

from __future__ import annotations

import importlib.metadata
import os
from typing import TYPE_CHECKING

from ..._identity.engine_code import describe_engine, plugins_in
from ..._identity.label import Package
from ..._identity.model import portable
from .weight_sources import configured_ns

if TYPE_CHECKING:
    from vllm.config import VllmConfig

# The other groups handle requests, logits and statistics.
_PLUGIN_GROUPS = ("vllm.general_plugins", "vllm.platform_plugins")


def packages_of(config: VllmConfig) -> frozenset[Package]:
    allowed = None
    if "VLLM_PLUGINS" in os.environ:
        allowed = os.environ["VLLM_PLUGINS"].split(",")
    extensions = [name for group in _PLUGIN_GROUPS for name in plugins_in(group, allowed)]
    module, _, worker = portable(config.parallel_config.worker_cls).rpartition(".")
    if module:  # It is "auto" until the platform has chosen.
        extensions.append(f"{module}:{worker}")
    version = importlib.metadata.version("vllm")
    return describe_engine("vllm", version, extensions, configured_ns(config))
