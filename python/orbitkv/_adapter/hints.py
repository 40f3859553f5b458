"""The `kv_hints` of vLLM's and SGLang's requests. A bad or refused hint never fails its request."""

from __future__ import annotations

import math
import threading
from collections.abc import Callable, Sequence
from typing import Any, Literal, NamedTuple, Protocol

from .._client.cache import Cache, HandoffStep, Keys, SetOperation
from .._client.errors import Error, RateLimitedLog

Action = Literal["retain", "release", "prefetch"]

# The first three are defined by vLLM and Dynamo, as are the version and the limits below.
_ACTIONS: dict[str, Action] = {
    "cpu.retain": "retain",
    "cpu.release": "release",
    "kv.fetch": "prefetch",
    "orbitkv.retain": "retain",
    "orbitkv.release": "release",
    "orbitkv.prefetch": "prefetch",
}
_PROTOCOL_VERSION = "0.1"
_DEFAULT_TTL_S, _MAX_TTL_S = 300.0, 3600.0
_MAX_NAME_CHARS = 256
_MAX_ACTIONS = 64
# Hints under way. Prefetches stop early, because queries need the connection's 256 result cells.
_MAX_PREFETCHES, _MAX_PENDING = 32, 4096

_log = RateLimitedLog()


class Hint(NamedTuple):
    action: Action | HandoffStep
    name: str = ""
    ttl_s: float = 0

    def start(self, cache: Cache, parts: Sequence[Keys]) -> SetOperation:
        if isinstance(self.action, HandoffStep):
            return cache.start_handoff(self.action, self.name, parts, self.ttl_s)
        if self.action == "retain":
            return cache.start_retain(self.name, parts, self.ttl_s)
        if self.action == "release":
            return cache.start_release(self.name)
        return cache.start_prefetch(parts)


def _hint_of(action: Any) -> Hint | None:
    """None for the actions of others. Raises ValueError for a bad one of ours."""
    kind = _ACTIONS.get(action.action_type)
    if kind is None:
        return None
    if action.action_version.split(".")[0] != "1":
        raise ValueError("its action_version is not 1.x")
    if kind == "prefetch":
        return Hint(kind)
    name, ttl_s = action.payload.get("lease_id"), action.payload.get("ttl_s")
    if not isinstance(name, str) or not 0 < len(name) <= _MAX_NAME_CHARS or "\0" in name:
        raise ValueError(f"its lease_id must be a string of 1 to {_MAX_NAME_CHARS} characters")
    if kind == "release":
        return Hint(kind, name)
    ttl_s = _DEFAULT_TTL_S if ttl_s is None else ttl_s
    if type(ttl_s) not in (int, float) or not 0 < ttl_s < math.inf:
        raise ValueError("its ttl_s must be a positive number")
    return Hint(kind, name, min(ttl_s, _MAX_TTL_S))


def read_hints(envelope: Any) -> list[Hint]:
    """The engine has checked the types, except in payloads. A release voids earlier retains."""
    if envelope is None:
        return []
    if envelope.protocol_version != _PROTOCOL_VERSION:
        _log.warn("kv_hints are ignored: their protocol_version is not %s", _PROTOCOL_VERSION)
        return []
    hints: dict[str, Hint] = {}  # by action id
    for action in envelope.actions[:_MAX_ACTIONS]:
        try:
            hint = _hint_of(action)
        except ValueError as error:
            _log.warn("the hint %s is ignored: %s", action.action_type, error)
            continue
        if hint and action.action_id not in hints:
            if hint.action == "release":
                hints = {key: h for key, h in hints.items() if h.name != hint.name}
            hints[action.action_id] = hint
    return list(dict.fromkeys(hints.values()))


class Retains:
    """As in vLLM, a request's blocks are retained when it ends, unless a release comes first."""

    def __init__(self) -> None:
        self._waiting: dict[str, tuple[str, list[Hint]]] = {}

    def arrive(self, request_id: str, envelope: Any) -> list[Hint]:
        """Returns the hints that apply now."""
        hints = read_hints(envelope)
        if released := {hint.name for hint in hints if hint.action == "release"}:
            for message_id, retains in self._waiting.values():
                # The samples of one prompt are requests with the same envelope.
                if message_id != envelope.message_id:
                    retains[:] = [hint for hint in retains if hint.name not in released]
        if retains := [hint for hint in hints if hint.action == "retain"]:
            self._waiting[request_id] = envelope.message_id, retains
        return [hint for hint in hints if hint.action != "retain"]

    def __contains__(self, request_id: str) -> bool:
        return request_id in self._waiting

    def end(self, request_id: str) -> list[Hint]:
        return self._waiting.pop(request_id, ("", []))[1]


class _Operation(Protocol):
    def poll(self) -> object: ...

    def close(self) -> None: ...


class Sender:
    """Keeps the operations of hints until they have ended. It never waits for a manager."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._pending: list[_Operation] = []

    def __bool__(self) -> bool:
        return bool(self._pending)

    def send(self, hint: Hint | None, start: Callable[[], _Operation]) -> None:
        """`hint` is None for a report, which the manager answers at once."""
        with self._lock:
            try:
                prefetches = hint is not None and hint.action == "prefetch"
                if len(self._pending) >= (_MAX_PREFETCHES if prefetches else _MAX_PENDING):
                    raise Error("too many are under way")
                self._pending.append(start())
            except Error as error:
                _log.warn("a hint has failed: %s", error)

    def poll(self) -> None:
        with self._lock:
            self._pending = [operation for operation in self._pending if not _has_ended(operation)]


def _has_ended(operation: _Operation) -> bool:
    try:
        if operation.poll() is None:
            return False
    except Error as error:
        _log.warn("a hint has failed: %s", error)
    operation.close()
    return True
