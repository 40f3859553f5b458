"""Writes a Llama with seeded random weights: `shaped_model.py FOLDER SHAPE`.

Its tokenizer has the words t0, t1 and so on. With files, an engine identifies the model as it does
a user's; with `--load-format dummy`, it would take a checksum in memory.
"""

import json
import sys
from pathlib import Path
from typing import NamedTuple

HEAD_SIZE = 128


class Shape(NamedTuple):
    layers: int
    hidden: int
    inner: int
    heads: int
    kv_heads: int
    vocabulary: int

    @property
    def token_bytes(self):
        """Of KV in bfloat16."""
        return self.layers * 2 * self.kv_heads * HEAD_SIZE * 2


SHAPES = {
    "8b": Shape(32, 4096, 14336, 32, 8, 128256),  # Llama-3.1-8B: 15 GiB, and 128 KiB a token
    "1b": Shape(16, 2048, 8192, 16, 8, 32000),
    "tiny": Shape(4, 256, 256, 2, 1, 1024),
}


def weight_files(shape):
    """Yields each file's name and tensors."""
    import torch

    device = "cuda" if torch.cuda.is_available() else "cpu"
    generator = torch.Generator(device).manual_seed(1)
    hidden, queries, keys = shape.hidden, shape.heads * HEAD_SIZE, shape.kv_heads * HEAD_SIZE

    def matrix(rows, columns, gain=1.0):
        values = torch.randn(rows, columns, generator=generator, device=device)
        return (values * (gain / columns**0.5)).to(torch.bfloat16).cpu()

    def ones():
        return torch.ones(hidden, dtype=torch.bfloat16)

    yield (
        "ends.safetensors",
        {
            "model.embed_tokens.weight": matrix(shape.vocabulary, hidden, hidden**0.5),
            "model.norm.weight": ones(),
            "lm_head.weight": matrix(shape.vocabulary, hidden, 3),
        },
    )
    for layer in range(shape.layers):
        # With these gains a query attends to few keys, so wrong blocks change the logits.
        parts = {
            "self_attn.q_proj": matrix(queries, hidden, 2),
            "self_attn.k_proj": matrix(keys, hidden),
            "self_attn.v_proj": matrix(keys, hidden),
            "self_attn.o_proj": matrix(hidden, queries),
            "mlp.gate_proj": matrix(shape.inner, hidden),
            "mlp.up_proj": matrix(shape.inner, hidden),
            "mlp.down_proj": matrix(hidden, shape.inner, 0.5),
            "input_layernorm": ones(),
            "post_attention_layernorm": ones(),
        }
        named = {f"model.layers.{layer}.{name}.weight": part for name, part in parts.items()}
        yield f"layer-{layer}.safetensors", named


def config_of(shape):
    return {
        "architectures": ["LlamaForCausalLM"],
        "model_type": "llama",
        "dtype": "bfloat16",
        "head_dim": HEAD_SIZE,
        "num_hidden_layers": shape.layers,
        "hidden_size": shape.hidden,
        "intermediate_size": shape.inner,
        "vocab_size": shape.vocabulary,
        "num_attention_heads": shape.heads,
        "num_key_value_heads": shape.kv_heads,
        "max_position_embeddings": 131072,
        "rms_norm_eps": 1e-5,
        "tie_word_embeddings": False,
        "bos_token_id": 1,
        "eos_token_id": 2,
        "rope_parameters": {
            "rope_type": "llama3",
            "rope_theta": 500000.0,
            "factor": 8.0,
            "low_freq_factor": 1.0,
            "high_freq_factor": 4.0,
            "original_max_position_embeddings": 8192,
        },
    }


def write(folder, shape):
    from safetensors.torch import save_file
    from tokenizers import Tokenizer, decoders, models, pre_tokenizers

    folder.mkdir(parents=True, exist_ok=True)
    index = {}
    for name, tensors in weight_files(shape):
        save_file(tensors, folder / name, {"format": "pt"})
        index.update(dict.fromkeys(tensors, name))
    words = {f"t{number}": number for number in range(shape.vocabulary)}
    tokenizer = Tokenizer(models.WordLevel(words, "t0"))
    tokenizer.pre_tokenizer = pre_tokenizers.WhitespaceSplit()
    tokenizer.decoder = decoders.WordPiece(cleanup=False)
    tokenizer.save(str(folder / "tokenizer.json"))
    for name, contents in {
        "model.safetensors.index.json": {"metadata": {}, "weight_map": index},
        "tokenizer_config.json": {"tokenizer_class": "PreTrainedTokenizerFast"},
        "config.json": config_of(shape),  # The last file shows that the model is complete.
    }.items():
        (folder / name).write_text(json.dumps(contents))


if __name__ == "__main__":
    write(Path(sys.argv[1]), SHAPES[sys.argv[2]])
