"""Groups of layers, and which of their blocks a model needs to resume after some tokens."""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Literal

from .buffers import integer
from .errors import InvalidArgumentError

Rule = Literal["prefix", "window", "chunk", "state"]


@dataclass(frozen=True)
class Group:
    """Layers that share a block size and a rule. To resume, they need:

    - "prefix": every block;
    - "window": the blocks of the last `span` tokens;
    - "chunk": the blocks since the last multiple of `span` tokens;
    - "state": the one block that ends there.
    """

    block_tokens: int
    rule: Rule = "prefix"
    span: int = 0

    def __post_init__(self) -> None:
        if self.rule not in ("prefix", "window", "chunk", "state"):
            raise InvalidArgumentError(
                f"rule must be 'prefix', 'window', 'chunk' or 'state', not {self.rule!r}"
            )
        integer(self.block_tokens, "block_tokens", 1)
        if self.rule in ("window", "chunk"):
            integer(self.span, "span", 1)
        elif self.span:
            raise InvalidArgumentError(f"the rule {self.rule!r} takes no span")

    def blocks(self, tokens: int, start: int = 0) -> range:
        """The blocks needed to resume after `tokens`, if the engine could resume after `start`."""
        if self.rule == "chunk":
            start = max(start, tokens - tokens % self.span)
        elif self.rule != "prefix":
            start = max(start, tokens - (self.span or 1))
        return range(start // self.block_tokens, tokens // self.block_tokens)


def longest_hit(
    groups: Sequence[Group], found: Sequence[bytes], start: int = 0, step: int = 1
) -> int:
    """The most tokens after which every group can resume, or `start` if there are no more.

    `found` has a byte for each block of each group from token `start` on, which is 0 for a miss.
    `start` and the result are multiples of `step` and of every block size.
    """
    if not groups or len(groups) != len(found):
        raise InvalidArgumentError(f"there are {len(found)} results for {len(groups)} groups")
    step = math.lcm(integer(step, "step", 1), *(group.block_tokens for group in groups))
    if integer(start, "start", 0) % step:
        raise InvalidArgumentError(f"start must be a multiple of {step}, not {start}")
    pairs = list(zip(groups, found, strict=True))
    tokens = start + min(len(hits) * group.block_tokens for group, hits in pairs)
    while (tokens := tokens - tokens % step) > start:
        for group, hits in pairs:
            needed, base = group.blocks(tokens, start), start // group.block_tokens
            gap = hits.find(0, needed.start - base, needed.stop - base)
            if gap >= 0:
                # Every shorter hit that ends after this block needs it too.
                tokens = (base + gap) * group.block_tokens
                break
        else:
            break
    return tokens
