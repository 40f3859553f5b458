"""Takes each request through its states: answers vLLM's question for a hit, and plans the load.

A search brings the hit into the local pools and leases it until the workers have loaded it. It
answers after its first read, and the rest is read during the load. After an asynchronous
load, vLLM learns of a failure before it computes from those blocks. step_loads.py has the others.
"""

from __future__ import annotations

import functools
import time
from collections.abc import Callable, Iterable, Sequence

from ..._adapter.break_even import Cut
from ..._client.errors import Error, RateLimitedLog
from .._common.messages import MARKS, Report, Transfer
from .._common.overlap import Start
from .._internals.release import skips_reading
from .._internals.scheduling import allow_another_load, count_hit_again, keep_state_at
from .._start.config import Options
from .costs import CostModel
from .handoffs import Handoffs
from .lookahead import Lookahead
from .managers import Managers
from .outcomes import Outcomes
from .prompt import Prompt
from .queue import Queue
from .request import IN_BATCH, LOADERS, State, TrackedRequest
from .routers import Routers
from .search import NO_HANDOFF, Hit, Judge, Search
from .shared_loads import first_hash, is_second
from .step_loads import StepLoads

# vLLM's own hit can shrink in every step. After so many times, a search covers half of it too.
_MAX_SHRINKS = 2


