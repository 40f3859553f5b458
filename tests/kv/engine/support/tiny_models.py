"""Makes tiny models with random weights: `tools/engines run tiny_models.py FOLDER KIND...`.

Each goes into FOLDER/KIND.
The kinds are those of KINDS, llava, qwen_vl, qwen_audio, and qwen3's drafts eagle and dflash.
"""

import json
import sys
from pathlib import Path

import torch
import transformers
from safetensors.torch import load_file, save_file

TOKENIZER = Path(__file__).resolve().parents[4] / ".deps/engines/model"
BASE = {
    "vocab_size": 1024,
    "hidden_size": 128,
    "intermediate_size": 256,
    "num_hidden_layers": 4,
    "num_attention_heads": 4,
    "num_key_value_heads": 2,
    "head_dim": 32,
    "max_position_embeddings": 4096,
    "initializer_range": 0.15,
    "tie_word_embeddings": False,
    "bos_token_id": 1,
    "eos_token_id": 2,
    "pad_token_id": 0,
}
WINDOW, FULL, LINEAR = "sliding_attention", "full_attention", "linear_attention"
KINDS = {
    "qwen3": ("Qwen3Config", {}),
    "one_head": ("Qwen3Config", {"num_key_value_heads": 1}),
    "llama3": (
        "LlamaConfig",
        {
            "num_key_value_heads": 4,
            "rope_parameters": {
                "rope_type": "llama3",
                "rope_theta": 500000.0,
                "factor": 8.0,
                "low_freq_factor": 1.0,
                "high_freq_factor": 4.0,
                "original_max_position_embeddings": 512,
            },
        },
    ),
    "mistral_swa": ("MistralConfig", {"sliding_window": 96}),
    "gemma3": (
        "Gemma3TextConfig",
        {
            "sliding_window": 96,
            "layer_types": [WINDOW, WINDOW, WINDOW, FULL],
            "query_pre_attn_scalar": 32,
        },
    ),
    "gemma4": (
        "Gemma4TextConfig",
        {
            "sliding_window": 96,
            "layer_types": [WINDOW, WINDOW, WINDOW, FULL],
            "global_head_dim": 64,
            "vocab_size_per_layer_input": 1024,
            "hidden_size_per_layer_input": 16,
        },
    ),
    "gpt_oss": (
        "GptOssConfig",
        {
            "sliding_window": 96,
            "layer_types": [WINDOW, FULL, WINDOW, FULL],
            "num_local_experts": 4,
            "num_experts_per_tok": 2,
            "intermediate_size": 128,
            "max_position_embeddings": 131072,
        },
    ),
    "llama4": (
        "Llama4TextConfig",
        {"attention_chunk_size": 256, "num_local_experts": 2, "intermediate_size_mlp": 256},
    ),
    "deepseek_v3": (
        "DeepseekV3Config",
        {
            "num_key_value_heads": 4,
            "head_dim": 64,
            "kv_lora_rank": 512,
            "q_lora_rank": 64,
            "qk_rope_head_dim": 64,
            "qk_nope_head_dim": 32,
            "v_head_dim": 32,
            "first_k_dense_replace": 2,
            "n_routed_experts": 4,
            "num_experts_per_tok": 2,
            "n_group": 1,
            "topk_group": 1,
            "moe_intermediate_size": 64,
            "num_mtp_layers": 0,
            "topk_method": "noaux_tc",
            "scoring_func": "sigmoid",
            "initializer_range": 0.08,
        },
    ),
    "nemotron_h": (
        "NemotronHConfig",
        {
            "hybrid_override_pattern": "M*M-",
            "num_hidden_layers": None,
            "mamba_num_heads": 8,
            "mamba_head_dim": 32,
            "ssm_state_size": 16,
            "n_groups": 2,
            "use_mamba_kernels": False,
        },
    ),
    "qwen3_5": (
        "Qwen3_5TextConfig",
        {
            "layer_types": [LINEAR, LINEAR, LINEAR, FULL],
            "linear_key_head_dim": 32,
            "linear_value_head_dim": 32,
            "linear_num_key_heads": 2,
            "linear_num_value_heads": 4,
        },
    ),
    "glm4_mtp": (
        "Glm4MoeConfig",
        {
            "n_routed_experts": 4,
            "num_experts_per_tok": 2,
            "moe_intermediate_size": 64,
            "num_nextn_predict_layers": 1,
        },
    ),
    # As many bytes per token as Llama 3 70B in bfloat16 (320 KiB), and almost nothing to compute.
    "wide_kv": (
        "Qwen3Config",
        {
            "hidden_size": 32,
            "intermediate_size": 32,
            "num_hidden_layers": 40,
            "num_attention_heads": 8,
            "num_key_value_heads": 8,
            "head_dim": 128,
            "vocab_size": 49152,
        },
    ),
}
# DeepSeek's heads, for which a GPU's kernels are built, without experts.
FULL_HEADS = {"qk_nope_head_dim": 128, "v_head_dim": 128, "first_k_dense_replace": 4}
KINDS["dense_mla"] = "DeepseekV3Config", KINDS["deepseek_v3"][1] | FULL_HEADS
KINDS["qwen3_5_mtp"] = "Qwen3_5TextConfig", {**KINDS["qwen3_5"][1], "mtp_num_hidden_layers": 1}


