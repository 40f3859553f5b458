"""Checks identities on vLLM's real configurations, without running a model. usage: MODEL FOLDER"""

import contextlib
import dataclasses
import json
import os
import shutil
import sys
from pathlib import Path
from types import SimpleNamespace
from unittest import TestCase, mock

import transformers
import vllm.config
from released.vllm._start.identity import model_identity as released_identity
from vllm import EngineArgs, envs
from vllm.model_executor.layers.mamba.mamba_utils import get_conv_state_layout
from vllm.v1 import kv_cache_interface
from vllm.v1.core import single_type_kv_cache_manager

from orbitkv import Error
from orbitkv._adapter.options import Options
from orbitkv.vllm._internals.engine import LoadedWeights
from orbitkv.vllm._start.identity import entries_of_hosts, model_identity
from orbitkv.vllm._start.settings import CONFIGS, ENVIRONMENT, SPECS
from orbitkv.vllm._start.weight_sources import weight_sources

MODEL, FOLDER = sys.argv[1], Path(sys.argv[2])
OPTIONS = Options("test", {}, "test")
raises = TestCase().assertRaisesRegex


@contextlib.contextmanager
def is_private(reason):
    with TestCase().assertLogs("orbitkv", "WARNING") as logs:
        yield
    assert any("keeps its blocks to itself" in each and reason in each for each in logs.output)


def unclassified(settings, *classes):
    return {field.name for c in classes for field in dataclasses.fields(c)} - set(settings.kinds)


def check_that_every_setting_is_classified():
    missing = {name: unclassified(s, getattr(vllm.config, name)) for name, s in CONFIGS.items()}
    missing["environment"] = set(envs.environment_variables) - set(ENVIRONMENT.kinds)
    classes = [c for c in vars(kv_cache_interface).values() if isinstance(c, type)]
    specs = [c for c in classes if issubclass(c, kv_cache_interface.KVCacheSpec)]
    managers = vars(single_type_kv_cache_manager).values()
    params = [c.Params for c in managers if isinstance(c, type) and hasattr(c, "Params")]
    missing["specs"] = unclassified(SPECS, *specs, *params)
    assert not any(missing.values()), (
        f"classify these in orbitkv/vllm/_start/settings.py: {missing}"
    )


def folder_with(name, config, weights=b"weights"):
    config.save_pretrained(FOLDER / name)
    (FOLDER / name / "model.bin").write_bytes(weights)
    return str(FOLDER / name)


def configure(model=MODEL, speculation=None, **arguments):
    arguments = {"dtype": "float16", "max_model_len": 1024, "enforce_eager": True, **arguments}
    config = EngineArgs(model, skip_tokenizer_init=True, **arguments).create_engine_config()
    if speculation:
        # vLLM refuses an engine that speculates without Triton, so this is added afterwards.
        config.speculative_config = vllm.config.SpeculativeConfig(
            target_model_config=config.model_config,
            target_parallel_config=config.parallel_config,
            num_speculative_tokens=2,
            **speculation,
        )
    return config


def identity(config, env=None, **keywords):
    get_conv_state_layout.cache_clear()
    with mock.patch.dict(os.environ, env or {}):
        return json.dumps(model_identity(config, OPTIONS, **keywords))


def check_distinct(*identities):
    assert len(set(identities)) == len(identities), "\n".join(identities)


def check_plugins_and_workers():
    folder, plain = FOLDER / "extensions", configure()
    (info := folder / "tuning-1.dist-info").mkdir(parents=True)
    (info / "METADATA").write_text("Name: tuning\nVersion: 1\n")
    (info / "entry_points.txt").write_text("[vllm.general_plugins]\ntuning = tuning:register\n")
    with_worker, without = configure(worker_cls="tuning.Worker"), {"VLLM_PLUGINS": "cpu_kernels"}
    found = [identity(plain)]
    with mock.patch.object(sys, "path", [*sys.path, str(folder)]):
        for source in "FACTOR = 1", "FACTOR = 2":
            (folder / "tuning.py").write_text(source)
            with is_private("has changed while the engine was starting"):
                identity(plain)
            os.utime(folder / "tuning.py", (1, 1))
            assert identity(plain, without) == found[0]
            assert identity(plain) == identity(plain)
            found += identity(plain), identity(with_worker, without)
    check_distinct(*found)


