"""The scheduler's side: decides what to load and save, and never waits for a manager.

A search brings the hit into the local pools and leases it until the workers have loaded it. By
default a load is asynchronous, so vLLM learns of a failure before it computes from those blocks.
A save holds a reference to its vLLM blocks, so they outlive a finished or preempted request and a
window that moves on.

A layerwise load runs during its request's first step, and a failure is known only afterwards. Until
then no other request may use that request's new blocks, and they are not saved.
"""

from __future__ import annotations

import collections
import functools
import os
import time
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from .._errors import Error, RateLimitedLog
from .._groups import Group
from .._identity import digest
from ._adapters import Adapters
from ._config import Options
from ._handoff import Announcement
from ._hosts import Host, Hosts
from ._messages import MARKS, EndedSaves, Geometry, Plan, Transfer
from ._rules import Rules
from ._search import Handoff, Hit, Search

if TYPE_CHECKING:
    from vllm.config import VllmConfig
    from vllm.v1.core.kv_cache_manager import KVCacheBlocks, KVCacheManager
    from vllm.v1.core.kv_cache_utils import KVCacheBlock
    from vllm.v1.core.sched.output import SchedulerOutput
    from vllm.v1.outputs import KVConnectorOutput
    from vllm.v1.request import Request

# Without a limit, a long queue would lease the pool for requests that cannot run yet.
_MAX_SEARCHES = 64
# About as many as the socket takes at once. Later steps send the rest.
_DESCRIBED_TOKENS = 32768


@dataclass
class _Request:
    request: Request
    adapter: Future[bytes | None] | None
    adapter_deadline_s: float
    announcement: Announcement | None
    handoff: Handoff | None = None  # the wait for that, which begins with the first search
    start: int | None = None  # the token at which the latest search begins
    hit: Hit | None = None  # its result
    loaded: bool = False  # a load has been tried since the last preemption
    saved: int = 0  # leading tokens whose blocks have been offered to the manager
    resumable: int = 0  # the longest prefix of the prompt whose recurrent states have been
    described: int = 0  # leading blocks whose tokens it has been given


@dataclass
class _Save:
    blocks: list[KVCacheBlock]
    ranks_left: int


@dataclass
class _Unproven:
    """A request whose layerwise load is in the current step."""

    first: int
    first_hash: bytes
    block_ids: set[int]  # from `first` on
    saves: dict[int, Transfer] = field(default_factory=dict)


