"""`gpu-check` and two engines on this host's GPU. Only tools/check-gpu runs this file."""

import contextlib
import os
from concurrent.futures import ThreadPoolExecutor

import pytest
from engines import Server, connector_config, model, private_network, tiny_model, tokens
from kvharness import Deployment, wait_for
from privileges import has

from orbitkv import cli
from orbitkv.cli._cuda import Gpu, why_no_descriptors

pytestmark = [pytest.mark.any_driver, pytest.mark.timeout(3600)]
REHEARSAL = bool(os.environ.get("OCACHE_GPU_REHEARSAL"))
ENGINE_BYTES = 4 << 30


@pytest.fixture
def kv(tmp_path):
    network = private_network() if has("network") else contextlib.nullcontext()
    with network, Deployment(tmp_path) as deployment:
        yield deployment


def test_gpu_check(kv):
    manager = kv.manager("--devices=all", "--pool-size=2gb")
    flags = [f"--socket={manager.socket}", f"--manager={manager.host}:{manager.http_port}"]
    if REHEARSAL:
        flags += ["--mib=2", "--rounds=1"]
    assert cli.main(["gpu-check", "--report=-", *flags]) == 0


def start_engine(kv, manager, name, descriptors, **model_options):
    connector = connector_config(manager.socket, **{"orbitkv.force_cuda_ipc": not descriptors})
    if REHEARSAL:
        connector["kv_connector_module_path"] = "fake_gpu_connector"
        connector["kv_connector"] = "VirtualGpuConnector" if descriptors else "FakeGpuConnector"
        options = {"kv_cache_memory_bytes": 128 << 20}
    else:  # with vLLM's compiler and CUDA graphs
        options = {
            "environment": "gpu",
            "env": {"TORCHDYNAMO_DISABLE": "0"},
            "dtype": "auto",
            "enforce_eager": False,
            "enable_extensible_kv_cache": descriptors,
            "gpu_memory_utilization": round(min(0.35, ENGINE_BYTES / Gpu(0).memory()[1]), 3),
        }
    server = Server(kv, name, connector, max_model_len=1024, **options, **model_options)
    server.wait_ready()  # One at a time, because each measures the GPU's free memory.
    return server


def start_engines(kv, **options):
    manager, reason = kv.manager("--pool-size=1gb"), why_no_descriptors(Gpu(0))
    print(f"Both engines use CUDA IPC: {reason}" if reason else "The second uses descriptors.")
    first = start_engine(kv, manager, "first", descriptors=False, **options)
    second = start_engine(kv, manager, "second", descriptors=reason is None, **options)
    return manager, (first, second)


def test_two_engines_restore_each_others_blocks(kv):
    manager, servers = start_engines(kv, model=model())
    first, second = (f"--engine=http://127.0.0.1:{server.port}" for server in servers)
    for engines in (first, second), (second, first):
        assert cli.main(["doctor", *engines, "--prompt-tokens=400"]) == 0
    for seed, (writer, reader) in enumerate([servers, servers[::-1]]):
        check_short_hit(writer, reader, manager, seed)
    assert manager.metric("orbitkv_gpu_staging_engines") == 0
    assert manager.metric("orbitkv_gpu_copy_bytes_total") > 0


def check_short_hit(writer, reader, manager, seed):
    """It is copied in its first step, while the step of a decoding request is under way.

    The model continues a repeated text, so the reply depends on the hit and not on rounding.
    """
    text, saved = tokens(seed, 200), manager.metric("orbitkv_save_bytes_total")
    prompt = text + text[:57]
    right = writer.complete(prompt, max_tokens=4)["tokens"]
    assert right == text[57:61]
    wait_for(lambda: manager.metric("orbitkv_save_bytes_total") > saved, "the save")
    with ThreadPoolExecutor(1) as threads:
        length = 40 if REHEARSAL else 900
        decode = threads.submit(reader.complete, [seed + 3], max_tokens=length, ignore_eos=True)
        wait_for(lambda: reader.metric("num_requests_running") or decode.done(), "the decode")
        restored = reader.complete(prompt, max_tokens=4)
        decode.result()
    assert (restored["cached"], restored["tokens"]) == (256, right)
    assert "loads short hits in their first step" in reader.log()


def test_two_engines_restore_each_others_recurrent_state(kv):
    folder = tiny_model("nemotron_h", "vllm" if REHEARSAL else "gpu")
    options = {"model": folder, "skip_tokenizer_init": True, "enable_prefix_caching": True}
    manager, servers = start_engines(kv, **options)
    for seed, (writer, reader) in enumerate([servers, servers[::-1]]):
        prompt = tokens(seed, 900)
        asks_for_handoff = {"do_remote_decode": True}
        prefill = writer.complete(prompt, max_tokens=1, kv_transfer_params=asks_for_handoff)
        del prefill["handoff"]["remote_prefill_cached_tokens"]  # `cached` then shows the load.
        # A hit in vLLM's own cache computes the same tokens as a restore, and so rounds alike.
        own = writer.complete(prompt, max_tokens=4)
        restored = reader.complete(prompt, max_tokens=4, kv_transfer_params=prefill["handoff"])
        assert restored["cached"] == own["cached"] > 0
        assert restored["tokens"] == own["tokens"]
    assert manager.metric("orbitkv_gpu_staging_engines") == 0
    assert manager.metric("orbitkv_gpu_copy_bytes_total") > 0
