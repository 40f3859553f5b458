"""Makes a request's blocks appear in KV events, from which routers learn of them.

There are two streams. The manager's own needs the tokens of each block. To vLLM's, this file adds
the blocks of this host's manager. Without vLLM's KV events it does nothing, and imports none of
vLLM's classes for them.

Routers discard a block whose parent they do not know, and may have started at any time. So time is
divided into periods, and a prompt announces all its blocks that the period has not had yet.

Only what the manager confirms is announced. The feed is read just before each question and not
again until its answer, so no removal is missed by arriving before its announcement.
"""

from __future__ import annotations

import functools
import itertools
import math
import time
from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING, Any, NamedTuple

from ..._client.cache import Feed, SetOperation, Source
from ..._client.errors import Error, RateLimitedLog, UnavailableError
from .._common.messages import MARKS
from .managers import Managers
from .prompt import Prompt
from .saves import Saves

if TYPE_CHECKING:
    from vllm.v1.core.block_pool import BlockPool
    from vllm.v1.core.kv_cache_utils import BlockHash

_MEDIUM = "CPU"
_PERIOD_S = 30.0
# A busy engine collects prompts and removals for this long, so most steps only read the clock.
_BATCH_S = 0.1
_MAX_KEYS = 1 << 19  # that are announced
_MAX_WAITING = 4096  # prompts
_QUESTION_KEYS = 16384  # No further prompt is added to a question of this size.


class _Run(NamedTuple):
    """The part of a prompt that is in a question."""

    prompt: Prompt
    hashes: list[BlockHash]  # vLLM's, from the prompt's first block on
    first: int
    keys: list[bytes]  # the manager's, from the block `first` on


