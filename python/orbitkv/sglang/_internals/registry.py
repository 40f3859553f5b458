"""Installs hooks, and tells which have failed.

SGLang only logs a hook that it cannot apply, and starts without it. So this reads the private
HookRegistry._patched. A public query, or an option to require a hook, would replace that.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable
from typing import NamedTuple

from sglang.srt import runtime_context
from sglang.srt.mem_cache.unified_cache import unified_cache_linker
from sglang.srt.plugins.hook_registry import HookRegistry, HookType

from .release import SUPPORTED


class Hook(NamedTuple):
    when: HookType
    target: str  # The full name of a function of SGLang.
    function: Callable[..., object]


# The targets that the plug-in has registered in this process. An optional one has the text that
# says what its absence costs.
_safeguards: set[str] = set()
_optional: dict[str, str] = {}
_for_linker: set[str] = set()


def add_safeguards(hooks: Iterable[Hook]) -> None:
    """Without any one of these, the engine could store wrong pages."""
    for hook in hooks:
        _safeguards.add(hook.target)
        HookRegistry.register(hook.target, hook.function, hook.when)


def add_optional(hook: Hook, otherwise: str) -> None:
    _optional[hook.target] = otherwise
    HookRegistry.register(hook.target, hook.function, hook.when)


def add_for_linker(hooks: Iterable[Hook]) -> None:
    """The linker needs all of these, and the HiCache backend none."""
    for hook in hooks:
        _for_linker.add(hook.target)
        HookRegistry.register(hook.target, hook.function, hook.when)


def are_applied(hooks: Iterable[Hook]) -> bool:
    return all(hook.target in getattr(HookRegistry, "_patched", ()) for hook in hooks)


def check_hooks() -> str | None:
    """Returns why storage must stay off, if it must. A missing optional hook only warns."""
    if not _safeguards:
        if runtime_context.get_context().config_leaf("use_ray"):
            return (
                "SGLang loads no plug-in in Ray's actors, so weight updates would go unnoticed "
                "(start SGLang without --use-ray)"
            )
        return (
            "it cannot see weight updates without its plug-in (install orbitkv with pip, and "
            "allow it in SGLANG_PLUGINS)"
        )
    if not hasattr(HookRegistry, "_patched"):
        return lacks(["HookRegistry._patched"])
    if missing := _safeguards - HookRegistry._patched:
        return lacks(missing)
    for target, cost in _optional.items():
        if target not in HookRegistry._patched:
            logging.getLogger("orbitkv").warning("%s, because %s", cost, lacks([target]))
    return None


def check_linker_hooks() -> str | None:
    """Returns why the linker cannot start, if it cannot. Call check_hooks() first."""
    missing = _for_linker - HookRegistry._patched
    if not hasattr(unified_cache_linker, "_PendingOffload"):
        missing.add("unified_cache_linker._PendingOffload")
    return lacks(missing) if missing else None


def lacks(names: Iterable[str]) -> str:
    return f"this SGLang lacks {', '.join(sorted(names))} (OrbitKV supports SGLang {SUPPORTED})"
