"""Chooses the first mode that the installed vLLM allows: full, basic or off. See README.md."""

from __future__ import annotations

import importlib
import inspect

from .. import _vllm_plugin
from .._identity.source_files import read_ahead
from ._common.client_inputs import OWN_NAMES
from ._internals import frontend, name_checks, names, release


def choose_connector() -> type:
    """Raises for what a supported release refuses, for open inputs, or without connectors."""
    frontend.close_inputs()
    read_ahead("vllm")  # vLLM imports a connector while it makes its configuration.
    try:
        release.check_version()
        name_checks.check_names(names.ANY, names.CONNECTOR, names.PREEMPTIONS)
        with release.naming_the_releases():
            from ._start.config import check_platform

            check_platform()  # vLLM 0.33 calls no hook before it loads the weights.
            return _load("._connector")
    except Exception as error:
        if not release.explains(error):
            raise
        reason = str(error)
    try:
        release.check_version_for_basic_mode()
        connector = _load("._basic.connector")
    except Exception as error:  # In an unknown release, anything may have changed.
        reason += f", and basic mode cannot start: {error}"
        with release.naming_the_releases():
            connector = _load("._basic.off")
    from ._basic.off import AnyMode

    AnyMode.why_not_full, AnyMode.check_engine = reason, staticmethod(frontend.check_engine)
    return connector


def register(connector: type) -> None:
    """MultiConnector finds the class for a child's statistics by its name alone."""
    OWN_NAMES.add(connector.__name__)
    _vllm_plugin.register(connector.__name__, connector.__module__)


def _load(module: str) -> type:
    connector: type = importlib.import_module(module, __package__).OrbitKVConnector
    if inspect.isabstract(connector):
        hooks = ", ".join(sorted(vars(connector)["__abstractmethods__"]))
        raise release.ReleaseError(f"vLLM requires {hooks} ({release.supported_releases()})")
    register(connector)
    return connector
