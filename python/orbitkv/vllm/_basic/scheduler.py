"""The scheduler's side of basic mode. Each request loads at most once, in the order of arrival."""

from __future__ import annotations

import array
import enum
import hashlib
import itertools
import logging
import time
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from ..._adapter.drops import DropWatch
from ..._adapter.reasons import Reason
from ..._adapter.request_line import RequestLine, Stop, never_raises
from ..._client.cache import Keys, SetOperation
from ..._client.chains import Chain
from ..._client.errors import Error, RateLimitedLog
from .._common.eviction import evict_all
from .._common.options import ConnectorOptions
from .._common.request_params import max_load_tokens, max_offload_tokens
from .checks import PlainRequests
from .messages import Plan, Transfer

if TYPE_CHECKING:
    from vllm.v1.core.block_pool import BlockPool
    from vllm.v1.core.kv_cache_utils import KVCacheBlock
    from vllm.v1.request import Request

_MAX_LEASES = 8
_MAX_SAVES = 256

_logger = logging.getLogger("vllm.orbitkv.requests")


class _State(enum.Enum):
    NEW = enum.auto()
    LOADING = enum.auto()  # It has had a load, and no step yet.
    HAS_RUN = enum.auto()


@dataclass
class _Tracked:
    request: Request
    # The first stands for the cache salt, and the others for one block each. Only a plain request
    # has any.
    keys: list[bytes]
    line: RequestLine
    state: _State = _State.NEW
    table: Sequence[KVCacheBlock] = ()  # vLLM's own list, which grows with the request
    lease: SetOperation | None = None
    leased: range = range(0)  # blocks
    deadline_s: float = 0
    found: int | None = None  # the blocks that the lease has, once it has ended
    has_timed_out: bool = False
    own_hit: int = 0  # when vLLM last asked before the request's first step
    saved_blocks: int = 0
    waits_since_s: float | None = None  # for its lease or its load

    def end_wait(self) -> None:
        if self.waits_since_s is not None:
            self.line.wait_s += time.monotonic() - self.waits_since_s
            self.waits_since_s = None


@dataclass
class _Save:
    ranks_left: int
    # vLLM's blocks, each with its hash. vLLM removes that before it uses a block again.
    blocks: list[tuple[KVCacheBlock, object]] = field(default_factory=list)


