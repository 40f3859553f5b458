"""orbitkv.share "engines": real vLLM, SGLang and transformers continue from each other's blocks."""

import shutil

import pytest
from engines import model, tiny_model
from portable import (
    Sglang,
    Transformers,
    Vllm,
    WrongLogits,
    check_all_pairs,
    check_continues,
    computed_by,
    new_prompt,
)
from sharing import PREFIX_BYTES, PREFIX_TOKENS, two_managers


@pytest.fixture
def site(tmp_path):
    with two_managers(tmp_path, "--pool-size=256mb") as started:
        yield started


@pytest.mark.alone
def test_smollm2(site):
    kv, a, b = site
    three = Vllm(kv, a, "engines", model(), tp=3, block_size=128)
    stages = Vllm(kv, b, "engines", model(), pp=2)
    sglang = Sglang(kv, b, "engines", model())
    assert check_continues(three, sglang) == PREFIX_BYTES
    check_all_pairs(three, stages, sglang, Transformers(kv, a).load(model()))


def test_smollm2_in_bfloat16(site):
    """Two cold runs differ by about 0.5, and a wrong order by more than 10."""
    kv, a, b = site
    three = Vllm(kv, a, "engines", model(), tp=3, dtype="bfloat16")
    check_all_pairs(three, Transformers(kv, b).load(model(), "bfloat16"), tolerance=2)


@pytest.mark.alone
@pytest.mark.parametrize(
    ("kind", "ranks", "dtype", "tolerance"),
    [("qwen3", 2, "float32", 1e-3), ("llama3", 1, "float16", 0.1)],
)
def test_each_listed_architecture(site, kind, ranks, dtype, tolerance):
    """SGLang's environment has the older release of transformers."""
    kv, a, b = site
    folder = tiny_model(kind)
    check_all_pairs(
        Vllm(kv, a, "engines", folder, dtype=dtype),
        Sglang(kv, b, "engines", folder, dtype=dtype, tp_size=ranks),
        Transformers(kv, a).load(folder, dtype, attn_implementation="eager"),
        Transformers(kv, b, "sglang").load(folder, dtype),
        tolerance=tolerance,
    )


def test_vllms_own_order_on_a_cpu_is_refused(site):
    kv, a, _ = site
    with pytest.raises(RuntimeError, match=r"in another order \(set orbitkv.share to 'ranks'\)"):
        Vllm(kv, a, "engines", tiny_model("qwen3"), gpu_order=False).run(new_prompt())


class TestWhatIsNotShared:
    @pytest.fixture(scope="class")
    def pair(self, tmp_path_factory):
        with two_managers(tmp_path_factory.mktemp("engines")) as (kv, a, b):
            options = {"block_size": 128, "enable_lora": True, "max_lora_rank": 8}
            yield Vllm(kv, a, "engines", tiny_model("qwen3"), **options), Transformers(kv, b)

    @pytest.fixture
    def vllm(self, pair):
        return pair[0]

    @pytest.fixture
    def other(self, pair):
        pair[1].engine.call("misread", None)
        return pair[1].load(tiny_model("qwen3"))

    @pytest.mark.parametrize("order", ["heads", "K and V", "rotary pairs"])
    def test_control_a_wrong_order_fails_the_check(self, vllm, other, order):
        check_continues(vllm, other)
        other.engine.call("misread", order)
        with pytest.raises(WrongLogits):
            check_continues(vllm, other, tolerance=0.1)

    def test_half_of_a_larger_block(self, vllm, other):
        prompt = new_prompt()
        other.run(prompt[:200])
        other.manager.sync()
        assert vllm.run(prompt) == 128

    def test_another_salt(self, vllm, other):
        prompt = computed_by(vllm, "a")
        assert [other.run(prompt, salt) for salt in ("b", None, "a")] == [0, 0, PREFIX_TOKENS]

    def test_an_adapter(self, vllm, other, tmp_path):
        vllm.engine.call("write_adapter", str(tmp_path), 1)
        adapter = ["tuned", 1, str(tmp_path)]
        assert other.run(computed_by(vllm, lora=adapter)) == 0
        assert vllm.run(computed_by(other), lora=adapter) == 0
        check_continues(vllm, vllm, lora=adapter)

    def test_other_rotary_settings(self, vllm, other):
        other.load(tiny_model("qwen3"), rope_parameters={"rope_type": "default", "rope_theta": 500})
        assert other.run(computed_by(vllm)) == 0

    def test_other_weights(self, vllm, other, tmp_path):
        folder = shutil.copytree(tiny_model("qwen3"), tmp_path / "model")
        (folder / "original").mkdir()
        (folder / "original/consolidated.00.pth").write_text("no engine loads this")
        check_continues(vllm, other.load(folder))
        other.engine.call("change_a_weight", str(tmp_path / "weights"))
        assert "model.layers.0.self_attn.v_proj.weight" in other.engine.call("refusal")
        (tmp_path / "weights").replace(folder / "model.safetensors")
        assert other.load(folder).run(computed_by(vllm)) == 0

    def test_models_that_are_refused(self, other):
        other.engine.call("cast", "bfloat16")
        assert "a rotary embedding that was changed" in other.engine.call("refusal")
        other.load(tiny_model("deepseek_v3"))
        assert "the architecture DeepseekV3ForCausalLM" in other.engine.call("refusal")
