"""Real SGLang servers with the linker: its models, long queues, and loads that fail or hang."""

import contextlib
import json
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import pytest
from engines import tokens
from kvharness import Deployment, hashes
from sglang_engines import make_mla, make_olmo3
from sglang_servers import PAGE, TOKEN_BYTES, Gate, Server, linker, recommended
from sharing import LOADED, SAVED

pytestmark = pytest.mark.alone

ADMIN = {"admin_api_key": "admin"}
# The device holds 7 of the 16 prompts of a queue.
SMALL_DEVICE = {"max_total_tokens": 4096, "context_length": 1024}
ENGINES = {
    "dense": lambda _folder: {},
    "overlap": lambda _folder: {"disable_overlap_schedule": False, "chunked_prefill_size": 256},
    "tp": lambda _folder: {"tp_size": 2},
    "window": lambda folder: {"model_path": make_olmo3(folder)},
    "window-tp": lambda folder: {"model_path": make_olmo3(folder), "tp_size": 2},
    "mla": lambda folder: {"model_path": make_mla(folder)},
    "mla-tp": lambda folder: {"model_path": make_mla(folder), "tp_size": 2},
}


@pytest.fixture(scope="module", params=ENGINES)
def site(request, sglang_launcher, tmp_path_factory):
    with Deployment(tmp_path_factory.mktemp("linker")) as kv:
        manager, gate = kv.manager("--pool-size=256mb"), Gate(kv.directory / "gate")
        options = ADMIN | SMALL_DEVICE | ENGINES[request.param](tmp_path_factory.getbasetemp())
        server = Server(sglang_launcher, kv, linker(manager) | options, gate.env)
        yield SimpleNamespace(manager=manager, server=server, gate=gate, kind=request.param)


def stored(server, prompt, **fields):
    """The reply of a cold run. Afterwards only the manager has its pages."""
    reply = server.generate(prompt, **fields)
    assert reply.cached == 0
    server.flush()
    return reply


def at_once(server, prompts, max_tokens):
    with ThreadPoolExecutor(len(prompts)) as threads:
        return list(threads.map(lambda prompt: server.generate(prompt, max_tokens), prompts))


def test_a_conversation_is_restored(site):
    history, server = tokens("turns", 700), site.server
    server.generate(history[:330])
    server.generate(history)
    server.flush()
    server.generate(tokens("shifts the slots", 200))
    for length in 330, 700:
        restored = server.generate(history[:length])
        assert restored.loaded == 320
        assert restored.matches(server.cold(history[:length]))
    server.flush()


def test_a_queue_that_overflows_the_device_keeps_its_hits(site):
    prompts = [tokens(f"queued {number}", 520) for number in range(16)]
    cold = [stored(site.server, prompt, max_tokens=8) for prompt in prompts]
    replies = at_once(site.server, prompts, 8)
    assert [reply.loaded for reply in replies] == [512] * 16
    assert all(reply.matches(right) for reply, right in zip(replies, cold, strict=True))
    site.server.flush()


def test_a_prefix_that_a_burst_shares_is_loaded_once(site):
    prefix = tokens("shared", 520)
    stored(site.server, prefix)
    before = site.manager.metric(LOADED)
    site.server.generate(prefix)
    site.server.flush()
    nbytes = site.manager.metric(LOADED) - before
    replies = at_once(site.server, [prefix + tokens(number, 10) for number in range(8)], 4)
    assert [reply.cached for reply in replies] == [512] * 8
    assert site.manager.metric(LOADED) - before == 2 * nbytes
    site.server.flush()


def test_a_failed_load_is_a_miss(site):
    prompt = tokens("failed", 330)
    cold = stored(site.server, prompt)
    with site.gate.holding(site.server, prompt) as held:
        assert site.manager.post("/cache/memory/cleanup")[0] == 200
    assert held.reply.result().cached == 0
    assert held.reply.result().matches(cold)
    site.server.flush()
    assert site.server.generate(prompt).loaded == 320
    site.server.flush()


def test_a_pause_and_a_flush_during_a_load(site):
    """The flush cancels the load and takes the request's prefix, so it is looked up again."""
    history, server = tokens("paused", 700), site.server
    cold = stored(server, history)
    server.generate(history[:330])
    with site.gate.holding(server, history) as held:
        server.post("/pause_generation", mode="retract")
        with contextlib.closing(server.send("/flush_cache")) as flush:
            held.release()
            status = flush.getresponse().status
        server.post("/continue_generation")
    assert status == 200
    assert held.reply.result().loaded == 640
    assert held.reply.result().matches(cold)
    server.flush()


def test_the_ranks_of_mla_store_one_copy(site):
    """A token has 4 layers of 512 + 64 numbers with MLA. Dense ranks divide the heads."""
    before = site.manager.metric(SAVED)
    stored(site.server, tokens("size", PAGE + 10))
    token_bytes = 4 * 576 * 4 if site.kind.startswith("mla") else TOKEN_BYTES
    assert site.manager.metric(SAVED) - before == PAGE * token_bytes


