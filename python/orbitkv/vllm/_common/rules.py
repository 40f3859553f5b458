"""Where a model can resume, which blocks are kept for that, and what their keys are."""

from __future__ import annotations

import struct
from collections.abc import Iterable
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING

from ..._client.groups import Group
from .messages import MARKS

if TYPE_CHECKING:
    from vllm.v1.request import Request

# A chat template may end a prompt with so many tokens that the next turn does not repeat.
TEMPLATE_TOKENS = 16


@dataclass(frozen=True)
class DraftWindow(Group):
    """The window of a DFlash or DSpark draft, which first reads its cache at the prompt's end.

    Each entry comes from the target's state at that token alone. So no hit needs, and vLLM may
    never have written, the blocks before the window of the prompt's end.
    """

    prompt_tokens: int = 0

    def blocks(self, tokens: int, start: int = 0) -> range:
        first_read = min(self.prompt_tokens - self.span, tokens)
        return super().blocks(tokens, max(start, first_read))


@dataclass
class Rules:
    groups: dict[int, Group]  # by vLLM's number
    hash_tokens: int  # vLLM hashes a prompt in steps of this size
    step: int  # hits end at multiples of so many tokens, which every block size divides
    # A draft model's cache depends on so many tokens after a block. vLLM's hashes may cover them.
    lookahead: int = 0
    hashes_look_ahead: bool = True
    # Besides the ends of prompts and the points where they branch, windows are kept at multiples
    # of this: nowhere else if it is 0, and everywhere if it is None.
    retention_tokens: int | None = 0
    # vLLM rebuilds the groups that it does not cache from so many of a hit's last tokens.
    replay_tokens: int = 0
    # Whether a hit may go on from a multiple of `step` to a hash inside the next block.
    partial_blocks: bool = False
    # Whether a load may be a part of its request's first step, even if steps overlap.
    loads_in_step: bool = False
    # Whether loads start at once, and include the last block of a prompt that ends with it.
    overlaps_loads: bool = False
    # Whether a load may go on during its request's first pass, on every rank.
    waits_for_layers: bool = False
    # A hit ends at least so many tokens before a media item that has no keys.
    item_gap_tokens: int = 0
    # In the mode "engines": see Geometry.parts; a digest of the identity among vLLM engines.
    parts: int = 1
    own_identity: str = ""

    chains: list[int] = field(init=False)  # the groups that need the whole prefix
    tails: list[int] = field(init=False)  # the others
    states: list[int] = field(init=False)  # those of them that are recurrent
    drafts: dict[int, DraftWindow] = field(init=False)  # and those that are a draft's window
    sparse: bool = field(init=False)  # whether hits can end only at some multiples of `step`

    def __post_init__(self) -> None:
        self.chains = [number for number, group in self.groups.items() if group.rule == "prefix"]
        self.tails = [number for number in self.groups if number not in self.chains]
        self.states = [number for number, group in self.groups.items() if group.rule == "state"]
        self.drafts = {n: g for n, g in self.groups.items() if isinstance(g, DraftWindow)}
        targets = (group for number, group in self.groups.items() if number not in self.drafts)
        self.sparse = any(group.rule in ("window", "state") for group in targets)
        if not self.chains:
            self.groups[MARKS], self.chains = Group(self.step), [MARKS]

    def of_request(self, request: Request) -> Rules:
        if not self.drafts:
            return self
        tokens = request.num_prompt_tokens
        drafts = {n: replace(group, prompt_tokens=tokens) for n, group in self.drafts.items()}
        return replace(self, groups={**self.groups, **drafts})

    def floor(self, tokens: int) -> int:
        return max(tokens - tokens % self.step, 0)

    def reusable(self, tokens: int) -> int:
        """The longest hit. The engine must compute the last token to sample the next one."""
        return self.floor(tokens - max(1, self.lookahead))

    def before_template(self, tokens: int) -> int:
        """Where the next turn resumes if it lacks the prompt's last tokens.

        vLLM keeps no recurrent state there, so such models have only the prompt's own point.
        """
        if self.states:
            return self.reusable(tokens)
        return self.floor(tokens - TEMPLATE_TOKENS - self.lookahead)

    def block_count(self, tokens: range) -> int:
        """About how many of vLLM's blocks a request takes for these tokens."""
        groups = (group for number, group in self.groups.items() if number != MARKS)
        return sum(len(group.blocks(tokens.stop, tokens.start)) + 1 for group in groups)

    def last_point(self, tokens: int) -> int:
        """The same with a partial block. vLLM keeps a prompt's last state there."""
        if not self.partial_blocks:
            return self.reusable(tokens)
        return (tokens - 1) // self.hash_tokens * self.hash_tokens

    def hashed(self, request: Request) -> int:
        """The tokens whose blocks have a key. A draft token has none until it is accepted."""
        known: int = max(request.num_tokens - self.lookahead, 0) // self.hash_tokens
        return min(len(request.block_hashes), known) * self.hash_tokens

    def keys(self, request: Request, group: int, blocks: range, suffix: bytes) -> list[bytes]:
        """A block's key is the hash at its end, which covers the cache salt too."""
        size = self.groups[group].block_tokens
        hashes = size // self.hash_tokens
        ends = request.block_hashes[(blocks.start + 1) * hashes - 1 : blocks.stop * hashes : hashes]
        keys: list[bytes] = [each + suffix for each in ends] if suffix else [*ends]
        if self.lookahead and not self.hashes_look_ahead:
            pack = struct.Struct(f"<{self.lookahead}I").pack
            for index, block in enumerate(blocks):
                end = (block + 1) * size
                keys[index] += pack(*request.all_token_ids[end : end + self.lookahead])
        return keys

    def kept(self, number: int, first: int, end: int, stops: Iterable[int]) -> list[range]:
        """The blocks to save of those that end in the tokens (first, end].

        `stops` are where a later request is expected to resume.
        """
        group, every = self.groups[number], self.retention_tokens
        blocks = range(first // group.block_tokens, end // group.block_tokens)
        if group.rule == "state":  # vLLM says which of these blocks are safe to read.
            return []
        if isinstance(group, DraftWindow):
            return [range(group.blocks(group.prompt_tokens, first).start, blocks.stop)]
        if group.rule != "window" or every is None:
            return [blocks]
        regular = range(first - first % every, end + group.span + 1, every) if every else ()
        runs, done = [], blocks.start
        for stop in sorted({self.floor(stop) for stop in (*stops, *regular)}):
            window = group.blocks(stop)
            if run := range(max(window.start, done), min(window.stop, blocks.stop)):
                runs.append(run)
                done = run.stop
        return runs
