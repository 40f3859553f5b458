"""Works ahead for the requests that wait at the head of vLLM's queue. Nothing waits for it.

The hits of QUEUED requests are prefetched into the pools, in the order in which vLLM will ask for
them. A prefetch pins nothing. So that its blocks are still there when they are needed, only a
limited number of bytes is read ahead. So that it sees what earlier requests have saved, only a
limited number of requests is.

The hit of an ANSWERED request can become longer while it waits. One question rechecks the first
missing blocks of all of them. A key causes at most one new search, because a listed block may be
unreadable.
"""

from __future__ import annotations

import bisect
import itertools
import math
from collections.abc import Callable

from ..._client.cache import Source
from ..._client.chains import Chain
from ..._client.errors import Error, RateLimitedLog
from .managers import Managers, Probe
from .queue import Queue
from .request import State, TrackedRequest
from .search import MAX_PREFETCHES, Search

# Or as many as a batch has, if that is more.
_REQUESTS_AHEAD = 64
# All engines on one manager together read this part of its pool ahead.
_READ_AHEAD_DIVISOR = 4
# While the local manager is away and others serve. This suits eight engines on 8 GiB.
_DEFAULT_READ_AHEAD_BYTES = 256 << 20
_MAX_RECHECKED_KEYS = 1024

# (group, key)
_Block = tuple[int, bytes]


class Lookahead:
    """`wanted` gives the tokens that a request would load after an own hit of so many."""

    def __init__(
        self, queue: Queue, managers: Managers, wanted: Callable[[TrackedRequest, int], range]
    ) -> None:
        self._queue, self._managers, self._wanted = queue, managers, wanted
        self._max_ahead = _REQUESTS_AHEAD
        if _REQUESTS_AHEAD < queue.batching.places < math.inf:
            self._max_ahead = int(queue.batching.places)
        self._ahead: list[TrackedRequest] = []  # with an open or an ended prefetch
        self._recheck = Probe(managers)
        self._rechecked: list[_Block] = []  # in the order of that question
        self._log = RateLimitedLog()

    def step(self) -> None:
        """Call it at the end of each step. A new search has joined its prefetch's reads by then."""
        for request in self._ahead:
            if request.prefetch:
                self._poll(request, request.prefetch)
        self._ahead = [request for request in self._ahead if request.state is State.QUEUED]
        if self._queue[State.QUEUED]:
            self._start_prefetches()
        if not self._recheck:
            self._start_recheck()

    # Prefetches.

    def _start_prefetches(self) -> None:
        open_count = sum(1 for request in self._ahead if request.prefetch)
        count = min(MAX_PREFETCHES - open_count, self._max_ahead - len(self._ahead))
        head = self._queue[State.QUEUED][: self._max_ahead]
        requests = [request for request in head if request.awaits_prefetch][:count]
        if not requests or (limit := self._read_ahead_bytes()) == 0:
            return
        for request in requests:
            if request.prompt.awaits_adapter():
                continue
            # A request that has found no room is not measured again in every step.
            if not self._has_room(request, limit):
                return
            tokens = self._tokens_within(request, limit)
            request.prefetch_bytes = self._managers.bytes_of(request.prompt.rules, tokens)
            if not self._has_room(request, limit):
                return
            self._ahead.append(request)
            request.awaits_prefetch = False
            if tokens:
                request.prefetch = Search(self._managers, request.prompt, tokens, is_prefetch=True)
                self._poll(request, request.prefetch)

    def _read_ahead_bytes(self) -> int:
        """This engine's limit. It changes as managers and other engines come and go."""
        capacity = self._managers.local.cache.capacity()
        if capacity is None:
            return _DEFAULT_READ_AHEAD_BYTES if self._managers.are_several else 0
        own = 1 + len(self._managers.geometry.first_slots)  # the scheduler's and ranks' connections
        return capacity.pool_bytes // _READ_AHEAD_DIVISOR * own // max(capacity.connections, own)

    def _has_room(self, request: TrackedRequest, limit: int) -> bool:
        used = sum(each.prefetch_bytes for each in self._ahead)
        return used + min(request.prefetch_bytes, limit) <= limit

    def _tokens_within(self, request: TrackedRequest, limit: int) -> range:
        """Of a prompt that exceeds the whole limit, only the beginning is read ahead."""
        prompt, rules = request.prompt, request.prompt.rules
        tokens = self._wanted(request, rules.floor(self._queue.batching.own_hit_of(prompt.request)))
        lengths = range(rules.step, len(tokens) + 1, rules.step)
        steps = bisect.bisect(
            lengths, limit, key=lambda n: self._managers.bytes_of(rules, tokens[:n])
        )
        return tokens[: steps * rules.step]

    def _poll(self, request: TrackedRequest, prefetch: Search) -> None:
        hit = None
        try:
            if request.state is State.QUEUED and (hit := prefetch.poll()) is None:
                return
        except Error as error:
            self._log.warn("a prefetch failed: %s", error)
        prefetch.close()
        request.prefetch, request.prefetch_bytes = None, 0
        if hit and hit.seen_tokens > hit.start:
            request.prefetched = hit
            tokens = range(hit.start, hit.seen_tokens)
            request.prefetch_bytes = self._managers.bytes_of(request.prompt.rules, tokens)

    # Rechecks.

    def _start_recheck(self) -> None:
        missing = itertools.chain(*map(_missing_blocks, self._queue[State.ANSWERED]))
        self._rechecked = sorted([*dict.fromkeys(missing)][:_MAX_RECHECKED_KEYS])
        keys: dict[int, Chain] = {}
        for group, key in self._rechecked:
            keys.setdefault(group, Chain()).add(Chain([key]))
        if keys:
            self._recheck.ask(keys)

    def take_grown(self) -> list[TrackedRequest]:
        """The requests that should search again."""
        if not self._queue[State.ANSWERED]:
            self._recheck.close()
        sources = zip(self._rechecked, b"".join(self._recheck.poll()), strict=False)
        found = {block for block, source in sources if source != Source.MISS}
        grown = []
        for request in self._queue[State.ANSWERED] if found else ():
            if blocks := found.intersection(_missing_blocks(request)):
                request.rechecked |= blocks
                grown.append(request)
        return grown


def _missing_blocks(request: TrackedRequest) -> list[_Block]:
    """The block after the known prefix, and the windows and states at its end if it lacked them.

    There are none if the blocks that follow its hit are known, and too slow.
    """
    prompt, rules, search, hit = request.prompt, request.prompt.rules, request.search, request.hit
    if search is None or search.timed_out or hit is None or hit.skipped_tokens:
        return []
    known = max(hit.seen_tokens, rules.floor(request.own_hit))
    ends = {}
    if known + rules.step <= search.tokens.stop:
        ends[rules.chains[0]] = known + rules.step
    if max(hit.tokens, request.own_hit) < known:
        ends.update(dict.fromkeys(rules.tails, known))
    return [
        (group, key)
        for group, end in ends.items()
        for key in prompt.keys(group, rules.groups[group].blocks(end)[-1:])
        if (group, key) not in request.rechecked
    ]
