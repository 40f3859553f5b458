"""The kinds of model that the connector serves, and engines that run them."""

from engines import Engine, adapter_options, connector_config, tiny_model

TINY = {
    "max_model_len": 1024,
    "block_size": 32,
    "kv_cache_memory_bytes": 64 << 20,
    "skip_tokenizer_init": True,
}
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
    model, own = KINDS[kind]
    options = {**TINY, "model": tiny_model(model), **own}
    if draft := own.get("speculative_config"):
        folder = {"model": tiny_model(draft["model"])} if "model" in draft else {}
        options["speculative_config"] = {**draft, **folder, "num_speculative_tokens": 2}
        options["environment"] = "triton"
    return options


def config_of(adapter, manager, package="orbitkv"):
    """The kv_transfer_config for the "connector" or the "tier" of that package."""
    if adapter == "connector":
        return {**connector_config(manager.socket), "kv_connector_module_path": f"{package}.vllm"}
    tier = {"type": "OrbitKVTier", "module_path": f"{package}.vllm.tier"}
    tiers = {"secondary_tiers": [{**tier, **adapter_options(manager.socket)}]}
    extra = {**OFFLOADING["kv_connector_extra_config"], **tiers}
    return {**OFFLOADING, "kv_connector_extra_config": extra}


def start(kv, kind, manager, name="engine", asynchronous=False, **options):
    options = {**options_of(kind), **options}
    if asynchronous:
        options["env"] = {"CPU_ASYNC_SCHEDULING": "1"}
        if kind in ON_GPU_RUNNER:
            options.setdefault("environment", "triton")
    return kv.own(Engine(kv.directory / f"{kind}-{name}.log", manager.socket, **options))
