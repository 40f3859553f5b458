"""All that the plug-in takes from LMCache beyond its public interface.

LMCache passes a plug-in only its adapter_params, but the adapter's serde and the server's blend
settings change the bytes of a chunk too. So both configurations are found in the callers' frames.
So are a chunk's shapes and data types, in each lookup. Passing all these to the plug-in would
replace this file.
"""

from __future__ import annotations

import inspect
import logging
import pkgutil
import traceback
from typing import Any

from .._adapter.frames import from_caller, of_callers
from .._identity.model import fields_of

_ADAPTER_CONFIG = "NativePluginL2AdapterConfig"
_SERVER_CONFIG = "MPServerConfig"
_SERVER_MODULE = "lmcache.v1.multiprocess.config"


class HiddenSettingsError(Exception):
    """Its text is the name of the configuration that was not found."""


def settings_of_caller() -> list[tuple[str, Any, Any]]:
    """The name, value and default of each setting of the LMCache that is making the plug-in."""
    settings: list[tuple[str, Any, Any]] = []
    server, adapter = from_caller(_SERVER_CONFIG), from_caller(_ADAPTER_CONFIG)
    # Another program that makes the plug-in itself needs no configuration.
    if _is_called_by_lmcache():
        _check(server, adapter)
    if server is not None:
        settings.extend(fields_of(server))
    if adapter is not None:
        # It is no dataclass. Its defaults are attributes of the class.
        for name, value in vars(adapter).items():
            settings.append((name, value, getattr(type(adapter), name, None)))
    return settings


def tensors_of_lookup() -> list[tuple[tuple[int, ...], str]]:
    """The shape and the data type of each tensor in a chunk. Empty if LMCache is not the caller."""
    layouts: dict[int, Any] = next(iter(of_callers("group_layout_descs")), {})
    return [
        (tuple(shape), str(dtype))
        for layout in layouts.values()
        for shape, dtype in zip(layout.shapes, layout.dtypes, strict=True)
    ]


def _is_called_by_lmcache() -> bool:
    stack = traceback.walk_stack(inspect.currentframe())
    modules = (frame.f_globals.get("__name__", "") for frame, _line in stack)
    return any(module.startswith("lmcache.") for module in modules)


def _check(server: object, adapter: object) -> None:
    if adapter is None:
        raise HiddenSettingsError(_ADAPTER_CONFIG)
    if server is not None:
        return
    try:
        pkgutil.resolve_name(f"{_SERVER_MODULE}:{_SERVER_CONFIG}")
    except (ImportError, AttributeError):
        raise HiddenSettingsError(_SERVER_CONFIG) from None
    # The class has not been renamed, so the adapter is being added to a running server.
    logging.getLogger("orbitkv").warning(
        "OrbitKV cannot see the settings of a running LMCache server (if it uses blending, say so "
        "in orbitkv.model_fingerprint)"
    )
