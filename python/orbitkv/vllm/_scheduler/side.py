"""The scheduler's side: decides what to load and save, and hardly waits for a manager.

A manager is OrbitKV's process on a host. For each request vLLM calls add(), then match() until it
has an answer and room, then allocated(), that again after an asynchronous load, and at the end
remove(). In each step, plan() gives the workers their transfers, and update() takes their results.
This file passes those calls on to the parts that decide.
"""

from __future__ import annotations

import functools
import itertools
import time
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any

from ..._adapter.hints import Retains
from ..._client.errors import Error, RateLimitedLog
from ..._client.groups import Group
from ..._identity.weights import UnseenEngine, Weights
from .._common.adapters import Adapters
from .._common.eviction import evict_all
from .._common.messages import Geometry, Plan, Report
from .._common.overlap import Start
from .._common.rules import Rules
from .._internals.racing import PrefillControl
from .._internals.release import skips_reading
from .._internals.scheduling import free_unread_blocks
from .._start.config import Options
from .announcement import Announcement
from .batching import Batching
from .costs import CostModel
from .handoffs import Handoffs
from .loads import Loads
from .lost_prefixes import LostPrefixes
from .managers import Managers
from .outcomes import Outcomes
from .prompt import Model, Prompt
from .queue import Queue
from .races import Races
from .request import IN_BATCH, LOADERS, Outcome, State, TrackedRequest
from .resume import junction, passed_partial_block, resume_point, retention
from .routers import Routers
from .save_planner import SavePlanner
from .saves import Saves
from .step_loads import StepLoads

if TYPE_CHECKING:
    from vllm.config import VllmConfig
    from vllm.v1.core.kv_cache_manager import KVCacheBlocks, KVCacheManager
    from vllm.v1.core.sched.output import SchedulerOutput
    from vllm.v1.outputs import KVConnectorOutput
    from vllm.v1.request import Request