class Scheduler:
    """`geometry` names the engine in handoffs and KV events; `others` are the other namespaces.

    Without `rules` the model has full attention only. `record` takes the time of each search and
    whether it failed.
    """

    def __init__(
        self,
        vllm_config: VllmConfig,
        options: Options,
        geometry: Geometry,
        blocks: KVCacheManager,
        others: Sequence[Geometry] = (),
        rules: Rules | None = None,
        record: Callable[[float, bool], None] = lambda seconds, failed: None,
    ) -> None:
        assert vllm_config.kv_transfer_config is not None
        self._reads = vllm_config.kv_transfer_config.is_kv_consumer
        self._writes = vllm_config.kv_transfer_config.is_kv_producer
        size = vllm_config.cache_config.block_size
        self._rules = rules or Rules({0: Group(size)}, size, size)
        self._states = [n for n, group in self._rules.groups.items() if group.rule == "state"]
        self._options = options
        self._record = record
        self._geometry, self._geometries = geometry, [geometry, *others]
        self._ranks = len({rank for g in self._geometries for rank in g.first_slots})
        self._block_manager = blocks
        own = [g for g in self._geometries if g.host == geometry.host]
        self._host = Host(options.connect("scheduler"), own)
        host_count = len({g.host for g in self._geometries})
        self._hosts = Hosts(host_count) if host_count > 1 else None
        self._adapters = Adapters()
        self._log = RateLimitedLog()
        self._generation = b""
        self._requests: dict[str, _Request] = {}
        self._searches: dict[str, Search] = {}
        self._loads: dict[str, Transfer] = {}
        self._saves: dict[int, _Save] = {}
        self._save_count = 0
        self._saves_fail = False
        # Steps do not overlap with layerwise loads: these are of the next and of the last plan.
        self._planned: dict[str, _Unproven] = {}
        self._unproven: dict[str, _Unproven] = {}
        events = getattr(vllm_config, "kv_events_config", None)
        self._topic: str = events.topic if events and events.enable_kv_cache_events else ""
        if self._topic:
            size = self._rules.groups[geometry.group].block_tokens
            self._host.namespaces[geometry.group].describe([], [], size, topic=self._topic)

    @property
    def needs_steps(self) -> bool:
        """Whether something must still go to the workers or come back from them."""
        return bool(self._saves or (self._hosts and self._hosts.has_news))

    def will_free_blocks(self) -> bool:
        """Whether saves hold the last references to a block."""
        held = [block for save in self._saves.values() for block in save.blocks]
        counts = collections.Counter(block.block_id for block in held)
        return any(block.ref_cnt == counts[block.block_id] for block in held)

    def add(self, request: Request, announcement: Announcement | None = None) -> None:
        adapter = self._adapters.identify(request.lora_request) if request.lora_request else None
        deadline_s = time.monotonic() + self._options.query_timeout_s
        self._requests[request.request_id] = _Request(request, adapter, deadline_s, announcement)

    def remove(self, request_id: str) -> None:
        """A load that is under way still ends and is reported: vLLM keeps its blocks until then."""
        self._requests.pop(request_id, None)
        self._release(request_id)

    # Loads.

    def match(self, request: Request, computed_tokens: int) -> int | None:
        """The tokens that can be loaded after `computed_tokens`, or None if not yet known."""
        if any(
            computed_tokens > load.first * self._rules.step
            and request.block_hashes[load.first] == load.first_hash
            for load in self._planned.values()
        ):
            return None
        state = self._requests.get(request.request_id)
        if state is None:
            return 0
        if state.adapter and not state.adapter.done():
            if time.monotonic() < state.adapter_deadline_s:
                return None
            self._log.warn("a request bypasses the cache: %s", "its adapter is still being read")
            self.remove(request.request_id)
            return 0
        hit: Hit | None = Hit(computed_tokens, computed_tokens)
        if self._reads and not state.loaded and not _skips_reading(request):
            hit = self._search(state, computed_tokens)
        if hit is None:
            return None
        if self._rules.sparse:
            self._keep_branch_point(state, hit)
        if hit.tokens == computed_tokens:
            self._release(request.request_id)
        return hit.tokens - computed_tokens

    def _search(self, state: _Request, start: int) -> Hit | None:
        request, nothing = state.request, Hit(start, start)
        if state.start != start:
            self._release(request.request_id)
            state.start = None
            end = min(self._rules.reusable(request.num_tokens), self._shareable(state))
            if end <= start or start % self._rules.step:
                return nothing
            if len(self._searches) >= _MAX_SEARCHES:
                return None
            state.start, state.hit = start, None
            state.handoff = state.handoff or self._handoff(state, end)
            self._describe(state)
            self._searches[request.request_id] = Search(
                (self._hosts or self._host).ask,
                self._rules,
                functools.partial(self._keys, state),
                range(start, end),
                self._options.query_timeout_s,
                state.handoff,
            )
        if state.hit is None:
            search, failed = self._searches[request.request_id], False
            try:
                state.hit = search.poll()
            except Error as error:
                self._log.warn("a query failed, so the prefix is computed: %s", error)
                state.hit, failed = nothing, True
            if state.hit is not None:
                self._record(time.monotonic() - search.started_s, failed)
        return state.hit

    def _keep_branch_point(self, state: _Request, hit: Hit) -> None:
        """Makes vLLM stop and keep its windows and states where the next such prompt can resume."""
        request, shareable = state.request, self._shareable(state)
        cut_short = shareable < self._rules.reusable(request.num_tokens)
        point = shareable if cut_short and hit.seen_tokens == hit.tokens else hit.seen_tokens
        if point > max(hit.tokens, request.shared_prefix_boundary):
            request.shared_prefix_boundary = point

    def sources(self, request_id: str, tokens: int) -> dict[int, int]:
        """How many of the tokens that are being loaded each Source has supplied."""
        state = self._requests.get(request_id)
        size = self._rules.groups[self._rules.chains[0]].block_tokens
        sources = state.hit.sources[: tokens // size] if state and state.hit else b""
        return {source: sources.count(source) * size for source in set(sources)}

    def allocated(self, request_id: str, blocks: KVCacheBlocks, external_tokens: int) -> None:
        state = self._requests.get(request_id)
        if state is None:
            return
        start, state.start = state.start or 0, None
        if external_tokens == 0:
            self._release(request_id)
            return
        tables, load = blocks.get_block_ids(), Transfer()
        for number, group in self._rules.groups.items():
            if number != MARKS:
                needed = group.blocks(start + external_tokens, start)
                block_ids = tables[number][needed.start : needed.stop]
                load.add(number, self._keys(state, number, needed), block_ids)
        self._loads[request_id] = load
        if self._options.layerwise_loads:
            first = start // self._rules.step
            first_hash = state.request.block_hashes[first]
            self._planned[request_id] = _Unproven(first, first_hash, set(tables[0][first:]))
        # If this load fails, the request is computed. Another try might fail for ever.
        state.loaded = True

    # Handoffs from a prefill engine to a decode engine.

    def announce(self, request_id: str) -> Announcement | None:
        """The hit that the request's saves are making possible."""
        state = self._requests.get(request_id)
        if state is None or self._saves_fail:
            return None
        reusable = self._rules.reusable(state.request.num_prompt_tokens)
        tokens = min(reusable, self._rules.floor(state.saved))
        tokens = min(tokens, state.resumable) if self._states else tokens
        return Announcement(tokens, self._name(state, tokens)) if tokens else None

    def _handoff(self, state: _Request, end: int) -> Handoff:
        """A request waits only for blocks that it could use."""
        announced = state.announcement
        if announced is None:
            return Handoff(0, 0)
        tokens = announced.tokens
        if tokens > end or tokens % self._rules.step or announced.name != self._name(state, tokens):
            self._log.warn(
                "a handoff is ignored: %s", "the prefill engine has another identity or prompt"
            )
            return Handoff(0, 0)
        return Handoff(tokens, time.monotonic() + self._options.handoff_timeout_s)

    def _name(self, state: _Request, tokens: int) -> str:
        group = self._geometry.group
        end = tokens // self._rules.groups[group].block_tokens
        (key,) = self._keys(state, group, range(end - 1, end))
        return digest([self._geometry.identity, key.hex()])

    # Steps and saves.

    def plan(self, step: SchedulerOutput) -> Plan:
        plan = self._hosts.take_plan() if self._hosts else Plan()
        plan.loads = self._loads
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
        if self._writes:
            self._plan_saves(plan, step)
        if plan.loads or plan.saves or plan.questions or plan.drop:
            plan.geometries = self._geometries
        return plan

    def _plan_saves(self, plan: Plan, step: SchedulerOutput) -> None:
        offers = {}
        if self._states and step.kv_connector_block_state:
            offers = step.kv_connector_block_state.boundary_state_offloads
        for request_id, offered in offers.items():
            if state := self._requests.get(request_id):
                self._save_states(plan, state, offered)
        hash_tokens, tokens_saved = self._rules.hash_tokens, 0
        for request_id, tokens in step.num_scheduled_tokens.items():
            state = self._requests.get(request_id)
            if state and (done := state.request.num_computed_tokens + tokens) >= (
                state.saved + hash_tokens
            ):
                tokens_saved += self._save_blocks(plan, state, done - done % hash_tokens)
        if plan.saves:
            plan.fresh = tokens_saved <= 2 * sum(step.num_scheduled_tokens.values())

    def _save_blocks(self, plan: Plan, state: _Request, end: int) -> int:
        """Blocks that vLLM already had are offered too: the manager may have lost them."""
        request, rules = state.request, self._rules
        shareable = self._shareable(state, rules.hash_tokens)
        stops = []
        if rules.sparse:
            prompt = request.num_prompt_tokens
            stops = [rules.reusable(prompt), rules.floor(prompt), request.shared_prefix_boundary]
            stops += [shareable] if shareable < rules.reusable(request.num_tokens) else []
            if rules.retention_tokens == 0:
                end = min(end, rules.floor(max(stops)))  # No hit could reach a later block.
        first, end = state.saved, min(end, shareable)
        if end <= first:
            return 0
        state.saved = end
        self._describe(state)
        tables = self._block_manager.get_blocks(request.request_id).blocks
        if first == 0 and self._states:
            self._save_states(plan, state, self._states_of_local_hit(request, tables))
        transfer, held = Transfer(), []
        for number, group in rules.groups.items():
            for run in rules.kept(number, first, end, stops) if group.rule != "state" else ():
                if number == MARKS:
                    transfer.add(number, self._keys(state, number, run), [0] * len(run))
                    continue
                table = tables[number]
                if group.rule != "prefix":  # A window has no blocks where it has moved on.
                    run = range(next((i for i in run if not table[i].is_null), run.stop), run.stop)
                blocks = list(table[run.start : run.stop])
                transfer.add(number, self._keys(state, number, run), [b.block_id for b in blocks])
                held += blocks
        self._start_save(plan, state, transfer, held)
        return end - first

    def _states_of_local_hit(
        self, request: Request, tables: Sequence[Sequence[KVCacheBlock]]
    ) -> list[tuple[int, int, int]]:
        """vLLM does not offer these again. A state with a hash is never overwritten."""
        tokens, offers = request.num_computed_tokens, []
        for number in self._states if tokens >= self._rules.step else ():
            block = tables[number][tokens // self._rules.groups[number].block_tokens - 1]
            if block.block_hash is not None and block.block_hash_num_tokens == tokens:
                offers.append((number, block.block_id, tokens))
        return offers

    def _save_states(self, plan: Plan, state: _Request, offers: list[tuple[int, int, int]]) -> None:
        """An offer is (group, block id, tokens). Any other state's block may still change."""
        transfer, held, shareable = Transfer(), [], self._shareable(state)
        for number, block_id, tokens in offers:
            if number in self._states and tokens <= shareable and tokens % self._rules.step == 0:
                block = self._rules.groups[number].blocks(tokens)
                transfer.add(number, self._keys(state, number, block), [block_id])
                held.append(self._block_manager.block_pool.blocks[block_id])
                if tokens <= self._rules.reusable(state.request.num_prompt_tokens):
                    state.resumable = max(state.resumable, tokens)
        self._start_save(plan, state, transfer, held)

    def _start_save(
        self, plan: Plan, state: _Request, transfer: Transfer, blocks: list[KVCacheBlock]
    ) -> None:
        if transfer.hashes:
            self._block_manager.block_pool.touch(blocks)
            self._save_count += 1
            self._saves[self._save_count] = _Save(blocks, self._ranks)
            self._unproven.get(state.request.request_id, plan).saves[self._save_count] = transfer

    def update(self, output: KVConnectorOutput) -> None:
        for request_id in output.finished_recving or ():
            self._release(request_id)
        for request_id, load in list(self._unproven.items()):
            if not load.block_ids.isdisjoint(output.invalid_block_ids):
                self._discard(request_id)
        ended = output.kv_connector_worker_meta
        for number in getattr(ended, "numbers", ()):
            save = self._saves[number]
            save.ranks_left -= 1
            if save.ranks_left == 0:
                self._end_save(number)
        if isinstance(ended, EndedSaves):
            self._saves_fail = ended.stored_nothing if ended.numbers else self._saves_fail
            if self._hosts:
                self._hosts.receive(ended.answers)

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
            state.start = None
            self._release(request_id)
            # What it computes next would build on blocks from before the reset.
            if state.request.num_computed_tokens > 0:
                del self._requests[request_id]
        self._generation = os.urandom(16)
        try:
            if self._options.drop_on_reset:
                (self._hosts or self._host).drop()
        except Error as error:
            self._log.warn("other engines may still get blocks from before the reset: %s", error)

    def close(self) -> None:
        self._host.cache.close()
        self._adapters.close()

    # Keys.

    def _shareable(self, state: _Request, step: int = 0) -> int:
        """The leading tokens whose keys other engines can trust: a multiple of the step of hits."""
        request, adapter = state.request, state.adapter
        if adapter and not (adapter.done() and adapter.result()):
            return 0
        tokens = self._rules.hashed(request)
        # The hash of an image may be a name chosen by the client. A streaming request can gain one.
        if request.mm_features and not self._options.share_multimodal:
            first_item = min(feature.mm_position.offset for feature in request.mm_features)
            tokens = min(tokens, first_item - self._rules.lookahead)
        return max(tokens - tokens % (step or self._rules.step), 0)

    def _keys(self, state: _Request, group: int, blocks: range) -> list[bytes]:
        adapter = state.adapter.result() if state.adapter else b""
        assert adapter is not None
        return self._rules.keys(state.request, group, blocks, adapter + self._generation)

    def _describe(self, state: _Request) -> None:
        """Sends the new tokens, if vLLM publishes events and the hashes cover nothing else."""
        request, group = state.request, self._geometry.group
        if not self._topic or state.adapter or self._rules.lookahead or request.cache_salt:
            return
        if not request.prompt_token_ids or request.prompt_embeds is not None:
            return
        size, first = self._rules.groups[group].block_tokens, state.described
        text = min([self._shareable(state), *(f.mm_position.offset for f in request.mm_features)])
        end = min(text // size, first + _DESCRIBED_TOKENS // size + 1)
        if end <= first:
            return
        parents = self._rules.keys(request, group, range(first - 1, first), b"") if first else [b""]
        try:
            state.described += self._host.namespaces[group].describe(
                self._keys(state, group, range(first, end)),
                request.all_token_ids[first * size : end * size],
                size,
                parent=parents[0],
                topic=self._topic,
                hash_bytes=len(request.block_hashes[0]),
            )
        except Error as error:
            self._log.warn("KV events lack tokens: %s", error)

    def _release(self, request_id: str) -> None:
        if search := self._searches.pop(request_id, None):
            search.close()


def _skips_reading(request: Request) -> bool:
    """vLLM 0.33 has only the second attribute."""
    return any(
        getattr(request, f"skip_reading_{x}", False) for x in ("external_kv", "prefix_cache")
    )
