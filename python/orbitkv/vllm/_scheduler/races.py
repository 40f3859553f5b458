"""Uses the GPU and a slow source at once for one long hit. That is called a race.

vLLM prefills the hit from its head while the manager reads it into the pool from its end. Where the
two meet, the request returns to vLLM's queue. vLLM then finds the head in its own prefix cache, and
asks for the rest, which is an ordinary hit. So estimates only size the steps of the prefill:

1. A request of which no step is under way is never held back by its own race.
2. A race holds back later requests once, and until a deadline.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping

from ..._client.errors import Error
from .._internals.racing import PrefillControl
from .._internals.scheduling import has_streaming_input
from .batching import Batching
from .managers import Managers
from .race import Phase, Race
from .request import IN_BATCH, LOADERS, State, TrackedRequest
from .search import Hit
from .step_times import StepTimes

_MAX_RACES = 4
# A race must save this much over a prefill and over a load, and twice the time of a join.
_MIN_GAIN_S = 0.2
# The steps that it takes to stop, to load and to go on.
_JOIN_STEPS = 3
# Later requests give way for the expected time until the join, and for this and four joins more.
_PATIENCE_S = 0.15


class Races:
    """Without a `control` it starts none.

    `count` takes the tokens of a raced hit that were computed. `requeued` is told of a request that
    has returned to vLLM's queue.
    """

    def __init__(
        self,
        control: PrefillControl | None,
        managers: Managers,
        batching: Batching,
        times: StepTimes,
        requests: Mapping[str, TrackedRequest],
        count: Callable[[int], None],
        requeued: Callable[[TrackedRequest], None],
    ) -> None:
        self._control, self._managers, self._batching = control, managers, batching
        self._times, self._requests = times, requests
        self._count, self._requeued = count, requeued
        self._races: dict[str, Race] = {}  # by request id, in the order of their reads
        if control:
            control.before_each_step(self._before_step)

    def start(self, race: Race, wait_s: float, backlog_tokens: int) -> bool:
        """Whether it is worth its steps, and has begun. The source is busy for `wait_s`."""
        request, tokens = race.request, race.tokens
        if self._control is None or not _may_race(request) or len(self._races) == _MAX_RACES:
            return False
        assert not request.is_racing
        backlog_s = backlog_tokens * self._prefill_s(tokens) / len(tokens)
        race.meeting = self._meeting(race, tokens.start, backlog_s - wait_s)
        gain_s = min(
            self._prefill_s(range(race.meeting, tokens.stop)),
            (race.meeting - tokens.start) * race.token_s,
        )
        if gain_s <= max(_MIN_GAIN_S, 2 * self._join_s()):
            return False
        try:
            race.start_reads(self._managers.ask)
        except Error:
            race.end_reads()
            return False
        self._races[request.id], request.is_racing = race, True
        self._control.set_clip(self._clip)
        self._poll()
        return True

    def follow(self, request: TrackedRequest) -> None:
        """The request has entered another state, and its outcome has followed."""
        if race := self._races.get(request.id):
            self._advance(race, request.state)
        if self._control and request.has_raced and request.state is not State.ENDED:
            loaded = request.outcome.loaded
            if request.state in LOADERS and not request.outcome.is_complete:
                loaded += len(request.uncounted(len(request.load)))
            self._control.set_loaded_tokens(request.prompt.request, loaded)

    def _advance(self, race: Race, state: State) -> None:
        load, is_admitted = race.request.load, state in (State.LOADING, *IN_BATCH)
        if state is State.ENDED or (state is State.QUEUED and race.phase is not Phase.JOINING):
            self._end(race)
        elif race.phase is Phase.WAITING and is_admitted:
            race.phase = Phase.COMPUTING
            race.uncached_tokens = len(range(max(load.stop, race.tokens.start), race.tokens.stop))
        elif race.phase is Phase.JOINING and state is not State.QUEUED:
            race.end_reads()  # Its search has joined the read under way.
            if is_admitted:
                self._join(race)

    def _join(self, race: Race) -> None:
        assert self._control is not None
        request, race.phase = race.request, Phase.JOINED
        loaded = range(request.load.start, min(request.load.stop, race.tokens.stop))
        self._count(max(race.uncached_tokens - len(loaded), 0))
        race.uncached_tokens = 0
        if tail := request.uncounted(len(request.load)):
            self._control.count_load(request.tokens_by_source(tail))

    def _end(self, race: Race) -> None:
        race.end_reads()
        self._count(race.uncached_tokens)
        del self._races[race.request.id]
        race.request.is_racing = False
        self._poll()
        if not self._races and self._control:
            self._control.set_clip(None)

    # Steps.

    def _poll(self) -> None:
        now_s = time.monotonic()
        for race in self._races.values():
            race.poll(now_s)
            if race.is_reading:
                return

    def _before_step(self) -> None:
        if not self._races:
            return
        self._poll()
        for race in list(self._races.values()):
            request = race.request.prompt.request
            if race.phase is Phase.JOINED and race.request.state in IN_BATCH:
                self._end(race)  # Its first token has had a step without long prefills.
            if race.phase not in (Phase.COMPUTING, Phase.CLOSING):
                continue
            # A paused engine would not admit the request again, although it should finish.
            if request.status.name == "PREEMPTED" or self._batching.is_paused():
                self._end(race)
            elif race.request.state is not State.RUNNING:
                continue
            elif request.status.name != "RUNNING":  # Another connector is loading its own hit.
                self._end(race)
            elif not request.num_in_flight_tokens:
                self._join_if_met(race, max(request.num_computed_tokens, race.tokens.start))

    def _join_if_met(self, race: Race, computed: int) -> None:
        meeting = self._meeting(race, computed, 0)
        if not self._is_worth_a_join(race, meeting):
            self._end(race)
            return
        if race.is_reading:  # Would another step close the gap much sooner than the reads?
            step_s = self._times.decode_s + self._prefill_s(range(computed, meeting))
            has_met = self._read_s(race, computed) <= step_s + self._times.decode_s
        else:
            has_met = race.front <= computed
        if not has_met:
            return
        assert self._control is not None
        request = race.request
        race.phase, request.has_raced = Phase.JOINING, True
        request.prefetched = Hit(
            race.tokens.start, race.tokens.stop, race.tokens.stop, race.sources
        )
        race.first_until_s = self._deadline_s(time.monotonic())
        self._control.requeue(request.prompt.request)
        self._requeued(request)

    def _clip(self, request_id: str, computed: int, tokens: int) -> int:
        """How many of these tokens the next step should compute."""
        if self._gives_way(request_id, range(computed, computed + tokens)):
            return 0
        race = self._races.get(request_id)
        if race is None or race.phase in (Phase.JOINING, Phase.JOINED):
            return tokens
        now_s, step = time.monotonic(), race.request.prompt.rules.step
        is_busy = race.request.prompt.request.num_in_flight_tokens > 0
        if is_busy and race.phase is Phase.CLOSING:
            return 0  # More is known when that step has ended.
        busy_s = max(race.gpu_free_s - now_s, 0) if is_busy else 0
        race.meeting = self._meeting(race, computed, busy_s)
        if race.meeting < computed + tokens and self._is_worth_a_join(race, race.meeting):
            head = range(computed, race.meeting + -race.meeting % step)
            is_short = self._prefill_s(head) <= 2 * self._times.decode_s
            tokens = 0 if is_busy and is_short else min(max(len(head), step), tokens)
            if race.phase is Phase.COMPUTING:
                race.phase = Phase.CLOSING
            if race.first_until_s is None:
                race.first_until_s = self._deadline_s(now_s + busy_s + self._prefill_s(head))
        if tokens:
            step_s = self._times.decode_s + self._prefill_s(range(computed, computed + tokens))
            race.gpu_free_s = now_s + busy_s + step_s
        return tokens

    def _gives_way(self, request_id: str, tokens: range) -> bool:
        """A long step of a later request would delay an earlier one that is about to join."""
        request, now_s = self._requests.get(request_id), time.monotonic()
        if request is None or self._prefill_s(tokens) < 2 * self._times.decode_s:
            return False
        return any(
            race.request.rank < request.rank and now_s < (race.first_until_s or 0)
            for race in self._races.values()
        )

    # Estimates.

    def _meeting(self, race: Race, computed: int, busy_s: float) -> int:
        """Where a prefill that begins after `busy_s` meets the reads."""
        low, high = computed, max(round(race.front), computed)
        if race.request.is_racing and not race.is_reading:
            return high
        while low < high:
            middle = (low + high) // 2
            gpu_s = busy_s + self._times.decode_s + self._prefill_s(range(computed, middle))
            if gpu_s < self._read_s(race, middle):
                low = middle + 1
            else:
                high = middle
        return low

    def _read_s(self, race: Race, token: int) -> float:
        """Until the pool has the hit from that token on. The earlier races read first."""
        seconds = max(race.front - token, 0) * race.token_s
        for earlier in self._races.values():
            if earlier is race:
                break
            if earlier.is_reading:
                seconds += max(earlier.front - earlier.meeting, 0) * earlier.token_s
        return seconds

    def _is_worth_a_join(self, race: Race, meeting: int) -> bool:
        return self._prefill_s(range(meeting, race.tokens.stop)) > self._join_s()

    def _deadline_s(self, join_at_s: float) -> float:
        return join_at_s + _PATIENCE_S + 4 * self._join_s()

    def _join_s(self) -> float:
        return _JOIN_STEPS * self._times.decode_s

    def _prefill_s(self, tokens: range) -> float:
        return self._times.prefills.seconds(tokens)


def _may_race(tracked: TrackedRequest) -> bool:
    """Only before its first step. Its two loads together might exceed a limit of its own."""
    request = tracked.prompt.request
    if tracked.has_raced or request.num_preemptions or request.mm_features:
        return False
    return not has_streaming_input(request) and tracked.prompt.max_load_tokens >= request.num_tokens