class Scheduler:
    """`geometry` names the engine in handoffs and KV events; `others` are the other namespaces.

    Without `rules` the model has full attention only. `record` takes the time of each search and
    whether it failed. Without `may_save` the engine only loads, whatever its role. Without
    `control` no hit is raced.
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
        batching: Batching | None = None,
        control: PrefillControl | None = None,
    ) -> None:
        size = vllm_config.cache_config.block_size
        self._rules = rules = rules or Rules({0: Group(size)}, size, size)
        self._queue = queue = Queue(batching or Batching(), options.query_timeout_s)
        self._options, self._block_manager = options, blocks
        self._writes = options.is_producer and may_save
        self._requests = queue.requests
        self._arrivals = itertools.count()
        self._passes = 0  # the plans so far that had a forward pass
        self._log = RateLimitedLog()

        self.weights = weights or Weights(UnseenEngine())
        self._generation = self.weights.suffix
        self.adapters = Adapters()

        self._managers = managers = Managers(options, [geometry, *others])
        ranks = {rank for each in managers.geometries for rank in each.first_slots}
        self.saves = Saves(rules, blocks, len(ranks))
        self._lost_prefixes = LostPrefixes(managers, blocks)
        self._planner = SavePlanner(rules, blocks, self.saves, self._lost_prefixes)
        self._retains = Retains()
        self._handoffs = Handoffs(managers, self.saves, options)
        block_tokens = rules.groups[geometry.group].block_tokens
        self.routers = Routers(managers, self.saves, block_tokens, self._generation)
        self._step_loads = StepLoads(rules.step, blocks, self.saves, len(ranks))
        self._costs = costs = CostModel(options, rules, managers, queue)
        self.outcomes = outcomes = Outcomes(options, managers, may_save, rules.step)
        self._races: Races | None = None
        if control:
            self._races = Races(control, managers, costs, outcomes, queue, self._preempt_early)
        skip = (self._races or costs).skip
        parts = self._handoffs, self.routers, costs, skip, outcomes, self._step_loads
        self._loads = Loads(options, queue, managers, *parts, record)
        self._requeued: set[str] = set()  # whose preemption the next step will report
        self._last_drop = 0
        self._older_than_drop: set[str] = set()  # the requests that had blocks at a drop

        events = getattr(vllm_config, "kv_events_config", None)
        if events and events.enable_kv_cache_events:
            self.routers.join_streams(events.topic, blocks.block_pool, options.is_consumer)

    def close(self) -> None:
        self._managers.local.cache.close()
        self.adapters.close()

    # Requests.

    def add(
        self, request: Request, announcement: Announcement | None = None, stand_back: bool = False
    ) -> None:
        """`stand_back` is as for match()."""
        self._follow_drops()
        adapter = self.adapters.identify(request.lora_request) if request.lora_request else None
        media, model = self._options.media_refusal is None, self._model(request)
        rules = self._rules.of_request(request)
        prompt = Prompt(request, rules, adapter, media, self._generation, model)
        deadline_s = time.monotonic() + self._options.query_timeout_s
        priority = request.priority if self._queue.batching.by_priority else 0
        rank = priority, next(self._arrivals)
        outcome = Outcome(request.request_id, request.num_prompt_tokens)
        tracked = TrackedRequest(
            request.request_id, prompt, rank, deadline_s, announcement, outcome
        )
        self._loads.add(tracked, stand_back)
        for hint in self._retains.arrive(tracked.id, getattr(request, "kv_hints", None)):
            if hint.action == "release":
                self._managers.send_hint(hint, {})
            elif self._options.is_consumer and not skips_reading(request):  # a prefetch
                stops = {min(self._rules.reusable(request.num_tokens), prompt.shareable())}
                self._managers.send_hint(hint, prompt.keys_to_resume(stops, stops))
        tracked.pins_blocks = tracked.id in self._retains or tracked.outgoing is not None

    def match(self, request: Request, own_hit: int, stand_back: bool = False) -> int | None:
        """The tokens that can be loaded after vLLM's own hit, or None if it must ask again.

        With `stand_back` there are none, because another connector supplies the request.
        vLLM may admit the request without a load, whatever the answer is.
        """
        self._follow_weights()
        tracked = self._requests.get(request.request_id)
        if tracked is None:
            return 0
        is_trusted = self.weights.is_verified and not self.weights.has_foreign_code
        return self._loads.answer(tracked, own_hit, may_load=is_trusted and not stand_back)

    def loads_in_step(self, request_id: str) -> bool:
        """For the tokens that match() has just returned."""
        return self._requests[request_id].start is Start.AT_ONCE

    def wants_questions(self) -> bool:
        """Whether vLLM should call match() for more of its queue in this step."""
        return self._queue.wants_questions()

    def allocated(self, request_id: str, blocks: KVCacheBlocks, external_tokens: int) -> None:
        request = self._requests.get(request_id)
        if request is None:
            return
        if request.state in (*LOADERS, State.RUNNING):
            self._loads.go_on(request)
            return
        prompt, tables = request.prompt, blocks.get_block_ids()
        load = range(request.own_hit, request.own_hit + external_tokens)
        if load and prompt.rules.drafts:
            for number, window in prompt.rules.drafts.items():
                free_unread_blocks(self._block_manager, request_id, number, window.prompt_tokens)
            tables = self._block_manager.get_blocks(request_id).get_block_ids()
        prompt.model = self._model(prompt.request)
        if self._older_than_drop and self._continues_an_older_request(request):
            self._older_than_drop.add(request_id)
        self._planner.admit(prompt, tables, load)
        if self._writes:
            self._handoffs.begin(request)
        self.routers.admit(prompt)
        self._loads.admit(request, tables, load)

    def sources(self, request_id: str, tokens: int) -> dict[int, int]:
        """How many of the tokens that are being loaded each Source has supplied."""
        request = self._requests.get(request_id)
        if request is None:
            return {}
        return request.tokens_by_source(range(request.load.start, request.load.start + tokens))

    def announce(self, request_id: str) -> Announcement | None:
        """What a decode engine can expect of this request's saves."""
        request = self._requests.get(request_id)
        if request is None or self.saves.are_failing:
            return None
        return self._handoffs.announce(request)

    def remove(self, request_id: str) -> None:
        request = self._requests.get(request_id)
        if request is None:
            return
        if self._writes and not self._step_loads.may_still_fail(request_id):
            self._planner.finish(request.prompt, self._epoch)
        if request_id in self._older_than_drop:  # vLLM has cached the blocks that it added since.
            self._older_than_drop.remove(request_id)
            self._block_manager.evict_blocks(self._blocks_of(request_id))
        self._handoffs.finish(request)
        for hint in self._retains.end(request_id):
            self._managers.send(retention(request, hint))
        self._loads.remove(request)
        prompt = request.prompt
        for report in junction(prompt), resume_point(prompt), *passed_partial_block(prompt):
            if report:
                self.saves.afterwards(functools.partial(self._managers.send, report))
        self.routers.publish(request.prompt)

    # Steps.

    @property
    def needs_steps(self) -> bool:
        """Whether something must still go to the workers or come back from them."""
        if self.saves or self._step_loads.await_reports:
            return True
        return self._managers.need_steps or self.routers.need_steps

    def plan(self, step: SchedulerOutput) -> Plan:
        scheduled = step.num_scheduled_tokens
        if scheduled:
            self._follow_weights()
            self._follow_drops()
        self._lost_prefixes.poll()
        loads = self._loads.end_step()
        plan = self._managers.new_plan()
        plan.loads = loads
        plan.earlier_passes, plan.has_pass = self._passes, bool(scheduled)
        if plan.has_pass:
            self._passes += 1
        plan.patience_s = self._costs.patience_s
        plan.starts_at_once = self._rules.overlaps_loads
        plan.waits_for_layers = self._rules.waits_for_layers
        self._step_loads.note_step(plan, scheduled)
        self._costs.begin_step(step, bool(plan.awaited))
        for request_id in step.preempted_req_ids or ():
            is_handled = request_id in scheduled or request_id in self._requeued
            if request_id in self._requests and not is_handled:
                self._preempt(self._requests[request_id])
        self._requeued.clear()
        plan.idle = not scheduled and self._queue.count(*IN_BATCH) == 0
        if self._writes:
            self._plan_saves(plan, step)
        self.routers.step(scheduled)
        if plan.loads or plan.saves or plan.questions:
            plan.geometries = self._managers.geometries
            plan.drop_marks = self._managers.drop_marks()
        return plan

    def _preempt(self, request: TrackedRequest) -> None:
        self._loads.leave_batch(request)
        if self._writes:
            self._planner.preempt(request.prompt)

    def _preempt_early(self, request: TrackedRequest) -> None:
        """vLLM has preempted it between steps, and may admit it again before it reports that."""
        self._preempt(request)
        self._requeued.add(request.id)

    def _plan_saves(self, plan: Plan, step: SchedulerOutput) -> None:
        offers = {}
        if self._rules.states and step.kv_connector_block_state:
            offers = step.kv_connector_block_state.boundary_state_offloads
        scheduled, saved_tokens = step.num_scheduled_tokens, 0
        for request_id in dict.fromkeys([*self._filling_a_block(scheduled), *offers]):
            if request_id not in self._requests:
                continue
            prompt = self._requests[request_id].prompt
            offered, before = offers.get(request_id, []), prompt.offered.saved_tokens
            if offered and request_id in step.scheduled_spec_decode_tokens:
                # Such a state is put in place after sampling, on early stages steps later.
                offered = [o for o in offered if o[2] <= prompt.request.num_computed_tokens]
            tokens = scheduled.get(request_id, 0)
            if self._step_loads.may_still_fail(request_id):  # It needs a save of its own.
                plan.saves.update(self.saves.take_new())
                self._planner.step(prompt, self._epoch, tokens, offered)
                plan.saves.update(self._step_loads.tie(request_id, self.saves.take_new()))
            else:
                self._planner.step(prompt, self._epoch, tokens, offered)
            if prompt.offered.saved_tokens > before:
                first = max(before, prompt.progress.loaded_tokens, prompt.lookup.stored_tokens)
                saved_tokens += max(prompt.offered.saved_tokens - first, 0)
                self.routers.describe(prompt)
        plan.saves.update(self.saves.take_new())
        # Workers save layer by layer only if this pass computes at least half of what is saved.
        plan.fresh = bool(plan.saves) and saved_tokens <= 2 * sum(scheduled.values())
        plan.saves.update(self.saves.take_last_saves())
        self.saves.await_their_step(plan)

    def _filling_a_block(self, scheduled: dict[str, int]) -> list[str]:
        """Also those in their first step. This is all that a step costs for any other request."""
        found, requests = [], self._requests
        for request_id, tokens in scheduled.items():
            if request_id in requests:
                prompt = requests[request_id].prompt
                if prompt.request.num_computed_tokens + tokens >= prompt.progress.examine_at_tokens:
                    found.append(request_id)
        return found

    def plan_waiting_saves(self) -> Plan:
        """The saves that later steps would start, for a reset that cannot wait for those."""
        pending = self._step_loads.without_tied(self.saves.unconfirmed())
        saves = {**self.saves.take_last_saves(), **pending}
        plan = Plan(self._managers.geometries, saves=saves, earlier_passes=self._passes)
        plan.drop_marks = self._managers.drop_marks()
        return plan

    def update(self, output: KVConnectorOutput) -> None:
        meta = output.kv_connector_worker_meta
        report = meta if isinstance(meta, Report) else Report()
        for number in report.saves:
            self.saves.rank_ended(number)
        if report.saves:
            self.saves.are_failing = report.stored_nothing
        for number, succeeded in report.verdicts:
            self.saves.rank_computed(number, succeeded)
        self._managers.receive(report)
        if report.drops:
            self._follow_drops()
        ended = filter(None, map(self._requests.get, output.finished_recving or ()))
        for request in self._loads.update(ended, report):
            self._preempt_early(request)

    def take_events(self) -> Sequence[Any]:
        self._costs.end_step()  # vLLM calls no other hook after every step.
        return self.routers.take_events(busy=bool(self._requests))

    # Weights.

    def reset(self) -> None:
        """By default, a pause and a sleep reset the connector. A weight update alone does not."""
        self.weights.replaced()
        self._follow_weights()

    def drop(self, on_hosts: Callable[[Plan], list[str | None]] | None) -> bool:
        """Whether it is confirmed. `on_hosts` calls each worker's drop(), if they can be called."""
        failures: list[str | None] = []
        try:
            if on_hosts and self._managers.are_several:
                failures = on_hosts(Plan(self._managers.geometries))
            else:
                self._managers.local.drop()
        except Error as error:
            failures = [str(error)]
        for failure in filter(None, failures):
            self._log.warn("engines may still get blocks from before the reset: %s", failure)
        return not any(failures)

    def _follow_weights(self) -> None:
        """Gives all requests the keys of the weights that the workers have now."""
        self.weights.verify()
        if self._generation != self.weights.suffix:
            self._generation = self.weights.suffix
            self.routers.follow_weights(self._generation)
            for request in self._requests.values():
                request.prompt.generation = self._generation
                self.saves.change_keys(request.prompt)
                self._loads.change_keys(request)

    def _follow_drops(self) -> None:
        """Any block in vLLM's cache may have been computed from a dropped one."""
        last_drop = self._managers.last_drop()
        if last_drop > self._last_drop:
            self._last_drop = last_drop
            self.saves.end_unsent()
            self._older_than_drop = set(filter(self._blocks_of, self._requests))
            evict_all(self._block_manager.block_pool)

    def _continues_an_older_request(self, request: TrackedRequest) -> bool:
        """Its blocks would keep every later turn from saving, for as long as vLLM has them."""
        group = next(iter(self._rules.groups))
        last = request.own_hit // self._rules.groups[group].block_tokens - 1
        names = request.id, *(self._older_than_drop - {request.id})
        own, *tables = (self._block_manager.get_blocks(name).blocks[group] for name in names)
        return last >= 0 and any(len(each) > last and each[last] is own[last] for each in tables)

    def _blocks_of(self, request_id: str) -> set[int]:
        return set(itertools.chain(*self._block_manager.get_blocks(request_id).get_block_ids()))

    @property
    def _epoch(self) -> int:
        """It rises with new weights and with a drop. Only requests of this epoch save blocks."""
        return self.weights.epoch + self._last_drop

    def _model(self, request: Request) -> Model:
        lora = request.lora_request
        epoch = -1 if self.weights.has_foreign_code else self._epoch
        return Model(epoch, lora.lora_int_id if lora else 0)
