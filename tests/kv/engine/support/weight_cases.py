"""Cases of traffic_driver.py in which the program that has the engine writes to its model."""

from unittest import mock

import torch
from engines import tokens
from vllm import SamplingParams


def train(engine, moment, write, prompts):
    """Returns the hits of the prompts afterwards."""
    if moment != "at the start":
        engine.ask(tokens("earlier", 100))
    if moment == "after a reset":
        assert engine.reset()
    if moment == "between steps":
        running = engine.results[engine.add(tokens("running", 20), 30)]
        while "tokens" not in running:
            engine.step()
    if moment == "queued":
        names = [engine.add(prompt, 1) for prompt in prompts]
    if write == "dense":
        engine.overwrite(1)  # through `.data`, which only the sample shows
    else:
        worker = engine.engine.engine_core.engine_core.model_executor.driver_worker
        with torch.no_grad():
            worker.get_model().model.embed_tokens.weight[prompts[0][0], 1] += 1
    if moment != "queued":
        names = [engine.add(prompt, 1) for prompt in prompts]
    results = [engine.results[name] for name in names]
    engine.finish()
    engine.drain()
    return [result["cached"] for result in results]


def count_samples(engine, prompt):
    """Those of each of two calls with many steps, and the first one's hit."""
    from orbitkv.vllm._internals import engine as internals

    params, samples, hits = SamplingParams(max_tokens=20, ignore_eos=True), [], []
    for _ in range(2):
        with mock.patch.object(internals, "signs_of", wraps=internals.signs_of) as signs_of:
            outputs = engine.llm.generate([{"prompt_token_ids": prompt}], params, use_tqdm=False)
        samples.append(signs_of.call_count)
        hits.append(outputs[0].num_cached_tokens)
    return {"samples": samples, "cached": hits[0]}


def score_with_other_weights(engine, prompt):
    """The original weights are back before the step in which basic mode would start the save."""
    engine.ask(tokens("earlier", 100))
    engine.overwrite(1)
    engine.add(prompt, 1)
    engine.finish()
    engine.overwrite(0)
    engine.ask(tokens("later", 100))
