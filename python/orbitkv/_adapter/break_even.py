"""Decides whether a hit on an SSD, a peer or the shared tier is loaded or recomputed.

It knows no engine and reads no clock. Whatever is unknown favours the load. README.md has a worked
example.
"""

from __future__ import annotations

import bisect
import math
from collections.abc import Sequence
from typing import NamedTuple

OPTION = "orbitkv.recompute_slow_hits"

# A shorter hit must be this much faster.
_MARGIN = 1.1
# Reads that are so many times faster than the prefill never give way to this engine's own reads.
_FAST = 2
# A source that is skipped is read in the background for so long, at most once in each pause.
_PROBE_S, _PROBE_PAUSE_S = 0.1, 1.0
# Prefills whose positions differ by less than about a quarter share a measurement.
_BUCKETS_PER_DOUBLING = 3


class Read(NamedTuple):
    """Bytes of a hit that come from one source, with the manager's forecast for it."""

    source: int
    nbytes: int
    bytes_per_s: float
    ready_s: float  # the time at which the reads that were under way will have ended


class Cut(NamedTuple):
    """A point at which the engine can resume, and all measured reads that this takes."""

    tokens: int
    reads: Sequence[Read] = ()


class Choice(NamedTuple):
    tokens: int  # to load up to; the rest of the hit is recomputed
    probe: float = 0  # the part of that rest to prefetch, so that its source is measured again


class PrefillTimes:
    """The seconds for a token, which grow with its position in the prompt because of attention."""

    def __init__(self) -> None:
        # By bucket: the last two measurements, each the seconds for a token and its position.
        self._measured: dict[int, list[tuple[float, float]]] = {}
        self._curve: list[tuple[float, float]] = []  # position and seconds, by position

    def note(self, tokens: int, position: float, seconds: float) -> None:
        """A step has prefilled so many tokens, at this mean position."""
        assert tokens > 0 and position > 0
        if seconds <= 0:
            return
        bucket = round(_BUCKETS_PER_DOUBLING * math.log2(position))
        earlier = self._measured.get(bucket, [])[-1:]
        self._measured[bucket] = [*earlier, (seconds / tokens, position)]
        # The faster one counts. If it is too fast, the prefills that it causes correct it. Nothing
        # would correct one that is too slow, such as that of a step that compiled a kernel.
        fastest = map(min, self._measured.values())
        self._curve = sorted((at, token_s) for token_s, at in fastest)

    def seconds(self, tokens: range) -> float:
        """Infinite before the first measurement."""
        if not tokens:
            return 0
        return len(tokens) * self.token_s((tokens.start + tokens.stop) / 2)

    def token_s_near(self, position: float) -> float | None:
        """None unless it has measured within a factor of two. No single slow step decides it."""
        is_near = any(position / 2 <= at <= 2 * position for at, _ in self._curve)
        if not is_near or sum(map(len, self._measured.values())) < 2:
            return None
        at_most_s = min(token_s * max(position / at, 1) for at, token_s in self._curve)
        return min(at_most_s, self.token_s(min(position, self._curve[-1][0])))

    def token_s(self, position: float) -> float:
        curve = self._curve
        if not curve:
            return math.inf
        (first_at, first_s), (last_at, last_s) = curve[0], curve[-1]
        if position <= first_at:
            return first_s
        if position < last_at:
            place = bisect.bisect(curve, (position,))
            (low_at, low_s), (high_at, high_s) = curve[place - 1 : place + 1]
            return low_s + (high_s - low_s) * (position - low_at) / (high_at - low_at)
        steepest = last_s / last_at  # if attention took all of the time
        if last_at < 2 * first_at:
            return steepest * position
        slope = min(max((last_s - first_s) / (last_at - first_at), 0), steepest)
        return last_s + slope * (position - last_at)


class BreakEven:
    """One for each engine. Tell `prefills` of its steps, and pass min_rate() to each lease.

    If the manager declines that lease, ask choose() and lease up to its answer, without a rate.
    """

    def __init__(self) -> None:
        self.prefills = PrefillTimes()
        # By source, of which a manager has at most 256: when the reads that were chosen will end.
        # The manager's forecasts lack those that have not begun.
        self._own_reads_end_s: dict[int, float] = {}

    def min_rate(self, tokens: range, nbytes: int) -> int:
        """The bytes per second above which every prefix of this hit loads. 0 stands for any."""
        return int(nbytes / (len(tokens) * self.prefills.token_s(tokens.start))) if tokens else 0

    def choose(
        self, cuts: Sequence[Cut], now_s: float, backlog_tokens: int = 0, delay_s: float = 0
    ) -> Choice:
        """`cuts` are ordered by their tokens, and the last is the whole hit.

        The engine must prefill `backlog_tokens` for other requests first. `delay_s` is what a load
        takes besides its reads, such as the steps until the engine notices its end.
        """
        whole = cuts[-1]
        assert [cut.tokens for cut in cuts] == sorted({cut.tokens for cut in cuts})
        near_tokens = max((cut.tokens for cut in cuts if not cut.reads), default=cuts[0].tokens)
        far = range(near_tokens, whole.tokens)
        if not far or math.isinf(far_s := self.prefills.seconds(far)):
            return Choice(whole.tokens)
        is_fast = _FAST * transfer_s(whole.reads) <= far_s
        backlog_s = backlog_tokens * far_s / len(far)

        def ttft_s(cut: Cut) -> float:
            load_s = self._wait_s(cut.reads, now_s, is_fast) + transfer_s(cut.reads)
            if cut.reads and not is_fast:
                load_s += delay_s
            return max(load_s, backlog_s) + self.prefills.seconds(range(cut.tokens, whole.tokens))

        best = whole
        for cut in reversed(cuts[:-1]):
            if _MARGIN * ttft_s(cut) < ttft_s(best):
                best = cut
        for read in best.reads:
            begin_s = max(self._own_reads_end_s.get(read.source, now_s), now_s)
            self._own_reads_end_s[read.source] = begin_s + transfer_s([read])
        if best is whole:
            return Choice(whole.tokens)
        return Choice(best.tokens, self._probe(whole, best, now_s))

    def _wait_s(self, reads: Sequence[Read], now_s: float, is_fast: bool) -> float:
        """The sources work through their queues at the same time."""
        waits = [0.0]
        for read in reads:
            own_s = max(self._own_reads_end_s.get(read.source, now_s) - now_s, 0)
            if is_fast:  # Without the cache, it would wait longer for those requests' prefills.
                waits.append(read.ready_s - now_s - own_s)
            else:
                waits.append(max(read.ready_s - now_s, own_s))
        return max(waits)

    def _probe(self, whole: Cut, chosen: Cut, now_s: float) -> float:
        """Only the source that follows the chosen cut, because a prefix is read in order."""
        skipped = [read for read in whole.reads if read not in chosen.reads]
        if not skipped:
            return 0
        source = skipped[0].source
        if now_s < self._own_reads_end_s.get(source, -math.inf) + _PROBE_PAUSE_S:
            return 0
        self._own_reads_end_s[source] = now_s
        return min(_PROBE_S / transfer_s(skipped), 1)


def transfer_s(reads: Sequence[Read]) -> float:
    return sum(read.nbytes / read.bytes_per_s for read in reads)
