"""Checks of numpy arrays, torch tensors and the transformers helper. The argument is a socket."""

import copy
import dataclasses
import functools
import itertools
import pickle
import sys
import tempfile
import warnings
from pathlib import Path
from types import MethodType, SimpleNamespace
from unittest import TestCase, mock

import numpy
import torch
from compressed_tensors import ModelCompressor
from compressed_tensors.modeling import initialize_hooked_attention, register_query_hook
from compressed_tensors.quantization import (
    QuantizationConfig,
    apply_quantization_config,
    disable_quantization,
)
from transformers import (
    AutoModelForCausalLM,
    BartConfig,
    BloomConfig,
    DynamicCache,
    LlamaConfig,
    MistralConfig,
)
from vllm.config import LoRAConfig, ParallelConfig
from vllm.lora.layers import FusedMoEWithLoRA

import orbitkv
from orbitkv._identity import weight_checksum
from orbitkv._identity.code_identity import describe_code
from orbitkv._identity.model_edits import ModelEdits, Writer
from orbitkv._identity.weight_checksum import hidden_weight, quantized_checksum, state_checksum
from orbitkv._identity.weight_signs import signs_of
from orbitkv.transformers import PrefixCache, _blocks
from orbitkv.vllm._common.adapters import Adapters
from orbitkv.vllm._internals import edits
from orbitkv.vllm._internals.lora_watch import AdapterWatch

raises = TestCase().assertRaisesRegex


def check_buffers(cache):
    blocks, keys = cache.namespace("buffers", 64), [b"first", b"second"]
    data = torch.randn(3, 32).to(torch.bfloat16)[1:]
    assert blocks.save(keys, data) == 2
    registered = torch.frombuffer(cache.allocate(128), dtype=torch.bfloat16).view(2, 32)
    for out in (torch.zeros_like(data), registered):
        assert blocks.restore(keys, out) == 2
        assert torch.equal(out, data)
    array = numpy.zeros((2, 32), numpy.int16)
    assert blocks.restore(keys, array) == 2
    assert numpy.array_equal(array, data.view(torch.int16).numpy())

    array.flags.writeable = False
    assert blocks.save([b"third", b"fourth"], array) == 2
    bad = [
        (array, "read-only"),
        (numpy.zeros((2, 32), numpy.int16).T, "not contiguous"),
        (numpy.empty(16, object), "Python objects"),
        (torch.zeros(64)[::2], "not contiguous"),
        (torch.zeros(32).to_sparse(), "not contiguous"),
        (torch.zeros(32, device="meta"), "device 'meta'"),
        (torch.zeros(128), "has 512 bytes"),
    ]
    for out, message in bad:
        with raises(orbitkv.InvalidArgumentError, message):
            blocks.restore(keys, out)


def tiny_model(seed, config=LlamaConfig, **options):
    torch.manual_seed(seed)
    sizes = {"vocab_size": 99, "hidden_size": 32, "intermediate_size": 32, "num_hidden_layers": 2}
    heads = {"num_attention_heads": 4, "num_key_value_heads": 2}
    return AutoModelForCausalLM.from_config(config(**sizes, **heads, **options)).eval()


def check_transformers(cache):
    model, ids = tiny_model(1), torch.arange(24)[None]
    with warnings.catch_warnings():
        warnings.filterwarnings("error", ".*past_key_values")
        prefixes = PrefixCache(cache, model, block_tokens=8)
    past = prefixes.restore(ids)
    assert past.get_seq_length() == 0
    model.generate(ids, past_key_values=past, max_new_tokens=1)
    assert prefixes.save(ids, past) == 24

    restored = PrefixCache(cache, tiny_model(1), block_tokens=8).restore(ids)
    assert restored.get_seq_length() == 16
    for old, new in zip(past.layers, restored.layers, strict=True):
        assert torch.equal(new.keys, old.keys[:, :, :16])
        assert torch.equal(new.values, old.values[:, :, :16])

    assert prefixes.restore([98, *range(1, 24)]).get_seq_length() == 0
    others = [
        PrefixCache(cache, tiny_model(2), block_tokens=8),
        PrefixCache(cache, tiny_model(1, rms_norm_eps=0.1), block_tokens=8),
        PrefixCache(cache, model, block_tokens=8, salt="tenant"),
    ]
    assert [other.restore(ids).get_seq_length() for other in others] == [0, 0, 0]

    with raises(orbitkv.InvalidArgumentError, "one sequence"):
        prefixes.restore(ids.view(2, 12))
    with raises(orbitkv.Error, "SlidingWindow"):
        PrefixCache(cache, tiny_model(1, MistralConfig, sliding_window=4))
    with raises(orbitkv.Error, "rotary"):
        PrefixCache(cache, tiny_model(1, rope_parameters={"rope_type": "dynamic", "factor": 2.0}))


