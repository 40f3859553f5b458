"""A request on its way from vLLM's queue to its batch. ../README.md has a diagram."""

from __future__ import annotations

import enum
import time
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from ..._adapter.request_line import RequestLine
from ..._client.cache import Source
from .._common.overlap import Start
from .announcement import Announcement
from .prompt import Prompt
from .search import Handoff, Hit, Search

if TYPE_CHECKING:
    from .handoffs import Outgoing


class State(enum.Enum):
    """Only loads.py changes it."""

    QUEUED = enum.auto()  # It has no search and no answer.
    SEARCHING = enum.auto()  # The managers are finding and leasing its hit.
    ANSWERED = enum.auto()  # Its hit is known, and may be empty. vLLM has not admitted it.
    LOADING = enum.auto()  # The workers are copying the hit into vLLM's blocks.
    OVERLAPPING = enum.auto()  # The same, but it is in the batch, and its steps wait for the copy.
    LOAD_ENDED = enum.auto()  # It waits for its first step. The load may have failed.
    LOAD_DISCARDED = enum.auto()  # vLLM has kept nothing of it, and will compute the prompt.
    RUNNING = enum.auto()
    ENDED = enum.auto()


IN_BATCH = State.RUNNING, State.OVERLAPPING
LOADERS = State.LOAD_ENDED, State.LOADING, State.OVERLAPPING


@dataclass(eq=False)
class Outcome(RequestLine):
    """What has served a request's prompt; see outcomes.py."""

    start: Start = Start.AT_END
    began_ns: int = field(default_factory=time.time_ns)
    ended_ns: int | None = None  # when its latest load was added
    entered_s: float = 0  # when the request entered its state
    lookup_wait_s: float = 0  # The rest of `wait_s` was for loads.
    to_compute: range | None = None  # of its prompt, when vLLM first admitted it
    has_run: bool = False
    promised_tokens: int = 0  # where its longest load should have ended
    stays_open: bool = False  # when it runs, because it may yet load the end of its hit
    is_complete: bool = False  # The manager has counted it, and it changes no more.

    @property
    def is_in_second_load(self) -> bool:
        """Whether it has returned to the queue for that end."""
        return self.has_run and not self.stays_open and not self.is_complete


@dataclass(eq=False)
class TrackedRequest:
    id: str
    prompt: Prompt
    rank: tuple[int, int]  # its priority and its number; vLLM serves the lowest first
    adapter_deadline_s: float  # for reading the files of its LoRA adapter
    announcement: Announcement | None  # of a prefill engine, until the handoff has ended
    outcome: Outcome
    state: State = State.QUEUED
    outgoing: Outgoing | None = None  # the handoff to a decode engine
    pins_blocks: bool = False  # for a handoff or a retention, which name only whole ones
    own_hit: int = 0  # the tokens that vLLM had in its own cache when it last asked
    search: Search | None = None  # It holds the leases, until the load has ended.
    hit: Hit | None = None  # the result of the latest search
    handoff: Handoff | None = None  # the wait for the announced blocks, from the first search on
    awaits_prefetch: bool = False  # until that begins, or it leaves the queue; see lookahead.py
    prefetch: Search | None = None  # while it is open
    prefetch_bytes: int = 0  # of the read-ahead, which that needs or has taken
    prefetched: Hit | None = None  # what was read into the pools while it was queued
    load: range = range(0)  # the tokens of its latest load
    load_step: int = 0  # in which that began
    asked_step: int = 0  # in which vLLM last asked about it, or its search began
    first_loaded_hash: bytes = b""  # see shared_loads.py
    load_number: int | None = None  # until its load has ended; see step_loads.py
    has_searched: bool = False
    start: Start = Start.AT_END  # of the latest answer
    delay_s: float = 0  # that this start causes for the batch
    # These start over whenever it has run.
    shrinks: int = 0  # how often vLLM's own hit has shrunk below its search
    has_skipped_gap: bool = False  # a search has ended inside vLLM's own hit, and was repeated
    repeats_load: bool = False  # vLLM has discarded one, so the next does not overlap its reads
    rechecked: set[tuple[int, bytes]] = field(default_factory=set)  # see lookahead.py
    slow_steps: int = 0  # in which vLLM passed it over; see queue.py
    yielded_steps: int = 0  # in which it gave way to earlier hits, likewise
    awaited_loader: TrackedRequest | None = None  # see shared_loads.py
    shared_load_deadline_s: float | None = None  # for all its waits for the loads of others

    def end_search(self) -> None:
        if self.search:
            self.search.close()
            self.search = None

    def uncounted(self, tokens: int) -> range:
        """Of the first tokens of its latest load. A second load may repeat some of the first."""
        counted = self.outcome.engine_hit + self.outcome.loaded
        return range(max(self.load.start, counted), self.load.start + tokens)

    @property
    def is_hit_in_pool(self) -> bool:
        assert self.hit is not None
        return Source.SSD not in self.hit.sources and Source.PEER not in self.hit.sources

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

    def sources_of(self, tokens: range) -> bytes:
        """The Source of each such block, for these tokens of its latest load."""
        hit, prefetched, size = self.hit, self.prefetched, self.source_block_tokens
        if hit is None:
            return b""
        # By the number of the block in the prompt.
        sources = bytearray(hit.start // size) + hit.sources
        if prefetched:  # The search has found these in the pool.
            first, end = prefetched.start // size, prefetched.seen_tokens // size
            sources[first:end] = prefetched.sources[: end - first]
        return bytes(sources[tokens.start // size :][: -(-len(tokens) // size)])

    def tokens_by_source(self, tokens: range) -> dict[int, int]:
        size, sources = self.source_block_tokens, self.sources_of(tokens)
        counts = {source: sources.count(source) * size for source in set(sources)}
        if sources and len(tokens) % size:
            counts[sources[-1]] -= size - len(tokens) % size
        return counts
