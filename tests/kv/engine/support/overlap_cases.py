"""Cases for traffic_driver.py in which a load goes on during its request's first pass."""

import os
import signal
import tempfile
import threading
import time
from pathlib import Path
from unittest import mock

import layer_loads
import race_cases
import torch
from engines import tokens
from kvharness import wait_for
from random_engine import MARKER
from step_load_cases import (
    PREFIX,
    all_loads,
    allow_any_copy,
    freeze,
    late_loads,
    preempt_all,
    replies,
)
from vllm.distributed.kv_transfer import get_kv_transfer_group
from vllm.forward_context import get_forward_context
from vllm.lora.request import LoRARequest

from orbitkv.vllm import _connector
from orbitkv.vllm._worker import loads as worker_loads

DEADLINE_S = 60
# The first needs several steps. The others hit its blocks in vLLM's cache.
PROMPTS = [PREFIX + tokens(10 + n, length) for n, length in enumerate((150, 5, 40))]


class Layers:
    """The first layer of a load is copied at once, and each other only when a pass waits for it."""

    def __init__(self, engine, admission, fault=lambda: True):
        loads = get_kv_transfer_group()._worker.loads
        self._fault, self._faulty_slot = fault, loads._slots.count // 2
        self._wanted = [threading.Event() for _ in range(loads._slots.count)]
        self._wanted[0].set()
        await_slot = loads._await

        def want_and_await(slot):
            for event in self._wanted[: slot + 1]:
                event.set()
            await_slot(slot)

        loads._await = want_and_await
        layer_loads.defer_stages(self._before)
        allow_any_copy(engine)
        engine.side._costs.first_prefill_s = lambda tokens: 0
        if admission == "early":
            layer_loads.copies_take(engine.side, lambda: 2)
            worker_loads.Load.fits_under_its_pass = lambda load, now_s: load.ended_stages > 0

    def _before(self, slots):
        assert self._wanted[slots.start].wait(DEADLINE_S)
        if self._faulty_slot not in slots:
            return True
        self._faulty_slot = None
        return self._fault()

    def release(self):
        for event in self._wanted:
            event.set()


def overlaps(engine):
    return engine.metric("orbitkv_operation_seconds", operation="overlap")


def step_until(engine, condition):
    deadline_s = time.monotonic() + DEADLINE_S
    while not condition():
        assert time.monotonic() < deadline_s, "the engine is stuck"
        engine.step()


def prepare(engine, prompts):
    """Returns the replies of a cold run. Afterwards only the manager has their prefix."""
    right = replies(engine, prompts, 4, salt="computed")
    engine.leave_to_manager([[*PREFIX, 5]])
    (caches,) = engine.llm.collective_rpc(lambda worker: worker.model_runner.kv_caches)
    with torch.inference_mode():
        for cache in caches:  # Zeros in a few layers would hardly change a reply.
            cache.fill_(MARKER)
    return right


def count_wrong(engine, right, aborted=0):
    """The replies that differ: those under way, then from vLLM's cache, and from what was saved."""
    got = [result["tokens"] for result in engine.finish()]
    got += replies(engine, PROMPTS, 4)
    engine.forget()
    got += replies(engine, PROMPTS, 4)
    engine.forget()
    return sum(a != b for a, b in zip(got, right[aborted:] + 2 * right, strict=True))


def hit(engine, admission, hooks="called"):
    """`hooks` are "called", or skipped by a "full graph", by the "model" or by a "bug" of ours."""
    (right,) = prepare(engine, PROMPTS[:1])
    layers = Layers(engine, admission)
    connector = get_kv_transfer_group()
    if hooks != "called":
        connector.wait_for_layer_load = lambda name: None
    if hooks == "full graph":
        calls_hooks = _connector._calls_hooks_of_layers

        def in_full_graph():
            context = get_forward_context()
            full = type(context.cudagraph_runtime_mode).FULL
            with mock.patch.object(context, "cudagraph_runtime_mode", full):
                return calls_hooks()

        _connector._calls_hooks_of_layers = in_full_graph
    end_pass = connector._worker.loads.end_pass

    def end_and_release():
        if connector._worker.loads.is_in_doubt:
            if hooks == "bug":
                connector._worker.loads._unhooked_layers.clear()
            layers.release()
        end_pass()

    connector._worker.loads.end_pass = end_and_release
    result = engine.ask(PROMPTS[0], max_tokens=4)
    return {
        "cached": result["cached"],
        "is_right": result["tokens"] == right,
        "overlaps": overlaps(engine),
        "preemptions": engine.metric("num_preemptions"),
    }