def check_dense():
    plain = configure()
    for config in (
        plain,
        configure(dtype="bfloat16", block_size=32, enable_lora=True),
        configure(seed=5, max_num_seqs=3, mamba_ssm_cache_dtype="float32"),
    ):
        released = json.dumps(released_identity(config, OPTIONS))
        assert identity(config) == identity(config, sees_workers=False) == released
    harmless = {"VLLM_SSM_CONV_STATE_LAYOUT": "DS", "VLLM_PORT": "1", "VLLM_BATCH_INVARIANT": "0"}
    assert identity(plain, harmless) == identity(plain)
    check_distinct(identity(plain), identity(plain, {"VLLM_BATCH_INVARIANT": "1"}))

    stages = {"VLLM_PP_LAYER_PARTITION": "10,20"}
    assert identity(plain, stages) == identity(plain)
    check_distinct(identity(plain), identity(plain, stages, sees_workers=False))


def check_defaults_of_variables():
    """A variable that is set to its default must not change the identity."""
    plain = configure()
    for name, read in envs.environment_variables.items():
        if ENVIRONMENT.matters(name, ["unseen"]) and (value := read()) is not None:
            text = str(int(value)) if isinstance(value, bool) else value
            assert identity(plain, {name: text}, sees_workers=False) == identity(plain), name


def check_unknown_settings():
    config = configure(seed=5)
    before = identity(config)
    with mock.patch.dict(CONFIGS["ModelConfig"].kinds) as kinds:
        del kinds["max_logprobs"]
        assert identity(config) == before
        del kinds["seed"]
        assert "ModelConfig.seed" in identity(config)
    with mock.patch.dict(envs.environment_variables, {"VLLM_NEW": lambda: 0}):
        assert identity(config) == before
        check_distinct(before, *(identity(config, {"VLLM_NEW": value}) for value in "01"))


def check_state():
    config = transformers.NemotronHConfig(architectures=["NemotronHForCausalLM"])
    model = folder_with("mamba", config)
    plain = configure(model)
    assert identity(plain, {"VLLM_SSM_CONV_STATE_LAYOUT": "SD"}) == identity(plain)
    check_distinct(
        identity(plain),
        identity(plain, {"VLLM_SSM_CONV_STATE_LAYOUT": "DS"}),
        identity(configure(model, mamba_ssm_cache_dtype="float16")),
        identity(configure(model, mamba_ssm_cache_dtype="bfloat16")),
        identity(configure(model, mamba_cache_dtype="float32")),
    )


def check_speculation():
    def eagle(head):
        return identity(configure(speculation={"method": "eagle", "model": head}))

    plain = identity(configure())
    assert identity(configure(speculation={"method": "ngram", "prompt_lookup_max": 3})) == plain
    config = transformers.AutoConfig.from_pretrained(MODEL, num_hidden_layers=1)
    head, retrained = folder_with("head", config), folder_with("retrained", config, b"other")
    config.rms_norm_eps *= 2
    check_distinct(plain, eagle(head), eagle(retrained), eagle(folder_with("changed", config)))
    assert eagle(str(shutil.copytree(head, FOLDER / "copy"))) == eagle(head)


def check_media():
    config = transformers.LlavaConfig(architectures=["LlavaForConditionalGeneration"])
    model = folder_with("llava", config)
    plain, resized = configure(model), configure(model, mm_processor_kwargs={"size": 224})
    released = json.dumps(released_identity(plain, OPTIONS))
    assert identity(plain) == identity(resized, media=False) == released
    check_distinct(identity(plain), identity(resized))

    def with_scales(name, text):
        (FOLDER / name).write_text(text)
        path = str(FOLDER / name)
        return configure(model, mm_encoder_attn_dtype="fp8", mm_encoder_fp8_scale_path=path)

    running = with_scales("scales.json", "1")
    first = identity(running)
    assert identity(with_scales("copy.json", "1")) == first
    check_distinct(first, identity(with_scales("scales.json", "2")), identity(running))


def check_loaders():
    """One folder has other weights for each loader."""
    config = transformers.AutoConfig.from_pretrained(MODEL, tie_word_embeddings=False)
    model = folder_with("formats", config)

    def loaded(load_format, **extra):
        return identity(configure(model, load_format=load_format, model_loader_extra_config=extra))

    def with_weights(text):
        for name in ("model-rank-0-part-0.safetensors", "model.tensors", "other.tensors"):
            Path(model, name).write_text(text + name)
        return [
            *map(loaded, ["auto", "runai_streamer", "sharded_state", "tensorizer"]),
            loaded("sharded_state", pattern="other-{rank}-{part}.safetensors"),
            loaded("tensorizer", tensorizer_uri=f"{model}/other.tensors"),
        ]

    first = with_weights("1")
    check_distinct(*first, *with_weights("2"))
    assert with_weights("1") == first
    for load_format, extra in (
        ("sharded_state", {"pattern": "{rank}-{part}.shard"}),
        ("tensorizer", {"tensorizer_uri": "s3://bucket/model.tensors"}),
        ("npcache", {}),
    ):
        with is_private("a checksum in memory needs vLLM's EngineCore"):
            loaded(load_format, **extra)
    Path(model, "model.safetensors.index.json").write_text('{"weight_map": {"a": "a.safetensors"}}')
    with is_private("which is not in the index"):
        loaded("runai_streamer")


