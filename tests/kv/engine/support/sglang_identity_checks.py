"""Checks the identities of the SGLang backend. usage: MODEL SOCKET FOLDER"""

import json
import os
import shutil
import sys
from importlib.metadata import version
from pathlib import Path
from unittest import mock

import torch
from sglang_pools import attach

# isort: split
from released.sglang._identity import engine_identity as released
from sglang.srt import runtime_context
from sglang.srt.environ import EnvField, envs
from sglang.srt.mem_cache.device_pool_info import MambaStateBufferInfo
from sglang.srt.models.pixtral import PixtralHFVisionModel as Pixtral
from sglang.srt.models.qwen2_5_vl import Qwen2_5_VLForConditionalGeneration as QwenVL
from sglang.srt.server_args import ServerArgs
from transformers import PixtralVisionConfig
from transformers.activations import ACT2FN
from transformers.models.pixtral.modeling_pixtral import PixtralVisionRotaryEmbedding

from orbitkv._identity import code_identity
from orbitkv._identity.label import Label
from orbitkv.sglang import _identity, _memory
from orbitkv.sglang._identity import engine_identity
from orbitkv.sglang._settings import ARGUMENTS, ENVIRONMENT


def identities(env=None, **settings):
    """The current one and the released one."""
    with mock.patch.dict(os.environ, env or {}):
        backend = attach(**settings)
        given = backend._config, backend.mem_pool_host, backend._options
        return [json.dumps(f(*given), default=str) for f in (engine_identity, released)]


def eagle(name, weights=b"weights", config="{}", **settings):
    folder = Path(sys.argv[3], name)
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir()
    (folder / "model.bin").write_bytes(weights)
    (folder / "config.json").write_text(config)
    draft = {"speculative_algorithm": "EAGLE", "speculative_draft_model_path": str(folder)}
    return identities(**draft, **settings)[0]


variables = {name for name, field in vars(type(envs)).items() if isinstance(field, EnvField)}
missing = set(ServerArgs.__struct_fields__) - set(ARGUMENTS.kinds)
missing |= {name.removeprefix("SGLANG_") for name in variables} - set(ENVIRONMENT.kinds)
assert variables and not missing, f"classify these in orbitkv/sglang/_settings.py: {missing}"
assert MambaStateBufferInfo.__struct_fields__ == ("temporal", "conv", "extra_checkpoint_buffers")

for settings in (
    {},
    {"mla": True},
    {"dtype": torch.float8_e4m3fn, "rank": {"tp_rank": 1}, "quantization": "fp8"},
    {"speculative_algorithm": "NGRAM"},
    {"speculative_algorithm": "NGRAM", "quantization": "fp8"},
    {"speculative_algorithm": "EAGLE", "speculative_draft_model_path": sys.argv[1]},
    {"port": 1, "mamba_backend": "flashinfer", "env": {"SGLANG_LOG_GC": "1"}},
    {"env": {"SGLANG_INT4_WEIGHT": "0"}},
):
    current, old = identities(**settings)
    assert "packages" not in json.loads(current), "add this release to _identity/published.py"
    if version("sglang") == "1.0.1":  # The released package caches nothing on a later one.
        assert current == old, (settings, current, old)

distinct = [
    identities()[0],
    identities(enable_deterministic_inference=True)[0],
    identities({"SGLANG_INT4_WEIGHT": "1"})[0],
    eagle("head"),
    eagle("head", weights=b"retrained"),
    eagle("head", config='{"rope_theta": 1}'),
    eagle("head", speculative_draft_kv_cache_dtype="fp8_e5m2"),
    eagle("head", speculative_draft_model_quantization="fp8"),
]
with mock.patch.dict(ARGUMENTS.kinds), mock.patch.dict(ENVIRONMENT.kinds):
    del ARGUMENTS.kinds["port"], ENVIRONMENT.kinds["LOG_GC"]
    assert identities()[0] == distinct[0]
    distinct += [identities(port=1)[0], identities({"SGLANG_LOG_GC": "1"})[0]]
assert len(set(distinct)) == len(distinct), distinct
assert eagle("elsewhere") == eagle("head")

plugins = Path(sys.argv[3], "plugins")
(info := plugins / "tuning-1.dist-info").mkdir(parents=True)
(info / "METADATA").write_text("Name: tuning\nVersion: 1\n")
(info / "entry_points.txt").write_text("[sglang.srt.plugins]\ntuning = tuning:install\n")
with mock.patch.object(sys, "path", [*sys.path, str(plugins)]):
    for source in "FACTOR = 1", "FACTOR = 2":
        (plugins / "tuning.py").write_text(source)
        assert identities({"SGLANG_PLUGINS": "orbitkv"})[0] == distinct[0]
        distinct.append(identities()[0])
assert len(set(distinct)) == len(distinct), distinct


def code_of(model, pp_rank=0):
    scheduler = mock.Mock(target_models=lambda: [model])
    with (
        mock.patch.object(_identity.WEIGHTS, "scheduler", scheduler),
        mock.patch.object(runtime_context.process_model_config(), "is_multimodal", True),
    ):
        return _identity._code(mock.Mock(pp_rank=pp_rank), Label(), None)


def with_layers(kind, *layers):
    """That model of SGLang, without running its constructor."""
    model = kind.__new__(kind)
    torch.nn.Module.__init__(model)
    model.tower = torch.nn.Sequential(*layers)
    return model


# A decode server, or a later pipeline stage, has no vision tower.
qwen, qwen_decode = with_layers(QwenVL, ACT2FN["silu"]), with_layers(QwenVL)
assert code_of(qwen) == code_of(qwen_decode, pp_rank=1) == {}
with mock.patch.object(code_identity, "PUBLISHED_ACTIVATIONS", "of another release"):
    assert code_of(qwen) == code_of(qwen_decode, pp_rank=1) != {}
with_tower = code_of(with_layers(Pixtral, PixtralVisionRotaryEmbedding(PixtralVisionConfig())))
assert code_of(with_layers(Pixtral), pp_rank=1) == with_tower != {}
attach(disaggregation_mode="decode")
assert code_of(with_layers(Pixtral)) == with_tower
assert code_of(qwen_decode) == {}


def with_file(setting, name, contents):
    path = Path(sys.argv[3], name)
    path.write_text(contents)
    return eagle("head", **{setting: str(path)})


assert ARGUMENTS.paths.issubset(ServerArgs.__struct_fields__)
for setting in ("quantization_param_path", "decrypted_draft_config_file", *ARGUMENTS.paths):
    first = with_file(setting, "named.json", '{"scale": 1}')
    assert with_file(setting, "named.json", '{"scale": 2}') != first, setting
    assert with_file(setting, "copy.json", '{"scale": 1}') == first, setting


def in_memory(model):
    models = [model]
    loaded = _memory.is_plain(models), _memory.loaded_checksum(models) is not None
    return loaded, _memory.current_checksum(models), _memory.current_signs(models)


for is_paged in False, True:
    attach(enable_paged_experts=is_paged)
    layer = torch.nn.ModuleDict({name: torch.nn.Linear(2, 2) for name in ("experts", "gate")})
    model, states = torch.nn.Sequential(layer), []
    for written in None, layer.experts, layer.gate:
        if written:
            written.weight.data.neg_()
        states.append(in_memory(model))
    assert states[0][0] == (not is_paged, not is_paged)
    for first, after_experts, after_gate in list(zip(*states, strict=True))[1:]:
        assert (after_experts == first) == is_paged and after_gate != after_experts
print("passed")
