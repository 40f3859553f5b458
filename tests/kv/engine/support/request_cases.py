"""Cases for traffic_driver.py with streaming input, and with more LoRA adapters than slots."""

import copy

import torch
from engines import tokens
from vllm import SamplingParams


def stream(engine, path):
    """The first turn ends on a stop token. Writes the prompt of a request that continues it."""
    client, history = engine.engine.engine_core, []
    stop = engine.ask(tokens(0, 150), 3, salt="trial")["tokens"][-1]
    for turn in range(2):
        chunk, reply = tokens(turn, 150), []
        params = SamplingParams(temperature=0, max_tokens=6, stop_token_ids=[stop])
        client.add_request(
            engine.engine.input_processor.process_inputs(
                "session", {"prompt_token_ids": [*chunk]}, params, ("generate",), resumable=True
            )
        )
        while engine.scheduler.has_requests() or client.engine_core.batch_queue:
            for output in client.get_output().outputs:
                reply += output.new_token_ids
        history += chunk + reply[:-1]
    prompt = history + tokens("heir", 150)
    assert engine.ask(prompt)["cached"] >= 256, "it must inherit the session's blocks in vLLM"
    engine.ask(tokens("unrelated", 260))
    torch.save(prompt, path)


def resume(engine, path):
    """The hits of that prompt and of an unrelated one."""
    prompt = torch.load(path)
    hit, logits = engine.ask_for_logits(prompt)
    _, computed = engine.ask_for_logits(prompt, salt="computed")
    torch.testing.assert_close(logits, computed, atol=2e-3, rtol=0)
    return [hit, engine.ask(tokens("unrelated", 260))["cached"]]


def compete_for_one_slot(engine, folder):
    """How many later requests of another adapter start before a hit, and that hit."""
    engine.write_adapter(folder, 1)
    first, later = ["first", 1, folder], ["later", 2, folder]
    engine.reply(prompt=tokens(1, 300), lora=first)
    engine.reply(prompt=tokens(2, 40), lora=later)
    hit = engine.results[engine.add(tokens(1, 300), 1, lora=first)]
    others = [engine.results[engine.add(tokens(n, 40), 2, lora=later)] for n in range(2, 10)]
    while "tokens" not in hit:
        engine.step()
    started = sum("tokens" in each for each in others)
    engine.finish()
    return [started, hit["cached"]]


def hand_off_beside_nixl(engine):
    """The tokens that NIXL would wait for, before and after a handoff has arrived in the engine."""
    from vllm.distributed.kv_transfer.kv_connector.v1.nixl.pull_scheduler import (
        NixlPullConnectorScheduler,
    )

    from orbitkv.vllm._scheduler.announcement import Announcement

    nixl = NixlPullConnectorScheduler(
        engine.engine.vllm_config, "decode", engine.scheduler.kv_cache_config
    )
    params = Announcement(256, "name").to_params(reports_hit=True)
    engine.add(tokens(1, 256), 1, handoff=params)
    (request,) = engine.scheduler.requests.values()
    unchanged = copy.copy(request)
    unchanged.kv_transfer_params = params
    found = {"unchanged": unchanged, "arrived": request}
    return {name: nixl.get_num_new_matched_tokens(each, 0)[:1] for name, each in found.items()}
