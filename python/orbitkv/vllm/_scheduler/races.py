"""Uses the GPU and a slow source at once for one long hit. That is called a race.

vLLM prefills the hit from its head while the manager reads it into the pool from its end. Where the
two meet, the request returns to vLLM's queue. vLLM then finds the head in its own prefix cache, and
asks for the rest, which is an ordinary hit. So estimates only size the steps of the prefill:

1. A request of which no step is under way is never held back by its own race.
2. A race holds back later requests once, and until a deadline.

Nothing notifies a race. This file looks at their requests before and after vLLM plans a step.
"""

from __future__ import annotations

import collections
import enum
import math
import time
from collections.abc import Callable, Sequence

from ..._adapter.break_even import Cut, transfer_s
from ..._adapter.hints import Hint
from ..._adapter.reasons import Reason
from ..._client.cache import Source
from ..._client.errors import Error
from .._common.hosts import Answer
from .._common.messages import Question
from .._internals.racing import PrefillControl
from .._internals.scheduling import has_streaming_input
from .costs import CostModel
from .managers import Managers
from .outcomes import Outcomes
from .queue import Queue
from .request import IN_BATCH, LOADERS, State, TrackedRequest
from .search import Hit

_MAX_RACES = 4
# A race must save this much over a prefill and over a load, and twice the time of a join.
_MIN_GAIN_S = 0.2
# The steps that it takes to stop, to load and to go on.
_JOIN_STEPS = 3
# Later requests give way for the expected time until the join, and for this and four joins more.
_PATIENCE_S = 0.15
# A prefetch reads from its first key on, so the hit is divided. The manager serves the parts one
# after another, also during a long step. Each takes one of the connection's 256 requests.
_MAX_PARTS = 32
# A part should take much longer than its round trips.
_MIN_PART_S = 0.025


class Phase(enum.Enum):
    WAITING = enum.auto()  # vLLM has not admitted the request.
    COMPUTING = enum.auto()
    CLOSING = enum.auto()  # Its latest step ends where it should meet the reads.
    JOINING = enum.auto()  # It has returned to vLLM's queue, to load the rest.
    JOINED = enum.auto()  # That load is admitted.


