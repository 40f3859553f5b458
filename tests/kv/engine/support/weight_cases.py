"""Cases of traffic_driver.py in which the program that has the engine writes to its model."""

import itertools
import json
import math
import weakref
from pathlib import Path
from unittest import mock

import torch
from engines import tokens
from vllm import SamplingParams
from vllm_training import edit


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
    from orbitkv.vllm._internals import edits as internals

    params, samples, hits = SamplingParams(max_tokens=20, ignore_eos=True), [], []
    for _ in range(2):
        with mock.patch.object(internals, "look", wraps=internals.look) as look:
            outputs = engine.llm.generate([{"prompt_token_ids": prompt}], params, use_tqdm=False)
        samples.append(look.call_count)
        hits.append(outputs[0].num_cached_tokens)
    return {"samples": samples, "cached": hits[0]}


def replace_a_weight_after_a_loop(engine, ending):
    """Whether the workers kept their walk in the loop, and whether the old weight is freed."""
    from orbitkv.vllm._internals import edits as internals

    name, norm = engine.add(tokens(1, 35), 10), _model(engine).model.norm
    for _ in range(4):
        engine.step()
    has_kept = all(each._kept for each in internals._edits.values())
    if ending == "abort":
        engine.abort(name)
    else:
        engine.finish()
    old, norm.weight = weakref.ref(norm.weight), torch.nn.Parameter(norm.weight.clone(), False)
    return [has_kept, old() is None]


def decode_with_an_edit(engine, kind, chat):
    """The edit is in place for two decode steps within a block. The file gets all tokens."""
    prompt = tokens(1, 35)
    engine.ask(tokens("earlier", 20))
    result = engine.results[engine.add(prompt, 40)]
    for _ in range(5):
        engine.step()
    if kind:
        edit(_model(engine), kind)
    engine.step()
    engine.step()
    if kind:
        _model(engine).undo()
    engine.finish()
    engine.ask(tokens("later", 100))  # Basic mode saves in a later step.
    Path(chat).write_text(json.dumps(prompt + result["tokens"]))


def hit_of(engine, chat):
    return engine.ask(json.loads(Path(chat).read_text()))["cached"]


def score_with_other_weights(engine, prompt):
    """The original weights are back before the step in which basic mode would start the save."""
    engine.ask(tokens("earlier", 100))
    engine.overwrite(1)
    engine.add(prompt, 1)
    engine.finish()
    engine.overwrite(0)
    engine.ask(tokens("later", 100))


def _model(engine):
    return engine.engine.engine_core.engine_core.model_executor.driver_worker.get_model()


def edit_and_undo(engine, kinds, stored, resets=True):
    """For each edit: the hits of the stored prompt and a new one, and again after the undo."""
    hits = {}
    if resets:
        engine.sleep_and_wake()  # From here on, a reset of the connector drops nothing.
    for kind in kinds:
        prompts = [stored, tokens(kind, 300)]
        engine.ask(tokens("earlier", 100))
        assert not resets or engine.reset(connector=True)
        edit(_model(engine), kind)
        if kind == "one row of a buffer":  # No sign shows it.
            assert engine.reset(connector=True)
        hits[kind] = [engine.ask(each)["cached"] for each in prompts]
        edit(_model(engine), kind, undo=True)
        assert not resets or engine.reset(connector=True)
        if resets:
            hits[kind] += [engine.ask(each)["cached"] for each in prompts]
    return hits


def hit_with_a_hook(engine, prompt):
    """What a hook does can change without any sign."""
    edit(_model(engine), "hook")
    assert engine.reset()
    engine.ask(prompt)
    assert engine.reset()
    return engine.ask(prompt)["cached"]


def with_an_unreadable_buffer():
    """Before the start. A sparse tensor has no address."""
    from vllm.model_executor.model_loader import DefaultModelLoader

    load = DefaultModelLoader.load_model

    def load_and_add(*args, **kwargs):
        model = load(*args, **kwargs)
        model.register_buffer("sparse", torch.eye(4).to_sparse())
        return model

    DefaultModelLoader.load_model = load_and_add