@pytest.mark.parametrize("ranks", [1, 2])
def test_requests_outlast_a_load_that_hangs(sglang_launcher, kv, ranks):
    """With the manual's policy. The late write must not reach another request's pages."""
    manager, gate = kv.manager(), Gate(kv.directory / "gate")
    options = linker(manager, "timeout") | SMALL_DEVICE | {"tp_size": ranks}
    server = Server(sglang_launcher, kv, options, gate.env)
    prompt, other = tokens("hangs", 900), tokens("other", 900)
    cold = stored(server, prompt)
    with gate.holding(server, prompt) as held:
        assert held.reply.result(120).cached == 0
        assert held.reply.result().matches(cold)
        right = server.generate(other)
    manager.wait_metric(LOADED, 896 * TOKEN_BYTES)
    assert server.generate(other).matches(right)
    server.flush()


def test_a_flush_gives_up_on_a_load_that_hangs(sglang_launcher, kv):
    """The manual's remedy then works."""
    gate, prompt = Gate(kv.directory / "gate"), tokens("hangs", 330)
    server = Server(sglang_launcher, kv, linker(kv.manager()) | ADMIN, gate.env)
    cold = stored(server, prompt)
    with gate.holding(server, prompt) as held:
        server.post("/pause_generation", mode="retract")
        statuses = [server.status("/flush_cache")]
        held.release()
        statuses.append(server.status("/flush_cache"))
        server.post("/continue_generation")
    assert statuses == [400, 200]
    assert "a copy has not ended within 30 s" in server.log()
    assert held.reply.result().matches(cold)


def test_a_frozen_manager_is_a_miss(sglang_launcher, kv):
    manager = kv.manager()
    server = Server(sglang_launcher, kv, linker(manager) | SMALL_DEVICE)
    prompts = [tokens(f"frozen {number}", 520) for number in range(12)]
    cold = [stored(server, prompt) for prompt in prompts]
    manager.pause()
    try:
        replies = at_once(server, prompts, 4)
    finally:
        manager.resume()
    assert [reply.cached for reply in replies] == [0] * 12
    assert all(reply.matches(right) for reply, right in zip(replies, cold, strict=True))


def test_retracted_requests_keep_their_output(sglang_launcher, kv):
    options = linker(kv.manager()) | SMALL_DEVICE
    server = Server(sglang_launcher, kv, options, {"SGLANG_TEST_RETRACT": "1"})
    prompts = [tokens(f"retracted {number}", 310) for number in range(16)]
    cold = [stored(server, prompt, max_tokens=20) for prompt in prompts]
    replies = at_once(server, prompts, 20)
    assert "Testing retraction" in server.log()
    assert all(reply.matches(right) for reply, right in zip(replies, cold, strict=True))
    server.flush()


def test_eviction_takes_a_conversation_from_its_end(sglang_launcher, kv):
    """Each turn is a save of its own, so only its parent tells the manager the order."""
    manager, history = kv.manager("--pool-size=8mb"), tokens("parents", 1540)
    server = Server(sglang_launcher, kv, linker(manager))
    for length in range(132, 1541, 128):
        server.generate(history[:length], 1)
    server.flush()
    nbytes = PAGE * TOKEN_BYTES
    others = manager.connect().namespace("others", nbytes)
    for number in range(48):
        keys, data = hashes(1, number), bytearray(nbytes)
        assert others.save(keys, data) == others.restore(keys, data) == 1
    evicted = manager.metric("orbitkv_cache_block_evictions_total")
    assert 0 < evicted < 24
    assert server.generate(history).loaded >= 1536 - evicted * PAGE


def test_neither_path_loads_the_pages_of_the_other(sglang_launcher, kv):
    manager = kv.manager()
    servers = [Server(sglang_launcher, kv, flags(manager)) for flags in (linker, recommended)]
    for seed, (writer, reader) in enumerate((servers, servers[::-1])):
        prompt = tokens(seed, 330)
        cold = stored(writer, prompt)
        assert writer.generate(prompt).loaded == 320
        assert stored(reader, prompt).matches(cold)


def test_a_linker_that_is_attached_again(sglang_launcher, kv):
    server = Server(sglang_launcher, kv, linker(kv.manager()) | ADMIN)
    history = tokens("attached", 700)
    server.post("/unified-cache/external-linker", method="DELETE")
    server.generate(history[:330])
    server.post("/unified-cache/external-linker", method="PUT")
    cold = server.generate(history)
    server.flush()
    restored = server.generate(history)
    assert restored.loaded == 640
    assert restored.matches(cold)


def test_the_mode_that_aborts_requests_is_refused(sglang_launcher, kv):
    options, name = linker(kv.manager()), "unified_cache_external_linker_config"
    options[name] = json.dumps(json.loads(options[name]) | {"load_mode": "layer_wise"})
    with pytest.raises(AssertionError, match="does not support load_mode='layer_wise'"):
        Server(sglang_launcher, kv, options)