def check_a_drop_between_restore_and_save(cache):
    model, ids = tiny_model(1), torch.arange(24)[None]
    prefixes, other = (PrefixCache(cache, model, block_tokens=8, salt=salt) for salt in "ab")

    def saved_after(drop):
        past = prefixes.restore(ids)
        model.generate(ids, past_key_values=past, max_new_tokens=1)
        drop._blocks._namespace.drop()
        return prefixes.save(ids, past)

    assert [saved_after(each) for each in (other, prefixes, other)] == [24, 0, 24]


def check_chunks(cache):
    """Seven blocks of 768 bytes pass through a buffer for three."""
    shape, cpu = (3, 2, 2, 4, 4), torch.device("cpu")
    states, dtypes = list(torch.randn(6, 1, 2, 30, 4)), (torch.float32, torch.float32)
    # (layer, K and V, head, block, token, size)
    whole = torch.stack(states)[:, 0, :, :28].reshape(3, 2, 2, 7, 4, 4)
    orders = {(): (3, 0, 1, 2, 4, 5), (128,) * 6: (3, 2, 0, 4, 1, 5)}
    keys = [bytes([n]) for n in range(9)]

    def restored_tokens(blocks):
        found = blocks.restore(keys, dtypes, cpu)
        for new, old in zip(found, states, strict=True):
            assert torch.equal(new, old[:, :, : new.shape[2]])
        return found[0].shape[2]

    for slots, order in orders.items():
        namespace = cache.namespace(f"chunks {slots}", slots or 768)
        blocks, stored = (
            _blocks.Blocks(cache, namespace, shape, dtypes[0], slots),
            torch.empty(1344),
        )
        assert (blocks.restore(keys, dtypes, cpu), blocks._buffer) == ([], None)
        with mock.patch.object(_blocks, "_BUFFER_BYTES", 3 * 768):
            with torch.inference_mode():
                assert (blocks.save(keys[:1], states), len(blocks._buffer.data)) == (1, 1)
            assert restored_tokens(blocks) == 4
            assert (blocks.save(keys[:7], states), len(blocks._buffer.data)) == (7, 3)
            assert namespace.restore(keys[:7], stored) == 7
            assert torch.equal(stored, whole.permute(order).flatten())
            assert restored_tokens(blocks) == 28
            # Blocks that a lease has reported can be lost before they are restored.
            with mock.patch.object(orbitkv.SetOperation, "wait", return_value=9):
                assert restored_tokens(blocks) == 28
                assert blocks.restore(keys[::-1], dtypes, cpu) == []


@dataclasses.dataclass
class AdapterConfig:
    seed: int


class Adapted(torch.nn.Module):
    """A layer with the switches of PEFT's LoRA layers."""

    def __init__(self, base):
        super().__init__()
        self.base, self._active_adapter, self._disable_adapters = base, "a", False
        self.scaling = {"a": 2.0, "b": 3.0}

    def forward(self, states):
        factor = 1 if self._disable_adapters else self.scaling[self._active_adapter]
        return self.base(states) * factor


