"""Counts the prompt tokens that the connector declines to load or save, and logs each reason once.

It only observes. A request counts once, with the tokens that neither cache had supplied when vLLM
first admitted it. Misses, failed transfers and the tokens after the last whole block do not count.
"""

from __future__ import annotations

import collections
import logging
from collections.abc import Iterator

from ..._adapter.reasons import Reason
from .._common.overlap import Start
from .._internals.release import skips_reading
from .._start.config import Options
from .positions import Basis
from .prompt import Prompt
from .request import TrackedRequest

# The others can surprise an operator, so they are warnings.
_EXPECTED = (
    Reason.ROLE,
    Reason.SHORT_PROMPT,
    Reason.REQUEST,
    Reason.REQUEST_LIMIT,
    Reason.MIN_LOAD_TOKENS,
    Reason.SLOW_SOURCE,
    Reason.SHORT_HIT,
)


class DeclinedTokens:
    def __init__(self, options: Options, may_save: bool, block_tokens: int) -> None:
        self._options, self._may_save, self._block_tokens = options, may_save, block_tokens
        self._counts: collections.Counter[tuple[str, Reason]] = collections.Counter()
        self._logged: set[Reason] = set()

    def admit(self, request: TrackedRequest) -> None:
        if request.outcome.to_compute is not None:
            return
        cached = request.load.stop
        request.outcome.to_compute = range(cached, request.prompt.request.num_tokens)
        for reason, tokens in declined_loads(self._options, request, cached):
            if not (request.is_racing and reason is Reason.SLOW_SOURCE):
                self._count("load", reason, tokens)

    def count_raced(self, tokens: int) -> None:
        """The part of a raced hit that was computed is known only at the race's end."""
        self._count("load", Reason.SLOW_SOURCE, tokens)

    def finish(self, request: TrackedRequest) -> None:
        computed = request.outcome.to_compute
        if computed is None or request.prompt.has_failed_check:  # That has its own warning.
            return
        prompt, rules = request.prompt, request.prompt.rules
        whole = range(computed.start, rules.floor(computed.stop - rules.lookahead))
        saved = prompt.offered.saved_tokens
        is_short = whole.stop == 0 and rules.last_point(computed.stop) == 0
        if not self._options.is_producer:
            self._count("save", Reason.ROLE, len(whole))
        elif not self._may_save:
            self._count("save", Reason.UNSAFE_ENGINE, len(whole))
        elif is_short and saved < rules.step:  # Its reply can fill the block.
            self._count("save", Reason.SHORT_PROMPT, len(computed))
        elif prompt.progress.basis is Basis.UNKNOWN:
            self._count("save", Reason.UNKNOWN_ORIGIN, whole.stop - max(whole.start, saved))
        else:
            for reason, tokens in _unkeyed(self._options, prompt, whole):
                self._count("save", reason, tokens)
            keyed = min(whole.stop, prompt.shareable())
            allowed = max(whole.start, prompt.last_savable_point())
            self._count("save", Reason.REQUEST_LIMIT, keyed - allowed)

    def take(self) -> list[tuple[str, str, int]]:
        """The operation, the reason and the tokens since the last call."""
        taken = [(what, reason.label, tokens) for (what, reason), tokens in self._counts.items()]
        self._counts.clear()
        return taken

    def _count(self, operation: str, reason: Reason, tokens: int) -> None:
        if tokens <= 0:
            return
        self._counts[operation, reason] += tokens
        if reason in self._logged:
            return
        self._logged.add(reason)
        logging.getLogger("orbitkv").log(
            logging.INFO if reason in _EXPECTED else logging.WARNING,
            "OrbitKV does not %s %d tokens of a prompt, because %s. A block is %d tokens. From "
            "now on this is only counted, as '%s' in vllm:orbitkv_declined_tokens_total",
            operation,
            tokens,
            reason.value,
            self._block_tokens,
            reason.label,
        )


def declined_loads(
    options: Options, request: TrackedRequest, cached: int
) -> Iterator[tuple[Reason, int]]:
    """The tokens after `cached` that are not loaded for each reason. A count may be 0 or less."""
    prompt = request.prompt
    rest = range(cached, prompt.rules.reusable(prompt.request.num_tokens))
    if not options.is_consumer:
        yield Reason.ROLE, len(rest)
    elif skips_reading(prompt.request):
        yield Reason.REQUEST, len(rest)
    elif request.own_hit % prompt.rules.step:
        yield Reason.UNALIGNED_HIT, len(rest)
    else:
        yield from _unkeyed(options, prompt, rest)
        yield Reason.SLOW_SOURCE, request.skipped_tokens
        end = min(rest.stop, prompt.shareable())
        if request.announcement is None:
            allowed = min(prompt.rules.floor(request.own_hit + prompt.max_load_tokens), end)
            yield Reason.REQUEST_LIMIT, end - max(allowed, cached)
            end = allowed
        if request.hit:
            end = min(request.hit.tokens, prompt.request.num_tokens - 1)
        if request.start is Start.RECOMPUTED:
            yield Reason.SHORT_HIT, end - cached
        elif end - cached < options.min_load_tokens:
            yield Reason.MIN_LOAD_TOKENS, end - cached


def _unkeyed(options: Options, prompt: Prompt, tokens: range) -> Iterator[tuple[Reason, int]]:
    if prompt.adapter and not prompt.named_adapter():
        yield Reason.ADAPTER, len(tokens)
    elif prompt.request.mm_features and options.media_refusal:
        yield options.media_refusal, tokens.stop - max(tokens.start, prompt.shareable())
