"""The scheduler's side of basic mode. Each request loads at most once, in the order of arrival."""

from __future__ import annotations

import array
import hashlib
import itertools
import time
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from ..._adapter.drops import DropWatch
from ..._adapter.reasons import Reason
from ..._adapter.request_line import Stop, never_raises
from ..._client.cache import Keys, SetOperation
from ..._client.chains import Chain
from ..._client.errors import Error, RateLimitedLog
from .._common.eviction import evict_all
from .._common.options import ConnectorOptions
from .._common.request_params import max_load_tokens, max_offload_tokens
from .checks import PlainRequests
from .messages import Plan, Transfer
from .request_log import RequestLog

if TYPE_CHECKING:
    from vllm.v1.core.block_pool import BlockPool
    from vllm.v1.core.kv_cache_utils import KVCacheBlock
    from vllm.v1.request import Request

_MAX_LEASES = 8
_MAX_SAVES = 256


@dataclass
class _Tracked:
    request: Request
    keys: list[bytes]  # The first stands for the cache salt, and the others for one block each.
    lease: SetOperation | None = None
    leased: range = range(0)  # blocks
    deadline_s: float = 0
    found: int | None = None  # the blocks that the lease has, once it has ended
    has_timed_out: bool = False
    own_blocks: int = 0  # of vLLM's own hit, when it last asked
    saved_blocks: int = 0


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
        # vLLM's own lists, which grow with the requests.
        self._tables: dict[str, Sequence[KVCacheBlock]] = {}
        self._older_than_drop: set[str] = set()  # Such a request's blocks may not be saved.
        self._plan, self._log = Plan(identity, slot_bytes), RateLimitedLog()
        self._requests: dict[str, _Tracked] = {}  # only the plain ones
        # All requests without blocks, in vLLM's order. Each has the last step that we deferred it.
        self._waiting: dict[str, int] = {}
        self._step = 1
        self._admitted: dict[str, Request] = {}  # at any time
        self._leases: set[str] = set()
        self._unrun: set[str] = set()  # They have had a load, and no step yet.
        self._has_failure = False  # among those
        self._prefilling: dict[str, Sequence[KVCacheBlock]] = {}
        self.saves: dict[int, _Save] = {}
        self._numbers = itertools.count()
        self._request_log = RequestLog(block_tokens)
        self._uncounted: dict[str, int] = {}  # Until its first step, each request has its own hit.

    def add(self, request: Request) -> None:
        if not self._waiting and not self._admitted:
            self._plan.follows_idleness = True
        self._waiting[request.request_id] = 0
        self._request_log.add(request)
        self._uncounted[request.request_id] = 0
        if request in self._plain:
            salt = hashlib.sha256(repr(request.cache_salt).encode()).digest()
            self._requests[request.request_id] = _Tracked(request, [salt])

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
        tokens = self._match(request, own_hit)
        if request.request_id in self._uncounted:
            self._uncounted[request.request_id] = own_hit
        if tokens is None:
            self._waiting[request.request_id] = self._step
        if request.request_id in self._request_log:
            self._log_answer(request, own_hit, own_hit + (tokens or 0))
        return tokens

    @never_raises
    def _log_answer(self, request: Request, own_hit: int, cached: int) -> None:
        name, sources = request.request_id, b""
        stop: Stop | Reason = Stop.ENGINE_CHOICE  # Basic mode has no declined tokens.
        tracked = self._requests.get(name)
        if tracked and tracked.lease and tracked.found is not None:
            sources = tracked.lease.sources()[0][own_hit // self._size - tracked.leased.start :]
            end = tracked.leased.start + tracked.found
            if end < tracked.leased.stop and end * self._size <= cached:
                stop = _why_short(tracked.lease, tracked.has_timed_out)
        if request.num_tokens <= self._size:
            stop = Reason.SHORT_PROMPT
        elif request.num_tokens - cached <= self._size:
            stop = Stop.COMPLETE
        self._request_log.answer(name, own_hit, stop, sources)

    def _match(self, request: Request, own_hit: int) -> int | None:
        name, tracked = request.request_id, self._requests.get(request.request_id)
        # vLLM reserves room for a failed load until its request runs. A load that does not fit
        # beside that would stop the queue forever, but a request that loads nothing ignores it.
        self._has_failure &= bool(self._unrun)
        if tracked is None or name in self._admitted or self._has_failure:
            return 0
        first = tracked.own_blocks = own_hit // self._size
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
        self._request_log.end_wait(name)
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
            self._request_log.begin_wait(tracked.request.request_id)
            if may_wait:  # An answer now saves the request a step.
                return tracked.lease.wait(self._options.scheduler_wait_s)
        if time.monotonic() >= tracked.deadline_s:
            tracked.has_timed_out |= tracked.lease.poll() is None
            tracked.lease.finish()
        return tracked.lease.poll()

    def _release(self, name: str) -> None:
        self._leases.discard(name)
        if (tracked := self._requests.get(name)) and tracked.lease:
            tracked.lease.close()
            tracked.lease, tracked.leased = None, range(0)

    def requeue(self, preempted: Iterable[str]) -> None:
        """vLLM puts them behind the requests that it has skipped, and ahead of the others."""
        requests = (self._admitted.get(name) for name in preempted)
        if again := [(r.request_id, 0) for r in requests if r and r.status.name == "PREEMPTED"]:
            queue = list(self._waiting.items())
            skipped = max((n + 1 for n, (_, step) in enumerate(queue) if step), default=0)
            self._waiting = dict(queue[:skipped] + again + queue[skipped:])

    def admit(self, request: Request, table: Sequence[KVCacheBlock], tokens: int) -> None:
        name = request.request_id
        self._waiting.pop(name, None)
        self._admitted[name] = request
        self._note_table(name, table)
        self._plan.starts_requests = True
        self._request_log.admit(request, tokens)
        if not tokens:
            self._plan.starts_prefills = True
            if (own_hit := self._uncounted.pop(name, None)) is not None:
                loaded = max(request.num_computed_tokens - own_hit, 0)
                self._cache.count_prefill(request.num_prompt_tokens, own_hit, loaded)
            self._unrun.discard(name)
            self._release(name)
            if name in self._requests:
                self._prefilling[name] = table
            return
        tracked = self._requests[name]
        blocks = range(tracked.own_blocks, tracked.own_blocks + tokens // self._size)
        ids = [table[index].block_id for index in blocks]
        self._plan.loads[name] = Transfer(self._keys(tracked, blocks), ids)
        self._unrun.add(name)

    # Drops.

    def follow_drops(self) -> None:
        """Any block in vLLM's cache may have been computed from a dropped one."""
        before = self._drops.known.last
        if self._drops.follow() and self._drops.known.last > before:
            self._older_than_drop = set(self._tables)
            self._cancel_new_saves()
            evict_all(self._pool)

    def _note_table(self, name: str, table: Sequence[KVCacheBlock]) -> None:
        """vLLM goes on caching the blocks of older requests, so this one may have got some."""
        older = {block.block_id for each in self._older_than_drop for block in self._tables[each]}
        if shared := older.intersection(block.block_id for block in table):
            self._pool.evict_blocks(shared)
            self._older_than_drop.add(name)
        self._evict_if_older(name)  # It may have had other blocks before a preemption.
        self._tables[name] = table

    def _evict_if_older(self, name: str) -> None:
        if name in self._older_than_drop:
            self._pool.evict_blocks({block.block_id for block in self._tables.get(name, ())})

    def end_loads(self, names: set[str], has_failure: bool) -> None:
        self._has_failure |= has_failure
        for name in names:
            self._release(name)
            self._request_log.end_wait(name)

    # Saves. They hold no blocks, so that vLLM can always reset its prefix cache.

    def save_prompts(self) -> None:
        """Call it between two steps. A request that has sampled a token has computed its prompt."""
        for name in list(self._prefilling):
            tracked = self._requests[name]
            if tracked.request.num_tokens > tracked.request.num_prompt_tokens:
                self._save(tracked, self._prefilling.pop(name))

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
        name = request.request_id
        has_sampled = request.status.name in ("FINISHED_STOPPED", "FINISHED_LENGTH_CAPPED")
        if name in self._requests and has_sampled:
            self._save(self._requests[name], table)
        self._release(name)
        self._unrun.discard(name)
        self._request_log.finish(name)
        self._uncounted.pop(name, None)
        self._evict_if_older(name)
        self._older_than_drop.discard(name)
        self._tables.pop(name, None)
        for requests in self._requests, self._waiting, self._admitted, self._prefilling:
            requests.pop(name, None)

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


def _why_short(lease: SetOperation, has_timed_out: bool) -> Stop:
    if lease.unavailable:
        return Stop.UNAVAILABLE
    if has_timed_out:
        return Stop.DEADLINE
    return Stop.BUDGET if lease.limited else Stop.NOT_CACHED
