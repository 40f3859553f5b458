"""Real engines whose weights are not a plain folder. loader_driver.py has the cases."""

import json
import shutil

import kinds
import pytest
from engines import FORKING, Driven, private_network, tiny_model

PLAIN_KINDS = [kind for kind, (_, own) in kinds.KINDS.items() if "speculative_config" not in own]
OWN_MODEL = """
import transformers

from .constants import FACTOR


class OwnModel(transformers.Qwen3Model):
    def forward(self, input_ids=None, position_ids=None, inputs_embeds=None, **others):
        states = self.embed_tokens(input_ids) if inputs_embeds is None else inputs_embeds
        return super().forward(position_ids=position_ids, inputs_embeds=states * FACTOR, **others)
"""


@pytest.fixture(scope="module")
def driver(tmp_path_factory):
    log = tmp_path_factory.mktemp("loaders") / "log"
    env = {**FORKING, "HF_MODULES_CACHE": str(log.with_name("modules"))}
    with private_network():
        driver = Driven(log, "vllm", "loader_driver.py", {"triton": False}, env)
        yield driver
        driver.kill()


@pytest.fixture
def run(driver, manager):
    def run(case, options, kind="dense", **arguments):
        transfer = {"kv_transfer_config": kinds.config_of("connector", manager)}
        result = driver.call("run", case, kinds.options_of(kind) | transfer | options, **arguments)
        assert "failure" not in result, result["failure"]
        del result["cpu_s"]
        return result

    return run


def test_weights_without_files_are_told_apart_in_memory(run, manager):
    options = {"load_format": "remote", "served_model_name": "org/name"}
    first, other, same = (run("ask", options, factor=factor) for factor in (1, -1, 1))
    assert (first["cached"], other["cached"]) == (0, 0)
    assert same == {**first, "cached": 192}
    rows = json.loads(manager.get("/namespaces")[1])["namespaces"]
    assert [row["model"] for row in rows] == ["org/name"] * 2


@pytest.mark.parametrize("load_format", ["auto", "remote"])
@pytest.mark.parametrize("kind", PLAIN_KINDS)
def test_each_kind_of_model_hits_after_a_restart(run, kind, load_format):
    first, same = (run("ask", {"load_format": load_format}, kind) for _ in range(2))
    assert (first["cached"], same) == (0, {**first, "cached": 192})


@pytest.mark.parametrize("load_format", ["auto", "remote"])
def test_a_model_that_vllm_runs_through_transformers_hits_after_a_restart(run, load_format):
    options = {"model": tiny_model("llama3"), "load_format": load_format}
    first, same = (run("ask", options) for _ in range(2))
    assert (first["cached"], same) == (0, {**first, "cached": 192})


def test_a_hook_of_a_plug_in_is_told_apart_by_what_it_has_captured(run):
    plain, first, other, same = (run("ask", {}, steering=each) for each in (None, 3, -3, 3))
    assert (plain["cached"], first["cached"], other["cached"]) == (0, 0, 0)
    assert same == {**first, "cached": 192}


def test_a_models_own_code_is_told_apart_by_its_source(run, tmp_path):
    def ask(name, factor):
        folder = shutil.copytree(tiny_model("qwen3"), tmp_path / name)
        own = {"architectures": ["OwnForCausalLM"], "auto_map": {"AutoModel": "own.OwnModel"}}
        config = json.loads((folder / "config.json").read_text())
        (folder / "config.json").write_text(json.dumps(config | own))
        (folder / "own.py").write_text(OWN_MODEL)
        (folder / "constants.py").write_text(f"FACTOR = {factor}")
        return run("ask", {"model": str(folder), "trust_remote_code": True})

    first, other, same = ask("first", 1), ask("corrected", 11), ask("copy", 1)
    assert (first["cached"], other["cached"]) == (0, 0)
    assert same == {**first, "cached": 192}


def test_an_engine_whose_parent_folder_is_swapped_at_its_start_shares_nothing(run, tmp_path):
    folders = [str(tmp_path / name) for name in ("current", "next")]
    for folder in folders:
        shutil.copytree(tiny_model("qwen3"), f"{folder}/model")
    options = {"model": f"{folders[0]}/model"}
    logged = {**options, "disable_log_stats": False}
    assert run("unshared", logged, swap=folders) == {"weights": 1}
    assert [run("ask", options)["cached"], run("unshared", logged)] == [0, {}]


def test_a_sharded_checkpoint_hits_after_a_restart(run, tmp_path):
    options = {"model": str(tmp_path / "shards"), "load_format": "sharded_state"}
    run("write_shards", {}, folder=options["model"])
    first = run("ask", options)
    assert run("ask", options) == {**first, "cached": 192}


def test_an_adapter_from_the_hub_is_identified_by_its_snapshot(run, manager, tmp_path):
    def ask(seed, loaded):
        options = {"enable_lora": True}
        return run("ask_with_hub_adapter", options, cache=str(tmp_path), seed=seed, loaded=loaded)

    first, unseen, other, same = ask(1, True), ask(2, False), ask(2, True), ask(1, True)
    assert (first["cached"], other["cached"]) == (0, 0)
    assert unseen["tokens"] == other["tokens"] != first["tokens"]
    assert same == {**first, "cached": 192}
    assert manager.metric("orbitkv_load_bytes_total") * 2 == manager.metric(
        "orbitkv_save_bytes_total"
    )


def test_the_tokens_from_an_image_on_are_counted_in_vllms_metrics(run):
    options = {"image_at": 40, "disable_log_stats": False}
    options["kv_events_config"] = {"enable_kv_cache_events": True, "publisher": "null"}
    assert run("declined", options, "images", reason="media_names_in_use") == {
        "load": 160,
        "save": 160,
    }