def check_changing_models(cache):
    model, ids = tiny_model(3), torch.arange(25)[None]
    attention = model.model.layers[0].self_attn
    prefixes = PrefixCache(cache, model, block_tokens=8)

    @torch.no_grad()
    def compute(past):
        return model(ids[:, past.get_seq_length() :], past_key_values=past).logits[0, -1]

    def hit():
        past = prefixes.restore(ids)
        count = past.get_seq_length()
        torch.testing.assert_close(compute(past), compute(DynamicCache()))
        assert prefixes.save(ids, past) == 24
        return count

    def write_one_number():
        with torch.no_grad():
            model.model.embed_tokens.weight[3, 1] += 1

    def train():
        model(ids, labels=ids).loss.backward()
        torch.optim.SGD(model.parameters(), lr=1).step()

    def train_one_number():
        table = model.model.embed_tokens.weight
        table.grad = torch.zeros_like(table)
        table.grad[3, 1] = 1
        torch.optim.AdamW([table], lr=1, weight_decay=0, fused=True).step()

    assert (hit(), hit()) == (0, 24)
    for change in (
        write_one_number,
        train,
        train_one_number,
        lambda: attention.v_proj.weight.data.mul_(2),
        lambda: model.model.rotary_emb.inv_freq.div_(4),
        lambda: setattr(attention, "scaling", 9.0),
        lambda: setattr(model.config, "num_experts_per_tok", 3),
        lambda: setattr(model, "peft_config", {"a": AdapterConfig(seed=1)}),
        lambda: setattr(model, "peft_config", {"a": AdapterConfig(seed=2)}),
        lambda: setattr(attention, "v_proj", Adapted(attention.v_proj)),
        lambda: setattr(attention.v_proj, "_active_adapter", "b"),
        lambda: attention.v_proj.scaling.update(b=4.0),
    ):
        compute(before := prefixes.restore(ids))
        change()
        assert prefixes.save(ids, before) == prefixes.save(ids, copy.deepcopy(before)) == 0
        assert (hit(), hit()) == (0, 24)
    attention.v_proj._active_adapter, attention.v_proj.scaling["b"] = "a", 3.0
    assert hit() == 24

    mlp = model.model.layers[0].mlp
    for foreign_code in (
        lambda: mlp.register_forward_hook(lambda _layer, _inputs, states: states * 2),
        lambda: mock.patch.object(mlp, "forward", torch.neg),
        lambda: mock.patch.object(mlp, "forward", functools.wraps(mlp.forward)(lambda x: x)),
        lambda: mock.patch.object(type(mlp), "forward", lambda _self, states: states),
    ):
        before = prefixes.restore(ids)
        with foreign_code():
            torch.testing.assert_close(compute(before), compute(DynamicCache()))
            past = prefixes.restore(ids)
            assert past.get_seq_length() == 0
            compute(past)
            assert prefixes.save(ids, past) == 0
        assert (prefixes.save(ids, past), prefixes.save(ids, before), hit()) == (0, 0, 24)

    # The adapter is switched between the restore and the forward pass.
    past = prefixes.restore(ids)
    attention.v_proj._active_adapter = "b"
    torch.testing.assert_close(compute(past), compute(DynamicCache()))
    attention.v_proj._active_adapter = "a"
    assert (prefixes.save(ids, past), hit()) == (0, 24)

    # The adapter is off only while the model runs.
    ids = ids + 1
    past = prefixes.restore(ids)
    attention.v_proj._disable_adapters = True
    compute(past)
    attention.v_proj._disable_adapters = False
    assert prefixes.save(ids, past) == hit() == 0
    # Other weights are in place only while the model runs, as with a moving average.
    ids = ids + 1
    past = prefixes.restore(ids)
    attention.k_proj.weight.data.neg_()
    compute(past)
    attention.k_proj.weight.data.neg_()
    assert prefixes.save(ids, past) == hit() == 0


