"""Registers a hook with SGLang. Importing this module does not import SGLang."""

from __future__ import annotations

import pkgutil
from collections.abc import Callable
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from sglang.srt.plugins.hook_registry import HookType


def wrap(target: str, function: Callable[..., object], when: HookType) -> None:
    """Skips a target that this release lacks. Since 1.0.2, SGLang would refuse to start."""
    from sglang.srt.plugins.hook_registry import HookRegistry

    try:
        pkgutil.resolve_name(target)
    except (ImportError, AttributeError):
        return
    HookRegistry.register(target, function, when)
