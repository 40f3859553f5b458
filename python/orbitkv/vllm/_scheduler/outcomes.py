"""Keeps each request's Outcome, and reports it to the metrics, the log and the request's trace.

It only observes. An outcome covers a request's first prefill. The tokens that the connector
declines to load or save count once, of those that neither cache had supplied when vLLM first
admitted the request. Misses, failed transfers and the tokens after the last whole block do not.
"""

from __future__ import annotations

import collections
import logging
import time
from collections.abc import Iterator

from ..._adapter.reasons import Reason
from ..._adapter.request_line import Stop, never_raises
from .._common.overlap import Start
from .._internals.release import skips_reading
from .._internals.traces import add_span, is_traced
from .._start.config import Options
from .managers import Managers
from .positions import Basis
from .prompt import Prompt
from .request import IN_BATCH, State, TrackedRequest

# Below vLLM's own logger, so that it has vLLM's level.
_logger = logging.getLogger("vllm.orbitkv.requests")

# These end a hit wherever its search has ended. The others only shorten the search.
_DECISIVE = (
    Reason.ROLE,
    Reason.REQUEST,
    Reason.UNALIGNED_HIT,
    Reason.SHORT_HIT,
    Reason.SLOW_SOURCE,
    Reason.MIN_LOAD_TOKENS,
)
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