@torch.no_grad()
def check_other_caches(cache):
    """Caches that restore() did not return."""
    model, ids = tiny_model(9), torch.arange(25)[None]
    weight = model.model.layers[0].self_attn.k_proj.weight

    def compute(past):
        return model(ids[:, past.get_seq_length() :], past_key_values=past).logits[0, -1]

    def compute_with_other_weights(past):
        weight.neg_()
        logits = compute(past)
        weight.neg_()
        return logits

    expected = compute_with_other_weights(earlier := DynamicCache(config=model.config))
    prefixes = PrefixCache(cache, model, block_tokens=8)
    with torch.autocast("cpu", torch.bfloat16):
        compute(own := DynamicCache(config=model.config))
    empty = prefixes.restore(ids)
    compute_with_other_weights(copied := copy.deepcopy(empty))
    # Another model, which has its own PrefixCache, computes all tokens or the first ones.
    PrefixCache(cache, other := tiny_model(11), block_tokens=8)
    other(ids, past_key_values=(of_other := prefixes.restore(ids)))
    other(ids[:, :9], past_key_values=(of_both := prefixes.restore(ids)))
    compute(of_both)
    caches = earlier, own, copied, of_other, of_both
    assert [prefixes.save(ids, past) for past in caches] == [0] * 5

    compute(copied := copy.deepcopy(empty))
    assert (empty.get_seq_length(), prefixes.save(ids, copied)) == (0, 24)
    hit = prefixes.restore(ids)
    torch.testing.assert_close(compute_with_other_weights(copy.deepcopy(hit)), expected)
    torch.testing.assert_close(compute(copy.deepcopy(hit)), compute(DynamicCache()))
    pickled = pickle.loads(pickle.dumps(hit))
    assert (type(pickled), pickled.get_seq_length()) == (DynamicCache, 24)


@torch.no_grad()
def check_compiled_model(cache):
    model, plain, ids = tiny_model(12), tiny_model(12), torch.arange(25)[None]
    model.forward = torch.compile(model.forward, backend="eager")
    prefixes, found = PrefixCache(cache, model, block_tokens=8), []
    for is_changed in (False, False, True):
        count = (past := prefixes.restore(ids)).get_seq_length()
        for each in (model, plain) if is_changed else ():
            each.model.layers[0].self_attn.k_proj.weight.neg_()
        logits = model(ids[:, count:], past_key_values=past).logits
        torch.testing.assert_close(logits[0, -1], plain(ids).logits[0, -1])
        found.append((count, prefixes.save(ids, past)))
    assert found == [(0, 24), (24, 24), (24, 0)]


@torch.no_grad()
def check_repeated_tokens(cache):
    """generate() gives Llama positions, and Bloom none. BART has idle cross-attention."""
    bart = {"decoder_layers": 2, "decoder_attention_heads": 4, "decoder_ffn_dim": 32}
    models = tiny_model(13), tiny_model(13, BloomConfig), tiny_model(13, BartConfig, **bart)
    modes = {}, {"use_cache": False}, {"prompt_lookup_num_tokens": 3}
    for model, (number, mode) in itertools.product(models, enumerate(modes)):
        prefixes = PrefixCache(cache, model, block_tokens=8)
        ids = torch.arange(26)[None] % 11 + 3 + number
        options = {"min_new_tokens": 8, "max_new_tokens": 8, "do_sample": False}
        expected = model.generate(ids, **options)
        for count in (0, 24):
            past = prefixes.restore(ids)
            assert past.get_seq_length() == count
            output = model.generate(ids, past_key_values=past, **options, **mode)
            assert (output.tolist(), prefixes.save(output, past)) == (expected.tolist(), 32)
        past = prefixes.restore(expected)
        assert past.get_seq_length() == 32
        logits = model(expected[:, 32:], past_key_values=past).logits
        torch.testing.assert_close(logits[0, -1], model(expected).logits[0, -1])

    # A second turn passes all tokens again, after draft tokens were rejected.
    model, ids = models[0], torch.arange(26)[None] % 5 + 40
    prefixes = PrefixCache(cache, model, block_tokens=8)
    drafted = torch.cat([ids, ids[:, :3]], dim=1)
    model(drafted, past_key_values=(past := prefixes.restore(ids)))
    past.crop(-3)
    ids = torch.cat([ids, torch.tensor([[9, 8]])], dim=1)
    output = model.generate(ids, past_key_values=past, **options, **modes[2])
    assert output.tolist() == model.generate(ids, **options).tolist()

    # Without positions, nothing tells this whole prompt from its last token and a continuation.
    model, ids = models[1], torch.arange(25)[None] % 12 + 20
    prefixes = PrefixCache(cache, model, block_tokens=8)
    model(ids, past_key_values=(past := prefixes.restore(ids)))
    assert prefixes.save(ids, past) == 24
    with raises(orbitkv.InvalidArgumentError, "both with the whole prompt"):
        model.generate(ids, past_key_values=prefixes.restore(ids), **options, **modes[2])

    # The rest of this prompt begins as its cached prefix does.
    model, ids = models[0], torch.arange(8).repeat(4)[None]
    prefixes = PrefixCache(cache, model, block_tokens=8)
    model(ids[:, :9], past_key_values=(past := prefixes.restore(ids)))
    assert prefixes.save(ids, past) == 8
    logits = model(ids[:, 8:], past_key_values=(past := prefixes.restore(ids))).logits
    torch.testing.assert_close(logits[0, -1], model(ids).logits[0, -1])
    edited = ids.index_fill(1, torch.tensor(20), 50)
    assert (prefixes.save(edited, past), prefixes.save(ids, past)) == (16, 32)

    with raises(orbitkv.InvalidArgumentError, r"batch_repeat_interleave\(3\)"):
        model.generate(ids, past_key_values=prefixes.restore(ids), num_beams=3, max_new_tokens=2)

    # A pass fails before its first layer, and the weights then change.
    with raises(IndexError, "out of range"):
        model(ids[:, 24:] + 99, past_key_values=(past := prefixes.restore(ids)))
    model.model.layers[0].self_attn.k_proj.weight.neg_()
    logits = model(ids[:, 24:], past_key_values=past).logits
    torch.testing.assert_close(logits[0, -1], model(ids).logits[0, -1])


