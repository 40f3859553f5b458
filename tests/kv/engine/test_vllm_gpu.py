"""Real vLLM ranks whose KV cache is in the fake driver's memory: see fake_gpu_connector.py."""

import json
import shutil
import subprocess

import pytest
from engines import DEADLINE_S, TOOL, Engine, model, private_network
from fakegpu import Driver, build_driver
from kvharness import ROOT, Deployment, flip_pool_bytes, wait_for

BLOCK, LAYERS, HEADS, HEAD_SIZE = 32, 4, 2, 64
BLOCK_BYTES = BLOCK * LAYERS * 2 * HEADS * HEAD_SIZE * 4


def small_model(folder):
    """Random weights: the heads of the real model cannot be divided between two ranks."""
    shutil.copytree(model(), folder, ignore=shutil.ignore_patterns("*.safetensors"))
    config = json.loads((folder / "config.json").read_text())
    config.update(
        num_hidden_layers=LAYERS,
        num_attention_heads=HEADS,
        num_key_value_heads=HEADS,
        hidden_size=HEADS * HEAD_SIZE,
        intermediate_size=256,
        initializer_range=0.2,
    )
    (folder / "config.json").write_text(json.dumps(config))
    make = "import sys, torch, transformers as t; torch.manual_seed(0); p = sys.argv[1]; " + (
        "t.AutoModelForCausalLM.from_config(t.AutoConfig.from_pretrained(p)).save_pretrained(p)"
    )
    subprocess.run([TOOL, "run", "-c", make, folder], check=True, timeout=DEADLINE_S)
    return str(folder)


@pytest.mark.parametrize(("ranks", "layerwise"), [(1, False), (2, False), (2, True)])
def test_tensor_ranks_save_and_restore(tmp_path, monkeypatch, ranks, layerwise):
    """Several ranks cannot save layer by layer, because one may fail after the others' saves."""
    monkeypatch.setenv("TMPDIR", str(tmp_path))  # torch leaves a folder behind
    library = build_driver(tmp_path)
    with private_network(), Deployment(tmp_path) as kv:
        driver = Driver(library, tmp_path / "manager-gpu")
        manager = kv.manager(env=driver.env)
        engine = Engine(
            tmp_path / "engine.log",
            manager.socket,
            processes=True,
            extra={"orbitkv.layerwise_loads": layerwise},
            connector=("fake_gpu_connector", "FakeGpuConnector"),
            env=Driver(library, tmp_path / "engine-gpu", "host-access").env,
            model=small_model(tmp_path / "model"),
            tensor_parallel_size=ranks,
            block_size=BLOCK,
            max_model_len=16 * BLOCK,
            max_num_batched_tokens=50,
            kv_cache_memory_bytes=32 * BLOCK_BYTES,
        )
        kv.own(engine)
        prompts = [engine.call("prompt", seed, 4 * BLOCK) for seed in (1, 2)]
        cold = engine.generate(*prompts)
        wait_for(lambda: engine.call("reset"), "the saves to end")
        assert manager.metric("orbitkv_gpu_copy_bytes_total") == 8 * BLOCK_BYTES
        # In the other order, so that each prompt gets blocks that held something else.
        restored = engine.generate(*prompts[::-1])[::-1]
        assert [result["cached"] for result in cold + restored] == [0, 0, 4 * BLOCK, 4 * BLOCK]
        assert manager.metric("orbitkv_gpu_copy_bytes_total") == 16 * BLOCK_BYTES
        assert [result["tokens"] for result in restored] == [result["tokens"] for result in cold]
        assert cold[0]["tokens"] != cold[1]["tokens"], "the tokens must depend on the prefix"
        assert ("saved layer by layer" in engine.log()) == (ranks == 1)
        assert "KV load failure" not in engine.log()
        assert driver.open_handles() == ranks
        engine.kill()
        wait_for(lambda: driver.open_handles() == 0, "the handles to be closed")


