"""What basic mode reads from SGLang's scheduler. Importing this module does not import SGLang.

It sees each message to the scheduler before SGLang does. Calls of the backend for each request, and
before a change of the weights, would replace this module.
"""

from __future__ import annotations

import contextlib
import time
from array import array
from collections.abc import Callable, Sequence
from typing import Any, Protocol

from ..._adapter.names import missing_from
from ..._client.errors import Error
from ..._identity.file_changes import hold_folder
from ..._identity.source_files import read_ahead
from .holding import HeldMessages
from .wrapping import wrap

_SCHEDULER = "sglang.srt.managers.scheduler.Scheduler"
_NAMES = {
    "sglang.srt.managers.scheduler:Scheduler": ["process_input_requests(inputs)", "is_fully_idle()"]
}
_BACKEND_ARGUMENTS = ("hicache_storage_backend", "unified_cache_external_linker_backend")


class Reader(Protocol):
    def read(self, messages: Sequence[Any]) -> None: ...

    def may_flush(self, message: object) -> bool:
        """It is alike on all ranks."""

    def turn_off(self, reason: str) -> None: ...


class Inputs:
    """One for each process. Only the scheduler's thread may call it."""

    def __init__(self) -> None:
        self._began_ns: int | None = None  # when the scheduler's constructor began
        self._has_started = False
        self._at_start: Callable[[int], Reader | None] | None = None
        self._reader: Reader | None = None
        self._held: HeldMessages | None = None

    def call_at_start(self, start: Callable[[int], Reader | None]) -> None:
        """`start` gets a time before the load. Its result, if any, reads every message.

        This raises if that is not possible.
        """
        if self._has_started:
            raise Error("basic mode cannot be attached to a running server")
        if self._began_ns is None:
            raise Error("basic mode needs its plug-in to wrap Scheduler.__init__")
        if missing := missing_from(_NAMES):
            raise Error(f"basic mode needs {', '.join(missing)}")
        self._at_start = start

    def construct(
        self, original: Callable[..., None], scheduler: Any, *args: object, **kwargs: object
    ) -> None:
        self._began_ns = time.time_ns()
        # On a release that lacks these names, the backend turns itself off.
        with contextlib.suppress(ImportError, AttributeError, ValueError):
            given = server_arguments()
            hold_folder(given.model_path, self._began_ns)
            if any(getattr(given, name, None) == "dynamic" for name in _BACKEND_ARGUMENTS):
                read_ahead("sglang")
        original(scheduler, *args, **kwargs)
        self._has_started = True
        if self._at_start is not None:
            self._reader = self._at_start(self._began_ns)
        if self._reader is not None:
            self._held = HeldMessages(self._reader.may_flush)
            # Without the keys before them, the pages of generated tokens are not saved.
            with contextlib.suppress(AttributeError):
                scheduler.tree_cache.hicache_storage_pass_prefix_keys = True

    def process(
        self, original: Callable[..., object], scheduler: Any, *args: Any, **kwargs: object
    ) -> object:
        if self._reader is None or self._held is None:
            return original(scheduler, *args, **kwargs)
        if not args or not isinstance(args[0], list):
            self._reader.turn_off("process_input_requests() has not got a list of messages")
            return original(scheduler, *args, **kwargs)
        messages, *others = args
        self._reader.read(messages)
        result = None
        for ready in self._held.release(scheduler, messages):
            result = original(scheduler, ready, *others, **kwargs)
        return result


INPUTS = Inputs()


def install() -> None:
    """They are installed in every mode, since a backend can leave full mode while it starts."""
    from sglang.srt.plugins.hook_registry import HookType

    wrap(f"{_SCHEDULER}.__init__", INPUTS.construct, HookType.AROUND)
    wrap(f"{_SCHEDULER}.process_input_requests", INPUTS.process, HookType.AROUND)


def server_arguments() -> Any:
    """Its fields have what the user has passed."""
    from sglang.srt.runtime_context import get_server_args

    return get_server_args()


def model_config() -> Any:
    from sglang.srt.runtime_context import process_model_config

    return process_model_config()


def page_keys(
    tokens: array[int], extra_key: str | None, salt: str | None, page_tokens: int
) -> list[bytes]:
    """The keys under which SGLang looks up the whole pages of this prompt."""
    from sglang.srt.mem_cache.radix_cache import RadixKey
    from sglang.srt.mem_cache.utils import get_storage_hash_str

    whole = tokens[: len(tokens) - len(tokens) % page_tokens]
    if not whole:
        return []
    key = RadixKey(whole, extra_key=extra_key, cache_salt=salt)
    return [each.encode() for each in get_storage_hash_str(key, None, page_size=page_tokens)]


def from_all_ranks(value: object) -> list[Any]:
    """Waits until every rank of the engine has called it, and returns their values."""
    from sglang.srt.distributed.parallel_state import get_world_group

    return list(get_world_group().all_gather_object(value))
