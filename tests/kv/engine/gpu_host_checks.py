"""`gpu-check` and real engines on this host's GPU. Only tools/check-gpu runs this file.

The tests of the dense model share two servers and run in order; the last one kills them.
OCACHE_GPU_TRAFFIC_S (24) is the length of the random traffic.
"""

import os
import random
import signal
import time
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple

import ledger
import pytest
from engines import SUPPORT, tiny_model, tiny_models
from gpu_servers import (
    BLOCK_TOKENS,
    ENVIRONMENT,
    REHEARSAL,
    GpuServer,
    Model,
    connector_config,
    isolated,
    large_shape,
    new_tokens,
    scaled,
    whole_blocks,
)
from kvharness import Deployment, Manager, flip_pool_bytes, wait_for
from kvssd import empty_pool, tiers

from orbitkv import cli
from orbitkv.cli._cuda import Gpu, why_no_descriptors

pytestmark = [pytest.mark.any_driver, pytest.mark.timeout(3600)]
CACHE_TOKENS, LONGEST = 32768, 16384
BOTH = pytest.mark.parametrize("way", ["ipc", "descriptors"])


class Host(NamedTuple):
    manager: Manager
    server: GpuServer


@pytest.fixture
def kv(tmp_path):
    with isolated(), Deployment(tmp_path) as deployment:
        yield deployment


def test_gpu_check(kv):
    manager = kv.manager("--devices=all", "--pool-size=2gb")
    flags = [f"--socket={manager.socket}", f"--manager={manager.host}:{manager.http_port}"]
    if REHEARSAL:
        flags += ["--mib=2", "--rounds=1", "--replays=3"]
    assert cli.main(["gpu-check", "--report=-", *flags]) == 0


def connector_class(way, audited):
    if REHEARSAL:
        name = "VirtualGpuConnector" if way == "descriptors" else "FakeGpuConnector"
        return ("audited_fake_gpu", f"Audited{name}") if audited else ("fake_gpu_connector", name)
    if audited:
        return "audited_connector", "AuditedConnector"
    return "orbitkv.vllm", "OrbitKVConnector"


def start_server(kv, manager, way, cache_bytes, other_bytes, audited, **options):
    """With descriptors, vLLM measures the free memory, so nothing else may start meanwhile."""
    descriptors = way == "descriptors" and why_no_descriptors(Gpu(0)) is None
    connector = connector_class("descriptors" if descriptors else "ipc", audited)
    if not REHEARSAL:
        share = (cache_bytes + other_bytes) / Gpu(0).memory()[1]
        options |= {"gpu_memory_utilization": round(share, 3)}
        options |= {"enable_extensible_kv_cache": descriptors, "enable_sleep_mode": descriptors}
    if REHEARSAL or not descriptors:
        options["kv_cache_memory_bytes"] = cache_bytes
    extra = {"orbitkv.layerwise_loads": False} if way == "ipc" else {"orbitkv.gpu_checksums": True}
    config = connector_config(manager.socket, *connector, **extra)
    env = {"OC_LEDGER": str(kv.directory / "ledger"), "PYTHONPATH": python_path()}
    server = GpuServer(kv, way, config, env, manager, **options)
    server.wait_ready()
    return server


def python_path():
    return os.pathsep.join(filter(None, [os.environ.get("PYTHONPATH"), str(SUPPORT)]))


