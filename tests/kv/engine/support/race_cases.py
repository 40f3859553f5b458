"""Cases for traffic_driver.py in which a hit on a slow SSD is both computed and read."""

import os
import re
import signal
import time
from unittest import TestCase, mock

import kvssd
import torch
from engines import tokens
from step_load_cases import allow_any_copy, freeze, preempt_all, replies
from vllm.distributed.kv_transfer import get_kv_transfer_group
from vllm.v1.request import RequestStatus
from vllm_driver import halve_next_load
from vllm_training import harmless

from orbitkv.vllm._scheduler import races
from orbitkv.vllm._scheduler.races import Phase

HIT = 512
ALWAYS_LOAD = {"orbitkv.always_load": True}
PROMPT = tokens(1, HIT + 5)


def steer(side, read_s, prefill_s):
    """The engine takes its prefill for `prefill_s` a token, and every disk for that slow.

    Returns the patches, which make it race whatever the clock says.
    """
    costs, start = side._costs, races.Races._start

    def start_with_forecast(self, race, wait_s, backlog_tokens):
        race.token_s = race._forecast_token_s = read_s
        return start(self, race, 0, 0)

    costs._decodes_s.clear()
    return [
        mock.patch.object(races, "_MIN_GAIN_S", 0),
        mock.patch.object(costs, "end_step", lambda: None),
        mock.patch.object(costs.prefills, "token_s", lambda position: prefill_s),
        mock.patch.object(races.Races, "_start", start_with_forecast),
        mock.patch.object(costs.break_even, "min_rate", lambda tokens, nbytes: 1 << 40),
    ]


def leave_to_disk(engine, prompt, in_pool=0):
    """The disk reads the prompt in about two seconds."""
    engine.leave_to_manager([prompt])
    kvssd.empty_pool(engine.manager)
    if in_pool:
        assert engine.ask([*prompt[:in_pool], 7], handoff=ALWAYS_LOAD)["cached"] == in_pool
        engine.forget()
    allow_any_copy(engine)
    for patch in steer(engine.side, 2 / HIT, 2 / HIT):
        patch.start()


def step_until(engine, phase):
    """Returns the race. The engine pauses before the join, so that the disk has read a part."""
    deadline_s, side = time.monotonic() + 120, engine.side
    while True:
        assert time.monotonic() < deadline_s and engine.engine.has_unfinished_requests()
        for race in side._races._races.values():
            while race.is_reading and race._arrived > HIT * 3 // 4:
                assert time.monotonic() < deadline_s
                time.sleep(0.01)
                side._races._poll()
            if race.phase is phase:
                return race
        engine.step()


def counts(engine, in_pool):
    """Compares the logits and all counts of one raced hit."""
    _, right = engine.ask_for_logits(PROMPT, salt="computed")
    leave_to_disk(engine, PROMPT, in_pool)
    names = ["external_prefix_cache_hits", "prefix_cache_hits", "num_preemptions"]
    before = [engine.metric(name) for name in names]
    model, computed = engine.llm.collective_rpc(lambda worker: worker.get_model())[0], {}

    def keep(model, args, kwargs, output):
        positions = kwargs["positions"].tolist()
        assert computed.keys().isdisjoint(positions), "a token was computed twice"
        computed.update(zip(positions, output.clone(), strict=True))

    with model.register_forward_hook(harmless(keep), with_kwargs=True):
        engine.add(PROMPT, 1)
        step_until(engine, Phase.JOINED)
        (result,) = engine.finish()
        engine.drain()
    with torch.inference_mode():
        logits = model.compute_logits(computed[len(PROMPT) - 1][None])
    torch.testing.assert_close(logits, right, atol=2e-3, rtol=0)
    head = sum(position < HIT for position in computed)
    assert 0 < head < HIT - in_pool
    assert result["cached"] == HIT - head
    after = [engine.metric(name) for name in names]
    assert [b - a for a, b in zip(before, after, strict=True)] == [HIT - head, 0, 0]
    labels = {"operation": "load", "reason": "slow_source"}
    assert engine.metric("orbitkv_declined_tokens", **labels) == head
    assert not engine.side._races._races
    return {}


