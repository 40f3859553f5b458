"""Starts SGLang with OrbitKVStorage, and makes the hybrid models that it runs."""

import json
import subprocess

from engines import DEADLINE_S, TOOL, Driven, model
from sglang_servers import linker, own_options

# SGLang's name for Nemotron-H's n_groups.
MAMBA = {"max_mamba_cache_size": 32, "json_model_override_args": json.dumps({"mamba_n_groups": 2})}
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


def with_linker(manager):
    """The changes with which start_sglang() uses the linker."""
    options = linker(manager) | {"enable_hierarchical_cache": False}
    options |= {"hicache_storage_backend": None, "hicache_storage_backend_extra_config": None}
    config = "unified_cache_external_linker_config"
    return options | {config: json.loads(options[config])}


def start_sglang(kv, manager, name=None, env=None, share="exact", package="orbitkv", **changes):
    """Mark its tests `alone`: SGLang refuses to start unless 10 GiB of memory stay free."""
    backend = {"backend_name": "orbitkv", "module_path": f"{package}.sglang"}
    backend |= {"class_name": "OrbitKVStorage", "orbitkv.share": share}
    backend |= own_options(manager, package)
    options = {
        "model_path": model(),
        "device": "cpu",
        "dtype": "float32",
        "attention_backend": "torch_native",
        "sampling_backend": "pytorch",
        "grammar_backend": "none",
        "disable_overlap_schedule": True,
        "page_size": 64,
        "max_total_tokens": 2048,
        "context_length": 1024,
        "max_running_requests": 4,
        "watchdog_timeout": 1800,
        "sleep_on_idle": True,
        "hicache_storage_prefetch_retry_poll_interval": 0,
        "log_level": "info",
        "enable_hierarchical_cache": True,
        "hicache_io_backend": "direct",
        "hicache_mem_layout": "page_first_direct",
        "hicache_write_policy": "write_through",
        "hicache_storage_prefetch_policy": "wait_complete",
        "hicache_storage_backend": "dynamic",
        "hicache_storage_backend_extra_config": json.dumps(backend),
    }
    log = kv.directory / f"sglang-{name or manager.name}.log"
    # Without AMX nothing is bound, but SGLang wants a NUMA node or a list of cores for each rank.
    env = {"SGLANG_CPU_OMP_THREADS_BIND": "0|0", **(env or {})}
    return kv.own(Driven(log, "sglang", "sglang_driver.py", options | changes, env))
