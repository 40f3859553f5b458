"""The scheduler's side: decides what to load and save, and never waits for the manager.

A query brings the prefix into the local pool and leases it until the workers have loaded it. By
default a load is asynchronous, so vLLM learns of a failure before it computes from those blocks.
A save holds a reference to its vLLM blocks, so they outlive a finished or preempted request.

A layerwise load runs during its request's first step, and a failure is known only afterwards. Until
then no other request may use that request's new blocks, and they are not saved.
"""

from __future__ import annotations

import os
import time
from concurrent.futures import Future
from dataclasses import dataclass, field
from typing import Any

from .._client import Operation
from .._errors import Error, RateLimitedLog
from ._adapters import Adapters
from ._config import Options
from ._messages import Geometry, Plan, Transfer

# Without a limit, a long queue would lease the pool for requests that cannot run yet.
_MAX_LEASES = 64
# A key has up to 80 bytes, and one query takes ORBITKV_MAX_QUERY_HASH_BYTES.
_QUERY_BLOCKS = 524288 // 80
# About as many as the socket takes at once. Later steps send the rest.
_DESCRIBED_TOKENS = 32768


@dataclass
class _Request:
    request: Any
    adapter: Future[bytes | None] | None
    first: int | None = None  # the block at which the latest query begins
    found: int | None = None  # its result
    deadline_s: float = 0.0
    loaded: bool = False  # a load has been tried since the last preemption
    saved: int = 0  # leading blocks that have been offered to the manager
    described: int = 0  # leading blocks whose tokens it has been given


@dataclass
class _Save:
    blocks: list[Any]
    ranks_left: int


@dataclass
class _Unproven:
    """A request whose layerwise load is in the current step."""

    first: int
    first_hash: bytes
    block_ids: set[int]  # from `first` on
    saves: dict[int, Transfer] = field(default_factory=dict)


