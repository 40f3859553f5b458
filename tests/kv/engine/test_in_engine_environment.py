"""Runs the checks that need torch or an engine, which only the engines' environments have."""

import subprocess

import pytest
from engines import DEADLINE_S, SUPPORT, TOOL, check_types, model, private_network, tiny_model
from fakegpu import Driver, build_driver
from forked import passed
from kvharness import ROOT, Deployment


@pytest.fixture
def kv(tmp_path, monkeypatch):
    with private_network(), Deployment(tmp_path) as deployment:
        monkeypatch.setenv("TMPDIR", str(tmp_path))  # torch leaves a folder behind
        yield deployment


def run(*args, engine="vllm"):
    command = [TOOL, "in", engine, "python", *args]
    done = subprocess.run(command, capture_output=True, text=True, timeout=DEADLINE_S)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout.splitlines()


def test_tensors_arrays_and_the_transformers_helper(manager):
    assert run(SUPPORT / "torch_checks.py", manager.socket)[-1] == "passed"


def test_the_description_of_a_models_code(tmp_path):
    assert run(SUPPORT / "code_checks.py", tmp_path)[-1] == "passed"


def test_an_index_cache_on_vllms_own_views(manager):
    script = SUPPORT / "index_cache_checks.py"
    assert run(script, tiny_model("deepseek_v3"), manager.socket)[-1] == "passed"


@pytest.mark.parametrize("engine", ["vllm", "vllm-0.35.0", "vllm-0.34.0", "vllm-0.33.0"])
def test_the_layout_that_vllm_picks_keeps_gpu_copies_large(kv, tmp_path, monkeypatch, engine):
    driver = Driver(build_driver(tmp_path), tmp_path / "gpu", "host-access")
    manager = kv.manager(env=driver.env)
    monkeypatch.setenv("FAKE_CUDA_DIR", driver.env["FAKE_CUDA_DIR"])
    script, library = SUPPORT / "layout_checks.py", tmp_path / "libcuda.so.1"
    assert run(script, model(), manager.socket, library, engine=engine)[-1] == "passed"


@pytest.fixture
def fake_driver(kv, tmp_path, monkeypatch):
    for name, value in Driver(build_driver(tmp_path), tmp_path / "gpu", "host-access").env.items():
        monkeypatch.setenv(name, value)


@pytest.mark.parametrize("engine", ["vllm", "vllm-0.35.0", "vllm-0.34.0", "vllm-0.33.0"])
def test_the_choice_of_gpu_access(fake_driver, engine):
    assert run(SUPPORT / "gpu_access_checks.py", model(), engine=engine)[-1] == "passed"


def test_the_worker_copies_vllms_extensible_cache(fake_driver, tmp_path, monkeypatch):
    monkeypatch.setenv("PYTHONPATH", str(ROOT / "tests/kv"))
    assert run(SUPPORT / "extensible_cache_checks.py", model(), tmp_path)[-1] == "passed"


@pytest.mark.ci
def test_the_connector_agrees_with_vllms_types():
    check_types("vllm")


def test_the_transformers_example_restores_from_a_peer(kv):
    a, b = kv.cluster("a", "b")
    example = [ROOT / "examples/orbitkv_transformers.py", "--model", model(), "--socket"]
    cold = run(*example, a.socket)
    a.sync()
    restored = run(*example, b.socket)
    assert cold[0].startswith("0 of ")
    assert restored[0].startswith("512 of ")
    assert restored[-1] == cold[-1]
    assert b.metric("orbitkv_remote_fetch_bytes_total") == a.metric("orbitkv_save_bytes_total")


@pytest.mark.parametrize(
    ("engine", "script"),
    [
        ("sglang", "sglang"),
        ("sglang", "sglang_hybrid"),
        ("sglang", "sglang_portable"),
        ("triton", "gpu_order"),
        ("vllm-0.35.0", "tier"),
    ],
)
def test_an_adapter_without_a_model(manager, engine, script):
    path = SUPPORT / f"{script}_checks.py"
    assert run(path, model(), manager.socket, engine=engine)[-1] == "passed"


@pytest.mark.ci
def test_the_tier_without_a_model(call):
    passed(call("tier_checks", "dense", {}))
