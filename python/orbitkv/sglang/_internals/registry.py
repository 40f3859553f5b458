"""Installs hooks, and tells which have failed.

SGLang may start without a hook that it cannot apply. So this reads the private
HookRegistry._patched. A public query would replace that.
"""

from __future__ import annotations

import functools
import inspect
import logging
import pkgutil
from collections.abc import Callable, Iterable
from typing import NamedTuple

from sglang.srt import runtime_context
from sglang.srt.plugins.hook_registry import HookRegistry, HookType

from . import names
from .release import SUPPORTED
from .wrapping import wrap


class Hook(NamedTuple):
    when: HookType
    target: str  # The full name of a function of SGLang.
    function: Callable[..., object]


# The targets that the plug-in has registered in this process. An optional one has the text that
# says what its absence costs.
_safeguards: set[str] = set()
_optional: dict[str, str] = {}
_for_linker: set[str] = set()
_hooks: list[Hook] = []


def add_safeguards(hooks: Iterable[Hook]) -> None:
    """Without any one of these, the engine could store wrong pages."""
    for hook in hooks:
        _safeguards.add(hook.target)
        _register(hook)


def add_optional(hook: Hook, otherwise: str) -> None:
    _optional[hook.target] = otherwise
    _register(hook)


def add_for_linker(hooks: Iterable[Hook]) -> None:
    """The linker needs all of these, and the HiCache backend none."""
    for hook in hooks:
        _for_linker.add(hook.target)
        _register(hook)


def _register(hook: Hook) -> None:
    """A hook that could fail on this release leaves its function as it is."""

    def guarded(*args: object, **kwargs: object) -> object:
        if not _missing_names() and _takes_the_arguments(hook):
            return hook.function(*args, **kwargs)
        if hook.when is HookType.AROUND:
            original, *rest = args
            assert callable(original)
            return original(*rest, **kwargs)
        return None

    _hooks.append(hook)
    wrap(hook.target, guarded, hook.when)


@functools.cache
def _missing_names() -> list[str]:
    return names.missing(names.PLUGIN)


@functools.cache
def _takes_the_arguments(hook: Hook) -> bool:
    given = inspect.signature(pkgutil.resolve_name(hook.target)).parameters.values()
    positions = [each.name for each in given if each.kind is each.POSITIONAL_OR_KEYWORD]
    keywords = {each.name: None for each in given if each.kind is each.KEYWORD_ONLY}
    if hook.when is not HookType.BEFORE:
        positions.insert(0, "the result or the function")
    try:
        inspect.signature(hook.function).bind(*positions, **keywords)
    except TypeError:
        return False
    return True


def _working_targets() -> set[str]:
    applied: set[str] = getattr(HookRegistry, "_patched", set())
    ours = (hook for hook in _hooks if hook.target in applied)
    return applied - {hook.target for hook in ours if not _takes_the_arguments(hook)}


def are_applied(hooks: Iterable[Hook]) -> bool:
    return all(
        hook.target in getattr(HookRegistry, "_patched", ()) and _takes_the_arguments(hook)
        for hook in hooks
    )


def check_plugin() -> str | None:
    """Returns why the plug-in has not run, if it has not."""
    if _safeguards:
        return None
    if runtime_context.get_context().config_leaf("use_ray"):
        return (
            "SGLang loads no plug-in in Ray's actors, so weight updates would go unnoticed "
            "(start SGLang without --use-ray)"
        )
    return (
        "it cannot see weight updates without its plug-in (install orbitkv with pip, and "
        "allow it in SGLANG_PLUGINS)"
    )


def missing_hooks() -> str | None:
    """Returns what this release lacks of the safeguards, if the plug-in has run."""
    if not _safeguards:
        return None
    if not hasattr(HookRegistry, "_patched"):
        return lacks(["HookRegistry._patched"])
    if missing := [*_missing_names(), *_safeguards - _working_targets()]:
        return lacks(missing)
    return None


def check_hooks() -> str | None:
    """Returns why storage must stay off, if it must. A missing optional hook only warns."""
    if reason := check_plugin() or missing_hooks():
        return reason
    working = _working_targets()
    for target, cost in _optional.items():
        if target not in working:
            logging.getLogger("orbitkv").warning("%s, because %s", cost, lacks([target]))
    return None


def check_linker_hooks() -> str | None:
    """Returns why the linker must stay off, if it must. Call check_hooks() first."""
    missing = [*names.missing_for_linker(), *_for_linker - _working_targets()]
    return lacks(missing) if missing else None


def lacks(missing: Iterable[str]) -> str:
    return f"this SGLang lacks {', '.join(sorted(missing))} (OrbitKV supports SGLang {SUPPORTED})"