class Routers:
    """It never waits. `generation` is the suffix of the engine's weights."""

    def __init__(
        self, managers: Managers, saves: Saves, block_tokens: int, generation: bytes
    ) -> None:
        self._geometry, self._saves, self._block_tokens = managers.geometry, saves, block_tokens
        self._namespace = managers.local.namespaces[self._geometry.group]
        self._generation = generation
        self._topic = ""  # on the manager's own stream
        self._pool: BlockPool | None = None  # vLLM's, if the blocks go to its stream
        self._in_prefill: dict[str, Prompt] = {}
        self._feed: Feed | None = None
        self._waiting: dict[int, Prompt] = {}  # by id()
        self._question: SetOperation | None = None
        self._runs: list[_Run] = []
        self._announced: dict[bytes, BlockHash] = {}  # vLLM's hash for each key, the oldest first
        self._in_period: set[BlockHash] = set()  # the hashes that this period has announced
        self._period_ends_s = self._batch_ends_s = -math.inf
        self._feed_failed = False  # If so, the next period opens a new feed.
        self._was_reset = False  # since the last step
        self._outbox: list[Any] = []
        self._log = RateLimitedLog()

    def join_streams(self, topic: str, pool: BlockPool, loads: bool) -> None:
        if topic and self._geometry.has_vllm_hashes:
            self._topic = topic
            self._namespace.describe([], [], self._block_tokens, topic=topic)
        # A router should prefer this engine only for blocks that it would load.
        if loads and self._geometry.group != MARKS:
            self._pool = pool

    @property
    def need_steps(self) -> bool:
        """A pause ends with a reset, and vLLM must have no work after it."""
        return not self._was_reset and bool(self._waiting or self._question or self._outbox)

    def describe(self, prompt: Prompt) -> None:
        """Call it before the prompt's blocks are searched for or saved."""
        try:
            if self._topic:
                prompt.describe(self._namespace, self._geometry.group, self._topic)
        except Error as error:
            self._log.warn("KV events lack tokens: %s", error)

    def admit(self, prompt: Prompt) -> None:
        if self._pool is not None:
            self._in_prefill[prompt.request.request_id] = prompt

    def step(self, scheduled_tokens: Mapping[str, int]) -> None:
        """Publishes the prompts that this step completes.

        Generated blocks wait for the end of their request. Until then vLLM has them anyway.
        """
        for request_id, prompt in list(self._in_prefill.items()):
            computed = prompt.request.num_computed_tokens + scheduled_tokens.get(request_id, 0)
            if computed >= prompt.request.num_prompt_tokens:
                self.publish(prompt)

    def publish(self, prompt: Prompt) -> None:
        if self._pool is not None:
            self._in_prefill.pop(prompt.request.request_id, None)
            self._saves.afterwards(functools.partial(self._offer, prompt))

    def _offer(self, prompt: Prompt) -> None:
        if len(self._waiting) < _MAX_WAITING:
            self._waiting[id(prompt)] = prompt

    def note_reset(self) -> None:
        """When vLLM resets its prefix cache, routers forget the manager's blocks too."""
        self._period_ends_s, self._was_reset = -math.inf, True

    def follow_weights(self, generation: bytes) -> None:
        """The manager keeps the blocks of earlier weights, but this engine cannot load them."""
        self._generation = generation
        self._withdraw_all()

    def take_events(self, busy: bool) -> list[Any]:
        """The events of one step. An engine is `busy` if it will take more steps anyway."""
        now_s, self._was_reset = time.monotonic(), False
        try:
            if self._question:
                self._take_answer(self._question)
            elif not busy or now_s >= self._batch_ends_s:
                self._batch_ends_s = now_s + _BATCH_S
                self._read_feed()
                self._ask(now_s)
        except Error as error:
            self._log.warn("KV events lack the manager's blocks: %s", error)
            self._end_question()
            self._waiting.clear()
            self._feed_failed = self._feed is not None
        events, self._outbox = self._outbox, []
        return events

    # Removals.

    def _read_feed(self) -> None:
        if self._feed is None:
            return
        try:
            self._withdraw(self._feed.read())
        except UnavailableError as error:
            self._log.warn("KV events withdraw the manager's blocks: %s", error)
            self._close_feed()

    def _close_feed(self) -> None:
        self._feed_failed = False
        self._withdraw_all()
        if self._feed:
            self._feed.close()
            self._feed = None

    def _withdraw_all(self) -> None:
        """AllBlocksCleared would make routers forget the engine's GPU blocks too."""
        self._end_question()
        self._withdraw(list(self._announced))

    def _withdraw(self, keys: Iterable[bytes]) -> None:
        announced = self._announced
        hashes = dict.fromkeys([announced.pop(key) for key in keys if key in announced])
        if hashes:
            self._in_period.difference_update(hashes)
            self._outbox.append(_removed(hashes))

    # Questions.

    def _ask(self, now_s: float) -> None:
        if now_s >= self._period_ends_s:
            self._period_ends_s = now_s + _PERIOD_S
            self._in_period.clear()
            if self._feed_failed:
                self._close_feed()
        keys: list[bytes] = []
        while self._waiting and len(keys) < _QUESTION_KEYS:
            if run := self._run_of(self._waiting.pop(next(iter(self._waiting)))):
                self._runs.append(run)
                keys += run.keys
        if keys:
            if self._feed is None:
                self._feed = self._namespace.open_feed()
            self._question = self._feed.start_find(keys)

    def _run_of(self, prompt: Prompt) -> _Run | None:
        if prompt.generation != self._generation:
            return None
        hashes = self._hashes_of(prompt)
        first = self._first_due(hashes, 0)
        if first == len(hashes):
            return None
        keys = prompt.keys(self._geometry.group, range(first, len(hashes)))
        return _Run(prompt, hashes, first, self._geometry.stored_keys(keys))

    def _hashes_of(self, prompt: Prompt) -> list[BlockHash]:
        """vLLM names a block by the last hash in it."""
        step = self._block_tokens // prompt.rules.hash_tokens
        end = prompt.keyed() // prompt.rules.hash_tokens
        hashes: list[BlockHash] = prompt.request.block_hashes[step - 1 : end : step]
        return hashes

    def _first_due(self, hashes: list[BlockHash], start: int) -> int:
        for index in range(start, len(hashes)):
            if hashes[index] not in self._in_period:
                return index
        return len(hashes)

    def _take_answer(self, question: SetOperation) -> None:
        if question.poll() is None:
            return
        (sources,) = question.sources()
        start = 0
        for run in self._runs:
            found, _, _ = sources[start : start + len(run.keys)].partition(bytes([Source.MISS]))
            self._announce(run, run.first + len(found) // self._geometry.parts)
            self._withdraw(run.keys[len(found) :])  # A stalled SSD removes nothing.
            start += len(run.keys)
        self._end_question()
        if question.unavailable:
            self._read_feed()
        if len(self._announced) > _MAX_KEYS:
            # Many at once, because a dict is slow to find its first key after such removals.
            excess = len(self._announced) - _MAX_KEYS + _MAX_KEYS // 128
            self._withdraw(list(itertools.islice(self._announced, excess)))

    def _end_question(self) -> None:
        if self._question:
            self._question.close()
        self._question, self._runs = None, []

    # Announcements.

    def _announce(self, run: _Run, end: int) -> None:
        # Another prompt of the same question may have had the same beginning.
        first, parts = self._first_due(run.hashes, run.first), self._geometry.parts
        if first >= end:
            return
        if self._hashes_of(run.prompt)[end - 1 : end] != [run.hashes[end - 1]]:
            return  # A streaming request has replaced its last tokens.
        # Backwards, so that the limit takes a chain from its end.
        for index in reversed(range((first - run.first) * parts, (end - run.first) * parts)):
            key = run.keys[index]
            self._announced.pop(key, None)
            self._announced[key] = run.hashes[run.first + index // parts]
        self._in_period.update(run.hashes[first:end])
        # llm-d counts announcements, also those of an earlier process with the same address.
        self._outbox += [_removed(run.hashes[first:end]), self._stored(run, first, end)]

    def _stored(self, run: _Run, first: int, end: int) -> Any:
        from vllm.distributed.kv_events import BlockStored
        from vllm.v1.core.kv_cache_utils import maybe_convert_block_hash

        assert self._pool is not None
        request, size = run.prompt.request, self._block_tokens
        event = BlockStored(
            block_hashes=list(map(maybe_convert_block_hash, run.hashes[first:end])),
            parent_block_hash=maybe_convert_block_hash(run.hashes[first - 1]) if first else None,
            token_ids=request.all_token_ids[first * size : end * size],
            block_size=size,
            lora_id=None,
            medium=_MEDIUM,
            lora_name=None,
        )
        if _hashes_more_than_tokens(run.prompt):
            starts = range(first * size, end * size, size)
            _describe_other_inputs(event, request, starts, self._pool.num_hash_lookahead_tokens)
        return event


def _removed(hashes: Iterable[BlockHash]) -> Any:
    from vllm.distributed.kv_events import BlockRemoved
    from vllm.v1.core.kv_cache_utils import maybe_convert_block_hash

    return BlockRemoved(block_hashes=list(map(maybe_convert_block_hash, hashes)), medium=_MEDIUM)


def _describe_other_inputs(event: Any, request: Any, starts: range, lookahead: int) -> None:
    """Adds the adapter, salt, media and lookahead of the blocks that begin at these tokens."""
    from vllm.v1.core import kv_cache_utils as hashing

    if lora := request.lora_request:
        event.lora_id, event.lora_name = lora.lora_int_id, lora.lora_name
    extra_keys, next_tokens, item = [], [], 0
    for start in starts:
        end = start + starts.step
        if lookahead:
            next_tokens.append(request.all_token_ids[end : end + lookahead])
            keys, item = hashing.generate_lookahead_block_hash_extra_keys(
                request, start, end, end + lookahead, item
            )
        else:
            keys, item = hashing.generate_block_hash_extra_keys(request, start, end, item)
        extra_keys.append(keys)
    event.extra_keys = hashing.to_event_extra_keys(extra_keys)
    event.lookahead_token_ids = next_tokens or None


def _hashes_more_than_tokens(prompt: Prompt) -> bool:
    request = prompt.request
    if request.prompt_embeds is not None or prompt.rules.lookahead:
        return True
    return bool(request.lora_request or request.cache_salt or request.mm_features)