def failure(engine, admission, fault, then):
    """The middle layer is "lost", is "late", or finds its manager "killed"."""
    right, pass_ended = prepare(engine, PROMPTS), threading.Event()

    def kill():
        os.kill(engine.manager.pid, signal.SIGKILL)
        return True

    faults = {"lost": lambda: False, "late": lambda: pass_ended.wait(DEADLINE_S), "killed": kill}
    layers = Layers(engine, admission, faults[fault])
    if fault == "late":
        engine.side._options.timeout_s = 20  # A pass waits for a twentieth of it.
    first, *_ = [engine.add(prompt, 4) for prompt in PROMPTS]
    engine.answer_together()
    step_until(engine, lambda: engine.scheduler.running)
    assert overlaps(engine) + len(engine.engine.engine_core.engine_core.batch_queue) > 0
    assert len(late_loads()) == (fault == "late")
    if then == "abort":
        engine.abort(first)
    elif then == "preempt":
        preempt_all(engine)
    engine.step()
    pass_ended.set()
    layers.release()
    wrong = count_wrong(engine, right, aborted=then == "abort")
    failed = engine.metric("orbitkv_failures", operation="overlap")
    return {"wrong": wrong, "failed": failed, "has_killed_manager": fault == "killed"}


def failure_in_the_last_pass(engine, admission):
    """The pass that reads the lost layer also samples the first token."""
    (right,) = prepare(engine, PROMPTS[1:2])
    layers = Layers(engine, admission, lambda: False)
    result = engine.ask(PROMPTS[1], max_tokens=4)
    layers.release()
    failed = engine.metric("orbitkv_failures", operation="overlap")
    return {"is_right": result["tokens"] == right, "failed": failed}


def failure_before_the_step(engine, then):
    """vLLM has hashed the blocks of a request that may run, but finds no room for its step."""
    right = prepare(engine, PROMPTS)
    layers = Layers(engine, "early", lambda: False)
    first, *_ = [engine.add(prompt, 4) for prompt in PROMPTS]
    engine.answer_together()
    step_until(engine, engine.loading)
    (loader,), manager = engine.loading(), engine.scheduler.kv_cache_manager
    with mock.patch.object(manager, "allocate_slots", return_value=None):
        step_until(engine, lambda: not engine.loading())
        assert manager.get_blocks(loader.request_id).blocks[0][0].block_hash is not None
        if then == "abort":
            engine.abort(first)
        layers.release()
        step_until(engine, lambda: all(load.is_reported for load in all_loads()))
        step_until(engine, lambda: not engine.side.needs_steps)  # A pause waits for that.
    return {"wrong": count_wrong(engine, right, aborted=then == "abort")}


def abort_while_waiting(engine):
    """Returns the blocks that are in use while the rest of the copy is still to come, and after."""
    right, pool = prepare(engine, PROMPTS), engine.scheduler.kv_cache_manager.block_pool
    layers, free = Layers(engine, "early"), pool.get_num_free_blocks()
    name = engine.add(PROMPTS[0], 4)
    step_until(engine, engine.loading)
    engine.abort(name)
    step_until(engine, lambda: not engine.scheduler.requests)
    held = [free - pool.get_num_free_blocks()]
    layers.release()
    step_until(engine, lambda: not engine.scheduler.has_requests())
    held.append(free - pool.get_num_free_blocks())
    return {"held": held, "wrong": count_wrong(engine, right, aborted=len(right))}


def stalled_manager(engine):
    """A load whose first layer has not come stays out of the batch. Returns the others' tokens."""
    (right,) = prepare(engine, PROMPTS[:1])
    layer_loads.copies_take(engine.side, lambda: 2)
    engine.side._costs.first_prefill_s = lambda tokens: 1000
    engine.add(PROMPTS[0], 4)
    engine.answer_together()
    freeze(engine.manager)
    step_until(engine, engine.loading)
    other = engine.results[engine.add([1, 2, 3], 5)]
    step_until(engine, lambda: len(other.get("tokens", ())) == 5)
    waiting = len(engine.loading())
    os.kill(engine.manager.pid, signal.SIGCONT)
    result, _ = engine.finish()
    return {"waiting": waiting, "cached": result["cached"], "is_right": result["tokens"] == right}