class Race:
    """`hit` is the part that is raced, and `token_s` the time in which a token of it is read."""

    def __init__(self, request: TrackedRequest, hit: Hit, token_s: float) -> None:
        self.request, self.hit, self.tokens = request, hit, range(hit.start, hit.tokens)
        self.phase = Phase.WAITING
        self.token_s = self._forecast_token_s = token_s
        self.front = float(hit.tokens)  # The pool probably has the tokens from here on.
        self.meeting = hit.start  # as last predicted
        self.gpu_free_s = 0.0  # when its steps under way will have ended
        self.first_until_s: float | None = None  # Later requests give way to it until then.
        self.uncached_tokens = 0  # of `tokens`, when it was admitted
        self._parts: collections.deque[tuple[range, Answer]] = collections.deque()
        self._arrived = hit.tokens  # The pool has had the tokens from here on.
        self._reading_since_s: float | None = None

    @property
    def is_reading(self) -> bool:
        return bool(self._parts)

    def start_reads(self, ask: Callable[[Question], Answer]) -> None:
        prompt, step = self.request.prompt, self.request.prompt.rules.step
        count = min(math.ceil(len(self.tokens) * self.token_s / _MIN_PART_S), _MAX_PARTS)
        size = math.ceil(len(self.tokens) / step / count) * step
        for end in range(self.tokens.stop, self.tokens.start, -size):
            part = range(max(end - size, self.tokens.start), end)
            keys = prompt.keys(0, range(part.start // step, part.stop // step))
            self._parts.append((part, ask(Question({0: keys}, True, hint=Hint("prefetch")))))

    def poll(self, now_s: float) -> None:
        """Call it once the earlier races have ended their reads."""
        try:
            while self._parts and (found := self._parts[0][1].poll()) is not None:
                if Source.MISS in found[0]:
                    self.end_reads()
                    return
                part, answer = self._parts.popleft()
                answer.close()
                self._arrived = part.start
        except Error:  # The engine then computes up to what has arrived.
            self.end_reads()
        if not self._parts:
            self.front = self._arrived
        elif self._reading_since_s is None:
            self._reading_since_s = now_s
        elif (seconds := now_s - self._reading_since_s) > 0:
            # Only whole parts show, so the forecast holds for as long as it fits them.
            known = self.tokens.stop - self._arrived
            read = min(max(seconds / self._forecast_token_s, known), known + len(self._parts[0][0]))
            self.front, self.token_s = self.tokens.stop - read, seconds / read

    def end_reads(self) -> None:
        self.front = self._arrived
        while self._parts:
            self._parts.pop()[1].close()


class Races:
    """`requeued` is told of a request that has returned to vLLM's queue."""

    def __init__(
        self,
        control: PrefillControl,
        managers: Managers,
        costs: CostModel,
        outcomes: Outcomes,
        queue: Queue,
        requeued: Callable[[TrackedRequest], None],
    ) -> None:
        self._control, self._managers, self._costs = control, managers, costs
        self._outcomes, self._queue, self._requeued = outcomes, queue, requeued
        self._prefill_s = costs.prefills.seconds
        self._races: dict[str, Race] = {}  # by request id, in the order of their reads
        control.around_each_step(self._before_step, self._follow)

    def skip(self, request: TrackedRequest, hit: Hit, cuts: Sequence[Cut]) -> range:
        """In place of CostModel.skip(). The search skips the part of the hit that is raced."""
        near, reads = [cut.tokens for cut in cuts if not cut.reads], cuts[-1].reads
        if not request.outcome.has_run and request.id in self._races:  # It has searched again.
            self._end(self._races[request.id])
        if near and reads and _may_race(request) and len(self._races) < _MAX_RACES:
            sources = hit.sources[(near[-1] - hit.start) // request.prompt.rules.step :]
            far = Hit(near[-1], hit.tokens, hit.tokens, sources)
            race = Race(request, far, transfer_s(reads) / (far.tokens - far.start))
            wait_s = max(max(read.ready_s for read in reads) - time.monotonic(), 0)
            if self._start(race, wait_s, self._costs.backlog_tokens(request)):
                return race.tokens
        return self._costs.skip(request, hit, cuts)

    def _start(self, race: Race, wait_s: float, backlog_tokens: int) -> bool:
        """Whether it is worth its steps, and has begun. The source is busy for `wait_s`."""
        request, tokens = race.request, race.tokens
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
        self._races[request.id], request.outcome.stays_open = race, True
        self._control.set_clip(self._clip)
        self._poll()
        return True

    def _end(self, race: Race) -> None:
        race.end_reads()
        self._outcomes.count_declined("load", Reason.SLOW_SOURCE, race.uncached_tokens)
        race.request.outcome.stays_open = False
        self._outcomes.complete(race.request)
        del self._races[race.request.id]
        self._poll()
        if not self._races:
            self._control.set_clip(None)

    # Steps.

    def _poll(self) -> None:
        now_s = time.monotonic()
        for race in self._races.values():
            race.poll(now_s)
            if race.is_reading:
                return

    def _follow(self) -> None:
        for race in list(self._races.values()):
            request, state = race.request, race.request.state
            is_admitted = state in (*LOADERS, State.RUNNING)
            if state is State.ENDED or (state is State.QUEUED and request.outcome.stays_open):
                self._end(race)
            elif race.phase is Phase.WAITING and is_admitted and not request.skipped_tokens:
                self._end(race)  # It has searched again, or vLLM has the raced tokens by now.
            elif race.phase is Phase.WAITING and is_admitted:
                race.phase, first = Phase.COMPUTING, max(request.load.stop, race.tokens.start)
                race.uncached_tokens = len(range(first, race.tokens.stop))
            elif race.phase is Phase.JOINING and state is not State.QUEUED:
                race.end_reads()  # Its search has joined the read under way.
                if is_admitted:
                    self._join(race)
            if race.phase is Phase.JOINED and state is not State.ENDED:  # The load may yet fail.
                loaded = request.outcome.loaded
                if state in LOADERS:
                    loaded += len(request.uncounted(len(request.load)))
                self._control.set_loaded_tokens(request.prompt.request, loaded)

    def _join(self, race: Race) -> None:
        request, race.phase = race.request, Phase.JOINED
        loaded = range(request.load.start, min(request.load.stop, race.tokens.stop))
        computed, race.uncached_tokens = race.uncached_tokens - len(loaded), 0
        self._outcomes.count_declined("load", Reason.SLOW_SOURCE, computed)
        self._control.forget_preemption(request.prompt.request)
        if tail := request.uncounted(len(request.load)):
            self._control.count_load(request.tokens_by_source(tail))

    def _before_step(self) -> None:
        self._follow()
        self._poll()
        for race in list(self._races.values()):
            request = race.request.prompt.request
            if race.phase is Phase.JOINED and race.request.state in IN_BATCH:
                race.first_until_s = 0  # Its first token has had a step without long prefills.
            if race.phase is Phase.JOINED and race.request.outcome.is_complete:
                self._end(race)
            if race.phase not in (Phase.COMPUTING, Phase.CLOSING):
                continue
            # A paused engine would not admit the request again, although it should finish.
            if request.status.name == "PREEMPTED" or self._queue.batching.is_paused():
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
            step_s = self._costs.decode_s + self._prefill_s(range(computed, meeting))
            has_met = self._read_s(race, computed) <= step_s + self._costs.decode_s
        else:
            has_met = race.front <= computed
        if not has_met:
            return
        request, race.phase = race.request, Phase.JOINING
        request.prefetched, request.outcome.stays_open = race.hit, False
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
            is_short = self._prefill_s(head) <= 2 * self._costs.decode_s
            tokens = 0 if is_busy and is_short else min(max(len(head), step), tokens)
            if race.phase is Phase.COMPUTING:
                race.phase = Phase.CLOSING
            if race.first_until_s is None:
                race.first_until_s = self._deadline_s(now_s + busy_s + self._prefill_s(head))
        if tokens:
            step_s = self._costs.decode_s + self._prefill_s(range(computed, computed + tokens))
            race.gpu_free_s = now_s + busy_s + step_s
        return tokens

    def _gives_way(self, request_id: str, tokens: range) -> bool:
        """A long step of a later request would delay an earlier one that is about to join."""
        request, now_s = self._queue.requests.get(request_id), time.monotonic()
        if request is None or self._prefill_s(tokens) < 2 * self._costs.decode_s:
            return False
        return any(
            race.request.rank < request.rank and now_s < (race.first_until_s or 0)
            for race in self._races.values()
        )

    # Estimates.

    def _meeting(self, race: Race, computed: int, busy_s: float) -> int:
        """Where a prefill that begins after `busy_s` meets the reads."""
        low, high = computed, max(round(race.front), computed)
        if race.request.id in self._races and not race.is_reading:
            return high
        while low < high:
            middle = (low + high) // 2
            gpu_s = busy_s + self._costs.decode_s + self._prefill_s(range(computed, middle))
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
        return _JOIN_STEPS * self._costs.decode_s


def _may_race(tracked: TrackedRequest) -> bool:
    """Only before its first step. Its two loads together might exceed a limit of its own."""
    request = tracked.prompt.request
    if tracked.outcome.has_run or request.num_preemptions or request.mm_features:
        return False
    return not has_streaming_input(request) and tracked.prompt.max_load_tokens >= request.num_tokens