class Outcomes:
    def __init__(
        self, options: Options, managers: Managers, may_save: bool, block_tokens: int
    ) -> None:
        self._options, self._managers = options, managers
        self._may_save, self._block_tokens = may_save, block_tokens
        self._declined: collections.Counter[tuple[str, Reason]] = collections.Counter()
        self._logged: set[Reason] = set()

    def admit(self, request: TrackedRequest) -> None:
        """vLLM has given it blocks for `request.load`. That repeats after a discarded load."""
        outcome = request.outcome
        if outcome.has_run:
            return
        declined = {why: tokens for why, tokens in self._declined_loads(request) if tokens > 0}
        if outcome.to_compute is None:
            outcome.to_compute = range(request.load.stop, request.prompt.request.num_tokens)
            for reason, tokens in declined.items():
                if not (outcome.stays_open and reason is Reason.SLOW_SOURCE):
                    self.count_declined("load", reason, tokens)
        has_start = request.load or request.start is Start.RECOMPUTED
        outcome.start = request.start if has_start else Start.AT_END
        outcome.promised_tokens = max(outcome.promised_tokens, request.load.stop)
        outcome.stop = _why_no_more(request, list(declined)) or Stop.ENGINE_CHOICE

    def follow(self, request: TrackedRequest, before: State) -> None:
        """The request has entered another state. It can end in the very step of its load."""
        outcome, had_run, now_s = request.outcome, request.outcome.has_run, time.monotonic()
        if before in (State.SEARCHING, State.LOADING) and not outcome.is_complete:
            outcome.wait_s += now_s - outcome.entered_s
            if before is State.SEARCHING:
                outcome.lookup_wait_s += now_s - outcome.entered_s
        outcome.entered_s = now_s
        if request.state is State.RUNNING:
            self._add_load(request)
            if not outcome.stays_open:
                self.complete(request)
        elif request.state is State.ENDED:
            if before in IN_BATCH:
                self._add_load(request)
            self.complete(request)
            self._count_declined_saves(request)
            self._report(request, had_run)

    def _add_load(self, request: TrackedRequest) -> None:
        outcome, size = request.outcome, request.source_block_tokens
        if outcome.is_complete or (outcome.has_run and outcome.stays_open):
            return
        if not outcome.has_run:
            outcome.has_run, outcome.engine_hit = True, request.own_hit
            if request.load.start + request.loaded_tokens < outcome.promised_tokens:
                outcome.stop = Stop.LOAD_FAILED
        if new := request.uncounted(request.loaded_tokens):
            outcome.sources = outcome.sources[: outcome.loaded // size] + request.sources_of(new)
        outcome.loaded, outcome.block_tokens = outcome.loaded + len(new), size
        outcome.ended_ns = time.time_ns()

    def complete(self, request: TrackedRequest) -> None:
        outcome = request.outcome
        if outcome.has_run and not outcome.is_complete:
            outcome.is_complete = True
            tokens = outcome.prompt_tokens, outcome.engine_hit, outcome.loaded
            self._managers.local.cache.count_prefill(*tokens)

    @never_raises
    def _report(self, request: TrackedRequest, had_run: bool) -> None:
        outcome, vllm_request = request.outcome, request.prompt.request
        if not had_run and (not outcome.has_run or vllm_request.status.name == "FINISHED_ABORTED"):
            outcome.engine_hit, outcome.loaded, outcome.stop = request.own_hit, 0, Stop.CANCELLED
        outcome.log(_logger)
        if not is_traced(vllm_request):
            return
        rules, end = request.prompt.rules, outcome.engine_hit + outcome.loaded
        blocks = range(outcome.engine_hit, end + -end % rules.step)  # They are copied whole.
        nbytes = self._managers.bytes_of(rules, blocks) if outcome.loaded else 0
        fields = outcome.fields() | {"loaded_bytes": nbytes, "start": outcome.start.name.lower()}
        fields["lookup_wait_ms"] = 1000 * outcome.lookup_wait_s
        fields["load_wait_ms"] = 1000 * (outcome.wait_s - outcome.lookup_wait_s)
        add_span(vllm_request, outcome.began_ns, outcome.ended_ns, fields)

    # Declined tokens.

    def take_declined(self) -> list[tuple[str, str, int]]:
        """The operation, the reason and the tokens since the last call."""
        taken, self._declined = self._declined, collections.Counter()
        return [(what, reason.label, tokens) for (what, reason), tokens in taken.items()]

    def count_declined(self, operation: str, reason: Reason, tokens: int) -> None:
        if tokens <= 0:
            return
        self._declined[operation, reason] += tokens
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

    def _declined_loads(self, request: TrackedRequest) -> Iterator[tuple[Reason, int]]:
        """The tokens after its load that are left out for each reason. A count may be 0 or less."""
        prompt, options, cached = request.prompt, self._options, request.load.stop
        rest = range(cached, prompt.rules.reusable(prompt.request.num_tokens))
        if not options.is_consumer:
            yield Reason.ROLE, len(rest)
        elif skips_reading(prompt.request):
            yield Reason.REQUEST, len(rest)
        elif request.own_hit % prompt.rules.step:
            yield Reason.UNALIGNED_HIT, len(rest)
        else:
            yield from self._unkeyed(prompt, rest)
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

    def _count_declined_saves(self, request: TrackedRequest) -> None:
        computed = request.outcome.to_compute
        if computed is None or request.prompt.has_failed_check:  # That has its own warning.
            return
        prompt, rules = request.prompt, request.prompt.rules
        whole = range(computed.start, rules.floor(computed.stop - rules.lookahead))
        saved = prompt.offered.saved_tokens
        is_short = whole.stop == 0 and rules.last_point(computed.stop) == 0
        if not self._options.is_producer:
            self.count_declined("save", Reason.ROLE, len(whole))
        elif not self._may_save:
            self.count_declined("save", Reason.UNSAFE_ENGINE, len(whole))
        elif is_short and saved < rules.step:  # Its reply can fill the block.
            self.count_declined("save", Reason.SHORT_PROMPT, len(computed))
        elif prompt.progress.basis is Basis.UNKNOWN:
            self.count_declined("save", Reason.UNKNOWN_ORIGIN, whole.stop - max(whole.start, saved))
        else:
            for reason, tokens in self._unkeyed(prompt, whole):
                self.count_declined("save", reason, tokens)
            keyed = min(whole.stop, prompt.shareable())
            allowed = max(whole.start, prompt.last_savable_point())
            self.count_declined("save", Reason.REQUEST_LIMIT, keyed - allowed)

    def _unkeyed(self, prompt: Prompt, tokens: range) -> Iterator[tuple[Reason, int]]:
        if prompt.adapter and not prompt.named_adapter():
            yield Reason.ADAPTER, len(tokens)
        elif prompt.request.mm_features and self._options.media_refusal:
            yield self._options.media_refusal, tokens.stop - max(tokens.start, prompt.shareable())


@never_raises
def _why_no_more(request: TrackedRequest, declined: list[Reason]) -> Stop | Reason:
    prompt, cached = request.prompt, request.load.stop
    loadable = prompt.rules.last_point(prompt.request.num_tokens)
    if loadable == 0:
        return Reason.SHORT_PROMPT
    if cached >= loadable:
        return Stop.COMPLETE
    for reason in _DECISIVE:
        if reason in declined:
            return reason
    search, hit = request.search, request.hit
    if search is None or hit is None or hit.tokens >= search.tokens.stop:
        return declined[0] if declined else Stop.ENGINE_CHOICE
    if hit.tokens > cached:  # For example, another connector supplies the request.
        return Stop.ENGINE_CHOICE
    if search.timed_out:
        return Stop.DEADLINE
    if search.has_failed:
        return Stop.UNAVAILABLE
    if search.was_limited:
        return Stop.BUDGET
    if hit.seen_tokens > cached:
        return Stop.NO_WINDOW_OR_STATE
    return Stop.NOT_CACHED