def with_scratch_buffers():
    """Before the start: gives the model buffers and a field that its forward pass changes."""
    from vllm.model_executor.models.qwen3 import Qwen3ForCausalLM as Model

    init, forward = Model.__init__, Model.forward

    def init_with_buffers(self, *, vllm_config, prefix=""):
        init(self, vllm_config=vllm_config, prefix=prefix)
        self.register_buffer("rows", torch.zeros(4096, 8))
        self.register_buffer("growing", torch.zeros(1))
        self.register_buffer("counts", torch.zeros(4096, dtype=torch.int32))
        self.clock = 0.0

    def forward_with_buffers(self, *args, **kwargs):
        self.rows.data[0] += 1
        self.growing = torch.zeros(len(self.growing) + 1)
        self.counts.data[1] += 1
        self.clock += 1
        return forward(self, *args, **kwargs)

    Model.__init__, Model.forward = init_with_buffers, forward_with_buffers


def in_basic_mode_with_scratch_buffers():
    from later_release import knowing_only_0_35

    with_scratch_buffers()
    knowing_only_0_35()


def hits_after_calls(engine, prompts, resets):
    """Each way in which a program's call can end comes before one prompt."""
    params = SamplingParams(max_tokens=5, ignore_eos=True)
    earlier = [{"prompt_token_ids": tokens("earlier", 20)}]
    calls = [
        lambda: engine.ask(tokens("earlier", 20)),
        lambda: engine.llm.generate(earlier, params, use_tqdm=False),
        lambda: engine.llm.apply_model(id) and (not resets or engine.reset()),
    ]
    hits = []
    for call, prompt in zip(calls, prompts, strict=True):
        call()
        hits.append(engine.ask(prompt)["cached"])
    return hits


def hits_in_turn(engine, prompts):
    return [engine.ask(prompt)["cached"] for prompt in prompts]


def edit_during_the_first_load(engine, prompt):
    """As in a worker of vLLM's own, whose next sample is not due. Returns the hit."""
    from vllm.distributed.kv_transfer import get_kv_transfer_group

    weights = get_kv_transfer_group()._worker._weights
    weights.is_exposed = False
    result = engine.results[engine.add(prompt, 1)]
    while not weights._is_verified:
        engine.step()
    assert not weights._has_run
    weights._next_sample_s = math.inf
    model = engine.llm.collective_rpc(lambda worker: worker.get_model())[0]
    model.model.layers[0].self_attn.rotary_emb.cos_sin_cache.data.mul_(0.5)
    engine.finish()
    engine.ask(tokens("later", 100))  # Basic mode saves in a later step.
    return result["cached"]


def edit_adapters(engine, folder):
    """For each write: the hits of the edited adapter, of the files' one, and of the base model."""
    engine.write_adapter(folder, 1)
    numbers, hits = itertools.count(1), {}
    manager = _model(engine).lora_manager
    slots = _model(engine).model.layers[0].self_attn.qkv_proj.lora_b_stacked

    def ask(prompt, number=None):
        cached = engine.ask(prompt, lora=number and ["tuned", number, folder])["cached"]
        assert engine.reset()
        return cached

    def on_the_host(number):
        for layer in manager.get_adapter(number).loras.values():
            for each in layer.lora_b if isinstance(layer.lora_b, list) else [layer.lora_b]:
                if each is not None:
                    each.neg_()
        ask(tokens("evicts the slot", 20), next(numbers))

    writes = {
        "none": lambda number: engine.load_adapter("tuned", next(numbers), folder),
        "slot": lambda number: [each.neg_() for each in slots],
        "one number": lambda number: (slots[1].data[0, 0, 0, 1].add_(1), engine.reset()),
        "host": on_the_host,
    }
    for name, write in writes.items():
        number, old, new = next(numbers), tokens(f"old {name}", 300), tokens(f"new {name}", 300)
        ask(old)
        ask(old, number)
        with torch.inference_mode():
            write(number)
        ask(new, number)
        fresh = next(numbers)
        hits[name] = [ask(old, number), ask(new, fresh), ask(old, fresh), ask(old)]
    return hits


THETA = [0.0]


def _set_theta(config):
    if getattr(config, "rope_parameters", None):
        config.rope_parameters = {**config.rope_parameters, "rope_theta": THETA[0]}
    return config


def _with_theta(theta):
    """Before the start. Every engine has the function at the same address."""
    from vllm.engine.arg_utils import EngineArgs

    THETA[0], create = theta, EngineArgs.create_model_config

    def create_with_overrides(self):
        self.hf_overrides = _set_theta
        return create(self)

    EngineArgs.create_model_config = create_with_overrides


def with_small_theta():
    _with_theta(500.0)


def with_large_theta():
    _with_theta(10000.0)