class Pair:
    """Two managers with SSDs in one cluster. Each has an engine, whose hits are audited."""

    def __init__(self, kv):
        self.model = Model(large_shape())
        self._ledger = kv.directory / "ledger"
        self._ledger.mkdir()
        self.etcd, ways, self.hosts = kv.etcd(), ["ipc", "descriptors"], {}
        pool_mib = max(2 * self.model.bytes_of(CACHE_TOKENS) >> 20, 8)
        sizes = f"--pool-size={pool_mib}mb", f"--ssd-cache-capacity={max(pool_mib, 256)}mb"
        for way in ways:
            disk = f"--ssd-cache-path={kv.directory / way}"
            manager = kv.member(self.etcd, way, ways, *sizes, disk)
            memory = self.model.bytes_of(CACHE_TOKENS), self.model.weight_bytes + (3 << 30)
            options = {"model": self.model.folder, "max_model_len": scaled(LONGEST) + 256}
            self.hosts[way] = Host(
                manager, start_server(kv, manager, way, *memory, True, **options)
            )

    def other(self, way):
        return next(host for name, host in self.hosts.items() if name != way)

    def audit(self, is_damaged=False):
        for host in self.hosts.values():
            host.server.run_steps()
        verdict = ledger.audit(self._ledger)
        print(
            f"{verdict.right} blocks of hits are right; {verdict.discarded} passes were discarded"
        )
        assert verdict.right > 0
        assert not verdict.wrong, f"{len(verdict.wrong)} wrong blocks: {verdict.wrong[:20]}"
        for host in self.hosts.values():
            assert host.manager.metric("orbitkv_gpu_staging_engines") == 0
            assert host.manager.metric("orbitkv_gpu_copy_failures_total") == 0
            assert is_damaged or not host.manager.metric("orbitkv_cache_block_corruptions_total")
            assert REHEARSAL or "leaves the checksums" not in host.server.log()


@pytest.fixture(scope="module")
def pair(tmp_path_factory):
    with isolated(), Deployment(tmp_path_factory.mktemp("dense")) as kv:
        yield Pair(kv)


def check_hit(host, prompt, own, tier):
    before = tiers(host.manager)[tier], host.manager.metric("orbitkv_gpu_copy_bytes_total")
    restored = host.server.ask_logprobs(prompt)
    assert (restored.cached, restored.logprobs) == (own.cached, own.logprobs)
    assert tiers(host.manager)[tier] - before[0] >= own.cached // BLOCK_TOKENS
    assert host.manager.metric("orbitkv_gpu_copy_bytes_total") > before[1]


@BOTH
@pytest.mark.parametrize("tokens", [256, 2048, 16000])
def test_dense_hit_in_the_pool_equals_the_engines_own(pair, way, tokens):
    host = pair.hosts[way]
    check_hit(host, *host.server.saved_prompt(tokens), "ram")
    assert "loads short hits in their first step" in host.server.log()
    pair.audit()


@BOTH
def test_dense_hit_on_the_ssd_equals_the_engines_own(pair, way):
    host = pair.hosts[way]
    prompt, own = host.server.saved_prompt(4096)
    empty_pool(host.manager)
    check_hit(host, prompt, own, "ssd")
    pair.audit()


@BOTH
def test_dense_hit_on_a_peer_equals_the_engines_own(pair, way):
    """The peer's engine has the blocks from this one, which may have compiled other kernels."""
    host, peer = pair.hosts[way], pair.other(way)
    prompt, _ = peer.server.saved_prompt(4096)
    peer.manager.sync()
    before = tiers(host.manager)["remote"]
    restored = host.server.ask_logprobs(prompt)
    assert tiers(host.manager)["remote"] - before >= whole_blocks(4096) // BLOCK_TOKENS
    own = host.server.ask_logprobs(prompt)
    assert (restored.cached, restored.logprobs) == (whole_blocks(4096), own.logprobs)
    pair.audit()


@pytest.mark.skipif(bool(REHEARSAL), reason="vLLM chooses only on a GPU")
def test_dense_engines_share_their_memory_in_both_ways(pair):
    second = "CUDA IPC" if why_no_descriptors(Gpu(0)) else "descriptors"
    for host, way in zip(pair.hosts.values(), ("CUDA IPC", second), strict=True):
        assert f"OrbitKV shares GPU memory by {way}" in host.server.log()


@BOTH
def test_dense_doctor(pair, way):
    servers = pair.hosts[way].server, pair.other(way).server
    assert cli.main(["doctor", *(f"--engine=http://127.0.0.1:{s.port}" for s in servers)]) == 0


def test_dense_sleep_frees_the_memory_and_keeps_the_blocks(pair):
    host = pair.hosts["descriptors"]
    if REHEARSAL or why_no_descriptors(Gpu(0)):
        pytest.skip("this needs a GPU that has descriptors")
    prompt, own = host.server.saved_prompt(4096)
    free_bytes = Gpu(0).memory()[0]
    host.server.post("/sleep?level=1")
    assert host.manager.metric("orbitkv_gpu_open_handles") == 0
    assert Gpu(0).memory()[0] - free_bytes > pair.model.weight_bytes + pair.model.bytes_of(LONGEST)
    host.server.post("/wake_up")
    check_hit(host, prompt, own, "ram")
    pair.audit()


