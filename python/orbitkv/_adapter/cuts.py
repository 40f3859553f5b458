"""Lists the points at which a hit could end, with the reads that each takes, for break_even.py."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from .._client.cache import Source
from .._client.forecasts import Forecast
from .._client.groups import Group, longest_hit
from .break_even import Cut, Read

_FAR = Source.SSD, Source.PEER


class Located(NamedTuple):
    """The blocks of one group of layers, from the hit's first token on."""

    group: Group
    block_bytes: int
    sources: bytes
    forecasts: Sequence[Forecast]


def cuts_of(
    located: Sequence[Located], start: int, step: int, asked_s: float, shortest: int = 0
) -> list[Cut]:
    """The whole hit, and the longest one before each change of the source.

    The engine has the tokens before `start`, and resumes at multiples of `step`. The forecasts were
    made at `asked_s`. Only the whole hit may have fewer tokens than `shortest`.
    """
    whole = _longest_within(located, start, step, None)
    limits = {start}
    for each in located:
        if each.group.rule == "prefix":
            limits.update(start + each.group.block_tokens * n for n in _first_far_blocks(each))
    points = {_longest_within(located, start, step, limit) for limit in limits if limit < whole}
    points = {tokens for tokens in points if tokens >= shortest}
    if start < shortest < whole:  # No change of the source may lie there.
        enough = _longest_within(located, start, step, shortest + -shortest % step)
        points.update([enough] if enough >= shortest else [])
    return [
        Cut(tokens, [read for each in located for read in _reads(each, start, tokens, asked_s)])
        for tokens in sorted({*points, whole})
    ]


def _longest_within(located: Sequence[Located], start: int, step: int, limit: int | None) -> int:
    found = [
        each.sources[: None if limit is None else (limit - start) // each.group.block_tokens]
        for each in located
    ]
    return longest_hit([each.group for each in located], found, start, step)


def _first_far_blocks(located: Located) -> list[int]:
    blocks = []
    for forecast in located.forecasts:
        sources = located.sources[forecast.keys.start : forecast.keys.stop]
        blocks.append(forecast.keys.stop - len(sources.lstrip(bytes([Source.DRAM]))))
    return blocks


def _reads(located: Located, start: int, tokens: int, asked_s: float) -> list[Read]:
    needed, base = located.group.blocks(tokens, start), start // located.group.block_tokens
    reads = []
    for forecast in located.forecasts:
        first = max(forecast.keys.start, needed.start - base)
        end = min(forecast.keys.stop, needed.stop - base)
        blocks = sum(located.sources.count(source, first, end) for source in _FAR)
        if blocks and forecast.bytes_per_s:
            nbytes, ready_s = blocks * located.block_bytes, asked_s + forecast.wait_s
            reads.append(Read(forecast.source, nbytes, forecast.bytes_per_s, ready_s))
    return reads