class Loads:
    """`record` takes the time of each search and whether it failed. `skip` is as in CostModel."""

    def __init__(
        self,
        options: Options,
        queue: Queue,
        managers: Managers,
        handoffs: Handoffs,
        routers: Routers,
        costs: CostModel,
        skip: Callable[[TrackedRequest, Hit, Sequence[Cut]], range],
        outcomes: Outcomes,
        step_loads: StepLoads,
        record: Callable[[float, bool], None],
    ) -> None:
        self._options, self._managers, self._record = options, managers, record
        self._handoffs, self._routers, self._skip = handoffs, routers, skip
        self._costs, self._outcomes, self._step_loads = costs, outcomes, step_loads
        self._queue, self._batching = queue, queue.batching
        self._lookahead = Lookahead(queue, managers, self._wanted_tokens)
        self._transfers: dict[str, Transfer] = {}  # for the next plan, by request id
        self._log = RateLimitedLog()

    def add(self, request: TrackedRequest, stand_back: bool) -> None:
        self._queue.add(request)
        self._handoffs.add(request)
        # The blocks of a handoff are pinned at their source, and may not all be saved yet.
        if stand_back or not self._options.is_consumer or request.announcement is not None:
            return
        request.awaits_prefetch = True
        # If the answer is there when vLLM first asks, that saves the request a step.
        if self._queue.may_search_on_arrival():
            request.own_hit = self._batching.own_hit_of(request.prompt.request)
            self._leave_queue(request)

    # vLLM's question. It repeats it in each step until it admits the request.

    def answer(self, request: TrackedRequest, own_hit: int, may_load: bool) -> int | None:
        """The tokens that can be loaded after vLLM's own hit, or None if it must ask again.

        vLLM asks only about a request without blocks. After a load, it has discarded them.
        """
        self.leave_batch(request)  # vLLM may have preempted it, and not have reported that yet.
        request.own_hit, request.start, request.delay_s = own_hit, Start.AT_END, 0
        if request.state is State.LOAD_ENDED:
            # If vLLM must ask again, it returns the request to its ordinary queue. That would
            # otherwise stay ahead of those that hold blocks, and could wait forever for their room.
            self._discard_load(request, repeats=_may_repeat_load(request))
            self._queue.claim_adapter_slot(request)
            self._queue.pass_over(request)
            return None
        if request.state is State.LOADING:
            self._requeue_waiters(request)
            self._enter(request, State.LOAD_DISCARDED)  # A retry might never succeed.
        elif request.state in (State.SEARCHING, State.ANSWERED):
            self._requeue_if_stale(request)

        if self._step_loads.holds_back(request.prompt.request, own_hit):
            self._queue.pass_over(request)
            return None
        if not may_load:
            self._handoffs.release(request)
            request.end_search()
            if request.state is not State.LOAD_DISCARDED:
                self._enter(request, State.ANSWERED)
            return 0
        if not self._queue.claim_adapter_slot(request) or not self._find_hit(request):
            return None
        return self._offer_hit(request)

    def _requeue_if_stale(self, request: TrackedRequest) -> None:
        """A search also answers for any own hit that ends inside it."""
        searched = request.search.tokens if request.search else range(0)
        if request.own_hit < searched.start:
            request.shrinks += 1
        if request.own_hit not in searched or request.own_hit % request.prompt.rules.step:
            self._enter(request, State.QUEUED)

    def _find_hit(self, request: TrackedRequest) -> bool:
        """Whether it is known."""
        if request.state is State.QUEUED:
            self._leave_queue(request)
        request.asked_step = self._queue.step
        if request.state is State.SEARCHING:
            self._poll(request)
        if request.state is State.SEARCHING:
            self._queue.pass_over(request)
        elif _ends_inside_own_hit(request) and not request.has_skipped_gap:
            request.has_skipped_gap, request.shrinks = True, 0
            self._enter(request, State.QUEUED)
            return self._find_hit(request)
        return request.state not in (State.QUEUED, State.SEARCHING)

    def _offer_hit(self, request: TrackedRequest) -> int | None:
        own_hit, hit = request.own_hit, self._usable_hit(request)
        if self._leaves_out_partial_block(request, range(own_hit, hit.tokens)):
            hit = hit._replace(tokens=request.prompt.rules.floor(hit.tokens))
        if hit.tokens > own_hit:
            request.start, request.delay_s = self._costs.choose(request, range(own_hit, hit.tokens))
        if request.start is Start.RECOMPUTED:
            is_branch = hit.seen_tokens > hit.tokens
            hit = Hit(own_hit, own_hit, hit.seen_tokens if is_branch else own_hit)
        if not self._queue.is_its_turn(request, range(own_hit, hit.tokens)):
            return None
        if request.prompt.rules.sparse:
            _keep_branch_point(request.prompt, hit)
        return hit.tokens - own_hit

    def _usable_hit(self, request: TrackedRequest) -> Hit:
        """The search's result, for vLLM's own hit as it is now."""
        own_hit, hit = request.own_hit, request.hit
        if request.search is None or hit is None:
            return _nothing_after(own_hit)
        if hit.tokens >= request.prompt.request.num_tokens:
            hit = _without_last_token(request, hit)
        if self._is_worth_loading(request, hit.tokens - own_hit):
            return hit
        return Hit(own_hit, own_hit, max(hit.seen_tokens, own_hit))

    def _leaves_out_partial_block(self, request: TrackedRequest, load: range) -> bool:
        prompt, rules = request.prompt, request.prompt.rules
        whole = rules.floor(load.stop)
        if not load or whole == load.stop or not rules.partial_blocks:
            return False
        if request.pins_blocks:
            return True
        # vLLM has these blocks but no state. It caches a partial one only at the prompt's end.
        is_repeated = load.start < whole <= prompt.request.shared_prefix_boundary
        if is_repeated and load.stop != rules.last_point(prompt.request.num_prompt_tokens):
            return True
        return self._batching.caches_prefixes and is_second(prompt, load, self._queue.of(*LOADERS))

    def _leave_queue(self, request: TrackedRequest) -> None:
        """Starts a search, or finds that none is needed. Otherwise the request stays QUEUED."""
        if request.prompt.awaits_adapter():
            if time.monotonic() < request.adapter_deadline_s:
                return
            self._log.warn("a request loads nothing: %s", "its adapter is still being read")
        tokens = self._wanted_tokens(request, request.own_hit)
        if not tokens:
            self._enter(request, State.ANSWERED)
        elif self._queue.may_search():
            self._start_search(request, tokens)

    def _wanted_tokens(self, request: TrackedRequest, start: int) -> range:
        """Those that the request would load if vLLM had the tokens before `start`."""
        prompt, rules = request.prompt, request.prompt.rules
        if not self._options.is_consumer or skips_reading(prompt.request) or start % rules.step:
            return range(0)
        end, cached = prompt.longest_hit(), start
        if request.announcement is None and end - start > prompt.max_load_tokens:
            unit = rules.hash_tokens if rules.partial_blocks else rules.step
            end = start + prompt.max_load_tokens // unit * unit
        if start == rules.floor(end) < end:  # vLLM does not tell us of its own partial block.
            cached = max(start, self._batching.own_hit_of(prompt.request))
        if not self._is_worth_loading(request, end - cached):
            return range(0)
        return range(start, end + rules.step if _wants_last_block(request, start, end) else end)

    def _is_worth_loading(self, request: TrackedRequest, tokens: int) -> bool:
        """A handoff always is: the decode engine may lack the images to compute it from."""
        if request.announcement:
            return tokens > 0
        return max(self._options.min_load_tokens, 1) <= tokens <= request.prompt.max_load_tokens

    def _start_search(self, request: TrackedRequest, tokens: range) -> None:
        if request.handoff is None:
            request.handoff = self._handoffs.awaited_by(request)
        self._routers.describe(request.prompt)
        if request.shrinks >= _MAX_SHRINKS:
            tokens = range(request.prompt.rules.floor(tokens.start // 2), tokens.stop)
        request.hit = None
        judge = None  # The answers of other hosts have no forecasts.
        if self._costs.may_decline(request) and not self._managers.are_several:
            judge = Judge(self._costs.break_even.min_rate, functools.partial(self._skip, request))
        request.search = Search(
            self._managers,
            request.prompt,
            tokens,
            request.handoff,
            overlap=not request.repeats_load,
            judge=judge,
            is_first=not request.has_searched,
        )
        request.has_searched, request.asked_step = True, self._queue.step
        if request.own_hit and self._options.is_producer:
            request.search.ask_about_own_hit(request.own_hit)
        self._enter(request, State.SEARCHING)
        self._poll(request)

    def _poll_all(self) -> None:
        """Sends the questions that should not wait for vLLM to ask."""
        for request in self._lookahead.take_grown():
            self._enter(request, State.QUEUED)
            self._leave_queue(request)
        # Windows and states take a second question, and only a known answer can be rechecked.
        for request in self._queue.of(State.SEARCHING):
            if not self._queue.is_unasked(request):
                self._poll(request)

    def _poll(self, request: TrackedRequest) -> None:
        search = request.search
        assert search is not None and request.handoff is not None
        try:
            hit = search.poll()
            if hit is None:
                return
            failed = self._warn_if_short(search, hit, request.handoff.tokens)
        except Error as error:
            self._log.warn("a query failed, so the prefix is computed: %s", error)
            hit, failed = _nothing_after(search.tokens.start), True
            search.has_failed = True
        request.prompt.lookup.stored_tokens = search.take_stored_tokens()
        self._record(time.monotonic() - search.started_s, failed)
        if not self._is_worth_loading(request, hit.tokens - hit.start):
            search.close()
        request.hit = hit
        request.handoff = NO_HANDOFF  # A later search does not wait again.
        self._enter(request, State.ANSWERED)

    def _warn_if_short(self, search: Search, hit: Hit, announced_tokens: int) -> bool:
        if hit.tokens < announced_tokens:
            template = "only %d of %d announced tokens came; the rest is lost or late"
            self._log.warn(template, hit.tokens, announced_tokens)
            return True
        if search.timed_out:
            self._log.warn("only %d tokens arrived within orbitkv.query_timeout_ms", hit.tokens)
            return True
        return False

    # The other events.

    def admit(self, request: TrackedRequest, tables: Sequence[list[int]], tokens: range) -> None:
        """vLLM has given the request blocks, and expects these tokens to be loaded into them."""
        self._step_loads.admit(request, tables[0])
        request.prompt.lookup.found_tokens = range(0)
        if request.search and request.hit:
            request.prompt.lookup.found_tokens = range(request.hit.start, request.hit.tokens)
            end = min(request.search.tokens.stop, request.prompt.request.num_tokens - 1)
            wanted = end - request.own_hit - request.skipped_tokens
            usable = self._usable_hit(request).tokens - request.own_hit
            if request.outcome.is_in_second_load:  # Its other tokens have been counted.
                wanted = usable
            self._managers.local.cache.count_prompt(wanted, usable)
        request.load, request.load_step = tokens, self._queue.step
        self._outcomes.admit(request)
        self._costs.admit(request)
        if not tokens:
            self._run(request)
            return
        load = self._transfers[request.id] = _transfer(request.prompt, tables, tokens)
        load.awaits_reads = request.hit is not None and not request.is_hit_in_pool
        request.first_loaded_hash = first_hash(request.prompt, tokens)
        self._enter(request, State.OVERLAPPING if request.start is Start.AT_ONCE else State.LOADING)
        if request.start in (Start.AT_ONCE, Start.IN_MID_COPY):
            load.start, load.costs = request.start, self._costs.costs_of_overlap(request)
            load.load_number = request.load_number = self._step_loads.add(request)

    def go_on(self, request: TrackedRequest) -> None:
        """vLLM runs a request that has blocks: after or during its load, or after more input."""
        if request.state is State.LOADING and request.start is Start.IN_MID_COPY:
            self._enter(request, State.OVERLAPPING)  # The load keeps its leases.
            return
        has_loaded = request.state is State.LOAD_ENDED
        if has_loaded and request.prompt.request.num_computed_tokens < request.load.stop:
            self._requeue_waiters(request)
        self._run(request)

    def _run(self, request: TrackedRequest) -> None:
        self._handoffs.release(request)
        self._enter(request, State.RUNNING)

    def end_step(self) -> dict[str, Transfer]:
        """vLLM has asked its last question of this step. Returns the new loads."""
        for request in self._queue.fallen_back():
            self._enter(request, State.QUEUED)
        self._queue.end_step()
        self._poll_all()
        self._lookahead.step()
        transfers, self._transfers = self._transfers, {}
        return transfers

    def update(self, ended: Iterable[TrackedRequest], report: Report) -> list[TrackedRequest]:
        """Takes a step's results. Returns the requests that vLLM has preempted for failed loads."""
        for request in ended:
            if request.load_number is None:  # Otherwise it may only run.
                self._end_load(request)
        preempted = []
        for number in report.failed_loads:
            self._costs.pause()
            for reader in self._step_loads.fail(number):
                # vLLM discards the others with the first step in which they read the load.
                if reader.state in IN_BATCH and reader.prompt.request.status.name == "PREEMPTED":
                    self._fail_in_step(reader)
                    preempted.append(reader)
        for number in report.ended_loads:
            if loader := self._step_loads.rank_ended(number):
                self._end_load(loader)
        if report.copies:
            self._costs.note_copies(report.copies)
        self._poll_all()
        return preempted

    def _end_load(self, request: TrackedRequest) -> None:
        """Every rank has ended it. Only vLLM's next call shows whether it has discarded it."""
        if request.state is State.OVERLAPPING:
            self._run(request)
        elif request.state is State.LOADING:
            if not _may_repeat_load(request):
                self._handoffs.release(request)
            self._enter(request, State.LOAD_ENDED)

    def _fail_in_step(self, request: TrackedRequest) -> None:
        if not request.outcome.is_in_second_load:  # vLLM would count what it has computed as a hit.
            count_hit_again(request.prompt.request)
        self._step_loads.leave(request.id)
        if request.state is State.OVERLAPPING:  # The copy may only have been late.
            self._discard_load(request, repeats=True)
        else:
            self._enter(request, State.QUEUED)

    def _discard_load(self, request: TrackedRequest, repeats: bool) -> None:
        self._requeue_waiters(request)
        allow_another_load(request.prompt.request)
        if repeats:
            request.repeats_load = True
            self._enter(request, State.QUEUED)
        else:
            self._enter(request, State.LOAD_DISCARDED)

    def _requeue_waiters(self, loader: TrackedRequest) -> None:
        """Its load has failed. Their hits have the same source, and would fail one by one."""
        for waiter in self._queue.of(State.ANSWERED):
            if waiter.awaited_loader is loader:
                self._enter(waiter, State.QUEUED)

    def leave_batch(self, request: TrackedRequest) -> None:
        """vLLM has taken its blocks. After a reset, it may have asked about the request since."""
        if request.state in IN_BATCH:
            self._step_loads.leave(request.id)
            self._enter(request, State.QUEUED)

    def change_keys(self, request: TrackedRequest) -> None:
        """The weights have changed. A load that is under way keeps its lease."""
        request.handoff = None
        request.prompt.lookup.stored_tokens = 0
        if request.state in (State.SEARCHING, State.ANSWERED):
            self._enter(request, State.QUEUED)

    def remove(self, request: TrackedRequest) -> None:
        """A load that is under way still ends and is reported: vLLM keeps its blocks until then."""
        self._step_loads.leave(request.id)
        if request.load:
            self._handoffs.release(request)
        else:  # The client's next try may still want the handoff.
            self._handoffs.remove_reader(request)
        self._enter(request, State.ENDED)

    def _enter(self, request: TrackedRequest, state: State) -> None:
        before = request.state
        self._queue.move(request, state)
        if state not in (State.SEARCHING, State.ANSWERED, State.LOADING, State.OVERLAPPING):
            request.end_search()
            request.load_number = None
        if state is State.QUEUED:
            request.prompt.lookup.stored_tokens = 0
        if state is State.RUNNING:
            request.shrinks = request.slow_steps = request.yielded_steps = 0
            request.shared_load_deadline_s = None
            request.rechecked.clear()
            request.repeats_load = request.has_skipped_gap = False
        request.awaited_loader, request.awaits_prefetch = None, False
        self._outcomes.follow(request, before)


def _transfer(prompt: Prompt, tables: Sequence[list[int]], tokens: range) -> Transfer:
    load, rules = Transfer(adapter=prompt.named_adapter()), prompt.rules
    load.lora = prompt.request.lora_request
    if rules.overlaps_loads:  # The last block comes whole, and vLLM computes its last token again.
        tokens = range(tokens.start, rules.floor(tokens.stop + 1))
    for number, group in rules.groups.items():
        if number == MARKS:
            continue
        whole = group.blocks(tokens.stop, tokens.start)
        load.add(number, prompt.keys(number, whole), tables[number][whole.start : whole.stop])
        if tokens.stop % group.block_tokens:
            load.add(number, prompt.partial_keys([tokens.stop]), [tables[number][whole.stop]])
    return load


def _wants_last_block(request: TrackedRequest, start: int, end: int) -> bool:
    """For a prompt that ends with a block, and would otherwise load the tokens up to `end`."""
    prompt, tokens = request.prompt, request.prompt.request.num_tokens
    if not prompt.rules.overlaps_loads or request.announcement or prompt.request.mm_features:
        return False
    is_next = end + prompt.rules.step == tokens
    return bool(is_next and tokens <= prompt.keyed() and tokens - start <= prompt.max_load_tokens)


def _without_last_token(request: TrackedRequest, hit: Hit) -> Hit:
    """vLLM must compute that one. The last block alone is not worth a load."""
    tokens = request.prompt.request.num_tokens
    before = request.prompt.rules.reusable(tokens)
    end = tokens - 1 if request.own_hit < before else before
    return hit._replace(tokens=end, seen_tokens=end)


def _ends_inside_own_hit(request: TrackedRequest) -> bool:
    """A search stops at its first miss. If vLLM has that block, the later ones may still hit."""
    if request.search is None or request.hit is None:
        return False
    return request.hit.seen_tokens < request.own_hit


def _may_repeat_load(request: TrackedRequest) -> bool:
    """With several groups, vLLM also discards the blocks that arrived. They may still be a hit."""
    return len(request.prompt.rules.groups) > 1 and not request.repeats_load


def _nothing_after(tokens: int) -> Hit:
    return Hit(tokens, tokens, tokens)


def _keep_branch_point(prompt: Prompt, hit: Hit) -> None:
    """Has vLLM keep its windows and states where the next such prompt can resume."""
    rules = prompt.rules
    if hit.seen_tokens > hit.tokens:  # An earlier prompt was the same up to there.
        point = hit.seen_tokens
    elif prompt.is_cut_short():
        point = prompt.last_savable_point()
    elif rules.states and rules.hash_tokens < rules.step:
        # With finer hashes, vLLM would keep only a state inside a block.
        point = rules.reusable(prompt.request.num_prompt_tokens)
    else:
        return
    if point > hit.tokens:
        keep_state_at(prompt.request, point)
