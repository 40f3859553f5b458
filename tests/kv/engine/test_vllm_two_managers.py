"""Two real vLLM engines share prefixes through two managers.

Engine A computes each prompt first, and its tokens are the reference. Engine B runs in vLLM's
default mode, with the scheduler and the worker in separate processes.
"""

import shutil
import subprocess
from pathlib import Path
from types import SimpleNamespace

import pytest
from engines import TOKEN_BYTES, Engine, model, private_network
from kvharness import Deployment, wait_for

FETCHED = "orbitkv_remote_fetch_bytes_total"
SENT = "orbitkv_transfer_sent_bytes_total"
LOADED = "orbitkv_load_bytes_total"


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    directory = tmp_path_factory.mktemp("two")
    with private_network(), Deployment(directory) as kv:
        etcd = kv.etcd()
        # B alone hosts the catalog, so that the loss of A affects only the transfer.
        # The last test slows the network down, which shared memory would bypass.
        flags = ["--pool-size=512mb", "--transport=tcp", "--membership-ttl-secs=120"]
        b, a = (kv.member(etcd, name, ["b"], *flags) for name in "ba")
        # The same weights at another path have the same identity.
        copy = shutil.copytree(model(), directory / "weights")
        kv.callback(shutil.rmtree, copy)
        engine_a = kv.own(Engine(directory / "a.log", a.socket, max_num_batched_tokens=500))
        engine_b = kv.own(Engine(directory / "b.log", b.socket, processes=True, model=str(copy)))
        for engine in (engine_a, engine_b):
            engine.generate([1, 2, 3])
        yield SimpleNamespace(a=a, b=b, engine_a=engine_a, engine_b=engine_b)


def compute_on_a(site, *prompts, **options):
    results = site.engine_a.generate(*prompts, **options)
    site.engine_a.call("drain")
    site.a.sync()
    return results


def restore_on_b(site, prompts, prefix_tokens):
    """Checks by counters that exactly the prefix went from A's pool to B's, and into the engine."""
    counters = ((site.a, SENT), (site.b, FETCHED), (site.b, LOADED))
    before = [manager.metric(name) for manager, name in counters]
    results = site.engine_b.generate(*prompts)
    assert sum(result["cached"] for result in results) == prefix_tokens
    for (manager, name), old in zip(counters, before, strict=True):
        manager.wait_metric(name, old + prefix_tokens * TOKEN_BYTES)
    site.b.wait_metric("orbitkv_query_reserved_bytes", 0)
    return results


def test_a_long_prefix_gives_the_same_tokens(site):
    prompt = site.engine_a.call("prompt", 1, 2048)
    (cold,) = compute_on_a(site, prompt)
    (restored,) = restore_on_b(site, [prompt], 2048)
    print(f"first token: {cold['first_token_s']:.2f} s, then {restored['first_token_s']:.2f} s")
    assert (cold["cached"], restored["cached"]) == (0, 2048)
    assert restored["tokens"] == cold["tokens"]


def test_concurrent_requests(site):
    lengths = (128, 256, 384, 40)
    prompts = [site.engine_a.call("prompt", 100 + length, length) for length in lengths]
    cold = [compute_on_a(site, prompt)[0] for prompt in prompts]
    restored = restore_on_b(site, prompts, 128 + 256 + 384)
    assert [result["cached"] for result in restored] == [128, 256, 384, 0]
    assert [result["tokens"] for result in restored] == [result["tokens"] for result in cold]
    assert len({tuple(result["tokens"]) for result in cold}) == len(cold)


def test_control_zeroed_blocks_give_other_tokens(site):
    prompt = site.engine_a.call("prompt", 2, 256)
    (cold,) = compute_on_a(site, prompt)
    # Engine A finds its own, now zeroed, blocks and saves them to its emptied manager.
    assert site.a.post("/cache/memory/cleanup")[0] == 200
    site.engine_a.call("zero_kv_cache")
    compute_on_a(site, prompt, max_tokens=1)
    assert site.engine_a.call("reset")

    (restored,) = restore_on_b(site, [prompt], 256)
    assert restored["cached"] == 256
    assert restored["tokens"] != cold["tokens"]


def loopback_bytes():
    rows = (line.split(":") for line in Path("/proc/thread-self/net/dev").read_text().splitlines())
    return next(int(row[1].split()[0]) for row in rows if row[0].strip() == "lo")


def test_recompute_when_the_source_dies_in_mid_transfer(site):
    """This test ends manager A, so it comes last."""
    prefix_bytes = 1024 * TOKEN_BYTES
    prompt = site.engine_a.call("prompt", 3, 1024)
    (cold,) = compute_on_a(site, prompt)
    fetched = site.b.metric(FETCHED)
    failures = site.b.metric("orbitkv_remote_fetch_total", status="error")

    # The whole prefix would take four seconds.
    limit = ["tbf", "rate", "100mbit", "burst", "256kb", "limit", "32mb"]
    subprocess.run(["tc", "qdisc", "add", "dev", "lo", "root", *limit], check=True)
    start = loopback_bytes()
    site.engine_b.call("add", prompt)
    wait_for(lambda: loopback_bytes() - start > prefix_bytes / 8, "the transfer to be under way")
    site.a.kill()
    (recomputed,) = site.engine_b.call("finish")

    assert prefix_bytes / 8 < loopback_bytes() - start < prefix_bytes
    assert site.b.metric(FETCHED) - fetched == recomputed["cached"] * TOKEN_BYTES < prefix_bytes
    assert site.b.metric("orbitkv_remote_fetch_total", status="error") > failures
    assert recomputed["tokens"] == cold["tokens"]
    site.b.wait_metric("orbitkv_query_reserved_bytes", 0)

    # Engine A carries on without its manager.
    assert site.engine_a.call("reset")
    short = site.engine_a.call("prompt", 4, 128)
    assert site.engine_a.generate(short)[0]["tokens"] == site.engine_b.generate(short)[0]["tokens"]