def check_other_changes(cache):
    ids = torch.arange(25)[None]

    @torch.no_grad()
    def hit(model):
        prefixes = made.setdefault(model, PrefixCache(cache, model, block_tokens=8))
        count = (past := prefixes.restore(ids)).get_seq_length()
        model(ids[:, count:], past_key_values=past)
        assert prefixes.save(ids, past) == 24
        return count

    made = {}
    with torch.inference_mode():
        model = tiny_model(5)
        assert (hit(model), hit(model)) == (0, 24)
        model.model.embed_tokens.weight[3, 1] += 1
        assert hit(model) == 0
    model = tiny_model(6)
    with torch.autocast("cpu", torch.bfloat16):
        assert (hit(model), hit(model)) == (0, 24)
    assert hit(model) == 0

    # A wrapper of PyTorch's, or the original method, is no foreign code.
    other = tiny_model(6)
    other.forward, other.model.forward = torch.no_grad()(other.forward), other.model.forward
    assert hit(other) == 24
    compiled = tiny_model(8)
    layer = compiled.model.layers[0]
    layer.mlp = torch.compile(layer.mlp, backend="eager")
    with torch.compiler.set_stance("force_eager"):
        assert (hit(compiled), hit(compiled)) == (0, 24)
    other.config.is_causal = False
    with raises(orbitkv.Error, "bidirectional"):
        made[other].restore(ids)
    other.config.is_causal, other.config.vision_config = True, {"patch_size": 14}
    with raises(orbitkv.Error, "encoder for images"):
        made[other].restore(ids)

    def add_virtual_token(_layer, _inputs, states):
        return torch.cat([states, states], 1)

    model.model.embed_tokens.register_forward_hook(add_virtual_token)
    with raises(orbitkv.Error, "prompt tuning"):
        PrefixCache(cache, model)


@torch.no_grad()
def check_custom_inputs(cache):
    model, ids = tiny_model(7), torch.arange(25)[None]
    prefixes = PrefixCache(cache, model, block_tokens=8)

    def custom_inputs(start):
        rest = ids[:, start:]
        yield {"input_ids": rest, "attention_mask": (ids != 3).long()}
        yield {"input_ids": rest, "position_ids": rest * 2}
        yield {"inputs_embeds": -model.model.embed_tokens(rest)}
        yield {"input_ids": rest, "is_causal": False}
        yield {"input_ids": rest, "cache_position": rest[0] * 2}
        yield {"input_ids": rest, "cu_seq_lens_k": torch.tensor([0, 10, 25])}

    for inputs in custom_inputs(0):
        model(**inputs, past_key_values=(past := prefixes.restore(ids)))
        assert (prefixes.save(ids, past), prefixes.save(ids, copy.deepcopy(past))) == (0, 0)
    model.model(ids, (ids != 3).long(), past_key_values=(past := prefixes.restore(ids)))
    assert prefixes.save(ids, past) == 0
    past = prefixes.restore(ids)
    assert past.get_seq_length() == 0
    model.generate(ids, attention_mask=torch.ones_like(ids), past_key_values=past, max_new_tokens=3)
    assert prefixes.save(ids, past) == 24
    for inputs in custom_inputs(24):
        with raises(orbitkv.InvalidArgumentError, "only plain token ids"):
            model(**inputs, past_key_values=prefixes.restore(ids))
    outputs = {"output_hidden_states": True, "return_dict": True, "logits_to_keep": 1}
    model(ids[:, 24:], past_key_values=(past := prefixes.restore(ids)), **outputs)
    assert prefixes.save(ids, past) == 24
    past = prefixes.restore(ids)
    model.generate(ids, attention_mask=torch.ones_like(ids), past_key_values=past, max_new_tokens=3)
    assert prefixes.save(ids, past) == 24