def last_block(engine, in_step):
    """The prompt ends with a block. Returns its hit, and whether that block is saved again."""
    (right,) = prepare(engine, [PREFIX])
    allow_any_copy(engine)
    if not in_step:
        engine.load_asynchronously()
    saves = engine.side.saves.count
    result = engine.ask(PREFIX, max_tokens=4)
    again = engine.ask([*PREFIX, 7], max_tokens=1)  # It builds on that block in vLLM's cache.
    engine.forget()
    wait_for(lambda: engine.manager.metric("orbitkv_query_reserved_bytes") == 0, "the release")
    assert again["cached"] == len(PREFIX)
    assert result["tokens"] == right
    return {"cached": result["cached"], "saves": engine.side.saves.count - saves}


def replaced_adapter(engine, moment):
    """Its files change after the scheduler has read them, "before" or "during" the hit's load."""
    allow_any_copy(engine)
    if moment == "during":
        engine.load_asynchronously()
    (runner,) = engine.llm.collective_rpc(lambda worker: worker.model_runner)
    execute, prompt = runner.execute_model, tokens(1, 200)

    def in_the_gpu_runners_order(step, *args, **kwargs):
        get_kv_transfer_group().handle_preemptions(step.kv_connector_metadata)
        return execute(step, *args, **kwargs)

    runner.execute_model = in_the_gpu_runners_order
    with tempfile.TemporaryDirectory() as folder:
        engine.write_adapter(Path(folder), 1)
        old = engine.ask(prompt, 6, lora=["a", 1, folder])["tokens"]
        engine.forget()
        engine.add(prompt, 6, lora=["a", 2, folder])
        engine.answer_together()
        if moment == "during":
            step_until(engine, engine.loading)
        engine.write_adapter(Path(folder), 2)
        (result,) = engine.finish()
        # Whichever files vLLM has loaded, they must be those that the hit was computed with.
        loaded = engine.ask(prompt, 6, lora=["a", 2, folder], salt="again")["tokens"]
        new = engine.ask(prompt, 6, lora=["a", 3, folder], salt="computed")["tokens"]
        assert old != new
    assert result["tokens"] == loaded
    return {"cached": result["cached"], "files": "old" if loaded == old else "new"}


def added_adapter(engine, in_place):
    """A program adds an adapter that the worker has read for a load. Its files have changed."""
    engine.load_asynchronously()
    prompt = tokens(1, 200)
    with tempfile.TemporaryDirectory() as folder:
        engine.write_adapter(Path(folder), 1)
        old = engine.ask(prompt, 6, lora=["a", 1, folder])["tokens"]
        engine.forget()
        engine.add(prompt, 6, lora=["a", 2, folder])
        engine.answer_together()
        step_until(engine, engine.loading)
        engine.write_adapter(Path(folder), 2)
        assert engine.engine.add_lora(LoRARequest("a", 2, folder, load_inplace=in_place))
        engine.finish()
        added = engine.ask(prompt, 6, lora=["a", 2, folder], salt="again")["tokens"]
        new = engine.ask(prompt, 6, lora=["a", 3, folder], salt="computed")["tokens"]
    assert old != new and added in (old, new)
    return {"files": "old" if added == old else "new"}


def raced_tail(engine, failures):
    """The tail of a raced hit is too long for one step's budget."""
    (right,) = replies(engine, [race_cases.PROMPT], 4, salt="computed")
    race_cases.leave_to_disk(engine, race_cases.PROMPT)
    layer_loads.copies_take(engine.side, lambda: 2)
    engine.side._costs.first_prefill_s = lambda tokens: 0
    with engine.failing(failures):
        engine.add(race_cases.PROMPT, 4)
        race = race_cases.step_until(engine, race_cases.Phase.COMPUTING)
        while race.is_reading:
            engine.side._races._poll()
        race_cases.step_until(engine, race_cases.Phase.JOINED)
        start, tail = race.request.start.name, len(race.request.load)
        (result,) = engine.finish()
    assert result["cached"] == tail > 0
    return {"start": start, "is_right": result["tokens"] == right}
