"""Two real vLLM engines share prefixes through two managers.

Engine A computes each prompt first, and its tokens are the reference. Engine B runs in vLLM's
default mode, with the scheduler and the worker in separate processes.
"""

import shutil
import subprocess
from contextlib import contextmanager
from types import SimpleNamespace

import pytest
from engines import TOKEN_BYTES, Engine, model, private_network
from kvharness import Deployment, wait_for
from kvpeers import PATIENT, registration, wait_members

FETCHED = "orbitkv_remote_fetch_bytes_total"
SENT = "orbitkv_transfer_sent_bytes_total"
LOADED = "orbitkv_load_bytes_total"
HITS = "orbitkv_cache_block_hits_total"
FAILED_LOAD = "Recovered from KV load failure"


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    directory = tmp_path_factory.mktemp("two")
    with private_network(), Deployment(directory) as kv:
        etcd = kv.etcd()
        # B alone hosts the catalog, so that the loss of A affects only the transfer.
        # The last tests slow the network down, which shared memory would bypass.
        flags = ["--pool-size=512mb", "--transport=tcp", *PATIENT]
        port = kv.reserve_port()
        b = kv.member(etcd, "b", ["b"], *flags)
        a = kv.member(etcd, "a", ["b"], *flags, f"--transfer-port={port}")
        # The same weights at another path have the same identity.
        copy = shutil.copytree(model(), directory / "weights")
        kv.callback(shutil.rmtree, copy)
        engine_a = kv.own(Engine(directory / "a.log", a.socket, max_num_batched_tokens=500))
        engine_b = kv.own(Engine(directory / "b.log", b.socket, processes=True, model=str(copy)))
        for engine in (engine_a, engine_b):
            engine.generate([1, 2, 3])
        yield SimpleNamespace(
            etcd=etcd, a=a, b=b, transfer_port=port, engine_a=engine_a, engine_b=engine_b
        )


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


def tc(command):
    subprocess.run(["tc", *command.split()], check=True)


@contextmanager
def slow_port(port, rate):
    """Limits only what this port sends, so that etcd and metrics do not queue behind blocks."""
    tc("qdisc add dev lo root handle 1: htb")
    try:
        tc(f"class add dev lo parent 1: classid 1:1 htb rate {rate}")
        tc(f"filter add dev lo parent 1: protocol ip u32 match ip sport {port} 0xffff flowid 1:1")
        yield
    finally:
        tc("qdisc del dev lo root")


@pytest.fixture
def restart_a(site):
    """Starts manager A again after the test, and waits until its engine has reconnected."""
    yield
    if site.a.process is None:
        site.etcd.call("lease/revoke", ID=registration(site.etcd, "a")["lease"])  # as if expired
        site.a.start()
        wait_members(site.a, site.b)
    prompt = site.engine_a.call("prompt", 6, 128)

    def saves_again():
        compute_on_a(site, prompt, max_tokens=1)
        return site.a.metric("orbitkv_save_bytes_total") > 0

    wait_for(saves_again, "engine A to reconnect")


def lose_source(site, seed, rate, counter, rise):
    """Kills manager A while it sends 1024 tokens, and checks engine B's output.

    The kill comes when B's counter has risen that much. Returns the tokens that were fetched,
    planned by vLLM and loaded, and the number of failed loads.
    """
    prompt = site.engine_a.call("prompt", seed, 1024)
    (cold,) = compute_on_a(site, prompt)
    before = {name: site.b.metric(name) for name in (FETCHED, LOADED, counter)}
    failed_fetches = site.b.metric("orbitkv_remote_fetch_total", status="error")
    failed_loads = site.engine_b.log().count(FAILED_LOAD)

    with slow_port(site.transfer_port, rate):
        site.engine_b.call("add", prompt)
        wait_for(lambda: site.b.metric(counter) >= before[counter] + rise, f"{counter} to rise")
        site.a.kill()
        (recomputed,) = site.engine_b.call("finish")

    assert recomputed["tokens"] == cold["tokens"]
    assert site.b.metric("orbitkv_remote_fetch_total", status="error") > failed_fetches
    site.b.wait_metric("orbitkv_query_reserved_bytes", 0)
    return SimpleNamespace(
        fetched=(site.b.metric(FETCHED) - before[FETCHED]) / TOKEN_BYTES,
        planned=recomputed["cached"],
        loaded=(site.b.metric(LOADED) - before[LOADED]) / TOKEN_BYTES,
        failed_loads=site.engine_b.log().count(FAILED_LOAD) - failed_loads,
    )


@pytest.mark.usefixtures("restart_a")
def test_recompute_when_the_source_dies_after_the_hit_is_reported(site):
    """The prefix takes 8 s, so B reports the whole hit after its first read."""
    outcome = lose_source(site, seed=3, rate="50mbit", counter=HITS, rise=1)
    assert (outcome.planned, outcome.failed_loads) == (1024, 1)
    assert 0 < outcome.loaded <= outcome.fetched < 1024

    # Engine A carries on without its manager.
    assert site.engine_a.call("reset")
    short = site.engine_a.call("prompt", 4, 128)
    assert site.engine_a.generate(short)[0]["tokens"] == site.engine_b.generate(short)[0]["tokens"]


@pytest.mark.usefixtures("restart_a")
def test_recompute_when_the_source_dies_before_the_hit_is_reported(site):
    """The prefix takes most of the query's timeout, so B reports only what has arrived."""
    outcome = lose_source(site, seed=5, rate="8mbit", counter=FETCHED, rise=256 * TOKEN_BYTES)
    assert 0 < outcome.planned == outcome.loaded == outcome.fetched < 1024
    assert outcome.failed_loads == 0