class Scheduler:
    def __init__(self, vllm_config: Any, options: Options, geometry: Geometry, blocks: Any) -> None:
        self._reads = vllm_config.kv_transfer_config.is_kv_consumer
        self._writes = vllm_config.kv_transfer_config.is_kv_producer
        self._block_tokens: int = vllm_config.cache_config.block_size
        self._query_timeout_s = options.query_timeout_s
        self._options = options
        self._geometry = geometry
        self._block_manager = blocks
        self._cache = options.connect("scheduler")
        self._namespace = self._cache.namespace(geometry.identity, geometry.slot_bytes)
        self._adapters = Adapters()
        self._log = RateLimitedLog()
        self._generation = b""
        self._requests: dict[str, _Request] = {}
        self._leases: dict[str, Operation] = {}
        self._loads: dict[str, Transfer] = {}
        self._saves: dict[int, _Save] = {}
        self._save_count = 0
        # Steps do not overlap with layerwise loads: these are of the next and of the last plan.
        self._planned: dict[str, _Unproven] = {}
        self._unproven: dict[str, _Unproven] = {}
        events = getattr(vllm_config, "kv_events_config", None)
        self._topic: str = events.topic if events and events.enable_kv_cache_events else ""
        if self._topic:
            self._namespace.describe([], [], self._block_tokens, topic=self._topic)

    @property
    def is_saving(self) -> bool:
        return bool(self._saves)

    def add(self, request: Any) -> None:
        # The hash of an image may be a name chosen by the client, which other engines cannot trust.
        if not request.mm_features:
            adapter = request.lora_request and self._adapters.identify(request.lora_request)
            deadline_s = time.monotonic() + self._query_timeout_s
            self._requests[request.request_id] = _Request(request, adapter, deadline_s=deadline_s)

    def remove(self, request_id: str) -> None:
        """A load that is under way still ends and is reported: vLLM keeps its blocks until then."""
        self._requests.pop(request_id, None)
        self._release(request_id)

    def match(self, request: Any, computed_tokens: int) -> int | None:
        """The tokens that can be loaded after `computed_tokens`, or None if not yet known."""
        if any(
            computed_tokens > load.first * self._block_tokens
            and request.block_hashes[load.first] == load.first_hash
            for load in self._planned.values()
        ):
            return None
        state = self._requests.get(request.request_id)
        if state is None:
            return 0
        if state.adapter and not state.adapter.done():
            if time.monotonic() < state.deadline_s:
                return None
            self._log.warn("a request bypasses the cache: %s", "its adapter is still being read")
            self.remove(request.request_id)
            return 0
        if not self._reads or state.loaded or request.skip_reading_external_kv:
            return 0
        try:
            blocks = self._query(state, computed_tokens // self._block_tokens)
        except Error as error:
            self._log.warn("a query failed, so the prefix is computed: %s", error)
            blocks = state.found = 0
        if blocks == 0:
            self._release(request.request_id)
        return None if blocks is None else blocks * self._block_tokens

    def _query(self, state: _Request, first: int) -> int | None:
        request_id = state.request.request_id
        if state.first != first:
            self._release(request_id)
            state.first = None
            # The engine must compute the last token to sample the next one.
            end = (state.request.num_tokens - 1) // self._block_tokens
            keys = self._keys(state, first, min(end, first + _QUERY_BLOCKS))
            if not keys:
                return 0
            if len(self._leases) >= _MAX_LEASES:
                return None
            state.first, state.found = first, None
            state.deadline_s = time.monotonic() + self._query_timeout_s
            self._describe(state)
            self._leases[request_id] = self._namespace.start_query(keys)
        if state.found is None:
            state.found = self._leases[request_id].poll()
        if state.found is None and time.monotonic() > state.deadline_s:
            raise Error(f"no result within orbitkv.query_timeout_ms ({self._query_timeout_s} s)")
        return state.found

    def allocated(self, request_id: str, blocks: Any, external_tokens: int) -> None:
        state = self._requests.get(request_id)
        if state is None:
            return
        first, state.first = state.first or 0, None
        if external_tokens == 0:
            self._release(request_id)
            return
        end = first + external_tokens // self._block_tokens
        block_ids = blocks.get_block_ids()[0]
        self._loads[request_id] = Transfer(self._keys(state, first, end), block_ids[first:end])
        if self._options.layerwise_loads:
            first_hash = state.request.block_hashes[first]
            self._planned[request_id] = _Unproven(first, first_hash, set(block_ids[first:]))
        # If this load fails, the request is computed. Another try might fail for ever.
        state.loaded = True

    def plan(self, step: Any) -> Plan:
        plan = Plan(loads=self._loads)
        for request_id, proven in self._unproven.items():
            plan.saves.update(proven.saves)
            # By now the id may belong to a new request.
            state = self._requests.get(request_id)
            if state and state.loaded and request_id not in self._planned:
                self._release(request_id)
        self._loads, self._planned, self._unproven = {}, {}, self._planned
        for request_id in step.preempted_req_ids or ():
            if state := self._requests.get(request_id):
                state.loaded, state.saved = False, 0
        for request_id, tokens in step.num_scheduled_tokens.items() if self._writes else ():
            if state := self._requests.get(request_id):
                self._plan_save(plan, state, state.request.num_computed_tokens + tokens)
        if plan.loads or plan.saves:
            plan.geometry = self._geometry
        return plan

    def _plan_save(self, plan: Plan, state: _Request, tokens_after_step: int) -> None:
        """Blocks that vLLM already had are offered too: the manager may have lost them."""
        keys = self._keys(state, state.saved, tokens_after_step // self._block_tokens)
        if not keys:
            return
        self._describe(state)
        table = self._block_manager.get_blocks(state.request.request_id).blocks[0]
        blocks = list(table[state.saved : state.saved + len(keys)])
        state.saved += len(keys)
        self._block_manager.block_pool.touch(blocks)
        self._save_count += 1
        self._saves[self._save_count] = _Save(blocks, len(self._geometry.first_slots))
        saves = self._unproven.get(state.request.request_id, plan).saves
        saves[self._save_count] = Transfer(keys, [block.block_id for block in blocks])

    def update(self, output: Any) -> None:
        for request_id in output.finished_recving or ():
            self._release(request_id)
        for request_id, load in list(self._unproven.items()):
            if not load.block_ids.isdisjoint(output.invalid_block_ids):
                self._discard(request_id)
        ended = output.kv_connector_worker_meta
        for number in ended.numbers if ended else ():
            save = self._saves[number]
            save.ranks_left -= 1
            if save.ranks_left == 0:
                self._end_save(number)

    def _end_save(self, number: int) -> None:
        self._block_manager.block_pool.free_blocks(reversed(self._saves.pop(number).blocks))

    def _discard(self, request_id: str) -> None:
        """vLLM keeps these blocks in its prefix cache, even if it never computes them again."""
        load = self._unproven.pop(request_id)
        self._block_manager.evict_blocks(load.block_ids)
        for number in load.saves:
            self._end_save(number)
        self._release(request_id)
        if state := self._requests.get(request_id):
            state.saved = 0

    def reset(self) -> None:
        """Makes all later keys private, and perhaps drops the old blocks everywhere.

        Another engine of the same identity may still have the old weights, or get different ones.
        """
        for request_id, state in list(self._requests.items()):
            state.first = None
            self._release(request_id)
            # What it computes next would build on blocks from before the reset.
            if state.request.num_computed_tokens > 0:
                del self._requests[request_id]
        self._generation = os.urandom(16)
        try:
            if self._options.drop_on_reset:
                self._namespace.drop()
        except Error as error:
            self._log.warn("other engines may still get blocks from before the reset: %s", error)

    def close(self) -> None:
        self._cache.close()
        self._adapters.close()

    def _keys(self, state: _Request, first: int, end: int) -> list[bytes]:
        adapter = state.adapter.result() if state.adapter else b""
        # A streaming request can gain an image after it has arrived.
        if adapter is None or state.request.mm_features:
            return []
        suffix = adapter + self._generation
        return [block_hash + suffix for block_hash in state.request.block_hashes[first:end]]

    def _describe(self, state: _Request) -> None:
        """Sends the new tokens, if vLLM publishes events and the hashes cover nothing else."""
        request, size = state.request, self._block_tokens
        if not self._topic or state.adapter or request.cache_salt or not request.prompt_token_ids:
            return
        first = state.described
        keys = self._keys(
            state, first, min(len(request.block_hashes), first + _DESCRIBED_TOKENS // size + 1)
        )
        if not keys or request.prompt_embeds is not None:
            return
        try:
            state.described += self._namespace.describe(
                keys,
                request.all_token_ids[first * size : (first + len(keys)) * size],
                size,
                parent=request.block_hashes[first - 1] if first else b"",
                topic=self._topic,
                hash_bytes=len(request.block_hashes[0]),
            )
        except Error as error:
            self._log.warn("KV events lack tokens: %s", error)

    def _release(self, request_id: str) -> None:
        if lease := self._leases.pop(request_id, None):
            lease.close()