@torch.no_grad()
def check_compressed_tensors(cache, folder):
    """That library replaces the forward method of each quantized layer."""
    ids = torch.arange(25)[None]

    def quantized(preset):
        model, groups = tiny_model(10), {preset: ["Linear"]}
        config = QuantizationConfig(config_groups=groups, ignore=["lm_head"])
        apply_quantization_config(model, config)
        for name, parameter in model.named_parameters():
            if name.endswith("_scale"):
                parameter.fill_(0.01)
        (compressor := ModelCompressor.from_pretrained_model(model)).compress_model(model)
        model.save_pretrained(folder)
        compressor.update_config(folder)
        return AutoModelForCausalLM.from_pretrained(folder)

    def hit(model):
        prefixes = PrefixCache(cache, model, block_tokens=8)
        count = (past := prefixes.restore(ids)).get_seq_length()
        logits = model(ids[:, count:], past_key_values=past).logits
        torch.testing.assert_close(logits[0, -1], model(ids).logits[0, -1])
        assert prefixes.save(ids, past) == 24
        return count

    assert [hit(quantized(preset)) for preset in ("W8A8", "FP8_DYNAMIC", "W8A8")] == [0, 0, 24]
    assert hit(quantized("W8A8").apply(disable_quantization)) == 0

    # The library wraps a program's hook in one of its own.
    model = tiny_model(10)
    for layer in model.model.layers:
        initialize_hooked_attention(model, layer.self_attn)
        register_query_hook(layer.self_attn, lambda _layer, queries: -queries)
    prefixes = PrefixCache(cache, model, block_tokens=8)
    model(ids, past_key_values=(past := prefixes.restore(ids)))
    assert prefixes.save(ids, past) == 0


class DoubledNorm(torch.nn.Module):
    def forward(self, states):
        return 2 * torch.nn.functional.rms_norm(states, self.weight.shape, self.weight)


@torch.no_grad()
def check_wrapped_models(cache):
    """As Trainer(bf16=True), use_kernels=True and device_map leave a model."""
    ids = torch.arange(25)[None]

    def with_autocast(model):
        model.forward = MethodType(
            torch.autocast("cpu", torch.bfloat16)(type(model).forward), model
        )

    def with_kernel(model, layer=0):
        norm = model.model.layers[layer].input_layernorm
        norm.forward = MethodType(DoubledNorm.forward, norm)

    def hit(change):
        change(model := tiny_model(14))
        prefixes = PrefixCache(cache, model, block_tokens=8)
        count = (past := prefixes.restore(ids)).get_seq_length()
        output = model.generate(ids, past_key_values=past, max_new_tokens=3)
        assert output.tolist() == model.generate(ids, max_new_tokens=3).tolist()
        assert prefixes.save(ids, past) == 24
        return count

    changes = id, with_autocast, with_kernel, functools.partial(with_kernel, layer=1)
    assert [hit(change) for change in changes * 2] == [0] * 4 + [24] * 4

    model = tiny_model(14)
    resident, norm = weight_checksum.state_dict_checksum(model), model.model.norm
    norm._hf_hook = SimpleNamespace(weights_map=norm.state_dict())  # accelerate is not installed.
    norm.to("meta")
    assert weight_checksum.state_dict_checksum(model) == resident
    norm._hf_hook.weights_map["weight"][0] += 1
    assert weight_checksum.state_dict_checksum(model) != resident


