"""The scheduler's side: decides what to load and save, and by default never waits for a manager.

A search brings the hit into the local pools and leases it until the workers have loaded it. What
does not fit the query budget is read during the load. By default a load is asynchronous, so vLLM
learns of a failure before it computes from those blocks.

A layerwise load runs during its request's first step, and a failure is known only afterwards. Until
then no other request may use that request's new blocks, and they are not saved.
"""

from __future__ import annotations

import functools
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from .._adapter.hints import Hint, Retains, Sender
from .._client.chains import Chain
from .._client.errors import Error, RateLimitedLog
from .._client.groups import Group
from .._identity.weights import UnseenEngine, Weights
from ._adapters import Adapters
from ._config import Options
from ._handoff import Announcement, announcement_of, asks_for_handoff
from ._hosts import Host, Hosts
from ._internals.release import skips_reading
from ._internals.scheduling import keep_state_at
from ._lost_prefixes import LostPrefixes
from ._messages import MARKS, EndedSaves, Geometry, Plan, Question, Transfer
from ._promises import Promises
from ._prompt import Model, Prompt
from ._resume import resume_point
from ._rules import Rules
from ._save_planner import SavePlanner
from ._saves import Saves
from ._search import Handoff, Hit, Search

if TYPE_CHECKING:
    from vllm.config import VllmConfig
    from vllm.v1.core.kv_cache_manager import KVCacheBlocks, KVCacheManager
    from vllm.v1.core.sched.output import SchedulerOutput
    from vllm.v1.outputs import KVConnectorOutput
    from vllm.v1.request import Request

    from ._events import Events

# Without a limit, a long queue would lease the pool for requests that cannot run yet.
_MAX_LEASES = 64


