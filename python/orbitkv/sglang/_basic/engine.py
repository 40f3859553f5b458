"""Starts basic mode on one rank, and reads the scheduler's messages until one ends it.

What changes a request, holds a message or waits for other ranks must be alike on all of them. So it
depends only on the messages, and goes on even if this rank has turned off alone.
"""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Iterator, Sequence
from typing import Any

from ..._adapter.store import or_else
from ..._client.chains import Chain
from ..._client.errors import Error
from .._internals.inputs import from_all_ranks, page_keys
from .._metrics import set_unshared
from .._mode import report_basic, report_off
from .._options import SGLangOptions
from . import checks, messages
from .identity import describe_rank, engine_identity
from .pages import PlainPages
from .weights import Weights


def cause_of(error: Exception) -> str:
    if isinstance(error, Error):
        return str(error)
    return f"basic mode failed with {error!r}"


class BasicEngine:
    """Only the scheduler's thread may call it. Storage threads may read its attributes."""

    def __init__(
        self, config: Any, options: SGLangOptions, pools: list[Any], began_ns: int, why: str
    ) -> None:
        """It raises on all ranks or on none. `why` is the reason against full mode."""
        self._options, self._ranks = options, config.tp_size
        checks.check_settings(options)
        checks.check_interface()
        pieces = checks.pieces_of_only_pool(pools)
        self._page_tokens = pools[0].page_size
        identity = engine_identity(config, self._describe_ranks(pools[0], began_ns))
        self._has_ended = False  # whether a message has ended basic mode
        self.unusual_fields: set[str] = set()  # for which requests were set apart
        self.is_on = True
        with self._off_on_failure():
            self.pages = PlainPages(options, config.tp_rank, identity, pieces, self._page_tokens)
            report_basic(f"{why}. Its identity is {self.pages.identity}")
            set_unshared()

    def turn_off(self, reason: str) -> None:
        if self.is_on:
            self.is_on = False
            report_off(self._options, f"{reason} (restart the engine to cache again)")

    def close(self) -> None:
        self.is_on = False
        if hasattr(self, "pages"):
            self.pages.close()

    def read(self, inputs: Sequence[Any]) -> None:
        for message in inputs:
            with self._off_on_failure():
                for request in messages.requests_in(message):
                    self._read_request(request)
            if self._has_ended:
                continue
            if not messages.is_harmless(message):
                self._has_ended = True
                self.turn_off(f"basic mode cannot tell what {type(message).__name__} changes")
            elif type(message).__name__ == messages.FLUSH:
                self._verify_weights()
        with self._off_on_failure():
            if self.is_on and self._weights.seem_changed():
                raise Error("the weights have changed")

    def may_flush(self, message: object) -> bool:
        return type(message).__name__ == messages.FLUSH or not messages.is_harmless(message)

    def _describe_ranks(self, pool: Any, began_ns: int) -> list[dict[str, object]]:
        own: dict[str, object] | str
        try:
            checks.check_keys()
            self._weights = Weights()
            own = describe_rank(self._options, pool, self._weights, began_ns)
        except Exception as error:  # The other ranks must not wait for this one.
            own = cause_of(error)
        ranks = self._gather(own)
        for each in ranks:
            if isinstance(each, str):
                raise Error(each)
        return ranks

    def _read_request(self, request: Any) -> None:
        if name := messages.unusual_field(request):
            messages.set_apart(request)
            if self.is_on and name not in self.unusual_fields:
                logging.getLogger("orbitkv").warning("basic mode caches no request with %s", name)
            self.unusual_fields.add(name)
        elif self.is_on:
            prompt = request.input_ids, request.extra_key, request.cache_salt
            # SGLang may yet reject its tokens.
            self.pages.allow(Chain(or_else(lambda: page_keys(*prompt, self._page_tokens), [])))

    def _verify_weights(self) -> None:
        """Whoever writes to them directly must flush SGLang's cache."""
        are_original = self.is_on and or_else(self._weights.are_original, False)
        if not all(self._gather(are_original)):
            self.turn_off("the weights have changed, or another rank is off")

    def _gather(self, value: object) -> list[Any]:
        if self._ranks == 1:
            return [value]
        return from_all_ranks(value)

    @contextlib.contextmanager
    def _off_on_failure(self) -> Iterator[None]:
        """In an unknown release, anything may have changed."""
        try:
            yield
        except Exception as error:
            self.turn_off(cause_of(error))