def disturbed(engine, phase, event):
    """Returns the replies that differ. Other requests share the hit, and one has a long miss."""
    prompts = [PROMPT, PROMPT[:HIT] + tokens(2, 40), tokens(3, 200)]
    right = replies(engine, prompts, 4, salt="computed")
    leave_to_disk(engine, PROMPT)
    first, *_ = [engine.add(prompt, 4) for prompt in prompts]
    step_until(engine, Phase[phase])
    if event == "abort":
        engine.abort(first)
    elif event == "preempt":
        preempt_all(engine)
    elif event == "failed_copy":
        halve_next_load(None)
    elif event == "stall":
        freeze(engine.manager)
    elif event == "kill":
        os.kill(engine.manager.pid, signal.SIGKILL)
    got = [result["tokens"] for result in engine.finish()]
    if event == "stall":
        os.kill(engine.manager.pid, signal.SIGCONT)
    got += replies(engine, prompts, 4)
    engine.forget()
    assert not engine.side._races._races
    expected = right[event == "abort" :] + right
    wrong = sum(a != b for a, b in zip(got, expected, strict=True))
    return {"wrong": wrong, "has_killed_manager": event == "kill"}


def always_loads(engine):
    leave_to_disk(engine, PROMPT)
    return {"cached": engine.ask(PROMPT, handoff=ALWAYS_LOAD)["cached"]}


def sibling_loads(engine):
    """In a MultiConnector, another connector's shorter hit wins, and vLLM waits for its load."""
    leave_to_disk(engine, PROMPT)
    engine.add(PROMPT, 1)
    engine.answer_together()
    (race,) = engine.side._races._races.values()
    request = race.request.prompt.request
    while race.is_reading:
        engine.side._races._poll()
    engine.side.allocated(
        request.request_id, engine.scheduler.kv_cache_manager.get_blocks(request.request_id), 0
    )
    with mock.patch.object(request, "status", RequestStatus.WAITING_FOR_REMOTE_KVS):
        engine.side._races._before_step()
    return {"races": len(engine.side._races._races)}


def new_keys(engine):
    """The keys change before the request is admitted, so the raced hit is no longer its own."""
    leave_to_disk(engine, PROMPT)
    engine.add(PROMPT, 1)
    engine.answer_together()
    (race,) = engine.side._races._races.values()
    while race.is_reading:
        engine.side._races._poll()
    control = engine.side._races._control
    with (
        mock.patch.object(type(engine.side.weights), "suffix", b"other weights"),
        mock.patch.object(control, "requeue", wraps=control.requeue) as requeue,
    ):
        (result,) = engine.finish()
    declined = engine.metric("orbitkv_declined_tokens", operation="load", reason="slow_source")
    return {"cached": result["cached"], "requeues": requeue.call_count, "declined": declined}


def lost_tail(engine):
    """The manager dies before the tail is copied in its step, so all of the hit is computed."""
    leave_to_disk(engine, PROMPT)
    loads = get_kv_transfer_group()._worker.loads
    load = loads.start

    def kill_and_load(*args):
        if any(race.phase is Phase.JOINED for race in engine.side._races._races.values()):
            os.kill(engine.manager.pid, signal.SIGKILL)
            killed.append(True)
        load(*args)

    killed, loads.start = [], kill_and_load
    engine.add(PROMPT, 1)
    race = step_until(engine, Phase.COMPUTING)
    while race.is_reading:
        engine.side._races._poll()
    (result,) = engine.finish()
    return {"cached": result["cached"], "killed": bool(killed), "has_killed_manager": True}


def lost_head(engine):
    """vLLM evicts the head before the join, so the request loads its first tokens a second time."""
    leave_to_disk(engine, PROMPT, in_pool=128)
    control, blocks = engine.side._races._control, engine.scheduler.kv_cache_manager
    requeue = control.requeue

    def requeue_and_evict(request):
        (head,) = blocks.get_block_ids(request.request_id)
        requeue(request)
        blocks.evict_blocks(set(head))

    earlier_hits = engine.metric("external_prefix_cache_hits")
    with TestCase().assertLogs("vllm.orbitkv.requests", "DEBUG") as log:
        engine.add(PROMPT, 1)
        with mock.patch.object(control, "requeue", requeue_and_evict):
            step_until(engine, Phase.JOINED)
        (result,) = engine.finish()
        engine.drain()
    (line,) = log.output
    tokens_of = {name: int(count) for name, count in re.findall(r"(\w+)=(\d+) ", line)}
    logged = [tokens_of["loaded"], tokens_of["ram"] + tokens_of["ssd"]]
    hits = engine.metric("external_prefix_cache_hits") - earlier_hits
    return {"cached": result["cached"], "hits": hits, "logged": logged}
