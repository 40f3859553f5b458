"""Makes the tiny models that only SGLang runs, and makes SGLang look like another release."""

import json
import subprocess

from engines import DEADLINE_S, TOOL

# SGLang's name for Nemotron-H's n_groups.
MAMBA = {"max_mamba_cache_size": 32, "json_model_override_args": json.dumps({"mamba_n_groups": 2})}
# For CHANGE_OF_SGLANG.
RELEASE = """import importlib.metadata, pkgutil
version = importlib.metadata.version
importlib.metadata.version = lambda name: "{}" if name == "sglang" else version(name)
def find(name):
    return pkgutil.resolve_name("sglang.srt." + name)
"""
NEWER = RELEASE.format("1.1.0")
BASIC = NEWER + "vars(find('session.streaming_session')).pop('is_virtual_node', None)"
MAKE_OLMO3 = """import sys, tiny_models as tiny
layers = [tiny.WINDOW, tiny.WINDOW, tiny.WINDOW, tiny.FULL]
tiny.KINDS["olmo3"] = "Olmo3Config", {"sliding_window": 96, "layer_types": layers}
tiny.make("olmo3", sys.argv[1])"""
MAKE_MLA = """import sys, tiny_models as tiny
config, settings = tiny.KINDS["deepseek_v3"]
yarn = {"rope_type": "yarn", "rope_theta": 10000.0, "factor": 2.0}
changes = {"rope_parameters": yarn, "first_k_dense_replace": 4, "moe_layer_freq": 1}
tiny.KINDS["mla"] = config, settings | changes
tiny.make("mla", sys.argv[1])"""

MAKE_EAGLE = """import json, sys, torch, tiny_models as tiny
folder = tiny.make("eagle", sys.argv[1])
config, weights = folder / "config.json", folder / "model.safetensors"
changes = {"architectures": ["LlamaForCausalLMEagle"]}
config.write_text(json.dumps(json.loads(config.read_text()) | changes))
tensors = {name: tensor.clone() for name, tensor in tiny.load_file(weights).items()}
tiny.save_file(tensors | {"fc.bias": torch.zeros(128)}, weights)"""


def _make(script, parent, name):
    command = ["env", f"TMPDIR={parent}", TOOL, "run", "-c", script, parent]
    subprocess.run(command, check=True, timeout=DEADLINE_S)
    return str(parent / name)


def make_olmo3(parent):
    """SGLang does not load Gemma 3's output layer, and that tiny model then repeats one token."""
    return _make(MAKE_OLMO3, parent, "olmo3")


def make_mla(parent):
    """A DeepSeek V3 without experts. On a CPU, SGLang runs it only with YaRN."""
    return _make(MAKE_MLA, parent, "mla")


def make_eagle(parent):
    """A draft for the tiny Qwen3, with the architecture and the bias that SGLang expects."""
    return _make(MAKE_EAGLE, parent, "eagle")