def make_text_model(kind, folder):
    name, own = KINDS[kind]
    settings = {key: value for key, value in {**BASE, **own}.items() if value is not None}
    model = transformers.AutoModelForCausalLM.from_config(getattr(transformers, name)(**settings))
    with torch.no_grad():
        for name, weight in model.named_parameters():
            if name.endswith("A_log"):  # A slow decay makes a recurrent state matter for long.
                weight.fill_(-5)
            if "qwen3_5" in kind and name.endswith("q_norm.weight"):  # So does the one attention.
                weight.fill_(4)
    model.save_pretrained(folder)
    if kind == "glm4_mtp":
        add_mtp_head(folder / "model.safetensors")
    elif kind == "qwen3_5_mtp":
        add_qwen_mtp_head(folder / "model.safetensors")


def add_qwen_mtp_head(path):
    weights, width = load_file(path), BASE["hidden_size"]
    last = f"layers.{BASE['num_hidden_layers'] - 1}."
    head = {f"layers.0.{name.split(last)[1]}": w for name, w in weights.items() if last in name}
    for name in ("norm", "pre_fc_norm_hidden", "pre_fc_norm_embedding"):
        head[f"{name}.weight"] = torch.zeros(width)
    head["fc.weight"] = torch.randn(width, 2 * width) * 0.1
    save_file(weights | {f"mtp.{name}": w.clone() for name, w in head.items()}, path)


def add_mtp_head(path):
    """One more layer, which reuses the last."""
    weights, count, width = load_file(path), BASE["num_hidden_layers"], BASE["hidden_size"]
    last = f"model.layers.{count - 1}."
    head = {name.removeprefix(last): w for name, w in weights.items() if name.startswith(last)}
    head |= {f"{name}.weight": torch.ones(width) for name in ("enorm", "hnorm", "shared_head.norm")}
    head["eh_proj.weight"] = torch.randn(width, 2 * width) * 0.1
    head["embed_tokens.weight"] = weights["model.embed_tokens.weight"]
    head["shared_head.head.weight"] = weights["lm_head.weight"]
    weights |= {f"model.layers.{count}.{name}": w.clone() for name, w in head.items()}
    save_file(weights, path)


def make_llava(folder):
    tokenizer = transformers.AutoTokenizer.from_pretrained(TOKENIZER)
    tokenizer.add_special_tokens({"additional_special_tokens": ["<image>"]})
    vision = transformers.CLIPVisionConfig(
        hidden_size=64,
        intermediate_size=64,
        num_hidden_layers=2,
        hidden_act="gelu",
        num_attention_heads=2,
        image_size=112,
        patch_size=14,
    )
    text = transformers.Qwen3Config(
        **{**BASE, "vocab_size": 49216}, architectures=["Qwen3ForCausalLM"]
    )
    config = transformers.LlavaConfig(
        vision_config=vision,
        text_config=text,
        image_token_index=tokenizer.convert_tokens_to_ids("<image>"),
        image_seq_length=64,
    )
    transformers.LlavaForConditionalGeneration(config).save_pretrained(folder)
    pictures = transformers.CLIPImageProcessor(
        size={"shortest_edge": 112}, crop_size={"height": 112, "width": 112}
    )
    transformers.LlavaProcessor(
        pictures,
        tokenizer,
        patch_size=14,
        vision_feature_select_strategy="default",
        num_additional_image_tokens=1,
    ).save_pretrained(folder)
    # vLLM expects the older names.
    weights = {
        name.replace("vision_tower.", "vision_tower.vision_model."): value.clone()
        for name, value in load_file(folder / "model.safetensors").items()
    }
    save_file(weights, folder / "model.safetensors")


