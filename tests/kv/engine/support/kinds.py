"""The kinds of model that the connector serves, and engines that run them."""

from engines import Engine, adapter_options, connector_config, tiny_model

TINY = {
    "max_model_len": 1024,
    "block_size": 32,
    "kv_cache_memory_bytes": 64 << 20,
    "skip_tokenizer_init": True,
}
# The placeholder of a picture in the tiny models. They add it to the vocabulary of SmolLM2.
IMAGE = 49152
NGRAM = {"method": "ngram", "prompt_lookup_min": 1, "prompt_lookup_max": 3}
# The model, and vLLM's options. A draft model is named by its kind.
KINDS = {
    "dense": ("qwen3", {}),
    "mla": ("deepseek_v3", {}),
    "gemma3": ("gemma3", {}),
    "gemma4": ("gemma4", {}),
    "gpt_oss": ("gpt_oss", {}),
    "only_windows": ("mistral_swa", {}),
    "chunked": ("llama4", {}),
    "mamba": ("nemotron_h", {}),
    "delta_net": ("qwen3_5", {}),
    "ngram": ("qwen3", {"speculative_config": NGRAM}),
    "eagle": ("qwen3", {"speculative_config": {"method": "eagle", "model": "eagle"}}),
    "eagle_windows": ("gemma3", {"speculative_config": {"method": "eagle", "model": "eagle"}}),
    "mtp": ("glm4_mtp", {"speculative_config": {"method": "mtp"}}),
    # The model drafts for itself, so nearly every draft token is accepted.
    "own_draft": ("qwen3", {"speculative_config": {"method": "draft_model", "model": "qwen3"}}),
    "images": ("llava", {"skip_tokenizer_init": False}),
}


def tensors(model, block, ranks=2, context=1, layout="BLHNC", **options):
    """A model of tensor_models.py. vLLM reads only the configuration of the tiny one."""
    return "one_head", {
        "environment": "triton",
        "distributed_executor_backend": "tensor_ranks.TensorExecutor",
        "additional_config": {"model": model, "layout": layout},
        "block_size": block,
        "tensor_parallel_size": ranks,
        "decode_context_parallel_size": context,
        **options,
    }


TENSORS = {
    "deepseek_v32": tensors("deepseek_v32", 64),
    "deepseek_v4": tensors("deepseek_v4", 256),
    "deepseek_v41": tensors("deepseek_v41", 128),
    "divided_padded_blocks": tensors("deepseek_v41", 256, ranks=1),
    "context": tensors("kimi_k2", 32, ranks=4, context=2, layout="LBNHC"),
    "context_heads": tensors("qwen3", 32, context=2, cp_kv_cache_interleave_size=16),
    "kimi_k3": tensors("kimi_k3", 128),
    "kimi_k3_context": tensors("kimi_k3", 128, context=2),
    "kimi_k3_dspark": tensors("kimi_k3_dspark", 64, context=2),
    "fp8": tensors("fp8", 32, layout="LBHNC", kv_cache_dtype="fp8"),
    "nvfp4": tensors("nvfp4", 32, layout="LBHNC"),
    "draft_window": tensors("dflash", 32, ranks=1, layout="LBNHC"),
    "minimax_m3": tensors("minimax_m3", 128),
    "ring": tensors("glm5next", 128),
}
# A random draft is always wrong. With this, vLLM accepts the first token of each all the same.
HALF_ACCEPTED = {"rejection_sample_method": "synthetic", "synthetic_acceptance_rates": [1.0, 0.0]}
FAMILIES = {
    **KINDS,
    "delta_net_mtp": ("qwen3_5_mtp", {"speculative_config": {"method": "mtp", **HALF_ACCEPTED}}),
    "dflash": ("qwen3", {"speculative_config": {"method": "dflash", "model": "dflash"}}),
    **TENSORS,
}
# vLLM's own offloading to host memory.
OFFLOADING = {
    "kv_connector": "OffloadingConnector",
    "kv_role": "kv_both",
    "kv_connector_extra_config": {
        "spec_name": "CpuTieringSpec",
        "spec_module_path": "cpu_tiering",
        "cpu_bytes_to_use": 512 << 20,
    },
}
# With asynchronous scheduling these run on vLLM's GPU model runner, as speculation always does.
# Triton's interpreter is too slow for all of them.
ON_GPU_RUNNER = ("dense", "gemma4", "mamba")


def options_of(kind):
    model, own = FAMILIES[kind]
    options = {**TINY, "model": tiny_model(model), **own}
    if draft := own.get("speculative_config"):
        folder = {"model": tiny_model(draft["model"])} if "model" in draft else {}
        options["speculative_config"] = {**draft, **folder, "num_speculative_tokens": 2}
        options["environment"] = "triton"
    return options


def config_of(adapter, manager, package="orbitkv", **options):
    """The kv_transfer_config for the "connector", a "multi" around it, or the "tier"."""
    if adapter == "multi":
        children = {"connectors": [config_of("connector", manager, package, **options)]}
        multi = {"kv_connector": "MultiConnector", "kv_role": "kv_both"}
        return {**multi, "kv_connector_extra_config": children}
    if adapter == "connector":
        config = connector_config(manager.socket, **options)
        return {**config, "kv_connector_module_path": f"{package}.vllm"}
    tier = {"type": "OrbitKVTier", "module_path": f"{package}.vllm.tier", **options}
    tiers = {"secondary_tiers": [{**tier, **adapter_options(manager.socket)}]}
    extra = {**OFFLOADING["kv_connector_extra_config"], **tiers}
    return {**OFFLOADING, "kv_connector_extra_config": extra}


def start(kv, kind, manager, name="engine", asynchronous=False, **options):
    """It loads every hit, although a tiny model can prefill faster than a busy machine reads."""
    options = {**options_of(kind), **options}
    options["extra"] = {"orbitkv.recompute_slow_hits": False, **options.get("extra", {})}
    if asynchronous:
        options["env"] = {"CPU_ASYNC_SCHEDULING": "1"}
        if kind in ON_GPU_RUNNER:
            options.setdefault("environment", "triton")
    return kv.own(Engine(kv.directory / f"{kind}-{name}.log", manager.socket, **options))
