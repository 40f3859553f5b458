"""The options that every engine adapter takes."""

from __future__ import annotations

import logging
import os
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from .._client.buffers import integer
from .._client.cache import Cache, connect
from .._client.errors import Error, InvalidArgumentError
from .._identity.label import Label
from .._portable.format import EXACT, SHARE
from .startup import ManagerWatch, warn_of_misspelt_variables


class Options:
    """`engine` begins the names in /instances. `where` names the place of `given` in errors."""

    def __init__(
        self,
        engine: str,
        given: Mapping[str, Any],
        where: str,
        switches: Mapping[str, int] | None = None,
        modes: Sequence[str] = (EXACT,),
    ) -> None:
        """`switches` are the adapter's own options, with their defaults: bools or integers.

        `modes` are the values of orbitkv.share that it supports.
        """
        self._engine = engine
        values: dict[str, Any] = {
            "orbitkv.bootstrap_socket": os.environ.get("ORBITKV_BOOTSTRAP_SOCKET") or None,
            "orbitkv.timeout_ms": 2000,
            "orbitkv.query_timeout_ms": 10000,
            "orbitkv.model_fingerprint": os.environ.get("ORBITKV_MODEL_FINGERPRINT"),
            "orbitkv.cache_scope": os.environ.get("ORBITKV_CACHE_SCOPE", ""),
            SHARE: EXACT,
            **(switches or {}),
        }
        if unknown := sorted(given.keys() - values.keys()):
            raise InvalidArgumentError(
                f"unknown option {unknown[0]!r} in {where}; the options are {', '.join(values)}"
            )
        values.update(given)
        self.socket = values["orbitkv.bootstrap_socket"]
        self.timeout_s, self.query_timeout_s = (
            integer(values[name], name, 1, 86_400_000) / 1000
            for name in ("orbitkv.timeout_ms", "orbitkv.query_timeout_ms")
        )
        self.model_fingerprint = values["orbitkv.model_fingerprint"]
        # An adapter completes it when it identifies its model.
        self.label = Label(self.model_fingerprint or "")
        self.cache_scope = values["orbitkv.cache_scope"]
        self.share: str = values[SHARE]
        if self.share not in modes:
            choices = " or ".join(map(repr, modes))
            raise InvalidArgumentError(f"{SHARE} in {where} must be {choices}, not {self.share!r}")
        self._switches = {name: values[name] for name in switches or ()}
        for name, default in (switches or {}).items():
            if not isinstance(default, bool):
                integer(values[name], name, 0, 86_400_000)
            elif not isinstance(value := values[name], bool):
                raise InvalidArgumentError(f"{name} must be true or false, not {value!r}")

    def connect(self, role: str, pinned: bool = False) -> Cache:
        """For a further connection of a process. It says nothing if the manager is away."""
        return self._connect(role, pinned=pinned, lazy=True)

    def connect_and_watch(
        self, role: str, report: Callable[[bool], None] = lambda is_connected: None
    ) -> Cache:
        """For the connection that looks blocks up. `report` is as for ManagerWatch."""
        warn_of_misspelt_variables()
        logger, is_connected = logging.getLogger("orbitkv"), True
        try:
            cache = self._connect(role, pinned=False, lazy=False)
            logger.info("OrbitKV has connected to its manager")
        except Error as error:
            cache, is_connected = self.connect(role), False
            logger.warning("OrbitKV caches nothing until it can reach a manager: %s", error)
        ManagerWatch(cache, is_connected, report)
        return cache

    def _connect(self, role: str, pinned: bool, lazy: bool) -> Cache:
        instance = f"{self._engine}-{role}"
        return connect(
            self.socket, instance=instance, timeout=self.timeout_s, lazy=lazy, pinned=pinned
        )