def check_shards_of_experts():
    config = transformers.Qwen3MoeConfig(architectures=["Qwen3MoeForCausalLM"])
    model, options = folder_with("shards", config), {"load_format": "sharded_state"}
    orders = ("linear", "round_robin")
    check_distinct(
        *(
            identity(configure(model, expert_placement_strategy=order, **options))
            for order in orders
        )
    )


def check_checksums_in_memory():
    def identify(hidden=None, options=OPTIONS, checksum="sum"):
        def loaded_weights(*kind):
            asked.append(kind)
            return [LoadedWeights(checksum, hidden, has_draft=False)]

        engine = SimpleNamespace(loaded_weights=loaded_weights)
        return weight_sources(config)[0].identify(options, engine)

    config, asked = configure(load_format="dummy"), []
    named = Options("test", {"orbitkv.model_fingerprint": "f"}, "test")
    assert identify() == identify() != identify(options=named) != identify(None, named, "other")
    with is_private("may miss 'layer'"):
        identify("layer", named)
    draft = SimpleNamespace(method="eagle", draft_model_config=None, draft_load_config=None)
    for name, value, reason in (
        ("speculative_config", draft, "the draft model"),
        ("engram_config", object(), "Engram tables"),
    ):
        with mock.patch.object(config, name, value), is_private(reason):
            identify()
    with mock.patch.object(config.model_config, "quantization", "awq"):
        assert identify() == identify() and asked[-1] == (True, False)

    # With local files, a fingerprint takes the checksum only where that loses no sharing.
    config = configure()
    by_files = f"f {identify()}"
    assert identify(options=named) != by_files == identify("layer", named)
    with mock.patch.object(config.model_config, "quantization", "awq"):
        assert identify(options=named) == by_files


def check_files_of_hosts():
    """The other host has other FP8 scales under the same path."""
    scales = FOLDER / "scales.json"
    config = configure(folder_with("scales", transformers.LlavaConfig()))
    config.model_config.multimodal_config.mm_encoder_fp8_scale_path = str(scales)
    config.instance_id = str(2 * 10**18)  # The files were written long before.

    def entries(others):
        def ask_workers(function, *args):
            scales.write_text(others)
            return [function(SimpleNamespace(local_rank=0, vllm_config=config), *args)]

        scales.write_text("1")
        engine = SimpleNamespace(ask_workers=ask_workers, repositories=[])
        return entries_of_hosts(config, OPTIONS, engine, model_identity(config, OPTIONS))

    assert entries("1") == {} != entries("2") != entries("3")


def check_early_refusals():
    """The configuration fails, so no model is loaded."""

    def connector(**options):
        names = {"kv_connector": "OrbitKVConnector", "kv_connector_module_path": "orbitkv.vllm"}
        extra = {f"orbitkv.{name}": value for name, value in options.items()}
        return {**names, "kv_role": "kv_both", "kv_connector_extra_config": extra}

    def start(transfer, **arguments):
        configure(kv_transfer_config=vllm.config.KVTransferConfig(**transfer), **arguments)

    def several(child):
        children = {"kv_connector_extra_config": {"connectors": [child]}}
        return {"kv_connector": "MultiConnector", "kv_role": "kv_both", **children}

    start(several(connector()), load_format="dummy")
    start(several(connector(share="ranks")), load_format="dummy")
    with raises(Error, "does not support pooling models"):
        start(connector(), runner="pooling")
    with raises(ValueError, "unknown option 'orbitkv.shar'"):
        start(connector(shar="ranks"))


check_that_every_setting_is_classified()
check_dense()
check_plugins_and_workers()
check_defaults_of_variables()
check_unknown_settings()
check_state()
check_speculation()
check_media()
check_loaders()
check_shards_of_experts()
check_checksums_in_memory()
check_files_of_hosts()
if not vllm.__version__.startswith("0.33"):  # It first calls a connector after the load.
    check_early_refusals()
print("passed")