def make_qwen_vl(folder):
    """Qwen2-VL, whose positions have three axes. A picture takes 16 tokens."""
    tokenizer = transformers.AutoTokenizer.from_pretrained(TOKENIZER)
    marks = {"image": "<|image_pad|>", "video": "<|video_pad|>"}
    marks |= {name: f"<|{name}|>" for name in ("vision_start", "vision_end")}
    tokenizer.add_special_tokens({"additional_special_tokens": list(marks.values())})
    rope = {"rope_type": "default", "rope_theta": 10000.0, "mrope_section": [4, 6, 6]}
    vision = {"depth": 1, "embed_dim": 64, "hidden_size": 128, "num_heads": 2, "mlp_ratio": 1}
    config = transformers.Qwen2VLConfig(
        text_config={**BASE, "vocab_size": 49216, "rope_parameters": rope},
        vision_config={**vision, "initializer_range": 0.15},
        **{f"{n}_token_id": tokenizer.convert_tokens_to_ids(mark) for n, mark in marks.items()},
    )
    transformers.Qwen2VLForConditionalGeneration(config).save_pretrained(folder)
    size = {"shortest_edge": 56 * 56, "longest_edge": 120 * 120}
    transformers.Qwen2VLProcessor(
        transformers.Qwen2VLImageProcessor(size=size),
        tokenizer,
        transformers.Qwen2VLVideoProcessor(size=size),
    ).save_pretrained(folder)


def make_qwen_audio(folder):
    """Qwen2-Audio. A second of sound takes 25 tokens."""
    tokenizer = transformers.AutoTokenizer.from_pretrained(TOKENIZER)
    marks = ["<|AUDIO|>", "<|audio_bos|>", "<|audio_eos|>"]
    tokenizer.add_special_tokens({"additional_special_tokens": marks})
    encoder = {"d_model": 64, "encoder_ffn_dim": 64, "encoder_attention_heads": 2}
    config = transformers.Qwen2AudioConfig(
        audio_config={**encoder, "encoder_layers": 1, "initializer_range": 0.15},
        text_config={**BASE, "vocab_size": 49216, "architectures": ["Qwen2ForCausalLM"]},
        audio_token_index=tokenizer.convert_tokens_to_ids(marks[0]),
    )
    transformers.Qwen2AudioForConditionalGeneration(config).save_pretrained(folder)
    features = transformers.WhisperFeatureExtractor(feature_size=128)
    transformers.Qwen2AudioProcessor(features, tokenizer).save_pretrained(folder)


def make_eagle(folder):
    """One layer, which reuses the target's first."""
    target = load_file(make("qwen3", folder.parent) / "model.safetensors")
    folder.mkdir()
    config = {
        **BASE,
        "num_hidden_layers": 1,
        "model_type": "llama",
        "architectures": ["LlamaForCausalLM"],
    }
    (folder / "config.json").write_text(json.dumps(config))
    weights = {
        name.removeprefix("model."): value
        for name, value in target.items()
        if "layers.0." in name
        and not name.endswith(("q_norm.weight", "k_norm.weight", "input_layernorm.weight"))
    }
    torch.manual_seed(0)
    save_file({**weights, "fc.weight": torch.randn(128, 256) * 0.1}, folder / "model.safetensors")


def make_dflash(folder):
    """The target's first layer, with a window."""
    target = load_file(make("qwen3", folder.parent) / "model.safetensors")
    folder.mkdir()
    config = {
        **BASE,
        "num_hidden_layers": 1,
        "model_type": "qwen3",
        "architectures": ["DFlashDraftModel"],
        "layer_types": [WINDOW],
        "use_sliding_window": True,
        "sliding_window": 200,
        "dflash_config": {"mask_token_id": 1023, "target_layer_ids": [1]},
    }
    (folder / "config.json").write_text(json.dumps(config))
    weights = {name.removeprefix("model."): w for name, w in target.items() if "layers.0." in name}
    weights |= {f"{name}.weight": torch.ones(128) for name in ("norm", "hidden_norm")}
    save_file({**weights, "fc.weight": torch.eye(128)}, folder / "model.safetensors")


def make(kind, parent):
    """Returns the model's folder. A model that is already there is kept."""
    folder = Path(parent) / kind
    if not folder.exists():
        torch.manual_seed(0)
        if kind in KINDS:
            make_text_model(kind, folder)
        else:
            drafts = {"eagle": make_eagle, "dflash": make_dflash}
            media = {"llava": make_llava, "qwen_vl": make_qwen_vl, "qwen_audio": make_qwen_audio}
            (media | drafts)[kind](folder)
    return folder


if __name__ == "__main__":
    for kind in sys.argv[2:]:
        make(kind, sys.argv[1])