def send_traffic(server, documents, number, start_s, end_s):
    """One of 32 clients. Every few seconds, 2, 8 or all of them are active. Returns its aborts."""
    rng, aborts = random.Random(f"{server.name} {number}"), 0
    while (now_s := time.monotonic()) < end_s:
        if number >= (2, 8, 32)[int(now_s - start_s) // 4 % 3]:
            time.sleep(0.1)
            continue
        index = rng.randrange(len(documents))
        if rng.random() < 0.03:
            documents[index] = new_tokens(len(documents[index]), rng)
        document = documents[index]
        prompt = document[: rng.randint(len(document) // 2, len(document))]
        prompt += new_tokens(scaled(rng.choice([0, 1, 30, 500])), rng)
        call = server.start(prompt, rng.choice([1, 4, 20, 20, 150]))
        if rng.random() < 0.15:
            time.sleep(rng.uniform(0, 0.06))
            call.close()
            aborts += 1
        else:
            call.read()
    return aborts


def test_dense_random_traffic_reads_only_what_was_written(pair):
    lengths = [200, 500, 1000, 2000, 4000, 12000] * 5
    documents, start_s = [new_tokens(scaled(each) + 40) for each in lengths], time.monotonic()
    times = start_s, start_s + float(os.environ.get("OCACHE_GPU_TRAFFIC_S", "24"))
    with ThreadPoolExecutor(32 * len(pair.hosts)) as threads:
        clients = [
            threads.submit(send_traffic, host.server, documents, number, *times)
            for host in pair.hosts.values()
            for number in range(32)
        ]
        counts = {"aborts": sum(client.result() for client in clients)}
    for name in "request_success_total", "num_preemptions_total":
        counts[name] = sum(host.server.metric(name) for host in pair.hosts.values())
    for way, (manager, server) in pair.hosts.items():
        server.empty_own_cache()  # It succeeds only if no block is held.
        manager.wait_metric("orbitkv_query_reserved_bytes", 0)
        for name in "save_bytes_total", "load_bytes_total":
            counts[f"{way} {name}"] = manager.metric(f"orbitkv_{name}")
        print(way, tiers(manager))
    print(counts)
    pair.audit()
    assert all(counts.values())
    log = pair.hosts["descriptors"].server.log()
    assert REHEARSAL or "overlaps loads" in log
    assert "during inference: _kernel" not in log  # vLLM's JIT monitor


def settled_prompt(host):
    prompt, _ = host.server.saved_prompt(16000)
    wait_for(lambda: not host.manager.metric("orbitkv_ssd_write_queue_pending"), "the SSD")
    wait_for(lambda: not host.manager.metric("orbitkv_ssd_write_inflight"), "the SSD")
    return prompt


def test_dense_hits_with_flipped_bits_are_misses(pair):
    """One engine verifies its own loads."""
    for host in pair.hosts.values():
        prompt = settled_prompt(host)
        flip_pool_bytes(host.manager, step_bytes=pair.model.bytes_of(1))
        assert host.server.ask_logprobs(prompt).token_times_s
        assert host.manager.metric("orbitkv_cache_block_corruptions_total")
    assert REHEARSAL or "with a wrong checksum" in pair.hosts["descriptors"].server.log()
    pair.audit(is_damaged=True)


def kill_during_load(host, pid):
    """Returns the call. The manager's checksums show that it is copying."""
    prompt = settled_prompt(host)
    cpu_s = host.manager.cpu_seconds() + (0 if REHEARSAL else 0.02)
    call = host.server.start(prompt, 8)
    wait_for(lambda: host.manager.cpu_seconds() > cpu_s, "the load", poll_s=0)
    os.kill(pid, signal.SIGKILL)
    return call


def test_dense_engines_outlive_their_managers(pair):
    for host in pair.hosts.values():
        reply = kill_during_load(host, host.manager.pid).read()
        host.manager.wait()
        assert reply.token_times_s
        assert REHEARSAL or "a transfer failed" in host.server.log()
    wait_for(lambda: not pair.etcd.entries("/orbitkv/v1/orbitkv/members/"), "their leases to end")
    for manager, server in pair.hosts.values():
        manager.start()
        server.wait_connected()
        check_hit(Host(manager, server), *server.saved_prompt(4096), "ram")
    pair.audit(is_damaged=True)


@BOTH
def test_dense_manager_outlives_its_engine_and_frees_its_memory(pair, way):
    host, free_bytes = pair.hosts[way], Gpu(0).memory()[0]
    kill_during_load(host, -host.server.pid).close()
    host.server.wait()
    host.manager.wait_metric("orbitkv_gpu_open_handles", 0)
    held_bytes = 0 if REHEARSAL else pair.model.weight_bytes + pair.model.bytes_of(CACHE_TOKENS)
    wait_for(lambda: Gpu(0).memory()[0] - free_bytes >= held_bytes, "the GPU's memory")
    empty_pool(host.manager)  # A rehearsal's pool of 8 MiB has little room beside the check.
    flags = [f"--socket={host.manager.socket}", "--mib=1", "--rounds=1", "--piece-kib=256"]
    assert cli.main(["gpu-check", f"--report={os.devnull}", *flags]) == 0
    assert host.manager.get("/health")[0] == 200


def test_hybrid_engines_restore_each_others_recurrent_state(kv):
    options = {"model": tiny_model("nemotron_h", ENVIRONMENT), "max_model_len": 1024}
    options |= {"skip_tokenizer_init": True, "enable_prefix_caching": True, "max_num_seqs": 4}
    manager = kv.manager("--pool-size=1gb")
    servers = [
        start_server(kv, manager, way, 128 << 20, 4 << 30, False, **options)
        for way in ("descriptors", "ipc")
    ]
    for writer, reader in servers, servers[::-1]:
        prompt = new_tokens(900)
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


RECURRENT = {"enable_prefix_caching": True}
NGRAM = {"method": "ngram", "num_speculative_tokens": 3, "prompt_lookup_max": 3}
# The tiny model, and vLLM's options.
KINDS = {
    "window": ("gemma3", {}),
    "mamba": ("nemotron_h", RECURRENT),
}
if not REHEARSAL:
    KINDS |= {
        "ngram": ("qwen3", {"speculative_config": NGRAM}),
        "fp8": ("qwen3", {"kv_cache_dtype": "fp8", "attention_backend": "TRITON_ATTN"}),
        "mla": ("dense_mla", {"attention_backend": "TRITON_MLA"}),
        "linear": ("qwen3_5", {**RECURRENT, "gdn_prefill_backend": "triton"}),
    }


@pytest.fixture(scope="module")
def kinds(tmp_path_factory):
    """They start side by side, and share a manager."""
    folder = tiny_models({model for model, _ in KINDS.values()}, ENVIRONMENT)
    options = {"tokenizer": Model("tiny").folder, "dtype": "bfloat16", "max_num_seqs": 4}
    options |= {"max_model_len": 4096, "gpu_memory_utilization": 0.01}
    options |= {"kv_cache_memory_bytes": 64 << 20}
    with isolated(), Deployment(tmp_path_factory.mktemp("kinds")) as kv:
        manager = kv.manager("--pool-size=1gb")
        config = connector_config(manager.socket, *connector_class("ipc", audited=False))
        yield {
            name: GpuServer(kv, name, config, None, manager, model=folder / model, **options, **own)
            for name, (model, own) in KINDS.items()
        }


@pytest.mark.parametrize("kind", KINDS)
def test_kinds_hit_equals_the_engines_own(kinds, kind):
    server = kinds[kind]
    server.wait_ready()
    for tokens in 1500, 3900:
        prompt = new_tokens(tokens)
        server.ask(prompt)
        own = server.ask_logprobs(prompt)
        server.empty_own_cache()
        before = server.manager.metric("orbitkv_load_bytes_total")
        restored = server.ask_logprobs(prompt)
        assert own.cached and (restored.cached, restored.logprobs) == (own.cached, own.logprobs)
        assert server.manager.metric("orbitkv_load_bytes_total") > before
    assert server.manager.metric("orbitkv_gpu_staging_engines") == 0
    assert server.manager.metric("orbitkv_gpu_copy_failures_total") == 0
