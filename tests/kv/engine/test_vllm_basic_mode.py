"""Basic mode in `vllm serve`, on older releases and on one that the connector does not know."""

import contextlib
import http.client
import json
import os
import random
import re
import subprocess
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import kinds
import pytest
from engines import DEADLINE_S, TOOL, Server, connector_config, tiny_model, tokens
from kvrequests import Line, lines, logged
from sharing import FETCHED, SAVED, two_managers

from orbitkv import cli

pytestmark = pytest.mark.timeout(1800)

SEEDS, REQUESTS, REPLY_TOKENS = 20, 10, 24
# The reader's cache holds three of the prompts, but not their replies too.
SMALL = {**kinds.TINY, "max_model_len": 320, "max_num_seqs": 8, "async_scheduling": True}
READER_TOKENS = 512
# The environment, the model, its ranks and its block size.
SETUPS = {
    "0.24": ("vllm-0.24.0", "qwen3", 1, 32),
    "0.31": ("vllm-0.31.0", "qwen3", 1, 32),
    "0.36": ("vllm", "qwen3", 1, 32),
    "0.36 with TP": ("vllm", "qwen3", 2, 32),
    "0.36 with MLA": ("vllm", "deepseek_v3", 1, 16),
}


def start(kv, name, manager, environment, model, **options):
    transfer = connector_config(manager.socket)
    if environment == "vllm":
        transfer["kv_connector_module_path"] = "later_release"
    env = {"CPU_ASYNC_SCHEDULING": "1", "CPU_PREFIX_CACHING": "1", "VLLM_LOGGING_LEVEL": "DEBUG"}
    return Server(kv, name, transfer, environment, env, model=tiny_model(model), **SMALL, **options)


@pytest.fixture(scope="module")
def site(request, tmp_path_factory):
    environment, model, ranks, block_tokens = SETUPS[request.param]
    if environment != "vllm":  # The namespace of the servers has no network.
        subprocess.run([TOOL, "install", environment], check=True, timeout=DEADLINE_S)
    with two_managers(tmp_path_factory.mktemp("basic")) as (kv, b, a):  # A has the catalog.
        options = {"tensor_parallel_size": ranks}
        writer = start(kv, "writer", a, environment, model, **options)
        options["num_gpu_blocks_override"] = READER_TOKENS // block_tokens
        reader = start(kv, "reader", b, environment, model, **options)
        writer.wait_ready()
        reader.wait_ready()
        yield SimpleNamespace(a=a, b=b, writer=writer, reader=reader, size=block_tokens)


def computed(site, prompts, **fields):
    """Cold runs: each has its own salt. Then the writer saves the prompts without one."""

    def complete(prompt, **more):
        return site.writer.complete(prompt, ignore_eos=True, **{**fields, **more})

    with ThreadPoolExecutor(len(prompts)) as threads:
        cold = list(threads.map(lambda p: complete(p, cache_salt=os.urandom(8).hex()), prompts))
        assert {each["cached"] for each in cold} == {0}
        list(threads.map(lambda prompt: complete(prompt, max_tokens=1), prompts))
    site.a.sync()
    return [each["tokens"] for each in cold]