@dataclass
class _Request:
    prompt: Prompt
    adapter_deadline_s: float
    announcement: Announcement | None
    handoff: Handoff | None = None  # the wait for that, which begins with the first search
    cached: int | None = (
        None  # vLLM's own hit, from its latest question until it admits the request
    )
    start: int | None = None  # the token at which the latest search begins
    end: int = 0  # and at which it ends
    hit: Hit | None = None  # its result
    loaded: bool = False  # a load has been tried since the last preemption
    announced: bool = False  # to a decode engine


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
    whether it failed. Without `may_save` the engine only loads, whatever its role.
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
        weights: Weights | None = None,
        may_save: bool = True,
    ) -> None:
        assert vllm_config.kv_transfer_config is not None
        self._reads = vllm_config.kv_transfer_config.is_kv_consumer
        self._writes = vllm_config.kv_transfer_config.is_kv_producer and may_save
        size = vllm_config.cache_config.block_size
        self._rules = rules or Rules({0: Group(size)}, size, size)
        self._options = options
        self._record = record
        self._geometry, self._geometries = geometry, [geometry, *others]
        self._block_manager = blocks
        own = [g for g in self._geometries if g.host == geometry.host]
        self._host = Host(options.connect("scheduler"), own)
        self._host.patience_s = options.scheduler_wait_s
        host_count = len({g.host for g in self._geometries})
        self._hosts = Hosts(host_count) if host_count > 1 else None
        self._adapters = Adapters()
        self._log = RateLimitedLog()
        self.weights = weights or Weights(UnseenEngine())
        self._generation = self.weights.suffix
        self._may_drop = False  # from a reset that has dropped nothing until the engine goes on
        self._requests: dict[str, _Request] = {}
        self._searches: dict[str, Search] = {}
        self._loads: dict[str, Transfer] = {}
        ranks = {rank for g in self._geometries for rank in g.first_slots}
        self.saves = Saves(self._rules, blocks, len(ranks))
        ask = (self._hosts or self._host).ask
        self._lost_prefixes = LostPrefixes(ask, blocks, options.query_timeout_s)
        self._planner = SavePlanner(self._rules, blocks, self.saves, self._lost_prefixes)
        self._passes = 0  # the plans so far that had a forward pass
        self._saves_fail = False
        self._retains, self._hints = Retains(), Sender()
        self._promises = Promises(
            self._host.cache, self._send, self.saves, options.handoff_ttl_s, host_count == 1
        )
        # Steps do not overlap with layerwise loads: these are of the next and of the last plan.
        self._planned: dict[str, _Unproven] = {}
        self._unproven: dict[str, _Unproven] = {}
        events = getattr(vllm_config, "kv_events_config", None)
        self._topic = ""  # on the manager's own stream
        self._events: Events | None = None
        self._in_prefill: dict[str, Prompt] = {}  # only with events
        if events and events.enable_kv_cache_events:
            self._start_events(events.topic)

    @property
    def needs_steps(self) -> bool:
        """Whether something must still go to the workers or come back from them."""
        if self._events and self._events.needs_steps:
            return True
        return bool(self.saves or self._hints or (self._hosts and self._hosts.has_news))

    def add(self, request: Request, announcement: Announcement | None = None) -> None:
        adapter = self._adapters.identify(request.lora_request) if request.lora_request else None
        deadline_s = time.monotonic() + self._options.query_timeout_s
        media = self._options.share_multimodal
        prompt = Prompt(
            request, self._rules, adapter, media, self._generation, self._model(request)
        )
        self._requests[request.request_id] = _Request(prompt, deadline_s, announcement)
        for hint in self._retains.arrive(request.request_id, getattr(request, "kv_hints", None)):
            if hint.action == "release":
                self._send(hint, {})
            elif self._reads and not skips_reading(request):
                stops = {min(self._rules.reusable(request.num_tokens), prompt.shareable())}
                self._send(hint, prompt.keys_to_resume(stops, stops))

    def remove(self, request_id: str) -> None:
        """A load that is under way still ends and is reported: vLLM keeps its blocks until then."""
        state = self._requests.pop(request_id, None)
        self._in_prefill.pop(request_id, None)
        if state and self._writes and request_id not in self._unproven:
            self._planner.finish(state.prompt, self.weights.epoch)
        if state:
            self._promises.finish(request_id, state.announced)
            if state.loaded:
                self._end_handoff(state)
        for hint in self._retains.end(request_id):
            self._send(hint, self._cached_keys(state) if state else {})
        self._release(request_id)
        if state:
            self._report_resume_point(state.prompt)
            self._publish(state.prompt)

    # Hints.

    def _report_resume_point(self, prompt: Prompt) -> None:
        """A manager without handoffs takes no such reports either."""
        report, ask = resume_point(prompt), (self._hosts or self._host).ask
        if report and self._host.cache.handoff_source() is not None:
            self.saves.afterwards(lambda: self._hints.send(None, lambda: ask(report)))

    def _cached_keys(self, state: _Request) -> dict[int, Chain]:
        """What the same prompt and a longer one need. Saves of these may still be under way."""
        prompt, rules = state.prompt, self._rules
        hit = state.hit.tokens if state.hit else 0
        end = min(max(rules.floor(prompt.saved), hit), prompt.shareable())
        same = min(rules.reusable(prompt.request.num_prompt_tokens), end)
        states = {min(tokens, end) for tokens in (prompt.last_state or hit, prompt.newest_state)}
        return prompt.keys_to_resume({same, end}, states)

    def _send(self, hint: Hint, keys: dict[int, Chain]) -> None:
        question = Question(keys, lease=True, hint=hint)
        self._hints.send(hint, lambda: (self._hosts or self._host).ask(question))

    # Loads.

    def match(self, request: Request, computed_tokens: int, stand_back: bool = False) -> int | None:
        """The tokens that can be loaded after `computed_tokens`, or None if not yet known.

        With `stand_back` there are none, because another connector supplies the request.
        """
        self._follow_weights()
        if any(
            computed_tokens > load.first * self._rules.step
            and request.block_hashes[load.first] == load.first_hash
            for load in self._planned.values()
        ):
            return None
        state = self._requests.get(request.request_id)
        if state is None:
            return 0
        state.cached = computed_tokens
        if stand_back or not self.weights.is_verified:
            self._end_handoff(state)
            state.start = None
            self._release(request.request_id)
            return 0
        if state.prompt.adapter and not state.prompt.adapter.done():
            if time.monotonic() < state.adapter_deadline_s:
                return None
            self._log.warn("a request loads nothing: %s", "its adapter is still being read")
            return 0
        hit: Hit | None = Hit(computed_tokens, computed_tokens)
        if self._reads and not state.loaded and not skips_reading(request):
            hit = self._search(state, computed_tokens)
        if hit is None:
            return None
        if self._rules.sparse:
            _keep_branch_point(state.prompt, hit)
        if hit.tokens == computed_tokens:
            self._release(request.request_id)
        return hit.tokens - computed_tokens

    def _search(self, state: _Request, start: int) -> Hit | None:
        request, nothing = state.prompt.request, Hit(start, start)
        if state.start != start:
            self._release(request.request_id)
            state.start = None
            end = min(self._rules.reusable(request.num_tokens), state.prompt.shareable())
            if not self._is_worth_loading(state, end - start) or start % self._rules.step:
                return nothing
            if len(self._searches) >= _MAX_LEASES and self._leases() >= _MAX_LEASES:
                return None
            state.start, state.end, state.hit = start, end, None
            state.handoff = state.handoff or self._handoff(state)
            self._describe(state.prompt)
            self._searches[request.request_id] = Search(
                self._hosts.ask if self._hosts else self._host.ask_and_wait,
                self._rules,
                state.prompt.keys,
                range(start, end),
                self._options.query_timeout_s,
                state.handoff,
                # Each layer would read the whole prefix again.
                sliding=not self._options.layerwise_loads,
            )
        if state.hit is None:
            self._poll(state, self._searches[request.request_id], nothing)
        if state.hit and not self._is_worth_loading(state, state.hit.tokens - start):
            state.hit = Hit(start, state.hit.seen_tokens)
        return state.hit

    def _is_worth_loading(self, state: _Request, tokens: int) -> bool:
        """A handoff always is: the decode engine may lack the images to compute it from."""
        if state.announcement:
            return tokens > 0
        return tokens >= max(self._options.min_load_tokens, 1)

    def _poll(self, state: _Request, search: Search, nothing: Hit) -> None:
        awaited = state.handoff.tokens if state.handoff else 0
        try:
            state.hit = search.poll()
            if state.hit is None:
                return
            if failed := state.hit.tokens < awaited:
                template = "only %d of %d announced tokens came; the rest is lost or late"
                self._log.warn(template, state.hit.tokens, awaited)
            elif failed := search.timed_out:
                template = "only %d tokens arrived within orbitkv.query_timeout_ms"
                self._log.warn(template, state.hit.tokens)
        except Error as error:
            self._log.warn("a query failed, so the prefix is computed: %s", error)
            state.hit, failed = nothing, True
        state.handoff = Handoff(0, 0)
        self._record(time.monotonic() - search.started_s, failed)

    def _leases(self) -> int:
        """A search that polls for a handoff holds nothing most of the time."""
        return sum(search.holds_lease for search in self._searches.values())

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
        if state.start is not None and state.hit:
            self._host.cache.count_prompt(state.end - state.start, state.hit.tokens - state.start)
        start, state.cached, state.start = state.cached, None, None
        if start is None:  # The request goes on after a load, or after more input.
            self._release(request_id)
            return
        if self._events:
            self._in_prefill[request_id] = state.prompt
        state.prompt.model = self._model(state.prompt.request)
        tables, load = blocks.get_block_ids(), state.prompt.new_transfer()
        if self._writes:
            self._planner.admit(state.prompt, tables, range(start, start + external_tokens))
            self._promise_ahead(state.prompt)
        elif external_tokens:
            state.prompt.loaded = start + external_tokens
        if external_tokens == 0:
            self._end_handoff(state)
            self._release(request_id)
            return
        for number, group in self._rules.groups.items():
            if number != MARKS:
                needed = group.blocks(start + external_tokens, start)
                block_ids = tables[number][needed.start : needed.stop]
                load.add(number, state.prompt.keys(number, needed), block_ids)
        self._loads[request_id] = load
        if self._options.layerwise_loads:
            first = start // self._rules.step
            first_hash = state.prompt.request.block_hashes[first]
            self._planned[request_id] = _Unproven(first, first_hash, set(tables[0][first:]))
        # If this load fails, the request is computed. Another try might fail for ever.
        state.loaded = True

    # Handoffs from a prefill engine to a decode engine.

    def announce(self, request_id: str) -> Announcement | None:
        """The hit that the request's saves are making possible."""
        state = self._requests.get(request_id)
        if state is None or self._saves_fail:
            return None
        prompt, rules = state.prompt, self._rules
        tokens = min(rules.reusable(prompt.request.num_prompt_tokens), rules.floor(prompt.saved))
        tokens = min(tokens, prompt.last_state) if rules.states else tokens
        announcement = announcement_of(prompt, self._geometry, tokens)
        if announcement is None or not self._hands_off(prompt.request):
            return announcement
        state.announced = True
        return announcement._replace(promise=self._promises.make(prompt, tokens))

    def _hands_off(self, request: Request) -> bool:
        return not self._reads or asks_for_handoff(getattr(request, "kv_transfer_params", None))

    def _promise_ahead(self, prompt: Prompt) -> None:
        request = prompt.request
        if self._hands_off(request):
            tokens = min(self._rules.reusable(request.num_prompt_tokens), prompt.shareable())
            self._promises.make(prompt, tokens)

    def _end_handoff(self, state: _Request | None) -> None:
        """The request has loaded the announced blocks, or goes on without them."""
        if state and state.announcement:
            self._promises.end(state.announcement.promise)
            state.announcement = None

    def _handoff(self, state: _Request) -> Handoff:
        """A request waits only for blocks that it could use."""
        announced, prompt = state.announcement, state.prompt
        if announced is None:
            return Handoff(0, 0)
        tokens = min(announced.tokens, self._rules.reusable(prompt.request.num_tokens))
        if announced._replace(promise="") != announcement_of(prompt, self._geometry, tokens):
            self._log.warn("a handoff is ignored: %s", "its identity or prompt is not this one")
            return Handoff(0, 0)
        deadline_s = time.monotonic() + self._options.handoff_timeout_s
        # Workers report a failed question as misses, which would end the wait too early.
        return Handoff(tokens, deadline_s, "" if self._hosts else announced.promise)

    # Steps and saves.

    def plan(self, step: SchedulerOutput) -> Plan:
        self._host.patience_s = self._options.scheduler_wait_s
        if step.num_scheduled_tokens:
            self._follow_weights()
        if self._hints:
            self._hints.poll()
        self._lost_prefixes.poll()
        plan = self._hosts.take_plan() if self._hosts else Plan()
        plan.loads = self._loads
        plan.earlier_passes, plan.has_pass = self._passes, bool(step.num_scheduled_tokens)
        if plan.has_pass:
            self._passes += 1
        for request_id, proven in self._unproven.items():
            plan.saves.update(proven.saves)
            # By now the id may belong to a new request.
            state = self._requests.get(request_id)
            if state and state.loaded and request_id not in self._planned:
                self._end_handoff(state)
                self._release(request_id)
        self._loads, self._planned, self._unproven = {}, {}, self._planned
        for request_id in step.preempted_req_ids or ():
            if state := self._requests.get(request_id):
                state.loaded = False
                if self._writes and request_id not in step.num_scheduled_tokens:
                    self._planner.preempt(state.prompt)
        plan.idle = not step.num_scheduled_tokens and len(self._searches) == len(self._requests)
        if self._writes:
            self._plan_saves(plan, step)
        if self._in_prefill:
            self._publish_prefilled(step)
        if plan.loads or plan.saves or plan.questions or plan.drop:
            plan.geometries = self._geometries
        return plan

    def _plan_saves(self, plan: Plan, step: SchedulerOutput) -> None:
        offers = {}
        if self._rules.states and step.kv_connector_block_state:
            offers = step.kv_connector_block_state.boundary_state_offloads
        scheduled, new_tokens = step.num_scheduled_tokens, 0
        for request_id in {**scheduled, **offers}:
            if state := self._requests.get(request_id):
                prompt, before = state.prompt, state.prompt.saved
                offered = offers.get(request_id, [])
                if offered and request_id in step.scheduled_spec_decode_tokens:
                    # Such a state is put in place after sampling, on early stages steps later.
                    offered = [o for o in offered if o[2] <= prompt.request.num_computed_tokens]
                tokens = scheduled.get(request_id, 0)
                saves = self._planner.step(prompt, self.weights.epoch, tokens, offered)
                if saves:
                    self._unproven.get(request_id, plan).saves.update(saves)
                    new_tokens += prompt.saved - max(before, prompt.loaded)
                    self._describe(prompt)
        plan.fresh = bool(plan.saves) and new_tokens <= 2 * sum(scheduled.values())
        plan.saves.update(self.saves.take_last_saves())
        self.saves.await_their_step(plan)

    def plan_waiting_saves(self) -> Plan:
        """The saves that later steps would start, for a reset that cannot wait for those."""
        saves = {**self.saves.take_last_saves(), **self.saves.unconfirmed()}
        return Plan(self._geometries, saves=saves, earlier_passes=self._passes)

    def update(self, output: KVConnectorOutput) -> None:
        for request_id in output.finished_recving or ():
            self._end_handoff(self._requests.get(request_id))
            self._release(request_id)
        for request_id, load in list(self._unproven.items()):
            if not load.block_ids.isdisjoint(output.invalid_block_ids):
                self._discard(request_id)
        ended = output.kv_connector_worker_meta
        for number in getattr(ended, "numbers", ()):
            self.saves.rank_ended(number)
        if isinstance(ended, EndedSaves):
            self._saves_fail = ended.stored_nothing if ended.numbers else self._saves_fail
            for number, succeeded in ended.verdicts:
                self.saves.rank_computed(number, succeeded)
            if self._hosts:
                self._hosts.receive(ended.answers)

    def _discard(self, request_id: str) -> None:
        """vLLM keeps these blocks in its prefix cache, even if it never computes them again."""
        load = self._unproven.pop(request_id)
        self._block_manager.evict_blocks(load.block_ids)
        for number in load.saves:
            self.saves.end(number)
        self._release(request_id)
        if state := self._requests.get(request_id):
            state.prompt.start_over()

    # KV events.

    def _start_events(self, topic: str) -> None:
        from ._events import Events  # Unlike this module, it needs vLLM's classes for events.

        geometry, pool = self._geometry, self._block_manager.block_pool
        namespace = self._host.namespaces[geometry.group]
        size = self._rules.groups[geometry.group].block_tokens
        if topic and geometry.has_vllm_hashes:
            self._topic = topic
            namespace.describe([], [], size, topic=topic)
        # A router should prefer this engine only for blocks that it would load.
        if self._reads and geometry.group != MARKS:
            self._events = Events(namespace, geometry, size, pool, self._generation)

    def take_events(self) -> Sequence[Any]:
        if self._events is None:
            return ()
        return self._events.take(busy=bool(self._requests))

    def repeat_events(self) -> None:
        """When vLLM resets its prefix cache, routers forget the manager's blocks too."""
        if self._events:
            self._events.note_reset()

    def _publish_prefilled(self, step: SchedulerOutput) -> None:
        """Generated blocks wait for the end of their request. Until then vLLM has them anyway."""
        for request_id, prompt in list(self._in_prefill.items()):
            request, tokens = prompt.request, step.num_scheduled_tokens.get(request_id, 0)
            if request.num_computed_tokens + tokens >= request.num_prompt_tokens:
                del self._in_prefill[request_id]
                self._publish(prompt)

    def _publish(self, prompt: Prompt) -> None:
        if self._events:
            self.saves.afterwards(functools.partial(self._events.offer, prompt))

    # Weights.

    def reset(self) -> None:
        """By default, a pause and a sleep reset the connector. A weight update alone does not."""
        self._may_drop = False
        self.weights.replaced()
        self._follow_weights()
        if self._options.drop_on_reset or self._has_stale_fingerprint():
            self._drop()
        else:
            self._may_drop = True  # A pause resets before the update.

    def _follow_weights(self) -> None:
        """Gives all requests the keys of the weights that the workers have now."""
        self.weights.verify()
        if self._generation != self.weights.suffix:
            self._generation = self.weights.suffix
            if self._events:
                self._events.follow_weights(self._generation)
            for request_id, state in self._requests.items():
                state.prompt.generation = self._generation
                state.prompt.saved = min(state.prompt.saved, state.prompt.loaded)
                state.start = state.handoff = None
                # The lease of a load that is under way ends with that load.
                if state.cached is not None:
                    self._release(request_id)
        may_drop, self._may_drop = self._may_drop, False
        if may_drop and self._has_stale_fingerprint():
            self._drop()

    def _has_stale_fingerprint(self) -> bool:
        return self._options.drop_unnamed and not self.weights.is_named

    def _drop(self) -> None:
        try:
            (self._hosts or self._host).drop()
        except Error as error:
            self._log.warn("other engines may still get blocks from before the reset: %s", error)

    def _model(self, request: Request) -> Model:
        lora = request.lora_request
        return Model(self.weights.epoch, lora.lora_int_id if lora else 0)

    def close(self) -> None:
        self._host.cache.close()
        self._adapters.close()

    def _describe(self, prompt: Prompt) -> None:
        group = self._geometry.group
        try:
            if self._topic:
                prompt.describe(self._host.namespaces[group], group, self._topic)
        except Error as error:
            self._log.warn("KV events lack tokens: %s", error)

    def _release(self, request_id: str) -> None:
        if search := self._searches.pop(request_id, None):
            search.close()


def _keep_branch_point(prompt: Prompt, hit: Hit) -> None:
    """Makes vLLM stop and keep its windows and states where the next such prompt can resume."""
    request, rules, point = prompt.request, prompt.rules, hit.seen_tokens
    if point == hit.tokens and prompt.is_cut_short():
        point = prompt.shareable()
    elif point == hit.tokens and rules.states and rules.hash_tokens < rules.step:
        # With finer hashes, vLLM would keep only a state inside a block.
        point = rules.reusable(request.num_prompt_tokens)
    if point > hit.tokens:
        keep_state_at(request, point)
