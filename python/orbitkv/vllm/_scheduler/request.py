"""A request on its way from vLLM's queue to its batch. ../README.md has a diagram."""

from __future__ import annotations

import enum
from dataclasses import dataclass, field

from ..._client.cache import Source
from .._common.overlap import Start
from .._common.request_params import always_loads
from .announcement import Announcement
from .prompt import Prompt
from .search import Handoff, Hit, Search


class State(enum.Enum):
    """Only loads.py changes it."""

    QUEUED = enum.auto()  # It has no search and no answer.
    SEARCHING = enum.auto()  # The managers are finding and leasing its hit.
    ANSWERED = enum.auto()  # Its hit is known, and may be empty. vLLM has not admitted it.
    LOADING = enum.auto()  # The workers are copying the hit into vLLM's blocks.
    LOAD_ENDED = enum.auto()  # It waits for its first step. The load may have failed.
    LOAD_DISCARDED = enum.auto()  # vLLM has kept nothing of it, and will compute the prompt.
    RUNNING = enum.auto()
    ENDED = enum.auto()


@dataclass(eq=False)
class TrackedRequest:
    id: str
    prompt: Prompt
    rank: tuple[int, int]  # its priority and its number; vLLM serves the lowest first
    adapter_deadline_s: float  # for reading the files of its LoRA adapter
    announcement: Announcement | None  # of a prefill engine, until the handoff has ended
    state: State = State.QUEUED
    pins_blocks: bool = False  # for a handoff or a retention, which name only whole ones
    own_hit: int = 0  # the tokens that vLLM had in its own cache when it last asked
    search: Search | None = None  # It holds the leases, until the load has ended.
    hit: Hit | None = None  # the result of the latest search
    handoff: Handoff | None = None  # the wait for the announced blocks, from the first search on
    prefetched: Hit | None = None  # what was read into the pools while it was queued
    load: range = range(0)  # the tokens of its latest load
    load_number: int | None = None  # while it is LOADING; see step_loads.py
    has_searched: bool = False
    is_counted: bool = False  # The manager knows what served its prompt.
    start: Start = Start.AT_END  # of the latest answer
    delay_s: float = 0  # that this start causes for the batch
    has_raced: bool = False  # It has computed the head of its hit; see races.py.
    before_race: tuple[int, int] | None = None  # its own hit and its loaded tokens at that time
    tail_tokens: int = 0  # loaded after that head, as far as its client will be told
    # These start over whenever it has run.
    shrinks: int = 0  # how often vLLM's own hit has shrunk below its search
    has_skipped_gap: bool = False  # a search has ended inside vLLM's own hit, and was repeated
    repeats_load: bool = False  # vLLM has discarded one, so the next does not overlap its reads
    rechecked: set[tuple[int, bytes]] = field(default_factory=set)  # see rechecks.py
    slow_steps: int = 0  # in which vLLM passed it over; see admission.py
    yielded_steps: int = 0  # in which it gave way to earlier hits, likewise
    shared_load_deadline_s: float | None = None  # for all its waits for the loads of others

    def new_after_race(self, tokens: int) -> int:
        """Of so many tokens of its latest load. If vLLM evicts the head, some are loaded twice."""
        counted = sum(self.before_race or ())
        return len(range(max(self.load.start, counted), self.load.start + tokens))

    @property
    def always_loads(self) -> bool:
        return self.announcement is not None or always_loads(self.prompt.request)

    @property
    def is_hit_in_pool(self) -> bool:
        assert self.hit is not None
        return Source.SSD not in self.hit.sources and Source.PEER not in self.hit.sources

    @property
    def is_in_batch(self) -> bool:
        is_loading = self.state is State.LOADING
        return self.state is State.RUNNING or (is_loading and self.start is Start.AT_ONCE)

    @property
    def skipped_tokens(self) -> int:
        """Those of its hit that it recomputes because their source is slow."""
        if self.hit is None:
            return 0
        end = self.hit.tokens + self.hit.skipped_tokens
        return max(end - max(self.hit.tokens, self.own_hit), 0)

    @property
    def loaded_tokens(self) -> int:
        """Of its latest load. After a failure, vLLM has lowered its count to what it keeps."""
        if not self.load:
            return 0
        kept = min(int(self.prompt.request.num_computed_tokens), self.load.stop)
        return max(kept - self.load.start, 0)

    @property
    def source_block_tokens(self) -> int:
        """The size of the blocks whose sources a hit lists."""
        rules = self.prompt.rules
        return rules.groups[rules.chains[0]].block_tokens

    def load_sources(self) -> bytes:
        """The Source of each such block, from the first of its latest load on."""
        hit, prefetched, size = self.hit, self.prefetched, self.source_block_tokens
        if hit is None:
            return b""
        # By the number of the block in the prompt.
        sources = bytearray(hit.start // size) + hit.sources
        if prefetched:  # The search has found these in the pool.
            first, end = prefetched.start // size, prefetched.seen_tokens // size
            sources[first:end] = prefetched.sources[: end - first]
        return bytes(sources[self.load.start // size :])
