"""Real SGLang engines whose weights change. The tests of a pair of engines run in order."""

import contextlib
import itertools
import subprocess
from types import SimpleNamespace

import pytest
from engines import DEADLINE_S, TOOL, private_network, tiny_model, tokens
from kvharness import Deployment, wait_for
from sglang_engines import start_sglang, with_linker
from sharing import LOADED, SAVED

pytestmark = pytest.mark.alone

PAGE = 64
HIT = 5 * PAGE
OPTIONS = {
    "skip_tokenizer_init": True,
}
# Only the first layer's MLP changes, and only the half that the second of two ranks holds.
TRAIN = """import shutil, sys, torch
from safetensors.torch import load_file, save_file
for step in (1, 2, 3):
    folder = shutil.copytree(sys.argv[1], f"{sys.argv[2]}/{step}")
    weights = load_file(f"{folder}/model.safetensors")
    torch.manual_seed(step)
    weights["model.layers.0.mlp.down_proj.weight"][:, 128:].normal_(std=0.5)
    save_file(weights, f"{folder}/model.safetensors", {"format": "pt"})"""

seeds = itertools.count()


@pytest.fixture(scope="module")
def steps(tmp_path_factory):
    """The folders of a model before training, and after each of three steps."""
    folder, first = tmp_path_factory.mktemp("steps"), tiny_model("qwen3")
    command = ["env", f"TMPDIR={folder}", TOOL, "run", "-c", TRAIN, first, folder]
    subprocess.run(command, check=True, timeout=DEADLINE_S)
    return [first, *(str(folder / step) for step in "123")]


@contextlib.contextmanager
def deployment(directory):
    with private_network(), Deployment(directory) as kv:
        yield kv, kv.manager("--pool-size=128mb")


def start(kv, manager, name, model, **options):
    engine = start_sglang(kv, manager, name, model_path=model, **OPTIONS, **options)
    flush(engine)  # One at a time: SGLang picks a free port long before it binds it.
    return engine


@pytest.fixture(scope="module", params=["hicache-1", "hicache-2", "linker-2"])
def pair(request, tmp_path_factory, steps):
    path, ranks = request.param.split("-")
    with deployment(tmp_path_factory.mktemp("weights")) as (kv, manager):
        options = {"tp_size": int(ranks), **(with_linker(manager) if path == "linker" else {})}
        a, b = (start(kv, manager, name, steps[0], **options) for name in "ab")
        # SGLang refuses to clear the storage of a linker.
        yield SimpleNamespace(manager=manager, a=a, b=b, both=(a, b), clears=path == "hicache")


def flush(engine):
    """It succeeds once the engine's saves have ended."""
    wait_for(lambda: engine.call("reset"), "SGLang to be idle")


def update(engine, model, version=None):
    flush(engine)
    assert engine.call("update", model, version)


def new_prompt():
    return tokens(next(seeds), HIT + 10)


def compute(engine, prompt):
    result = engine.call("run", prompt)
    flush(engine)
    assert result["cached"] == 0
    return result["tokens"]


def assert_shared(writer, reader, prompt=None):
    prompt = prompt or new_prompt()
    expected = compute(writer, prompt)
    assert reader.call("run", prompt) == {"cached": len(prompt) // PAGE * PAGE, "tokens": expected}
    flush(reader)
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


def test_a_rollout_during_the_start_shares_nothing(tmp_path, steps):
    """It runs before a pair holds memory, because SGLang starts only with 10 GiB to spare."""
    link = tmp_path / "current"
    link.symlink_to(steps[1])
    with deployment(tmp_path) as (kv, manager):
        old = start(kv, manager, "old", str(link), env={"ROLL_OUT": steps[2]})
        new = start(kv, manager, "new", str(link))
        assert_apart(old, new)
        assert ["changed while" in engine.log() for engine in (old, new)] == [True, False]


def test_unchanged_weights_stay_shared(pair):
    assert pair.a.call("clear") == pair.clears
    assert_shared(pair.a, pair.b)
    pair.a.call("invoke", "release_memory_occupation")
    pair.a.call("invoke", "resume_memory_occupation")
    assert_shared(pair.a, pair.b)
    pair.a.call("name", "only a new name")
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


def test_two_runs_that_use_the_same_name_share_nothing(pair, steps):
    update(pair.a, steps[1], "same")
    update(pair.b, steps[2], "same")
    prompt = new_prompt()
    compute(pair.a, prompt)
    own = compute(pair.b, prompt)
    # With two ranks, the first has equal weights in both runs, but not equal pages.
    assert pair.b.call("run", prompt) == {"cached": HIT, "tokens": own}


def test_an_update_without_a_name_shares_once_it_is_named(pair, steps):
    update(pair.b, steps[1], "same")
    update(pair.a, steps[1])  # SGLang still reports the version "same".
    prompt = new_prompt()
    compute(pair.b, prompt)
    with nothing_moves(pair.manager):
        compute(pair.a, prompt)
    assert pair.a.call("clear") == pair.clears
    assert_apart(pair.a, pair.b)
    pair.a.call("name", "same")
    assert_shared(pair.a, pair.b)


def test_nothing_is_shared_while_older_kv_is_cached(pair, steps):
    update(pair.b, steps[2], "unflushed")
    old, stored = new_prompt(), new_prompt()
    compute(pair.b, stored)
    pair.a.call("run", old)
    assert pair.a.call("update", steps[2], "unflushed", flush=False)
    longer = old + new_prompt()
    pair.a.call("run", longer)  # It continues the older KV.
    assert pair.a.call("run", stored)["cached"] == 0
    flush(pair.a)
    assert_shared(pair.b, pair.a, longer)


def test_a_session_shares_only_after_its_end(pair, steps):
    for engine in pair.both:
        engine.call("invoke", "begin_weight_update")
        assert engine.call("send_weights", steps[3], "session")
    pair.b.call("invoke", "end_weight_update")
    with nothing_moves(pair.manager):
        compute(pair.a, new_prompt())
    pair.a.call("invoke", "end_weight_update")
    assert_shared(pair.a, pair.b)


def test_weights_that_one_rank_loses_in_a_release_are_not_shared(pair):
    prompt = new_prompt()
    compute(pair.b, prompt)
    pair.a.call("overwrite_weights")
    pair.a.call("invoke", "release_memory_occupation")
    pair.a.call("invoke", "resume_memory_occupation")
    with nothing_moves(pair.manager):
        compute(pair.a, prompt)
        compute(pair.a, new_prompt())