def check_exported_weights(cache):
    """Some quantized layers have weights that only state_dict() shows."""

    def exporting(value):
        model = tiny_model(4)
        model.register_state_dict_post_hook(lambda _model, state, *_: state.update(absmax=value))
        return PrefixCache(cache, model, block_tokens=8)

    ids, first = torch.arange(9)[None], exporting(torch.ones(1))
    first._model(ids, past_key_values=(past := first.restore(ids)))
    assert first.save(ids, past) == 8
    hits = [exporting(torch.full([1], n)).restore(ids).get_seq_length() for n in (1.0, 2.0)]
    assert hits == [8, 0]
    with raises(orbitkv.Error, "absmax is offloaded, or no plain tensor"):
        exporting(("packed", "weights"))


def check_quantized_weights():
    """Kernels keep weights and scales in objects of their own, beside scratch memory."""
    layer = torch.nn.Linear(4, 4)
    layer.g_idx = torch.nn.Parameter(torch.empty(0))
    kernel = SimpleNamespace(scales=[torch.ones(4)], workspace=torch.zeros(4))
    layer.quant_method = SimpleNamespace(kernel=kernel)
    del layer.weight
    layer.weight = SimpleNamespace(storage=torch.ones(4, 4))
    assert (hidden_weight([layer]), hidden_weight([layer], quantized=True)) == ("g_idx", None)
    sums = [quantized_checksum([layer])]
    for tensor in kernel.workspace, kernel.scales[0], layer.weight.storage:
        tensor += 1
        sums.append(quantized_checksum([layer]))
    assert sums[0] == sums[1] and len(set(sums)) == 3
    layer.weight = object()  # a handle of a library
    assert hidden_weight([layer], quantized=True) == ""


def check_adapters(folder):
    """Engines that start after an adapter was written identify it by its contents."""
    lora = SimpleNamespace(lora_int_id=1, lora_name="name", lora_path=folder)
    identities = []
    for contents in (b"first", b"second", b"first"):
        Path(folder, "adapter_model.safetensors").write_bytes(contents)
        identities.append(Adapters().identify(lora).result())
    assert identities[0] == identities[2] != identities[1]


def check_adapter_slots():
    """vLLM's MoE layers also list a view for each expert and slot, which adds nothing to check."""
    layer = object.__new__(FusedMoEWithLoRA)
    torch.nn.Module.__init__(layer)
    sizes = {"local_num_experts": 16, "hidden_size": 8, "intermediate_size_per_partition": 8}
    fields = {"use_ep": False, "device": "cpu", "_w13_slices": 2, **sizes}
    with mock.patch.multiple(FusedMoEWithLoRA, create=True, **fields):
        layer.create_lora_weights(4, LoRAConfig(max_loras=4, lora_dtype=torch.float32))
    manager = SimpleNamespace(
        modules={"experts": layer},
        lora_index_to_id=[7, None],
        activate_adapter=id,
        _registered_adapters=SimpleNamespace(cache={}),
    )
    distrusted = []
    watch = AdapterWatch(manager, distrusted.extend)
    with mock.patch.object(weight_checksum, "_Adder", wraps=weight_checksum._Adder) as adders:
        watch.hand_over(Writer.ENGINE, Writer.PROGRAM, is_idle=True)
    assert (len(layer.lora_a_stacked), len(watch._slots()), adders.call_count) == (192, 6, 1)
    watch.hand_over(Writer.PROGRAM, Writer.PROGRAM, is_idle=True)
    assert distrusted == []
    layer.lora_b_stacked[4].data[0, 1] += 1
    watch.hand_over(Writer.PROGRAM, Writer.ENGINE, is_idle=True)
    assert distrusted == [7]


