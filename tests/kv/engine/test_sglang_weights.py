"""Real SGLang engines whose weights change. The tests of a pair of engines run in order."""

import contextlib
import itertools
import json
import subprocess
from types import SimpleNamespace

import pytest
from engines import DEADLINE_S, TOOL, tiny_model, tokens
from kvharness import Deployment
from sglang_servers import ADMIN, PAGE, PATHS, Server, host_cache, linker
from sharing import LOADED, SAVED

pytestmark = pytest.mark.alone

HIT = 5 * PAGE
TRAINED = "model.layers.0.mlp.down_proj.weight"
# Only the first layer's MLP changes, and only the half that the second of two ranks holds.
TRAIN = """import shutil, sys, torch
from safetensors.torch import load_file, save_file
for step in (1, 2, 3):
    folder = shutil.copytree(sys.argv[1], f"{sys.argv[2]}/{step}")
    weights = load_file(f"{folder}/model.safetensors")
    torch.manual_seed(step)
    weights[sys.argv[3]][:, 128:].normal_(std=0.5)
    save_file(weights, f"{folder}/model.safetensors", {"format": "pt"})"""

seeds = itertools.count()


@pytest.fixture(scope="module")
def steps(tmp_path_factory):
    """The folders of a model before training, and after each of three steps."""
    folder, first = tmp_path_factory.mktemp("steps"), tiny_model("qwen3")
    command = ["env", f"TMPDIR={folder}", TOOL, "run", "-c", TRAIN, first, folder, TRAINED]
    subprocess.run(command, check=True, timeout=DEADLINE_S)
    return [first, *(str(folder / step) for step in "123")]


@pytest.fixture(scope="module", params=["hicache-1", "hicache-2", "linker-2"])
def pair(request, sglang_launcher, tmp_path_factory, steps):
    path, ranks = request.param.split("-")
    with Deployment(tmp_path_factory.mktemp("weights")) as kv:
        pair = SimpleNamespace(manager=kv.manager("--pool-size=128mb"), ranks=int(ranks))
        options = {"hicache": host_cache, "linker": linker}[path](pair.manager)
        options |= ADMIN | {"model_path": steps[0], "tp_size": pair.ranks}
        pair.lost_weights = kv.directory / "lost"
        pair.a = Server(sglang_launcher, kv, options, {"LOST_WEIGHTS": str(pair.lost_weights)})
        pair.b = Server(sglang_launcher, kv, options)
        pair.clears = path == "hicache"  # SGLang refuses to clear the storage of a linker.
        yield pair


def clears(engine):
    return engine.status("/hicache/storage-backend/clear") == 200


def update(engine, model, version=None):
    engine.flush()
    engine.update(model, version)


def new_prompt():
    return tokens(next(seeds), HIT + 10)


def compute(engine, prompt):
    result = engine.run(prompt)
    engine.flush()
    assert result["cached"] == 0
    return result["tokens"]


