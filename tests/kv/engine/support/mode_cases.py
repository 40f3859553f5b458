"""Cases of traffic_driver.py for the modes of the connector."""

import time

import torch
from engines import tokens
from vllm.distributed.kv_transfer import get_kv_transfer_group
from vllm.sampling_params import SamplingParams


def mode_and_hit(engine, prompt_tokens=260):
    result = engine.ask(tokens(1, prompt_tokens), 6)
    series = [m for m in engine.llm.get_metrics() if m.name == "vllm:orbitkv_mode" and m.value]
    return [[each.labels["mode"] for each in series], result["cached"], result["tokens"]]


def features_off(engine):
    engine.ask(tokens(1, 40))
    series = (m for m in engine.llm.get_metrics() if m.name == "vllm:orbitkv_feature_off")
    return sorted(each.labels["effect"] for each in series)


def evict_everything(engine):
    """A reset would turn basic mode off."""
    for n in range(2):
        engine.ask(tokens(time.monotonic(), 300 + n), handoff={"max_offload_tokens": 0})


def new_weights(engine):
    """As a trainer does it. The reset must succeed while saves are under way."""
    prompt = tokens("weights", 260)
    engine.ask(prompt, 4)
    engine.add(tokens("last", 260), 1)
    engine.finish()
    with torch.inference_mode():
        engine.llm.apply_model(lambda model: [each.mul_(1.2) for each in model.parameters()])
    assert engine.reset()
    saved = engine.manager.metric("orbitkv_save_bytes_total")
    engine.ask(tokens("after", 260), 4)
    saved = engine.manager.metric("orbitkv_save_bytes_total") - saved
    return [engine.ask(prompt, 4)["cached"], saved]


def new_weights_at_once(engine):
    """Before the first request, and so without a reset."""
    with torch.inference_mode():
        engine.llm.apply_model(lambda model: list(model.parameters())[-1].mul_(1.2))
    saved = engine.manager.metric("orbitkv_save_bytes_total")
    return [*mode_and_hit(engine)[:2], engine.manager.metric("orbitkv_save_bytes_total") - saved]


def behind_a_skipped_request(engine, was_preempted):
    """vLLM skips the oldest request, as for lack of a LoRA slot. Returns the hits of later ones."""
    prompts, scheduler = [tokens(n, 40) for n in range(10)], engine.scheduler
    for prompt in prompts:
        engine.ask(prompt)
    evict_everything(engine)
    skipped = engine.add(tokens("skipped", 10), 200)
    (request,) = scheduler.requests.values()
    if was_preempted:
        engine.preempt()
    is_ready = scheduler._handle_blocked_waiting_request
    scheduler._handle_blocked_waiting_request = lambda each: each is not request and is_ready(each)
    names = [engine.add(prompt, 1) for prompt in prompts]
    for _ in range(20):
        engine.step()
    assert request.status.name == ("PREEMPTED" if was_preempted else "WAITING")
    engine.abort(skipped)
    return [engine.results[name].get("cached") for name in names]


def slow_saves(engine):
    """The next request overwrites the blocks of each save, which is still waiting for its turn."""
    worker, prompts = get_kv_transfer_group()._worker, [tokens(n, 300) for n in range(4)]
    finish = worker._finish
    worker._finish = lambda *args: time.sleep(0.3) or finish(*args)
    for prompt in prompts:
        engine.add(prompt, 1)
    cold = engine.finish()
    engine.drain()
    warm = [engine.ask(prompt) for prompt in prompts[:3]]
    assert [each["tokens"] for each in warm] == [each["tokens"] for each in cold[:3]]
    return [each["cached"] for each in warm]


def requests(engine):
    """The hit of a second request, for pairs that differ from plain ones."""

    def hit(seed, first=None, second=None):
        engine.ask(tokens(seed, 260), **(first or {}))
        evict_everything(engine)
        return engine.ask(tokens(seed, 260), **(second or {}))["cached"]

    hits = {
        "plain": hit(1),
        "one salt": hit(2, {"salt": "a"}, {"salt": "a"}),
        "two salts": hit(3, {"salt": "a"}, {"salt": "b"}),
        "save limit": hit(4, {"handoff": {"max_offload_tokens": 100}}),
        "load limit": hit(5, None, {"handoff": {"max_load_tokens": 70}}),
    }
    # As if this release had added the field, which the tests' requests set.
    plain = engine.scheduler.connector._scheduler._plain
    plain._parameters["ignore_eos"] = SamplingParams().ignore_eos
    return {**hits, "unknown parameter": hit(6)}
