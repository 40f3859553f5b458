"""Cases for traffic_driver.py in which a hit is loaded in its request's first step."""

import os
import signal
import time
from pathlib import Path
from types import SimpleNamespace
from unittest import mock

from engines import tokens
from kvharness import wait_for
from layer_loads import copies_take
from vllm import SamplingParams
from vllm.distributed.kv_transfer import get_kv_transfer_group
from vllm_driver import halve_next_load

from orbitkv.vllm._scheduler.step_loads import StepLoads

PREFIX = tokens(1, 128)
# The step after the one with the load is a prefill, a decode step, or none.
SUFFIXES = {"prefill": (150, 40), "decode": (5, 40, 70), "none": (33,)}


def replies(engine, prompts, max_tokens, **options):
    for prompt in prompts:
        engine.add(prompt, max_tokens, **options)
    return [result["tokens"] for result in engine.finish()]


def freeze(manager):
    """It is not a child of this process."""
    os.kill(manager.pid, signal.SIGSTOP)
    status = Path(f"/proc/{manager.pid}/status")
    wait_for(lambda: "T (stopped)" in status.read_text(), "the manager to stop")


def all_loads():
    return get_kv_transfer_group()._worker.loads._loads


def late_loads():
    return [load for load in all_loads() if load.is_late and not load.is_reported]


def allow_any_copy(engine):
    """A loaded machine must not make a copy late, or too long for its step."""
    copies_take(engine.side, lambda: 0)
    engine.side._options.timeout_s = 1000


def steps_of_a_hit(engine):
    """Returns the steps that go by between the answer and the request's first one."""
    allow_any_copy(engine)
    engine.leave_to_manager([[*PREFIX, 5]])
    right = replies(engine, [[*PREFIX, 6]], 4, salt="computed")
    engine.add([*PREFIX, 6], 4)
    engine.answer_together()
    steps = 0
    while engine.step() or not engine.scheduler.running:
        steps += 1
    (result,) = engine.finish()
    assert [result["tokens"]] == right
    return {"waited": steps > 0, "cached": result["cached"]}


def burst(engine):
    """Three copies fit the budget of a step. Returns how many hits take each path."""
    allow_any_copy(engine)
    prompts = [tokens(n, 65) for n in range(5)]
    engine.leave_to_manager(prompts)
    copies_take(engine.side, lambda: 0.3)
    for prompt in prompts:
        engine.add(prompt, 4)
    engine.answer_together()
    engine.step()
    paths = {"in_step": len(engine.scheduler.running), "asynchronous": len(engine.loading())}
    return {**paths, "cached": [result["cached"] for result in engine.finish()]}


def failure(engine, fault, then, next_step, hidden=False):
    """Returns the replies that differ: at once, from vLLM's cache, and from what was saved."""
    allow_any_copy(engine)
    max_tokens = 1 if next_step == "none" else 4
    prompts = [PREFIX + tokens(10 + n, length) for n, length in enumerate(SUFFIXES[next_step])]
    right = replies(engine, prompts, max_tokens, salt="computed")
    engine.leave_to_manager([[*PREFIX, 5]])
    first, *_ = [engine.add(prompt, max_tokens) for prompt in prompts]
    engine.answer_together()
    loaded = engine.loaded_bytes()
    if fault == "half":
        halve_next_load(None, hidden)
    else:
        engine.side._options.timeout_s = 0
        freeze(engine.manager)
    schedule, steps = engine.scheduler.schedule, []

    def schedule_and_disturb(*args):
        """The last moment before vLLM learns of the failure."""
        steps.append(schedule(*args))
        if len(steps) == 2 and then == "abort":
            engine.engine.engine_core.engine_core.aborts_queue.put([loader])
        return steps[-1]

    with mock.patch.object(engine.scheduler, "schedule", schedule_and_disturb):
        engine.step()
        (loader,) = (request.request_id for request in engine.scheduler.running)
        assert steps[0].has_sync_kv_loads
        if then == "preempt":
            preempt_all(engine)
        engine.step()
    if then == "abort":
        engine.abort(first)
    if fault == "late":
        assert len(late_loads()) == 1
        let_others_take_free_blocks(engine, loaded)
    elif fault == "killed":
        os.kill(engine.manager.pid, signal.SIGKILL)
    got = [result["tokens"] for result in engine.finish()]
    expected = right[then == "abort" :] + 2 * right
    got += replies(engine, prompts, max_tokens)
    engine.forget()
    got += replies(engine, prompts, max_tokens)
    engine.forget()
    wrong = sum(a != b for a, b in zip(got, expected, strict=True))
    return {"wrong": wrong, "has_killed_manager": fault == "killed"}