def check_weights_in_memory():
    def layers():
        return torch.nn.Sequential(torch.nn.Linear(4, 4), torch.nn.Linear(4, 4))

    model = layers()
    model[0].register_buffer("table", torch.zeros(4))
    model[0].register_buffer("scratch", torch.zeros(4), persistent=False)
    model[1].weight = model[0].weight
    assert hidden_weight([model]) is None
    before = state_checksum([model])
    model[0].scratch += 1
    assert state_checksum([model]) == before
    model[0].table += 1
    assert state_checksum([model]) != before

    emptied, offloaded, repacked = layers(), layers(), layers()
    emptied[1].bias.data = torch.empty(0)
    offloaded[1].weight.data = offloaded[0].weight.data
    repacked[1].weights = [object()]  # a handle of a library
    del repacked[1].weight, repacked[1].bias
    found = [hidden_weight([model, each]) for each in (emptied, offloaded, repacked)]
    assert found == ["1.bias", "1.weight", "1"]

    # A norm without a weight keeps a constant, and MLA has a second view of a weight.
    model.append(torch.nn.Identity())[2].weight = torch.ones(4)
    model[0].transposed = torch.nn.Parameter(model[0].weight.data.T)
    assert hidden_weight([model]) is None
    before = state_checksum([model])
    model[2].weight += 1
    assert state_checksum([model]) != before


def check_moving_experts():
    """vLLM balances experts only on GPUs, so this moves them in its place."""
    model = torch.nn.ModuleDict({"mlp": torch.nn.ModuleDict(), "norm": torch.nn.Linear(4, 4)})
    model.mlp["experts"] = torch.nn.Embedding(4096, 4)
    experts, parallel = model.mlp.experts.weight.data, ParallelConfig()
    parallel.enable_eplb = True

    class Worker:
        vllm_config = SimpleNamespace(
            parallel_config=parallel,
            model_config=SimpleNamespace(multimodal_config=None),
            lora_config=None,
        )
        get_model, get_draft_model = staticmethod(lambda: model), staticmethod(lambda: None)

    def after(writer, write):
        write()
        edits.hand_over(worker, writer, Writer.ENGINE, True, False, False)
        found, is_complete, _ = edits.checksum_with_edits(worker)
        assert is_complete
        return found

    def move():
        experts.copy_(experts.roll(1, 0))

    worker = Worker()
    first = after(Writer.ENGINE, tuple)
    assert after(Writer.ENGINE, move) == first
    for writer, tensor in (
        (Writer.UPDATE, experts),
        (Writer.PROGRAM, experts),
        (Writer.ENGINE, experts[1, 1:2]),  # No sign shows it, so it is no move.
        (Writer.ENGINE, model.norm.weight.data),
    ):
        assert after(writer, tensor.neg_) != first == after(writer, tensor.neg_)
    updated = after(Writer.UPDATE, experts.neg_)
    assert after(Writer.ENGINE, move) == updated != first


def check_unusual_tensors():
    """vLLM's NVFP4 experts have the first two."""
    model = torch.nn.Sequential(torch.nn.Linear(4, 4), torch.jit.script(torch.nn.Linear(4, 4)))
    model[0].column = torch.nn.Parameter(torch.ones(1, 2)[:, 0].contiguous())
    before, hidden = weight_checksum.loaded_checksum([model], quantized=False)
    assert hidden is None and weight_checksum.covers_all_weights([model])
    model[0].column.data += 1
    assert state_checksum([model]) != before
    assert ModelEdits([model]).checksum([model]) == b""
    assert describe_code([model], is_built_in=True) == (frozenset(),) * 3

    model[0].weight.untyped_storage().resize_(0)
    assert hidden_weight([model]) == "0.weight"
    assert not weight_checksum.covers_all_weights([model])
    assert signs_of([model[0].weight]).samples == [b""]


if __name__ == "__main__":
    with orbitkv.connect(sys.argv[1], timeout=30) as connection:
        check_buffers(connection)
        check_transformers(connection)
        check_a_drop_between_restore_and_save(connection)
        check_chunks(connection)
        check_changing_models(connection)
        check_other_caches(connection)
        check_compiled_model(connection)
        check_repeated_tokens(connection)
        check_other_changes(connection)
        check_custom_inputs(connection)
        with tempfile.TemporaryDirectory() as checkpoint:
            check_compressed_tensors(connection, checkpoint)
        check_wrapped_models(connection)
        check_exported_weights(connection)
    with tempfile.TemporaryDirectory() as adapter:
        check_adapters(adapter)
    check_adapter_slots()
    check_weights_in_memory()
    check_unusual_tensors()
    check_moving_experts()
    check_quantized_weights()
    print("passed")