@pytest.mark.parametrize("ranks", [pytest.param(1, marks=pytest.mark.long), 2])
def test_slow_lost_and_late_layers_of_one_rank_change_no_reply(tmp_path, monkeypatch, ranks):
    """One rank has the real model."""
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    library = build_driver(tmp_path)
    with private_network(), Deployment(tmp_path) as kv:
        manager = kv.manager(env=Driver(library, tmp_path / "manager-gpu").env)
        gpu = Driver(library, tmp_path / "engine-gpu", "host-access")
        engine = Engine(
            tmp_path / "engine.log",
            manager.socket,
            processes=True,
            connector=("fake_gpu_connector", "FaultyLayersConnector"),
            env={**gpu.env, "CPU_ASYNC_SCHEDULING": "1"},
            model=model() if ranks == 1 else small_model(tmp_path / "model"),
            tensor_parallel_size=ranks,
            block_size=BLOCK,
            max_model_len=16 * BLOCK,
            kv_cache_memory_bytes=64 << 20,
            disable_log_stats=False,
        )
        kv.own(engine)

        def ask_afresh(prompt, **options):
            (result,) = engine.generate(prompt, **options)
            wait_for(lambda: engine.call("reset"), "the saves to end")
            return result["cached"], result["tokens"]

        prompts = [engine.call("prompt", seed, 4 * BLOCK) for seed in range(3)]
        right = [ask_afresh(prompt, salt=f"computed {n}")[1] for n, prompt in enumerate(prompts)]
        for prompt in prompts:
            ask_afresh(prompt[: 2 * BLOCK + 1], max_tokens=1)
        assert [ask_afresh(prompt) for prompt in prompts] == [(2 * BLOCK, each) for each in right]
        assert engine.call("metric", "num_preemptions") == 2
        assert engine.call("metric", "orbitkv_failures", operation="overlap") == 2
        assert "the manager has not copied it in time" in engine.log()
        # These load what the requests above have saved.
        assert [ask_afresh(prompt) for prompt in prompts] == [(4 * BLOCK, each) for each in right]


@pytest.mark.long
def test_the_engine_verifies_loads_and_finds_a_flipped_bit(tmp_path, monkeypatch):
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    subprocess.run([TOOL, "install", "triton"], check=True, timeout=DEADLINE_S)
    library = build_driver(tmp_path)
    with private_network(), Deployment(tmp_path) as kv:
        manager = kv.manager(env=Driver(library, tmp_path / "manager-gpu").env)
        gpu = Driver(library, tmp_path / "engine-gpu", "host-access")
        engine = Engine(
            tmp_path / "engine.log",
            manager.socket,
            processes=True,
            extra={"orbitkv.gpu_checksums": True, "orbitkv.timeout_ms": 600000},
            connector=("checked_fake_gpu", "CheckedConnector"),
            env={**gpu.env, "OC_TRITON": str(ROOT / ".deps/engines/triton")},
            model=small_model(tmp_path / "model"),
            block_size=BLOCK,
            max_model_len=16 * BLOCK,
            kv_cache_memory_bytes=32 * BLOCK_BYTES,
        )
        kv.own(engine)
        prompt = engine.call("prompt", 1, 2 * BLOCK)

        def ask_afresh():
            (result,) = engine.generate(prompt)
            wait_for(lambda: engine.call("reset"), "the saves to end")
            return result["tokens"]

        right = ask_afresh()
        assert ask_afresh() == right
        assert manager.metric("orbitkv_load_bytes_total") == 2 * BLOCK_BYTES
        assert manager.metric("orbitkv_load_verified_bytes_total") == 0
        assert "leaves the checksums" not in engine.log()
        flip_pool_bytes(manager, step_bytes=BLOCK_BYTES)
        assert ask_afresh() == right
        assert "with a wrong checksum" in engine.log()
        assert manager.metric("orbitkv_cache_block_corruptions_total") == 2
        names = "orbitkv_load_bytes_total", "orbitkv_load_verified_bytes_total"
        loaded, verified = map(manager.metric, names)
        assert ask_afresh() == right
        assert list(map(manager.metric, names)) == [loaded + 2 * BLOCK_BYTES, verified]
        assert "leaves the checksums" not in engine.log()


@pytest.mark.long
def test_the_checksum_kernel_compiles_for_a_gpu():
    """Triton's interpreter accepts more than its compiler."""
    subprocess.run([TOOL, "install", "triton"], check=True, timeout=DEADLINE_S)
    script = """import triton
from triton.backends.compiler import GPUTarget
from triton.compiler import ASTSource
from orbitkv.vllm._worker import crc
types = ["*i64", "*i32", "*u32", "*i64", "*u32", "i32", *["constexpr"] * 3]
names, sizes = crc._kernel.arg_names, (crc._ROW_WORDS, crc._STEP_ROWS, crc._POLYNOMIAL)
source = ASTSource(crc._kernel, dict(zip(names, types)), dict(zip(names[-3:], sizes)))
assert triton.compile(source, target=GPUTarget("cuda", 90, 32)).asm["cubin"]"""
    command = [TOOL, "in", "triton", "env", "TRITON_INTERPRET=0", "python", "-c", script]
    subprocess.run(command, check=True, timeout=DEADLINE_S)