def ignored_answer(engine, aborts, is_asked=True):
    """vLLM admits a request that scores its prompt's end, although the answer is to ask again.

    It computes from the blocks of a copy that has failed. Returns the later replies that differ:
    from vLLM's cache, and from what was saved. A MultiConnector does not ask at all if an earlier
    connector wants to be asked again.
    """
    allow_any_copy(engine)
    first, second = PREFIX + tokens(2, 20), PREFIX + tokens(3, 200)
    right = replies(engine, [second], 4, salt="computed")
    engine.leave_to_manager([[*PREFIX, 5]])
    engine.add(first, 2)
    engine.answer_together()
    halve_next_load(None)
    engine.step()
    scores = {"prompt_logprob_start": len(second) - 3, "prompt_logprob_token_ids": [[5, 6]] * 2}
    params = SamplingParams(temperature=0, max_tokens=1, skip_reading_prefix_cache=False, **scores)
    engine.results["scorer"] = {"start_s": 0}
    if not is_asked:
        engine.side._queue.may_search_on_arrival = lambda: False  # as in a long queue
        engine.side.match = lambda *args: None
    engine.engine.add_request("scorer", {"prompt_token_ids": second}, params)
    schedule = engine.scheduler.schedule

    def schedule_and_check(*args):
        step = schedule(*args)
        _, scorer = engine.scheduler.running
        assert scorer.num_computed_tokens > len(PREFIX)
        if aborts:
            engine.engine.engine_core.engine_core.aborts_queue.put([scorer.request_id])
        return step

    with mock.patch.object(engine.scheduler, "schedule", schedule_and_check):
        engine.step()
    vars(engine.side).pop("match", None)
    if aborts:
        engine.abort("scorer")
    engine.finish()
    engine.ask(first)  # A hit reaches the later blocks only once vLLM has the prefix again.
    again = engine.ask(second, 4)
    assert not aborts or again["cached"] == len(PREFIX), "the aborted request's blocks were kept"
    engine.forget()
    got = [again["tokens"], *replies(engine, [second], 4)]
    return {"wrong": sum(each != right[0] for each in got)}


def hit_on_newest_blocks(engine):
    """vLLM finds a prefix in other blocks than the load's, and goes on in those of its request.

    It has allocated those in the same step.
    """
    manager, size = engine.scheduler.kv_cache_manager, engine.side._rules.step
    tables = {"loader": manager.block_pool.get_new_blocks(2)}
    loads = StepLoads(size, manager, engine.side.saves, ranks=1)
    loads._table = tables.__getitem__
    prompt = SimpleNamespace(request=SimpleNamespace(block_hashes=[b"1", b"2", b"3"]))
    loads.add(SimpleNamespace(id="loader", load=range(2 * size), prompt=prompt))
    *copies, newest, own = manager.block_pool.get_new_blocks(4)
    tables["loader"].append(newest)
    tables["scorer"] = [*copies, newest, own]
    scorer = SimpleNamespace(id="scorer", own_hit=3 * size, prompt=prompt)
    loads.admit(scorer, [block.block_id for block in tables["scorer"]])
    return {"is_reader": loads.may_still_fail("scorer")}


def preempt_all(engine):
    """vLLM then fails to reset its cache, because a step holds blocks."""
    try:
        engine.llm.reset_prefix_cache(reset_running_requests=True)
    except RuntimeError as error:
        assert "Failed to reset KV cache" in str(error)


def let_others_take_free_blocks(engine, loaded):
    """The manager goes on only then, and must write to none of them."""
    pool = engine.scheduler.kv_cache_manager.block_pool
    (caches,) = engine.llm.collective_rpc(lambda worker: worker.model_runner.kv_caches)
    caches = [cache.unflatten(0, (len(pool.blocks), -1)) for cache in caches]
    taken = pool.get_new_blocks(pool.get_num_free_blocks())
    ids = [block.block_id for block in taken]
    before = [cache[ids] for cache in caches]
    os.kill(engine.manager.pid, signal.SIGCONT)
    (late,) = late_loads()
    wait_for(lambda: late.has_ended, "the late copy")
    assert engine.loaded_bytes() > loaded
    assert all(cache[ids].equal(old) for cache, old in zip(caches, before, strict=True))
    pool.free_blocks(taken)


def stalled_manager(engine):
    """Returns how many copies the batch has waited for in vain, of three that were answered."""
    prompts = [tokens(n, 129) for n in range(3)]
    engine.leave_to_manager(prompts)
    copies_take(engine.side, lambda: 1)
    for prompt in prompts:
        engine.add(prompt, 2)
    engine.answer_together()
    engine.side._queue._admit_load = lambda request: False  # One copy for each step.
    engine.side._options.timeout_s = 0
    freeze(engine.manager)
    for _ in range(6):
        engine.step()
    late = len(late_loads())
    del engine.side._queue._admit_load
    os.kill(engine.manager.pid, signal.SIGCONT)
    return {"late": late, "cached": [result["cached"] for result in engine.finish()]}


def short_hit_beside_a_decode(engine):
    """Two decode steps take as long as a prefill of 200 tokens. Returns the hits."""
    times, hits = engine.side._costs, {}
    prompts = {"short": tokens(1, 129), "long": tokens(2, 257), "always": tokens(3, 129)}
    engine.leave_to_manager([*prompts.values(), [*PREFIX[::-1], 5]])
    times.end_step = lambda: None
    times._decodes_s.clear()
    times._decodes_s.append(0.01)
    times.prefills.token_s = lambda position: 0.0001
    hits["idle"] = engine.ask([*PREFIX[::-1], 5])["cached"]
    engine.add([1, 2, 3], 500)
    engine.step_until_running()
    for name, prompt in prompts.items():
        params = {"orbitkv.always_load": True} if name == "always" else None
        result = engine.results[engine.add(prompt, 1, handoff=params)]
        deadline_s = time.monotonic() + 60
        while "cached" not in result:
            assert time.monotonic() < deadline_s
            engine.step()
        hits[name] = result["cached"]
    labels = {"operation": "load", "reason": "short_hit"}
    return {**hits, "declined": engine.metric("orbitkv_declined_tokens", **labels)}