def assert_shared(writer, reader, prompt=None):
    prompt = prompt or new_prompt()
    expected = compute(writer, prompt)
    assert reader.run(prompt) == {"cached": len(prompt) // PAGE * PAGE, "tokens": expected}
    reader.flush()
    return expected


def assert_apart(first, second):
    for writer, reader in ((first, second), (second, first)):
        prompt = new_prompt()
        compute(writer, prompt)
        compute(reader, prompt)


@contextlib.contextmanager
def nothing_moves(manager):
    before = [manager.metric(name) for name in (SAVED, LOADED)]
    yield
    assert [manager.metric(name) for name in (SAVED, LOADED)] == before


def test_a_rollout_during_the_start_shares_nothing(sglang_launcher, kv, tmp_path, steps):
    link = tmp_path / "current"
    link.symlink_to(steps[1])
    options = host_cache(kv.manager("--pool-size=128mb")) | {"model_path": link}
    old = Server(sglang_launcher, kv, options, {"ROLL_OUT": steps[2]})
    new = Server(sglang_launcher, kv, options)
    assert_apart(old, new)
    assert ["changed while" in engine.log() for engine in (old, new)] == [True, False]


@pytest.mark.parametrize(
    ("flags", "options"),
    [(host_cache, {"pp_size": 2}), (linker, {"tp_size": 2}), (host_cache, {})],
    ids=["stages", "linker", "hicache"],
)
def test_a_fingerprint_only_separates_engines(sglang_launcher, kv, steps, flags, options):
    options = options | flags(kv.manager(), **{"orbitkv.model_fingerprint": "forgotten"})
    prompt, hits = new_prompt(), []
    for step in 0, 1, 0:
        server = Server(sglang_launcher, kv, options | {"model_path": steps[step]})
        hits.append(server.run(prompt)["cached"])
        server.flush()
        server.stop()
    assert hits == [0, 0, HIT]


def test_a_tower_from_a_second_folder_counts_by_its_weights(sglang_launcher, kv, steps):
    options, prompt, hits = host_cache(kv.manager()), new_prompt(), []
    for step in 1, 2, 1:
        server = Server(sglang_launcher, kv, options, {"TOWER": steps[step]})
        hits.append(server.run(prompt)["cached"])
        server.flush()
        server.stop()
    assert hits == [0, 0, HIT]


FIRST_STAGE_LAYER = """
from sglang.srt.model_executor.model_runner import ModelRunner
from sglang.srt.runtime_context import get_parallel
from transformers.models.{0}.modeling_{0} import {1} as Layer
load_model = ModelRunner.load_model
def load_with_layer(runner):
    load_model(runner)
    if get_parallel().pp_rank == 0:
        runner.model.vision_tower = Layer(8).requires_grad_(False)
ModelRunner.load_model = load_with_layer
"""


def test_all_stages_count_a_layer_of_transformers_that_only_the_first_has(sglang_launcher, kv):
    manager, prompt, hits, saved = kv.manager(), new_prompt(), [], []
    pixtral, llama = ("pixtral", "PixtralRMSNorm"), ("llama", "LlamaRMSNorm")
    for layer in pixtral, llama, pixtral:
        env = {"CHANGE_OF_SGLANG": FIRST_STAGE_LAYER.format(*layer)}
        server = Server(sglang_launcher, kv, host_cache(manager) | {"pp_size": 2}, env)
        hits.append(server.run(prompt)["cached"])
        server.flush()
        server.stop()
        saved.append(manager.metric(SAVED))
    assert hits == [0, 0, HIT]
    assert saved[1] == 2 * saved[0]  # The second stage's pages depend on that layer too.


def test_unchanged_weights_stay_shared(pair):
    prompt = new_prompt()
    compute(pair.b, prompt)
    assert clears(pair.a) == pair.clears
    assert pair.b.run(prompt)["cached"] == (0 if pair.clears else HIT)
    pair.b.flush()
    assert_shared(pair.a, pair.b)
    pair.a.post("/release_memory_occupation")
    pair.a.post("/resume_memory_occupation")
    assert clears(pair.a) == pair.clears  # as a trainer does after each wake-up
    assert pair.a.run(prompt)["cached"] == HIT
    pair.a.flush()
    assert_shared(pair.a, pair.b)
    pair.a.name("only a new name")
    assert_shared(pair.b, pair.a)


def test_engines_share_each_named_version_and_no_other(pair, steps):
    prompt = new_prompt()
    replies = [assert_shared(pair.a, pair.b, prompt)]
    for step in (1, 2, 3):
        update(pair.a, steps[step], str(step))
        assert_apart(pair.a, pair.b)
        update(pair.b, steps[step], str(step))
        replies.append(assert_shared(pair.a, pair.b, prompt))
    assert len(set(map(tuple, replies))) == 4
    assert "] OrbitKV: blocks are shared for the weights '3'" in pair.a.log()


def test_two_runs_that_use_the_same_name_share_nothing(pair, steps):
    update(pair.a, steps[1], "same")
    update(pair.b, steps[2], "same")
    prompt = new_prompt()
    compute(pair.a, prompt)
    own = compute(pair.b, prompt)
    # With two ranks, the first has equal weights in both runs, but not equal pages.
    assert pair.b.run(prompt) == {"cached": HIT, "tokens": own}


def test_an_update_without_a_name_shares_once_it_is_named(pair, steps):
    update(pair.b, steps[1], "same")
    update(pair.a, steps[1])  # SGLang still reports the version "same".
    prompt = new_prompt()
    compute(pair.b, prompt)
    with nothing_moves(pair.manager):
        compute(pair.a, prompt)
    assert clears(pair.a) == pair.clears
    assert_apart(pair.a, pair.b)
    pair.a.name("same")
    assert_shared(pair.a, pair.b)


def test_nothing_is_shared_while_older_kv_is_cached(pair, steps):
    update(pair.b, steps[2], "unflushed")
    old, stored = new_prompt(), new_prompt()
    compute(pair.b, stored)
    pair.a.run(old)
    pair.a.update(steps[2], "unflushed", flush_cache=False)
    longer = old + new_prompt()
    pair.a.run(longer)  # It continues the older KV.
    assert pair.a.run(stored)["cached"] == 0
    pair.a.flush()
    assert_shared(pair.b, pair.a, longer)


def test_a_session_shares_only_after_its_end(pair, sglang_launcher, steps):
    tensors = [sglang_launcher.call("serialize_weights", steps[3], [TRAINED])] * pair.ranks
    for engine in pair.a, pair.b:
        engine.post("/begin_weight_update")
        engine.post(
            "/update_weights_from_tensor",
            serialized_named_tensors=tensors,
            weight_version="session",
        )
    pair.b.post("/end_weight_update")
    with nothing_moves(pair.manager):
        compute(pair.a, new_prompt())
    pair.a.post("/end_weight_update")
    assert_shared(pair.a, pair.b)


def test_weights_that_one_rank_loses_in_a_release_are_not_shared(pair):
    prompt = new_prompt()
    compute(pair.b, prompt)
    pair.lost_weights.touch()
    pair.a.post("/release_memory_occupation")
    pair.a.post("/resume_memory_occupation")
    with nothing_moves(pair.manager):
        compute(pair.a, prompt)
        compute(pair.a, new_prompt())


@pytest.mark.parametrize("path", PATHS)
def test_a_request_with_embedding_overrides_loads_and_saves_nothing(
    sglang_launcher, tmp_path, path
):
    query = [*tokens(1, 100), *[2] * 40, *tokens(2, 200)]
    request = {"model": "m", "query": query, "items": [[11]], "label_token_ids": [20, 21, 22]}
    overrides = {"embed_override_token_id": 2, "query_embed_overrides": [[0.5, -0.5] * 64] * 40}
    with Deployment(tmp_path) as kv:
        manager = kv.manager("--pool-size=128mb")
        engine = Server(sglang_launcher, kv, PATHS[path](manager) | ADMIN)

        def score(**fields):
            scores = json.loads(engine.post("/v1/score", **request, **fields))["scores"]
            engine.flush()
            return scores

        cold = score(**overrides)
        assert manager.metric(SAVED) == 0
        compute(engine, query)
        assert (score(**overrides), manager.metric(LOADED)) == (cold, 0)
        assert score() != cold
        assert engine.run(query)["cached"] == HIT


def test_forward_hooks_turn_storage_off(sglang_launcher, tmp_path):
    hooks = json.dumps([{"target_modules": ["no layer"], "hook_factory": "builtins:repr"}])
    with Deployment(tmp_path) as kv:
        manager = kv.manager("--pool-size=128mb")
        engine = Server(sglang_launcher, kv, host_cache(manager) | ADMIN | {"forward_hooks": hooks})
        compute(engine, new_prompt())
        assert manager.metric(SAVED) == 0
        assert "--forward-hooks" in engine.log()