@pytest.mark.parametrize(
    "site",
    [pytest.param(name, marks=[pytest.mark.ci] * (name == "0.36")) for name in SETUPS],
    indirect=True,
)
def test_a_second_host_restores_a_prefix_through_a_peer(site, capsys):
    prompt = tokens("peer", 260)
    cold = site.writer.complete(prompt, max_tokens=8)
    site.a.wait_metric("orbitkv_cache_resident_blocks", 256 // site.size)
    site.a.sync()
    warm = site.reader.complete(prompt, max_tokens=8)
    assert (cold["cached"], warm["cached"], warm["tokens"]) == (0, 256, cold["tokens"])
    assert site.b.metric(FETCHED) == site.a.metric(SAVED) > 0
    assert site.reader.metric("orbitkv_mode", '"basic"') == 1
    assert site.reader.log().count("OrbitKV is in basic mode") == 1
    assert lines(site.writer.log()) == [Line(260, "not_cached")]
    assert lines(site.reader.log()) == [Line(260, "complete", remote=256)]
    site.a.wait_metric("orbitkv_prompt_tokens_total", 260, source="prefill")
    site.b.wait_metric("orbitkv_prompt_tokens_total", 256, source="orbitkv")

    urls = [f"--engine=127.0.0.1:{each.port}" for each in (site.writer, site.reader)]
    assert cli.main(["doctor", *urls, "--prompt-tokens=200"]) == 0
    assert capsys.readouterr().out.count(": basic, so it caches only") == 2


def abort(server, prompt, chunks):
    """The client leaves at once, or after so many chunks of the reply."""
    body = {"prompt": prompt, "temperature": 0, "max_tokens": REPLY_TOKENS, "stream": True}
    connection = http.client.HTTPConnection("127.0.0.1", server.port, timeout=DEADLINE_S)
    with contextlib.closing(connection):
        headers = {"Content-Type": "application/json"}
        connection.request("POST", "/v1/completions", json.dumps(body), headers)
        reply = connection.getresponse()
        for _ in range(chunks):
            reply.readline()


def play(site, seed, fault):
    rng = random.Random(f"{seed} {fault}")
    systems = [tokens(rng.random(), 64) for _ in range(3)]
    prompts = [
        rng.choice(systems) + tokens(rng.random(), rng.randrange(20, 130)) for _ in range(REQUESTS)
    ]
    right = computed(site, prompts, max_tokens=REPLY_TOKENS)
    aborted = rng.sample(range(REQUESTS), 4) if fault == "aborts" else []
    loads = site.b.metric("orbitkv_load_bytes_total")
    with ThreadPoolExecutor(REQUESTS) as threads:
        replies = [
            threads.submit(abort, site.reader, prompt, rng.choice([0, 0, 1, 9]))
            if n in aborted
            else threads.submit(
                site.reader.complete, prompt, max_tokens=REPLY_TOKENS, ignore_eos=True
            )
            for n, prompt in enumerate(prompts)
        ]
        if fault == "a killed manager":  # after its first load, or a few replies later
            site.b.wait_until(lambda: site.b.metric("orbitkv_load_bytes_total") > loads, "a load")
            for reply in replies[: rng.choice([0, 0, 2])]:
                reply.result()
            site.b.kill()
        results = [reply.result() for reply in replies]
    if fault == "a killed manager":
        restart(site, rng)
    kept = [n for n in range(REQUESTS) if n not in aborted]
    assert [results[n]["tokens"] for n in kept] == [right[n] for n in kept], (seed, fault)


def restart(site, rng):
    """Returns when both sides of the reader use the new manager. The old node id is not free."""
    site.b.command = [
        re.sub("^--node-id=.*", f"--node-id={rng.getrandbits(64)}", str(word))
        for word in site.b.command
    ]
    site.b.start()

    def has_loaded():
        prompt = tokens(rng.random(), 70)
        computed(site, [prompt], max_tokens=1)
        site.reader.complete(prompt, max_tokens=1)
        return site.b.metric("orbitkv_load_bytes_total") > 0

    site.b.wait_until(has_loaded, "the reader to reconnect", DEADLINE_S)


@pytest.mark.parametrize("fault", ["preemptions", "aborts", "a killed manager"])
@pytest.mark.parametrize("site", SETUPS, indirect=True)
def test_replies_match_a_cold_run(site, fault):
    names = "num_preemptions_total", "external_prefix_cache_hits_total"
    before = [site.reader.metric(name) for name in names]
    for seed in range(SEEDS):
        play(site, seed, fault)
    preemptions, hits = (site.reader.metric(n) - b for n, b in zip(names, before, strict=True))
    print(f"{fault}: {preemptions:.0f} preemptions, {hits:.0f} tokens loaded")
    ids = [name for name, _, _ in logged(site.reader.log())]
    assert len(ids) == len(set(ids))
    assert preemptions > 0 and hits > 64 * SEEDS
    assert site.reader.metric("orbitkv_mode", '"basic"') == 1
    site.b.wait_metric("orbitkv_query_reserved_bytes", 0)