class Scheduler:
    def __init__(
        self,
        options: ConnectorOptions,
        identity: str,
        slot_bytes: list[int],
        block_tokens: int,
        pool: BlockPool,
    ) -> None:
        self._options, self._size, self._plain = options, block_tokens, PlainRequests()
        self._cache = options.connect_and_watch("scheduler", options.report_connection)
        self._namespace = options.label.open(self._cache, identity, slot_bytes)
        self._pool, self._drops = pool, DropWatch(self._cache, [self._namespace])
        self._older_than_drop: set[str] = set()  # Such a request's blocks may not be saved.
        self._plan, self._log = Plan(identity, slot_bytes), RateLimitedLog()
        self._requests: dict[str, _Tracked] = {}
        # All requests without blocks, in vLLM's order. Each has the last step that we deferred it.
        self._waiting: dict[str, int] = {}
        self._step = 1
        self._leases: set[str] = set()
        self._has_failure = False  # among the requests that are LOADING
        self._prefilling: dict[str, _Tracked] = {}
        self.saves: dict[int, _Save] = {}
        self._numbers = itertools.count()

    def add(self, request: Request) -> None:
        if not self._requests:
            self._plan.follows_idleness = True
        name, keys = request.request_id, []
        if request in self._plain:
            keys.append(hashlib.sha256(repr(request.cache_salt).encode()).digest())
        line = RequestLine(name, request.num_prompt_tokens, block_tokens=self._size)
        self._requests[name], self._waiting[name] = _Tracked(request, keys, line), 0

    def _keys(self, tracked: _Tracked, blocks: range) -> Chain:
        """vLLM's own hashes may differ from process to process."""
        keys, size = tracked.keys, self._size
        for start in range((len(keys) - 1) * size, blocks.stop * size, size):
            tokens = array.array("q", tracked.request.all_token_ids[start : start + size])
            assert len(tokens) == size
            keys.append(hashlib.sha256(keys[-1] + tokens.tobytes()).digest())
        parent = keys[blocks.start] if blocks.start else b""
        return Chain(keys[blocks.start + 1 : blocks.stop + 1], parent)

    # Loads.

    def match(self, request: Request, own_hit: int) -> int | None:
        """The tokens to load, or None if vLLM must ask again."""
        tracked = self._requests[request.request_id]
        tokens = self._match(tracked, own_hit)
        if tokens is None:
            self._waiting[request.request_id] = self._step
        if tracked.state is not _State.HAS_RUN:
            tracked.own_hit = own_hit
            if _logger.isEnabledFor(logging.DEBUG):
                self._log_answer(tracked, own_hit + (tokens or 0))
        return tokens

    @never_raises
    def _log_answer(self, tracked: _Tracked, cached: int) -> None:
        """vLLM may ask again before it admits the request, and does after a discarded load."""
        request, line = tracked.request, tracked.line
        line.stop, line.sources = Stop.ENGINE_CHOICE, b""  # Basic mode has no declined tokens.
        if tracked.lease and tracked.found is not None:
            first = tracked.own_hit // self._size - tracked.leased.start
            line.sources = tracked.lease.sources()[0][first:]
            end = tracked.leased.start + tracked.found
            if end < tracked.leased.stop and end * self._size <= cached:
                line.stop = _why_short(tracked.lease, tracked.has_timed_out)
        if request.num_tokens <= self._size:
            line.stop = Reason.SHORT_PROMPT
        elif request.num_tokens - cached <= self._size:
            line.stop = Stop.COMPLETE

    def _match(self, tracked: _Tracked, own_hit: int) -> int | None:
        request, name = tracked.request, tracked.request.request_id
        # vLLM reserves room for a failed load until its request runs. A load that does not fit
        # beside that would stop the queue forever, but a request that loads nothing ignores it.
        if self._has_failure:
            self._has_failure = any(r.state is _State.LOADING for r in self._requests.values())
        if not tracked.keys or tracked.state is not _State.NEW or self._has_failure:
            return 0
        first = own_hit // self._size
        last = min(request.num_tokens - 1, own_hit + max_load_tokens(request)) // self._size
        if own_hit % self._size or first >= last or not self._may_load(request):
            return 0
        oldest = next(iter(self._waiting))
        is_next = name == oldest
        if not is_next and self._waiting[oldest] != self._step:
            return 0  # vLLM has skipped that request, and it may do so for long.
        if first < tracked.leased.start:
            self._release(name)
        if name not in self._leases and len(self._leases) >= _MAX_LEASES and not is_next:
            return None
        try:
            found = self._find(tracked, range(first, last), is_next)
        except Error as error:
            self._log.warn("a query failed, so the prefix is computed: %s", error)
            return 0
        if found is None:
            return None
        tracked.found = found
        tracked.end_wait()
        tokens = (min(tracked.leased.start + found, last) - first) * self._size
        if tokens < max(self._options.min_load_tokens, 1):
            return 0
        # A load that overtook a request could take its room, and then wait behind it forever.
        if is_next:
            return tokens
        return None if time.monotonic() < tracked.deadline_s else 0

    def _may_load(self, request: Request) -> bool:
        skips = ("skip_reading_prefix_cache", "skip_reading_external_kv")
        return self._options.is_consumer and not any(getattr(request, n, False) for n in skips)

    def _find(self, tracked: _Tracked, blocks: range, may_wait: bool) -> int | None:
        timeout_s = self._options.query_timeout_s
        if tracked.lease is None:
            part = Keys(self._namespace, self._keys(tracked, blocks), prefix=True)
            tracked.lease = self._cache.start_lease(
                [part], sliding=True, within=timeout_s, new_request=tracked.deadline_s == 0
            )
            tracked.leased, tracked.deadline_s = blocks, time.monotonic() + timeout_s
            tracked.found, tracked.has_timed_out = None, False
            self._leases.add(tracked.request.request_id)
            tracked.waits_since_s = time.monotonic()
            if may_wait:  # An answer now saves the request a step.
                return tracked.lease.wait(self._options.scheduler_wait_s)
        if time.monotonic() >= tracked.deadline_s:
            tracked.has_timed_out |= tracked.lease.poll() is None
            tracked.lease.finish()
        return tracked.lease.poll()

    def _release(self, name: str) -> None:
        self._leases.discard(name)
        tracked = self._requests[name]
        if tracked.lease:
            tracked.lease.close()
            tracked.lease, tracked.leased = None, range(0)

    def requeue(self, preempted: Iterable[str]) -> None:
        """vLLM puts them behind the requests that it has skipped, and ahead of the others."""
        requests = (self._requests[name].request for name in preempted if name in self._requests)
        if again := [(r.request_id, 0) for r in requests if r.status.name == "PREEMPTED"]:
            queue = list(self._waiting.items())
            skipped = max((n + 1 for n, (_, step) in enumerate(queue) if step), default=0)
            self._waiting = dict(queue[:skipped] + again + queue[skipped:])

    def admit(self, request: Request, table: Sequence[KVCacheBlock], tokens: int) -> None:
        """After a load, vLLM admits the request again, without tokens."""
        name, tracked = request.request_id, self._requests[request.request_id]
        self._waiting.pop(name, None)
        self._note_table(name, table)
        self._plan.starts_requests = True
        tracked.end_wait()
        if tokens:
            assert tracked.state is _State.NEW
            tracked.state, tracked.line.loaded = _State.LOADING, tokens
            tracked.waits_since_s = time.monotonic()
            blocks = range(tracked.own_hit // self._size, (tracked.own_hit + tokens) // self._size)
            ids = [table[index].block_id for index in blocks]
            self._plan.loads[name] = Transfer(self._keys(tracked, blocks), ids)
            return
        if tracked.state is not _State.HAS_RUN:
            tracked.state = _State.HAS_RUN
            # After a failure, vLLM has lowered this count to what it keeps.
            kept = max(request.num_computed_tokens - tracked.own_hit, 0)
            self._cache.count_prefill(request.num_prompt_tokens, tracked.own_hit, kept)
            if kept < tracked.line.loaded:
                tracked.line.loaded, tracked.line.stop = kept, Stop.LOAD_FAILED
        self._plan.starts_prefills = True
        self._release(name)
        if tracked.keys:
            self._prefilling[name] = tracked

    # Drops.

    def follow_drops(self) -> None:
        """Any block in vLLM's cache may have been computed from a dropped one."""
        before = self._drops.known.last
        if self._drops.follow() and self._drops.known.last > before:
            self._older_than_drop = {
                name for name, each in self._requests.items() if each.state is not _State.NEW
            }
            self._cancel_new_saves()
            evict_all(self._pool)

    def _note_table(self, name: str, table: Sequence[KVCacheBlock]) -> None:
        """vLLM goes on caching the blocks of older requests, so this one may have got some."""
        older = {block for each in self._older_than_drop for block in self._blocks_of(each)}
        if shared := older.intersection(block.block_id for block in table):
            self._pool.evict_blocks(shared)
            self._older_than_drop.add(name)
        self._evict_if_older(name)  # It may have had other blocks before a preemption.
        self._requests[name].table = table

    def _blocks_of(self, name: str) -> set[int]:
        return {block.block_id for block in self._requests[name].table}

    def _evict_if_older(self, name: str) -> None:
        if name in self._older_than_drop:
            self._pool.evict_blocks(self._blocks_of(name))

    def end_loads(self, names: set[str], has_failure: bool) -> None:
        self._has_failure |= has_failure
        for name in names & self._requests.keys():
            self._release(name)
            self._requests[name].end_wait()

    # Saves. They hold no blocks, so that vLLM can always reset its prefix cache.

    def save_prompts(self) -> None:
        """Call it between two steps. A request that has sampled a token has computed its prompt."""
        for name, tracked in list(self._prefilling.items()):
            if tracked.request.num_tokens > tracked.request.num_prompt_tokens:
                del self._prefilling[name]
                self._save(tracked, tracked.table)

    def _save(self, tracked: _Tracked, table: Sequence[KVCacheBlock]) -> None:
        """Only blocks that vLLM offers to other requests, under this request's hashes."""
        request, first = tracked.request, tracked.saved_blocks
        end = min(request.num_tokens - 1, max_offload_tokens(request)) // self._size
        blocks: list[tuple[KVCacheBlock, object]] = []
        for block, wanted in zip(table[first:end], request.block_hashes[first:end], strict=False):
            if block.block_hash is None or not block.block_hash.startswith(wanted):
                break
            blocks.append((block, block.block_hash))
        may_save = self._options.is_producer and request.request_id not in self._older_than_drop
        if blocks and may_save and len(self.saves) < _MAX_SAVES:
            number, tracked.saved_blocks = next(self._numbers), first + len(blocks)
            keys = self._keys(tracked, range(first, tracked.saved_blocks))
            self._plan.saves[number] = Transfer(keys, [block.block_id for block, _ in blocks])
            self.saves[number] = _Save(len(self._plan.slot_bytes), blocks)

    def end_saves(self, numbers: list[int]) -> None:
        for number in numbers:
            self.saves[number].ranks_left -= 1
            if self.saves[number].ranks_left == 0:
                del self.saves[number]

    def remove(self, request: Request, table: Sequence[KVCacheBlock]) -> None:
        name, tracked = request.request_id, self._requests.get(request.request_id)
        if tracked is None:
            return
        if tracked.keys and request.status.name in ("FINISHED_STOPPED", "FINISHED_LENGTH_CAPPED"):
            self._save(tracked, table)
        self._release(name)
        self._evict_if_older(name)
        self._older_than_drop.discard(name)
        for requests in self._requests, self._waiting, self._prefilling:
            requests.pop(name, None)
        if _logger.isEnabledFor(logging.DEBUG):
            _log_line(tracked)

    def stop(self) -> None:
        """It starts no more transfers. Those that the workers have still end."""
        for name in list(self._leases):
            self._release(name)
        self._cancel_new_saves()
        self._requests.clear()
        self._prefilling.clear()

    def _cancel_new_saves(self) -> None:
        for number in self._plan.saves:
            del self.saves[number]
        self._plan.saves.clear()

    def take_plan(self) -> Plan:
        plan, self._plan = self._plan, Plan(self._plan.identity, self._plan.slot_bytes)
        plan.drop_mark = self._drops.known.mark
        self._step += 1
        for number, save in self.saves.items():
            if any(block.block_hash is not before for block, before in save.blocks):
                plan.urgent_saves.append(number)
                save.blocks.clear()
        return plan

    def close(self) -> None:
        self._cache.close()


@never_raises
def _log_line(tracked: _Tracked) -> None:
    tracked.end_wait()
    tracked.line.engine_hit = tracked.own_hit
    if tracked.state is not _State.HAS_RUN:
        tracked.line.loaded, tracked.line.stop = 0, Stop.CANCELLED
    tracked.line.log(_logger)


def _why_short(lease: SetOperation, has_timed_out: bool) -> Stop:
    if lease.unavailable:
        return Stop.UNAVAILABLE
    if has_timed_out:
        return Stop.DEADLINE
    return Stop.BUDGET if lease.limited else Stop.NOT_CACHED
