"""The manual's vllm-router commands, in front of two `vllm serve` on two managers."""

import contextlib
import itertools
import json
import re
import shlex
from types import SimpleNamespace

import kinds
import pytest
from engines import TOOL, Endpoint, Server, connector_config, tokens
from kvharness import ROOT, wait_for
from sharing import FETCHED, LOADED, SAVED, two_managers

pytestmark = pytest.mark.timeout(900)

BLOCK, TOKEN_BYTES = kinds.TINY["block_size"], 2048
SHORT = {"model": "model", "max_tokens": 6, "temperature": 0}


def command_with(word):
    """The one command on the routing page that has this word."""
    lines = (ROOT / "docs/reference/kv/routing.md").read_text().replace("\\\n", "").splitlines()
    (command,) = (line for line in lines if line.startswith("    vllm") and word in line)
    return command


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    """`addresses` has a local one for each of the manual's."""
    with two_managers(tmp_path_factory.mktemp("router")) as (kv, *managers):
        site = SimpleNamespace(kv=kv, managers=managers, engines=[], addresses={})
        site.probes = itertools.count()
        options = {**kinds.options_of("images"), "distributed_executor_backend": "uni"}
        options["chat_template"] = "{% for each in messages %}{{ each.content }}{% endfor %}"
        options["num_gpu_blocks_override"] = 64
        # No handoff may end by its time.
        patient = {"orbitkv.handoff_ttl_ms": 3600000, "orbitkv.handoff_timeout_ms": 60000}
        for number, manager in enumerate(managers, 1):
            connector = connector_config(manager.socket, **patient)
            port = kv.reserve_port()
            events = shlex.split(command_with("tcp://*:5557"))[-1].replace("5557", str(port))
            site.addresses[f"10.0.0.{number}:5557"] = f"127.0.0.1:{port}"
            engine = Server(kv, f"vllm{number}", connector, kv_events_config=events, **options)
            site.engines.append(engine)
            site.addresses[f"10.0.0.{number}:8000"] = f"127.0.0.1:{engine.port}"
        for engine in site.engines:
            engine.wait_ready()
        yield site


@contextlib.contextmanager
def routing(site, word):
    port = site.kv.reserve_port()
    command = command_with(word).replace("30000", str(port)).replace("MODEL", "model")
    command = command.replace("block-size 16", f"block-size {BLOCK}")
    command = re.sub(r"10\.0\.0\.\d:\d+", lambda match: site.addresses[match[0]], command)
    program, *flags = shlex.split(command)
    script = ROOT / ".deps/engines/router/bin" / program
    log = site.kv.directory / f"router-{port}.log"
    router = site.kv.own(Endpoint(log, [TOOL, "in", "router", "python", script, *flags]))
    router.port = port
    router.spawn(start_new_session=True)
    try:
        router.wait_ready()
        yield router
    finally:
        router.kill()


def computed(site, prompt):
    reply = site.engines[0].complete(prompt, cache_salt=str(hash(tuple(prompt))), **SHORT)
    assert reply["cached"] == 0
    return reply["tokens"]


def totals(site, name):
    return [manager.metric(name) for manager in site.managers]


def test_with_round_robin_each_turn_hits_what_the_other_host_has_saved(site):
    prompts, replies = [tokens("turns", 100 * turn) for turn in (1, 2, 3)], []
    saved, fetched = sum(totals(site, SAVED)), sum(totals(site, FETCHED))
    with routing(site, "round_robin") as router:
        for prompt in prompts:
            replies.append(router.complete(prompt, **SHORT))
            saved += 96 * TOKEN_BYTES
            wait_for(lambda n=saved: sum(totals(site, SAVED)) >= n, "saves")
            for manager in site.managers:
                manager.sync()
    assert [reply["cached"] for reply in replies] == [0, 96, 192]
    assert sum(totals(site, FETCHED)) - fetched == 2 * 96 * TOKEN_BYTES
    assert [reply["tokens"] for reply in replies] == [computed(site, each) for each in prompts]


def plain_completion(endpoint, prompt):
    """The cached tokens and the text. With return_token_ids, the router would credit no prefix."""
    reply = json.loads(endpoint.post("/v1/completions", prompt=prompt, **SHORT))
    details = reply["usage"].get("prompt_tokens_details") or {}
    return details.get("cached_tokens", 0), reply["choices"][0]["text"]


def wait_for_events(site, router):
    """Returns once the router follows both engines, and so has read their earlier events."""
    for engine in site.engines:

        def attracts_its_prompts(engine=engine):
            prompts = [tokens(next(site.probes), 2 * BLOCK + 1) for _ in range(6)]
            for prompt in prompts:
                engine.complete(prompt, max_tokens=1)
            before = engine.metric("prefix_cache_hits_total")
            for prompt in prompts:
                plain_completion(router, prompt)
            return engine.metric("prefix_cache_hits_total") - before == 6 * 2 * BLOCK

        wait_for(attracts_its_prompts, "the router to follow the engine's events")


def test_kv_aware_routing_finds_the_host_whose_manager_alone_has_the_prompt(site):
    homes, cold = [0, 0, 1, 0, 1, 1, 1, 0], []
    prompts = [tokens(f"home {n}", 300) for n in range(len(homes))]
    with routing(site, "kv_aware") as router:
        wait_for_events(site, router)
        for home, prompt in zip(homes, prompts, strict=True):
            cold.append(plain_completion(site.engines[home], prompt)[1])
        for engine, number in itertools.product(site.engines, range(3)):
            engine.complete(tokens(f"evicts {engine.port} {number}", 1000), max_tokens=1)
        wait_for_events(site, router)
        fetched = totals(site, FETCHED)
        for home, prompt, right in zip(homes, prompts, cold, strict=True):
            loaded = totals(site, LOADED)
            loaded[home] += 288 * TOKEN_BYTES
            assert plain_completion(router, prompt) == (288, right)
            assert totals(site, LOADED) == loaded
        assert totals(site, FETCHED) == fetched


@pytest.mark.parametrize(
    ("path", "fields", "prompts"),
    [
        ("completions", {"prompt": " one" * 300}, 1),
        ("chat/completions", {"messages": [{"role": "user", "content": " two" * 300}]}, 1),
        # vLLM wants a temperature for several samples. The CPU's stand-in sampler ignores it.
        ("completions", {"prompt": " three" * 300, "n": 3, "temperature": 1}, 1),
        ("completions", {"prompt": [word * 300 for word in (" four", " five", " six")]}, 3),
    ],
    ids=["completion", "chat", "samples", "prompts"],
)
def test_disaggregated_prefill_hands_over_and_releases_every_prompt(site, path, fields, prompts):
    def ask(endpoint, **more):
        reply = json.loads(endpoint.post(f"/v1/{path}", **SHORT | fields | more))
        return [each.get("message", each.get("text")) for each in reply["choices"]]

    (source, reader), decode = site.managers, site.engines[1]
    fetched, hits = reader.metric(FETCHED), decode.metric("external_prefix_cache_hits_total")
    with routing(site, "--vllm-pd-disaggregation") as router:
        choices = ask(router)
    assert decode.metric("external_prefix_cache_hits_total") - hits == prompts * 288
    assert reader.metric(FETCHED) - fetched == prompts * 288 * TOKEN_BYTES
    source.wait_metric("orbitkv_handoffs", 0)
    assert "a handoff is ignored" not in decode.log()
    assert choices == ask(decode, cache_salt="computed")
